//! Reads the file of `platformd kv import`. All of it is checked before the first key is written.

use std::collections::BTreeSet;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use serde_json::Value;

use crate::ExitError;
use crate::documents::{Documents, invalid};

const FIELDS: [&str; 3] = ["key", "flags", "value"];

/// Further fields in responses of `GET /v1/kv`.
const READ_ONLY: [&str; 4] = ["createindex", "modifyindex", "lockindex", "session"];

/// Minimum similarity, from 0 to 1, at which a known field is suggested for an unknown one.
const SIMILARITY_MIN: f64 = 0.6;

/// Maximum number of warnings.
const WARNINGS_MAX: usize = 20;

/// Also what `export` prints.
#[derive(serde::Serialize)]
pub(super) struct ImportedEntry {
    pub(super) key: String,
    pub(super) flags: u64,
    /// Base64.
    pub(super) value: String,
}

/// Returns the entries and warnings. As for Consul, the case of a field's name does not matter.
pub(super) fn entries(documents: &Documents) -> Result<(Vec<ImportedEntry>, Vec<String>), ExitError> {
    let (mut entries, mut warnings, mut keys) = (Vec::new(), documents.warnings.clone(), BTreeSet::new());
    for (index, value) in documents.values.iter().enumerate() {
        let mut warn = |field: &str, warning: String| {
            if warnings.len() < WARNINGS_MAX {
                warnings.push(format!("{}: {warning}", documents.place(index, field)));
            }
        };
        let entry =
            entry(value, &mut warn).map_err(|problem| invalid(&documents.place(index, ""), &problem))?;
        if !keys.insert(entry.key.clone()) {
            warn("", format!("key '{}' is given a second time; only the last value counts", entry.key));
        }
        entries.push(entry);
    }
    Ok((entries, warnings))
}

fn entry(entry: &Value, warn: &mut impl FnMut(&str, String)) -> Result<ImportedEntry, String> {
    let fields = || entry.as_object().into_iter().flatten();
    let field = |wanted: &str| {
        let any_case =
            || fields().find(|(name, _)| name.eq_ignore_ascii_case(wanted)).map(|(_, value)| value);
        entry.get(wanted).or_else(any_case)
    };
    let is_known = |name: &str| FIELDS.iter().chain(&READ_ONLY).any(|known| known.eq_ignore_ascii_case(name));
    let unknown: Vec<&String> = fields().map(|(name, _)| name).filter(|name| !is_known(name)).collect();
    let key = field("key").and_then(Value::as_str).map(|key| key.strip_prefix('/').unwrap_or(key));
    let Some(key) = key.filter(|key| !key.is_empty()) else {
        return Err("an entry has no \"key\"; expected the output of 'platformd kv export'".to_owned());
    };
    let value = match (field("value"), unknown.first()) {
        (Some(Value::String(value)), _) if BASE64.decode(value).is_ok() => value.clone(),
        (Some(Value::Null), _) => String::new(),
        (Some(_), _) => return Err(format!("the value of key '{key}' must be a string in base64")),
        (None, Some(name)) => return Err(format!("key '{key}' has no \"value\", but an {}", describe(name))),
        (None, None) => {
            warn("", format!("key '{key}' has no \"value\", and becomes empty"));
            String::new()
        }
    };
    let flags = field("flags").filter(|flags| !flags.is_null()).map_or(Some(0), Value::as_u64);
    let flags = flags.ok_or_else(|| format!("the flags of key '{key}' must be a whole number"))?;
    unknown.iter().for_each(|name| warn(name, describe(name)));
    Ok(ImportedEntry { key: key.to_owned(), flags, value })
}

fn describe(unknown: &str) -> String {
    let name = format!("{unknown:.100}");
    let is_similar =
        |known: &&str| strsim::normalized_damerau_levenshtein(known, &name.to_lowercase()) >= SIMILARITY_MIN;
    let advice = FIELDS.into_iter().find(is_similar).map(|known| format!("; did you mean '{known}'?"));
    format!("unknown field '{name}'{}", advice.unwrap_or_default())
}
