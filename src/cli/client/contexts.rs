//! The logins that `platformd login` stores in the user's configuration directory.

use std::collections::BTreeMap;
use std::fs::File;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use super::master_urls::{MasterUrl, MasterUrls};
use crate::{ExitError, disk_advice, exit_code};
use platformd_base::env::{fs, text};

const FILE_BYTES_MAX: u64 = 32 << 20;

/// Enough for any `HOST:PORT`, which is the default name.
const NAME_BYTES_MAX: usize = 260;

/// One cluster. It has no `Debug`, because of the token.
#[derive(Clone, Default, Serialize, Deserialize)]
pub struct Login {
    pub urls: Vec<String>,
    /// A token, or `NAME:PASSWORD`. It is sent only to `urls`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub token: Option<String>,
    /// The certificates (PEM) to trust instead of those of the system.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub certificates: Option<String>,
}

impl Login {
    pub(crate) fn has_all(&self, urls: &MasterUrls) -> bool {
        let own: Vec<MasterUrl> = self.urls.iter().filter_map(|url| MasterUrl::parse(url).ok()).collect();
        urls.all().iter().all(|url| own.iter().any(|own| own.is_same(url)))
    }
}

/// A login with its name.
pub(crate) type Context<'a> = (&'a str, &'a Login);

#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Contexts {
    #[serde(default)]
    pub(crate) current: Option<String>,
    pub(crate) contexts: BTreeMap<String, Login>,
}

impl Contexts {
    /// Empty if the user has no such file.
    pub(crate) fn load() -> Result<Self, ExitError> {
        config_home().map_or(Ok(Self::default()), |home| Self::load_in(&home))
    }

    pub(crate) fn load_in(config_home: &Path) -> Result<Self, ExitError> {
        Self::read(&file_in(config_home))
    }

    fn read(path: &Path) -> Result<Self, ExitError> {
        let Ok(metadata) = path.metadata() else { return Ok(Self::default()) };
        let invalid = |problem: String| {
            ExitError::new(exit_code::USAGE, format!("logins in {}: {problem}", path.display()))
        };
        let mode = metadata.permissions().mode() & 0o777;
        if mode & 0o077 != 0 {
            return Err(invalid(format!(
                "other users can access the file (mode {mode:o}); run 'chmod 600' on it"
            )));
        }
        let text = text::read(path, FILE_BYTES_MAX).map_err(|error| invalid(error.to_string()))?;
        // The parser's own message can quote a token.
        serde_json::from_str(&text).map_err(|error| {
            invalid(format!(
                "line {} is invalid; correct it, or delete the file and log in again",
                error.line()
            ))
        })
    }

    pub(crate) fn get(&self, name: &str) -> Result<Context<'_>, ExitError> {
        let found = self.contexts.get_key_value(name).map(|(name, login)| (name.as_str(), login));
        found.ok_or_else(|| {
            let text =
                format!("there is no context {name:?}; 'platformd context list' shows the stored ones");
            ExitError::new(exit_code::USAGE, text)
        })
    }

    pub(crate) fn current(&self) -> Result<Option<Context<'_>>, ExitError> {
        self.current.as_deref().map(|name| self.get(name)).transpose()
    }

    /// The context to which all of `urls` belong: the current one, or else the only one.
    pub(crate) fn find(&self, urls: &MasterUrls) -> Option<Context<'_>> {
        let all = self.contexts.iter().map(|(name, login)| (name.as_str(), login));
        let matching: Vec<Context> = all.filter(|(_, login)| login.has_all(urls)).collect();
        let is_chosen = |(name, _): &Context| matching.len() == 1 || self.current.as_deref() == Some(*name);
        matching.iter().copied().find(is_chosen)
    }

    /// Changes the user's file, unless `change` fails.
    pub(crate) fn update<T>(change: impl FnOnce(&mut Self) -> Result<T, ExitError>) -> Result<T, ExitError> {
        Self::update_in(&required_config_home()?, change)
    }

    fn update_in<T>(
        home: &Path,
        change: impl FnOnce(&mut Self) -> Result<T, ExitError>,
    ) -> Result<T, ExitError> {
        let path = file_in(home);
        let failed = |error: std::io::Error| {
            let text = format!("cannot write {}: {error}; {}", path.display(), disk_advice(&error));
            ExitError::new(exit_code::FAILED, text)
        };
        let dir = path.parent().unwrap_or(home);
        fs::create_private_dir(dir).map_err(failed)?;
        // Concurrent logins would lose each other's changes.
        let lock = File::open(dir).map_err(failed)?;
        lock.lock().map_err(failed)?;
        let mut contexts = Self::read(&path)?;
        let result = change(&mut contexts)?;
        let bytes = serde_json::to_vec_pretty(&contexts).map_err(|error| failed(error.into()))?;
        if bytes.len() as u64 > FILE_BYTES_MAX {
            let text =
                format!("{} would be too large; remove contexts with 'platformd logout'", path.display());
            return Err(ExitError::new(exit_code::FAILED, text));
        }
        fs::write_atomic(&path, &bytes).map_err(failed)?;
        Ok(result)
    }
}

