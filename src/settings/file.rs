//! The optional TOML file: one table per command, with flags without the leading dashes as keys.

use std::collections::BTreeMap;
use std::path::Path;

use serde::Deserialize;
use serde::de::IgnoredAny;

use super::{AgentFlags, BadSetting, DevFlags, MasterFlags};
use crate::env::text;

const FILE_BYTES_MAX: u64 = 1 << 20;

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
        let Some(path) = path else { return Ok(Self::default()) };
        let text =
            text::read(path, FILE_BYTES_MAX).map_err(|error| invalid_file(path, &error.to_string()))?;
        Self::parse(&text).map_err(|error| invalid_file(path, &describe(&error, &text)))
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
    let has_cause = |it: &str| it.starts_with("```") || it.contains(text::is_invisible);
    let advice = text.lines().nth(line - 1).is_some_and(has_cause).then(|| text::syntax_advice(text, line));
    format!("line {line}, column {column}: {message}{}", advice.unwrap_or_default())
}

fn invalid_file(path: &Path, reason: &str) -> BadSetting {
    BadSetting::new("--config", path.display().to_string(), reason)
}
