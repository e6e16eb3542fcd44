//! Parses values that several commands share: addresses, durations and logging. Rejects addresses that
//! would give other machines access without authentication.

use std::path::{Path, PathBuf};
use std::time::Duration;

use super::{Address, BadSetting};
use crate::domain::parse_duration;
use crate::telemetry::LogFormat;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogSettings {
    /// In the syntax of `RUST_LOG`.
    pub filter: String,
    pub format: LogFormat,
}

const DEFAULT_FILTER: &str = "info,openraft=error";

pub(super) fn log(filter: Option<String>, format: Option<&str>) -> Result<LogSettings, BadSetting> {
    let filter = filter.unwrap_or_else(|| DEFAULT_FILTER.to_owned());
    if let Err(reason) = crate::telemetry::check_filter(&filter) {
        let problem = format!("{reason}; expected a filter such as 'info,openraft=error'");
        return Err(BadSetting::new("--log", filter, problem));
    }
    let format = match format {
        None | Some("text") => LogFormat::Text,
        Some("json") => LogFormat::Json,
        Some(other) => return Err(BadSetting::new("--log-format", other, "expected 'text' or 'json'")),
    };
    Ok(LogSettings { filter, format })
}

/// The absolute path of a data directory. Links and mounts in it must not depend on the working directory.
pub(super) fn data_dir(given: Option<PathBuf>, default: &str) -> PathBuf {
    let path = given.unwrap_or_else(|| PathBuf::from(default));
    std::path::absolute(&path).unwrap_or(path)
}

pub(super) fn address(
    flag: &'static str,
    given: Option<String>,
    default: &str,
) -> Result<Address, BadSetting> {
    let raw = given.unwrap_or_else(|| default.to_owned());
    Address::parse(&raw)
        .ok_or_else(|| BadSetting::new(flag, raw, "expected host:port, such as 127.0.0.1:8080 or [::1]:8080"))
}

/// Parses a list of different addresses that others can connect to.
pub(super) fn cluster_addresses(flag: &'static str, raw: &str) -> Result<Vec<Address>, BadSetting> {
    let invalid = |problem: String| BadSetting::new(flag, raw, problem);
    let mut masters = Vec::new();
    for part in raw.split(',').map(str::trim) {
        let Some(address) = Address::parse(part) else {
            return Err(invalid(format!(
                "{part:?} is not host:port; expected addresses such as a:5050,b:5050,c:5050"
            )));
        };
        if address.port() == 0 || address.is_wildcard() {
            return Err(invalid(format!(
                "others cannot connect to {part}; use the host and port of that master"
            )));
        }
        if masters.contains(&address) {
            return Err(invalid(format!("{part} is listed twice; expected different addresses")));
        }
        masters.push(address);
    }
    Ok(masters)
}

/// Parses `--masters`: one, three or five addresses.
pub(super) fn masters(raw: &str) -> Result<Vec<Address>, BadSetting> {
    let invalid = |problem: String| BadSetting::new("--masters", raw, problem);
    let masters = cluster_addresses("--masters", raw)?;
    match masters.len() {
        1 | 3 | 5 => Ok(masters),
        other => Err(invalid(format!(
            "expected one, three or five addresses, got {other}; an even number tolerates no more failures than \
             one master fewer"
        ))),
    }
}

/// Parses `500ms`, `10s`, `2m` or `1h` within `min..=max`.
pub(super) fn duration(
    flag: &'static str,
    given: Option<String>,
    default: Duration,
    (min, max): (Duration, Duration),
) -> Result<Duration, BadSetting> {
    let Some(raw) = given else { return Ok(default) };
    let value = parse_duration(&raw).map_err(|expected| BadSetting::new(flag, raw.as_str(), expected))?;
    if value < min || value > max {
        let min = match min.subsec_millis() {
            0 => format!("{} s", min.as_secs()),
            _ => format!("{} ms", min.as_millis()),
        };
        let expected = format!("expected between {min} and {} s", max.as_secs());
        return Err(BadSetting::new(flag, raw, expected));
    }
    Ok(value)
}

/// Rejects addresses beyond loopback without authentication, unless `--insecure` permits them.
pub(super) struct Exposure {
    has_secret: bool,
    has_credentials: bool,
    insecure: bool,
}

impl Exposure {
    pub(super) fn new(secret: Option<&Path>, credentials: Option<&Path>, insecure: Option<bool>) -> Self {
        Self {
            has_secret: secret.is_some(),
            has_credentials: credentials.is_some(),
            insecure: insecure.unwrap_or(false),
        }
    }

    pub(super) fn check_http(&self, address: &Address) -> Result<(), BadSetting> {
        if address.is_loopback() || self.has_credentials || self.insecure {
            return Ok(());
        }
        let problem = "other machines could use the API without a password; add --http-credentials FILE, use a \
                       loopback address, or add --insecure if you trust the network";
        Err(BadSetting::new("--http", address.as_str(), problem))
    }

    pub(super) fn check_cluster<'a>(
        &self,
        flag: &'static str,
        mut addresses: impl Iterator<Item = &'a Address>,
    ) -> Result<(), BadSetting> {
        if self.has_secret || self.insecure {
            return Ok(());
        }
        let Some(address) = addresses.find(|address| !address.is_loopback()) else { return Ok(()) };
        let problem = "other machines could join the cluster without authentication; add --cluster-secret-file \
                       FILE (see 'platformd secret --help'), use a loopback address, or add --insecure if you \
                       trust the network";
        Err(BadSetting::new(flag, address.as_str(), problem))
    }
}

pub(super) fn percent(flag: &'static str, given: Option<u32>, default: u8) -> Result<u8, BadSetting> {
    let Some(given) = given else { return Ok(default) };
    let invalid = || BadSetting::new(flag, given.to_string(), "expected a percentage from 0 to 100");
    u8::try_from(given).ok().filter(|percent| *percent <= 100).ok_or_else(invalid)
}

pub(super) fn disk_warning(given: Option<u32>) -> Result<u8, BadSetting> {
    percent("--disk-warning", given, crate::domain::machine_usage::DISK_WARNING_PERCENT)
}
