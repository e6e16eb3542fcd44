//! Settings of masters, agents and `dev`, from flags, environment variables and an optional TOML file.
//!
//! In order of precedence: flag, environment variable, file, default. `from_flags` of
//! [`MasterSettings`], [`AgentSettings`] and [`DevSettings`] checks the values.

mod agent;
mod api_addresses;
mod detected_address;
mod dev;
mod dns;
mod file;
mod flags;
mod http_hosts;
mod ingress;
mod machine;
mod master;
mod proxy;
mod shared;
mod values;

pub use crate::domain::{Address, parse_duration, separator_warning};
pub use agent::{AgentSettings, Allow, Runtime, allow as parse_allow};
pub use api_addresses::{CertificateFiles, HttpsSettings, ListenAddress};
pub use detected_address::{BEYOND_DEFAULT_ROUTE, DetectedAddress, replace_host, source_address};
pub use dev::{AGENTS_MAX, DATACENTERS_MAX, DevSettings};
pub use dns::DnsSettings;
pub use file::{Roles, SettingsFile, find_key};
pub use flags::{AgentFlags, DevFlags, MasterFlags};
pub use machine::attributes as parse_attributes;
pub use machine::{ResourceSettings, shadowed_attributes};
pub use master::MasterSettings;
pub use proxy::ProxyFlags;
pub use values::LogSettings;

/// An invalid value of a flag, or of its environment variable or key in the file.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{flag} {value:?}: {problem}")]
pub struct BadSetting {
    /// With dashes: `--http`.
    pub flag: &'static str,
    pub value: String,
    /// What is wrong or expected, then how to fix it.
    pub problem: String,
}

impl BadSetting {
    fn new(flag: &'static str, value: impl Into<String>, problem: impl Into<String>) -> Self {
        Self { flag, value: value.into(), problem: problem.into() }
    }
}

#[cfg(test)]
mod tests;
