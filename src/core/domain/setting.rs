//! The settings that a cluster stores for all its machines, and the rules for their values.

use std::fmt;
use std::net::IpAddr;
use std::path::{Component, Path, PathBuf};
use std::time::Duration;

use ipnet::IpNet;

use super::stored_image::parse_store_size;
use super::{HostRoute, LogSinkUrl, fingerprint, parse_duration};

pub const LETS_ENCRYPT: &str = "https://acme-v02.api.letsencrypt.org/directory";
pub const BACKUP_EVERY: Duration = Duration::from_secs(3_600);
pub const BACKUP_KEEP: usize = 48;
const BACKUP_EVERY_MAX: Duration = Duration::from_secs(30 * 86_400);
const BACKUP_KEEP_MAX: usize = 10_000;

/// Maximum size of the certificates of `acme-ca-file`.
pub const SETTING_BYTES_MAX: usize = 64 << 10;
/// Maximum size of all other values.
const LINE_BYTES_MAX: usize = 4 << 10;
const NETWORKS_MAX: usize = 256;

/// Each has the name of a flag, except for `assigned-ports`, `image-store-size`, `reserved-hosts` and `trusted-networks`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Setting {
    AcmeEmail,
    AcmeDirectory,
    /// The value is the content of the file.
    AcmeCaFile,
    AuditLog,
    BackupDir,
    BackupEvery,
    BackupKeep,
    ImageStoreSize,
    LogSink,
    TrustedNetworks,
    TrustedProxies,
    ReservedHosts,
    /// `open` or `closed`. Needs [`Level::V0_5`](super::Level::V0_5).
    AssignedPorts,
}

impl Setting {
    pub const ALL: [Self; 13] = [
        Self::AcmeEmail,
        Self::AcmeDirectory,
        Self::AcmeCaFile,
        Self::AuditLog,
        Self::BackupDir,
        Self::BackupEvery,
        Self::BackupKeep,
        Self::ImageStoreSize,
        Self::LogSink,
        Self::TrustedNetworks,
        Self::TrustedProxies,
        Self::ReservedHosts,
        Self::AssignedPorts,
    ];

