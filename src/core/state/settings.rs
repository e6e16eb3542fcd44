//! The settings of the cluster, and its logins to registries.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;

use ipnet::IpNet;
use serde::{Deserialize, Serialize};

use super::{ClusterState, Notified, Refusal, Sealed};
use crate::domain::setting::{BACKUP_EVERY, BACKUP_KEEP, LETS_ENCRYPT};
use crate::domain::{
    AcmeSettings, BackupSettings, RunSpec, Setting, Timestamp, parse_duration, parse_networks,
};

/// Logins are rows of the same table, under this prefix and their registry.
const LOGIN_PREFIX: &str = "registry:";

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SettingRow {
    /// What admins may see: the value, a URL without its password, or the user of a login.
    pub text: String,
    /// The whole URL, or the password of a login. Sealed under [`SettingRow::sealed_name`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub secret: Option<Sealed>,
    pub changed_at: Timestamp,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub changed_by: Option<Arc<str>>,
    /// Only for a webhook that has got a message.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub notified: Option<Notified>,
}

impl SettingRow {
    pub fn login_key(registry: &str) -> String {
        format!("{LOGIN_PREFIX}{registry}")
    }

    pub fn sealed_name(key: &str) -> String {
        format!("setting:{key}")
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SettingChange {
    /// Refused unless `secret` is encrypted with the current data key, or in the clear.
    Set {
        text: String,
        secret: Option<Sealed>,
    },
    Unset,
    /// Ignored unless the row has the secret `expected`.
    Encrypt {
        expected: Sealed,
        secret: Sealed,
    },
    /// Ignored if the row is gone.
    RecordNotified(Notified),
}

impl ClusterState {
    pub fn setting(&self, setting: Setting) -> Option<&str> {
        self.settings.get(setting.name()).map(|row| row.text.as_str())
    }

    /// Ordered by registry.
    pub fn registry_logins(&self) -> impl Iterator<Item = (&str, &SettingRow)> {
        self.settings.iter().filter_map(|(key, row)| Some((key.strip_prefix(LOGIN_PREFIX)?, &**row)))
    }

    /// Whether assigned ports accept only the cluster's machines and [`Self::trusted_networks`].
    pub fn guards_ports(&self) -> bool {
        let by_default = || self.setting(Setting::TrustedNetworks).is_some();
        self.setting(Setting::AssignedPorts).map_or_else(by_default, |value| value == "closed")
    }

    pub fn trusted_networks(&self) -> Vec<IpNet> {
        self.setting(Setting::TrustedNetworks).and_then(|list| parse_networks(list).ok()).unwrap_or_default()
    }

    /// The ports that the proxy of at least one machine leaves to platformd or sshd.
    pub fn reserved_ports(&self) -> BTreeSet<u16> {
        let machines = self.agents.values().filter_map(|row| row.machine.as_ref());
        machines.flat_map(|machine| &machine.ports.reserved).map(|(port, _)| *port).collect()
    }

    /// Whether a route for `host`, which may be a wildcard, could get requests for a name in `reserved-hosts`.
    pub fn is_reserved_host(&self, host: &str) -> bool {
        let plain = |name: &str| name.trim().trim_end_matches('.').to_ascii_lowercase();
        let covers =
            |wide: &str, name: &str| wide.strip_prefix('*').map_or(wide == name, |end| name.ends_with(end));
        let (list, host) = (self.setting(Setting::ReservedHosts).filter(|list| *list != "none"), plain(host));
        list.is_some_and(|list| list.split(',').map(plain).any(|it| covers(&it, &host) || covers(&host, &it)))
    }

    /// Whether the service port at `index` refuses other machines, by its label or as an assigned one.
    pub fn is_private_service_port(&self, spec: &RunSpec, index: usize) -> bool {
        spec.is_private_port(index) || (self.guards_ports() && spec.is_guarded_service_port(index))
    }

    pub fn private_service_ports(&self, spec: &RunSpec) -> Vec<u16> {
        let private = spec.ports().filter(|port| self.is_private_service_port(spec, port.index));
        private.map(|port| port.service_port).collect()
    }

    pub(super) fn change_setting(
        &mut self,
        key: &str,
        change: &SettingChange,
        changed_by: Option<Arc<str>>,
    ) -> Result<(), Refusal> {
        match change {
            SettingChange::Set { secret: Some(secret), .. } | SettingChange::Encrypt { secret, .. }
                if self.has_lost_key_of(secret) =>
            {
                return Err(Refusal::DataKeyChanged);
            }
            SettingChange::Set { text, secret } => {
                let row = SettingRow {
                    text: text.clone(),
                    secret: secret.clone(),
                    changed_at: self.now,
                    changed_by,
                    notified: self.settings.get(key).and_then(|row| row.notified.clone()),
                };
                self.settings.insert(key.to_owned(), row);
            }
            SettingChange::Unset => drop(self.settings.remove(key)),
            SettingChange::RecordNotified(notified) => {
                if let Some(row) = self.settings.get_mut(key) {
                    row.notified = Some(notified.clone());
                }
            }
            SettingChange::Encrypt { expected, secret } => {
                if let Some(row) =
                    self.settings.get_mut(key).filter(|row| row.secret.as_ref() == Some(expected))
                {
                    row.secret = Some(secret.clone());
                }
            }
        }
        Ok(())
    }
}

/// The settings that one master has as flags. Each takes precedence there over that of the cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct OwnSettings(pub BTreeMap<Setting, String>);

impl OwnSettings {
    pub fn value<'a>(&'a self, state: &'a ClusterState, setting: Setting) -> Option<&'a str> {
        self.0.get(&setting).map(String::as_str).or_else(|| state.setting(setting))
    }

    /// `None` if this master orders no certificates.
    pub fn acme(&self, state: &ClusterState) -> Option<AcmeSettings> {
        let value = |setting| self.value(state, setting).map(str::to_owned);
        Some(AcmeSettings {
            email: value(Setting::AcmeEmail)?,
            directory: value(Setting::AcmeDirectory).unwrap_or_else(|| LETS_ENCRYPT.to_owned()),
            certificates: value(Setting::AcmeCaFile),
        })
    }

    /// `None` if this master writes no scheduled backups.
    pub fn backups(&self, state: &ClusterState) -> Option<BackupSettings> {
        let value = |setting| self.value(state, setting);
        Some(BackupSettings {
            dir: PathBuf::from(value(Setting::BackupDir)?),
            every: value(Setting::BackupEvery).and_then(|it| parse_duration(it).ok()).unwrap_or(BACKUP_EVERY),
            keep: value(Setting::BackupKeep).and_then(|it| it.parse().ok()).unwrap_or(BACKUP_KEEP),
        })
    }
}