/// Stores a login, makes it the current context, and returns the path of the file.
pub fn save(name: &str, login: Login) -> Result<PathBuf, ExitError> {
    store(&required_config_home()?, name, login, |_| name.to_owned())
}

/// As [`save`], for the user whose `XDG_CONFIG_HOME` is `config_home`. If `name` is taken, adds a number to it.
pub fn add_in(config_home: &Path, name: &str, login: Login) -> Result<PathBuf, ExitError> {
    store(config_home, name, login, |contexts| {
        let mut names =
            std::iter::once(name.to_owned()).chain((2_u32..).map(|number| format!("{name}-{number}")));
        names.find(|name| !contexts.contexts.contains_key(name)).unwrap_or_default()
    })
}

fn store(
    config_home: &Path,
    name: &str,
    login: Login,
    final_name: impl FnOnce(&Contexts) -> String,
) -> Result<PathBuf, ExitError> {
    check_name(name)?;
    Contexts::update_in(config_home, |contexts| {
        let name = final_name(contexts);
        contexts.contexts.insert(name.clone(), login);
        contexts.current = Some(name);
        Ok(file_in(config_home))
    })
}

/// The name of the context that commands without `--url` use.
pub fn current_name() -> Option<String> {
    if std::env::var_os("PLATFORMD_URL").is_some() {
        return None;
    }
    let named = std::env::var("PLATFORMD_CONTEXT").ok().filter(|name| !name.is_empty());
    named.or_else(|| Contexts::load().ok()?.current)
}

pub(crate) fn check_name(name: &str) -> Result<(), ExitError> {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b".-_:@[]".contains(&byte);
    if (1..=NAME_BYTES_MAX).contains(&name.len()) && name.bytes().all(is_allowed) {
        return Ok(());
    }
    let text = format!("invalid --context {name:?}; expected letters, digits and . - _ : @, such as prod");
    Err(ExitError::new(exit_code::USAGE, text))
}

/// Source: the XDG Base Directory Specification, which says to ignore relative paths.
fn config_home() -> Option<PathBuf> {
    let absolute = |name: &str| std::env::var_os(name).map(PathBuf::from).filter(|path| path.is_absolute());
    absolute("XDG_CONFIG_HOME").or_else(|| Some(absolute("HOME")?.join(".config")))
}

fn required_config_home() -> Result<PathBuf, ExitError> {
    let text = "there is no directory for logins; set XDG_CONFIG_HOME or HOME to an absolute path";
    config_home().ok_or_else(|| ExitError::new(exit_code::USAGE, text))
}

fn file_in(config_home: &Path) -> PathBuf {
    config_home.join("platformd").join("contexts.json")
}