    /// The name with the dashes of a flag.
    pub fn flag(self) -> &'static str {
        match self {
            Self::AcmeEmail => "--acme-email",
            Self::AcmeDirectory => "--acme-directory",
            Self::AcmeCaFile => "--acme-ca-file",
            Self::AuditLog => "--audit-log",
            Self::BackupDir => "--backup-dir",
            Self::BackupEvery => "--backup-every",
            Self::BackupKeep => "--backup-keep",
            Self::ImageStoreSize => "--image-store-size",
            Self::LogSink => "--log-sink",
            Self::TrustedNetworks => "--trusted-networks",
            Self::TrustedProxies => "--trusted-proxies",
            Self::ReservedHosts => "--reserved-hosts",
            Self::AssignedPorts => "--assigned-ports",
        }
    }

    pub fn name(self) -> &'static str {
        self.flag().trim_start_matches('-')
    }

    /// # Errors
    /// With the names that exist. The message does not repeat `name`, which may be a value in the wrong place.
    pub fn parse(name: &str) -> Result<Self, String> {
        Self::ALL.into_iter().find(|setting| setting.name() == name).ok_or_else(|| match name {
            "allow" => {
                "each machine decides what it allows; set it in [agent] of its settings file".to_owned()
            }
            "docker-config" => "log the cluster in with 'platformd registry login'".to_owned(),
            _ => format!("expected one of {}", Self::ALL.map(Self::name).join(", ")),
        })
    }

    /// What applies without a value.
    pub fn default_text(self) -> &'static str {
        match self {
            Self::AcmeEmail | Self::AuditLog | Self::BackupDir | Self::LogSink => "off",
            Self::AcmeDirectory => "Let's Encrypt",
            Self::AcmeCaFile => "the CAs of the system",
            Self::BackupEvery => "1h",
            Self::BackupKeep => "48",
            Self::ImageStoreSize => "10G",
            Self::AssignedPorts => "closed if trusted-networks is set",
            Self::TrustedNetworks => "all ports are open",
            Self::TrustedProxies | Self::ReservedHosts => "none",
        }
    }

    /// The setting without which this one has no effect.
    pub fn requires(self) -> Option<Self> {
        match self {
            Self::AcmeDirectory | Self::AcmeCaFile => Some(Self::AcmeEmail),
            Self::BackupEvery | Self::BackupKeep => Some(Self::BackupDir),
            _ => None,
        }
    }

    /// Whether the value is a path on each master, which may differ between them.
    pub fn is_path(self) -> bool {
        matches!(self, Self::AuditLog | Self::BackupDir)
    }

    /// # Errors
    /// What is expected. The message has no part of the URL of a log sink.
    pub fn check(self, value: &str) -> Result<(), String> {
        let is_file = self == Self::AcmeCaFile;
        let bytes_max = if is_file { SETTING_BYTES_MAX } else { LINE_BYTES_MAX };
        if value.len() > bytes_max || (!is_file && value.contains(char::is_control)) {
            let what = if is_file { "" } else { "one line of " };
            return Err(format!("expected {what}at most {} KiB", bytes_max >> 10));
        }
        let require = |holds: bool, expected: &str| if holds { Ok(()) } else { Err(expected.to_owned()) };
        match self {
            Self::AcmeEmail => require(is_email(value), "expected one address, such as ops@example.com"),
            Self::AcmeDirectory => {
                let rest = value.strip_prefix("https://").filter(|rest| !rest.starts_with('/'));
                let is_url =
                    rest.is_some_and(|it| !it.is_empty() && it.bytes().all(|byte| byte.is_ascii_graphic()));
                require(is_url, "expected a URL that starts with https://")
            }
            Self::AcmeCaFile => require(
                value.contains("-----BEGIN CERTIFICATE-----") && !value.contains("PRIVATE KEY"),
                "expected certificates in PEM, without a private key",
            ),
            Self::AuditLog | Self::BackupDir => {
                let path = Path::new(value);
                let is_plain = path.components().all(|part| part != Component::ParentDir);
                require(
                    path.is_absolute() && is_plain && path.file_name().is_some(),
                    "expected an absolute path on the masters, without '..'",
                )
            }
            Self::BackupEvery => {
                let every = parse_duration(value)?;
                // Every master reads the stored text, and one of 0.4.0 would use its default for any other form.
                let is_plain = value.bytes().all(|byte| byte.is_ascii_digit() || b"smhd".contains(&byte));
                require(is_plain, "expected whole numbers with s, m, h or d, such as 1h30m")?;
                require(
                    (Duration::from_secs(1)..=BACKUP_EVERY_MAX).contains(&every),
                    "expected between 1s and 30d",
                )
            }
            Self::BackupKeep => require(
                value.parse().is_ok_and(|keep| (1..=BACKUP_KEEP_MAX).contains(&keep)),
                &format!("expected 1 to {BACKUP_KEEP_MAX}"),
            ),
            Self::ImageStoreSize => {
                require(parse_store_size(value).is_some(), "expected a size, such as 20G")
            }
            Self::AssignedPorts => {
                require(["open", "closed"].contains(&value), "expected 'open' or 'closed'")
            }
            Self::LogSink => LogSinkUrl::parse(value).map(drop).map_err(str::to_owned),
            Self::TrustedNetworks | Self::TrustedProxies | Self::ReservedHosts if value == "none" => Ok(()),
            Self::ReservedHosts => value.split(',').map(str::trim).try_for_each(|name| {
                let route = HostRoute::parse(name).map_err(|error| format!("{name:?} {error}"))?;
                require(
                    route.path.is_empty(),
                    "expected names without a path, such as example.com,*.example.com",
                )
            }),
            Self::TrustedNetworks | Self::TrustedProxies => require(
                !parse_networks(value)?.is_empty(),
                "expected 'none', or a list such as 10.0.0.0/24,10.0.1.7",
            ),
        }
    }

    /// One short line that is equal for values with the same effect.
    pub fn summary(self, value: &str) -> String {
        match self {
            Self::AcmeCaFile => {
                let text: String = value.split_whitespace().collect();
                format!("certificates {:016x}", fingerprint(text.as_bytes()))
            }
            Self::BackupEvery => format!("{:?}", parse_duration(value).unwrap_or_default()),
            _ if self.is_path() => value.trim_end_matches('/').to_owned(),
            _ => value.to_owned(),
        }
    }
}

impl fmt::Display for Setting {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

fn is_email(text: &str) -> bool {
    let is_part = |part: &str| {
        !part.is_empty() && part.chars().all(|it| it.is_ascii_graphic() && !"@,:<>?".contains(it))
    };
    text.split_once('@').is_some_and(|(user, domain)| is_part(user) && is_part(domain))
}

/// Parses `10.0.0.0/24,10.0.1.7`.
///
/// # Errors
/// What is wrong, and what is expected.
pub fn parse_networks(list: &str) -> Result<Vec<IpNet>, String> {
    let network = |text: &str| {
        let parsed = text.parse::<IpNet>().ok().or_else(|| text.parse::<IpAddr>().ok().map(IpNet::from));
        let network = parsed.ok_or_else(|| {
            format!("{text:?} is not a network; expected a list such as 10.0.0.0/24,10.0.1.7")
        })?;
        // One digit is missing, as in 192.168.1.5/2.
        if network.prefix_len() < 8 && network != network.trunc() {
            return Err(format!(
                "{text:?} means all of {}; check the number after the slash",
                network.trunc()
            ));
        }
        Ok(network)
    };
    let parts = list.split(',').map(str::trim).filter(|part| !part.is_empty());
    let networks: Vec<IpNet> = parts.map(network).collect::<Result<_, _>>()?;
    if networks.len() > NETWORKS_MAX {
        return Err(format!("expected at most {NETWORKS_MAX} networks; use larger ones"));
    }
    Ok(networks)
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AcmeSettings {
    pub email: String,
    pub directory: String,
    /// PEM. `None` trusts the certificates of the system.
    pub certificates: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BackupSettings {
    pub dir: PathBuf,
    pub every: Duration,
    /// At least 1.
    pub keep: usize,
}
