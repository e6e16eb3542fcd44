//! The optional TOML file: one table per command, with flags without the leading dashes as keys.

use std::collections::BTreeMap;
use std::path::Path;

use serde::Deserialize;
use serde::de::IgnoredAny;

use super::{AgentFlags, BadSetting, DevFlags, MasterFlags};
use crate::env::text;

const FILE_BYTES_MAX: u64 = 1 << 20;

/// From which a known key is suggested for an unknown one.
const SIMILARITY_MIN: f64 = 0.7;

/// Unknown tables and keys are errors.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct SettingsFile {
    pub master: MasterFlags,
    pub agent: AgentFlags,
    pub dev: DevFlags,
}

/// Which servers a file has a table for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Roles {
    pub has_master: bool,
    pub has_agent: bool,
}

impl SettingsFile {
    /// An invalid text has no roles.
    pub fn roles(text: &str) -> Roles {
        let tables: BTreeMap<String, IgnoredAny> = toml::from_str(text).unwrap_or_default();
        Roles { has_master: tables.contains_key("master"), has_agent: tables.contains_key("agent") }
    }

    /// Loads `path`; without a path, returns empty settings.
    pub fn load(path: Option<&Path>) -> Result<Self, BadSetting> {
        path.map_or_else(|| Ok(Self::default()), |path| Ok(Self::load_with_roles(path)?.0))
    }

    pub fn load_with_roles(path: &Path) -> Result<(Self, Roles), BadSetting> {
        let text =
            text::read(path, FILE_BYTES_MAX).map_err(|error| invalid_file(path, &error.to_string()))?;
        let file = Self::parse(&text).map_err(|error| invalid_file(path, &describe(&error, &text)))?;
        Ok((file, Self::roles(&text)))
    }

    pub fn parse(text: &str) -> Result<Self, toml::de::Error> {
        toml::from_str(text)
    }
}

/// Formats an error as `line 3, column 7: unknown field`. The parser's own format has several lines.
fn describe(error: &toml::de::Error, text: &str) -> String {
    let message = error.message().split_whitespace().collect::<Vec<_>>().join(" ");
    let Some(before) = error.span().and_then(|span| text.get(..span.start)) else { return message };
    let line = before.matches('\n').count() + 1;
    let column = before.rsplit('\n').next().unwrap_or_default().chars().count() + 1;
    let message = describe_setting(text, line, &message).unwrap_or(message);
    format!("line {line}, column {column}: {message}")
}

/// A better message for a line that has an unknown key, or a value that must be in quotes.
fn describe_setting(text: &str, line: usize, message: &str) -> Option<String> {
    let (key, value) = text.lines().nth(line - 1)?.split_once('=')?;
    let (key, value) = (key.trim(), value.trim());
    let tables = [("master", MasterFlags::FIELDS), ("agent", AgentFlags::FIELDS), ("dev", DevFlags::FIELDS)];
    let header = text.lines().take(line).filter_map(|it| it.trim().strip_prefix('[')?.split_once(']')).last();
    let own = tables.iter().find(|(name, _)| Some(*name) == header.map(|(name, _)| name.trim()));
    let keys = |fields: &'static [&str]| fields.iter().map(|field| field.replace('_', "-"));
    if own.is_some_and(|(_, fields)| keys(fields).any(|it| it == key)) {
        let form = match value.chars().next()? {
            '[' => r#"one text with commas, such as "a:5050,b:5050""#,
            '0'..='9' => r#"a text in quotes, and for a time its unit, such as "20s""#,
            't' | 'f' => r#"a text in quotes, such as "off""#,
            _ => return None,
        };
        return message.ends_with("expected a string").then(|| format!("{key} takes {form}"));
    }
    // Other text before `=` may be a part of a password.
    if !key.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
        || !message.starts_with("unknown field")
    {
        return None;
    }
    let similarity = |known: &String| strsim::normalized_damerau_levenshtein(known, key);
    let known = own.into_iter().flat_map(|(_, fields)| keys(fields));
    let similar = known
        .filter(|it| similarity(it) >= SIMILARITY_MIN)
        .max_by(|a, b| similarity(a).total_cmp(&similarity(b)));
    let advice = match (tables.iter().find(|(_, fields)| keys(fields).any(|it| it == key)), similar) {
        (Some((table, _)), _) => format!("it belongs below [{table}]"),
        (None, Some(similar)) => format!("did you mean '{similar}'?"),
        // The parser's message lists all keys.
        (None, None) => return None,
    };
    Some(format!("unknown field `{key}`; {advice}"))
}

fn invalid_file(path: &Path, reason: &str) -> BadSetting {
    BadSetting::new("--config", path.display().to_string(), reason)
}

/// The index of the line that has `key` in `table`, or else of one that has it as a comment.
pub fn find_key(text: &str, table: &str, key: &str) -> Option<usize> {
    let lines = text.lines().map(str::trim).enumerate().skip_while(|(_, line)| *line != format!("[{table}]"));
    let lines = lines.skip(1).take_while(|(_, line)| !line.starts_with('['));
    let found = lines.filter(|(_, line)| {
        line.split_once('=').is_some_and(|(name, _)| name.trim_matches(['#', ' ']) == key)
    });
    found.min_by_key(|(_, line)| line.starts_with('#')).map(|(index, _)| index)
}
