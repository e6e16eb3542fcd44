//! The value of `--http-hosts`.

use super::{Address, BadSetting};

const NAMES_MAX: usize = 100;

/// The names in `--http-hosts`, followed by the `known` ones, which other settings give to this server.
pub(super) fn http_hosts<'a>(
    given: Option<String>,
    known: impl IntoIterator<Item = &'a Address>,
) -> Result<Vec<String>, BadSetting> {
    let raw = given.unwrap_or_default();
    let names: Vec<&str> = raw.split(',').map(str::trim).filter(|name| !name.is_empty()).collect();
    let is_valid = |name: &str| {
        let domain = name.strip_prefix("*.").unwrap_or(name);
        !domain.starts_with('.') && Address::parse(&format!("{domain}:0")).is_some()
    };
    if let Some(invalid) = names.iter().find(|name| !is_valid(name)) {
        let problem =
            "expected host names without scheme and port, such as paas.example.com or *.example.com";
        return Err(BadSetting::new("--http-hosts", *invalid, problem));
    }
    if names.len() > NAMES_MAX {
        let problem = format!("has more than {NAMES_MAX} names; use *.DOMAIN for all names in a domain");
        return Err(BadSetting::new("--http-hosts", "...", problem));
    }
    let known = known.into_iter().map(|address| address.host().to_owned());
    Ok(names.into_iter().map(str::to_owned).chain(known).collect())
}
