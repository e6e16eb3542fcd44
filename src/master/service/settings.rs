//! Changes the settings of the cluster, and its logins to registries.

use super::{Caller, ClusterService, ServiceError};
use crate::keyring::Plaintext;
use platformd_base::store::View;
use platformd_core::api_types::settings::RegistryRequest;
use platformd_core::domain::{Level, LogSinkUrl, Setting};
use platformd_core::state::{Command, SettingChange, SettingRow};

const LOGINS_MAX: usize = 100;
const USERNAME_BYTES_MAX: usize = 256;
/// The key of a service account has some KiB.
const PASSWORD_BYTES_MAX: usize = 16 << 10;

impl ClusterService {
    /// # Errors
    /// `Invalid`, and any error from encrypting the value or proposing the command.
    pub async fn set_setting(
        &self,
        caller: &Caller,
        setting: Setting,
        value: &str,
    ) -> Result<(), ServiceError> {
        let invalid =
            |problem: String| ServiceError::Invalid(format!("Invalid value of {setting}: {problem}."));
        setting.check(value).map_err(invalid)?;
        let (text, secret) = match setting {
            Setting::LogSink => (LogSinkUrl::redact(value), Some(value)),
            _ => (value.to_owned(), None),
        };
        let state = self.store.consistent_snapshot().await?;
        let has_level = state.level() >= Level::V0_5;
        if setting == Setting::AssignedPorts && !has_level {
            return Err(ServiceError::NeedsLevel(Level::V0_5));
        }
        // Admitting a client closes no port.
        if setting == Setting::TrustedNetworks && value != "none" && has_level && !state.guards_ports() {
            self.set_row(caller, &state, Setting::AssignedPorts.name().to_owned(), "open".into(), None)
                .await?;
        }
        self.set_row(caller, &state, setting.name().to_owned(), text, secret).await
    }

    /// Does nothing if the setting has no value.
    ///
    /// # Errors
    /// Any error from proposing the command.
    pub async fn unset_setting(&self, caller: &Caller, setting: Setting) -> Result<(), ServiceError> {
        self.change_row(caller, setting.name().to_owned(), SettingChange::Unset).await
    }

    /// Adds or replaces a login, without trying it.
    ///
    /// # Errors
    /// As [`Self::set_setting`], and `Conflict` if there are too many logins.
    pub async fn log_in(
        &self,
        caller: &Caller,
        registry: &str,
        login: RegistryRequest,
    ) -> Result<(), ServiceError> {
        let RegistryRequest { username, password } = login;
        if !(1..=USERNAME_BYTES_MAX).contains(&username.len())
            || username.contains(|it: char| it.is_control() || it == ':')
        {
            let text = format!(
                "The user name must be one line of 1 to {USERNAME_BYTES_MAX} bytes, without a colon."
            );
            return Err(ServiceError::Invalid(text));
        }
        if !(1..=PASSWORD_BYTES_MAX).contains(&password.len()) {
            return Err(ServiceError::Invalid(format!(
                "The password must have 1 to {PASSWORD_BYTES_MAX} bytes."
            )));
        }
        let (state, key) = (self.store.consistent_snapshot().await?, SettingRow::login_key(registry));
        if state.registry_logins().count() >= LOGINS_MAX && !state.settings.contains(&key) {
            let text =
                format!("There are logins to {LOGINS_MAX} registries, which is the limit. Log out of one.");
            return Err(ServiceError::Conflict(text));
        }
        self.set_row(caller, &state, key, username, Some(&password)).await
    }

    /// Returns a state that still has the login.
    ///
    /// # Errors
    /// `NotFound`, and any error from proposing the command.
    pub async fn log_out(&self, caller: &Caller, registry: &str) -> Result<View, ServiceError> {
        let (state, key) = (self.store.consistent_snapshot().await?, SettingRow::login_key(registry));
        if !state.settings.contains(&key) {
            let text =
                format!("There is no login to {registry}. 'platformd registry list' shows the logins.");
            return Err(ServiceError::NotFound(text));
        }
        self.change_row(caller, key, SettingChange::Unset).await.map(|()| state)
    }

    pub(super) async fn set_row(
        &self,
        caller: &Caller,
        state: &View,
        key: String,
        text: String,
        secret: Option<&str>,
    ) -> Result<(), ServiceError> {
        let seal = |secret: &str| {
            self.keyring.seal(state, &SettingRow::sealed_name(&key), &Plaintext::new(secret.into()))
        };
        let secret = secret.map(seal).transpose()?;
        self.change_row(caller, key, SettingChange::Set { text, secret }).await
    }

    pub(super) async fn change_row(
        &self,
        caller: &Caller,
        key: String,
        change: SettingChange,
    ) -> Result<(), ServiceError> {
        let applied = self.propose(caller, vec![Command::ChangeSetting { key, change }]).await?;
        applied.refusal().map_or(Ok(()), |refusal| Err(refusal.clone().into()))
    }
}
