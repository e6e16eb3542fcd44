//! Creates the cluster's data key, keeps it sealed for the leader's cluster secrets, and encrypts secrets that were set
//! before the cluster had one.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use tokio::time::Instant;

use super::{Controller, ControllerError, LeaderStore};
use crate::keyring::{Keyring, KeyringError};
use platformd_core::state::{
    ClusterState, Command, DatacenterChange, LinkRow, Sealed, SecretChange, SettingChange, SettingRow, Table,
};

/// Maximum number of values that one pass encrypts.
const VALUES_PER_PASS_MAX: usize = 16;

pub(super) struct DataKeySealer {
    store: LeaderStore,
    keyring: Keyring,
    /// The error of the last pass, so that it is logged once.
    logged: Option<KeyringError>,
    /// The values at the last pass that found none in the clear.
    encrypted: Table<(String, u64), Sealed>,
}

impl DataKeySealer {
    pub(super) fn new(store: LeaderStore, keyring: Keyring) -> Self {
        Self { store, keyring, logged: None, encrypted: Table::default() }
    }

    async fn seal(&mut self) -> Result<(), ControllerError> {
        let (view, _) = self.store.snapshot();
        let next = self.keyring.next_data_key(&view);
        let error = next.as_ref().err().copied();
        if let Some(error) = error.filter(|error| self.logged != Some(*error)) {
            tracing::error!(%error, "failed to open the data key; tasks that need a secret cannot start");
        }
        self.logged = error;
        if let Ok(Some(data_key)) = next {
            let (expected, seals) = (view.data_key().cloned(), data_key.seals.len());
            let command = Command::SetDataKey { expected, data_key: Arc::new(data_key) };
            if self.store.propose(vec![command]).await?.iter().all(|applied| applied.refusal().is_none()) {
                tracing::info!(seals, "data key sealed");
            }
            return Ok(());
        }
        let commands = self.encrypt_clear_values(&view);
        let values = commands.len();
        if values > 0 {
            self.store.propose(commands).await?;
            tracing::warn!(
                values,
                "secrets, logins and tokens of links encrypted; earlier log entries and backups have them in the clear"
            );
        }
        Ok(())
    }

    /// Tokens of links, settings and secrets. The controller of certificates encrypts their keys, since it also replaces them.
    fn encrypt_clear_values(&mut self, state: &ClusterState) -> Vec<Command> {
        if state.data_key().is_none() {
            return Vec::new();
        }
        let revisions = self.clear_revisions(state);
        let encrypt = |name: String, stored: Option<&Sealed>| {
            let clear = stored.filter(|stored| stored.is_clear())?;
            Some((clear.clone(), self.keyring.encrypt_stored(state, &name, clear).ok()?))
        };
        let links = state.datacenters.links().iter().filter_map(|(name, link)| {
            let (expected, token) = encrypt(LinkRow::token_name(name), link.token.as_ref())?;
            Some(Command::ChangeDatacenter {
                name: name.clone(),
                change: DatacenterChange::EncryptToken { expected, token },
            })
        });
        let settings = state.settings.iter().filter_map(|(key, row)| {
            let (expected, secret) = encrypt(SettingRow::sealed_name(key), row.secret.as_ref())?;
            Some(Command::ChangeSetting {
                key: key.clone(),
                change: SettingChange::Encrypt { expected, secret },
            })
        });
        let secrets = revisions.into_iter().filter_map(|(name, revision)| {
            let (_, value) = encrypt(Keyring::secret_name(&name), state.secret_value(&name, revision))?;
            Some(Command::ChangeSecret { name, change: SecretChange::Encrypt { revision, value } })
        });
        links.chain(settings).chain(secrets).collect()
    }

    fn clear_revisions(&mut self, state: &ClusterState) -> Vec<(String, u64)> {
        let changed = state.secret_values.keys_changed_since(&self.encrypted);
        let is_clear = |(name, revision): &(String, u64)| {
            state.secret_value(name, *revision).is_some_and(Sealed::is_clear)
        };
        let clear: Vec<(String, u64)> =
            changed.into_iter().filter(is_clear).take(VALUES_PER_PASS_MAX).collect();
        if clear.is_empty() {
            self.encrypted = state.secret_values.clone();
        }
        clear
    }
}

impl Controller for DataKeySealer {
    fn name(&self) -> &'static str {
        "data_key"
    }

    fn scans_everything(&self) -> bool {
        false
    }

    fn runs_after_restore(&self) -> bool {
        true
    }

    fn reconcile(&mut self) -> BoxFuture<'_, Result<Option<Instant>, ControllerError>> {
        Box::pin(async { self.seal().await.map(|()| None) })
    }
}
