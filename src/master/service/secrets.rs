//! Sets and deletes secrets, and creates recovery keys.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::{Caller, ClusterService, Definitions, ServiceError};
use crate::keyring::{Plaintext, RecoveryKey};
use platformd_base::store::View;
use platformd_core::api_types::secrets::SecretStorage;
use platformd_core::domain::{Object, Permission, SECRET_BYTES_MAX, parse_secret_name};
use platformd_core::requests::{check_password_values, describe_secret_users};
use platformd_core::state::{ClusterState, Command, SecretChange};

const SECRETS_MAX: usize = 10_000;

/// A new value is compared with this many of the latest revisions.
const COMPARED_REVISIONS_MAX: usize = 100;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SecretOutcome {
    Created,
    Changed,
    Unchanged,
}

/// What a new recovery key may replace.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Replace {
    Nothing,
    RecoveryKey,
    /// Also a data key that the leader cannot open. All that it encrypts is lost.
    LostDataKey,
}

impl ClusterService {
    /// Sets all in one log entry. `controllers` then upgrade the apps that use them.
    pub async fn set_secrets(
        &self,
        caller: &Caller,
        secrets: &[(String, Plaintext)],
    ) -> Result<Vec<SecretOutcome>, ServiceError> {
        let (state, names) = self.check_secrets(caller, secrets).await?;
        let (mut outcomes, mut commands) = (Vec::new(), Vec::new());
        for (name, (_, value)) in names.into_iter().zip(secrets) {
            let change = self.secret_change(&state, &name, value)?;
            outcomes.push(match change {
                None => SecretOutcome::Unchanged,
                Some(_) if state.secrets.contains(&name) => SecretOutcome::Changed,
                Some(_) => SecretOutcome::Created,
            });
            commands.extend(change.map(|change| Command::ChangeSecret { name, change }));
        }
        if !commands.is_empty() {
            self.record(caller, commands).await?;
        }
        Ok(outcomes)
    }

    /// Adds the secrets that a deployment of `definitions` has to set. Records nothing.
    pub async fn add_secrets(
        &self,
        caller: &Caller,
        secrets: &[(String, Plaintext)],
        definitions: &mut Definitions,
    ) -> Result<(), ServiceError> {
        if secrets.is_empty() {
            return Ok(());
        }
        let (state, names) = self.check_secrets(caller, secrets).await?;
        let current = definitions.apps.iter().filter_map(|(app, _)| state.current(app));
        let outdated = current.flat_map(|it| {
            it.spec.secret_names().into_iter().filter(|name| state.keeps_earlier_secret(it, name))
        });
        let outdated: BTreeSet<String> = outdated.collect();
        for (name, (_, value)) in names.into_iter().zip(secrets) {
            if let Some(change) = self.secret_change(&state, &name, value)? {
                definitions.secrets.push((name, change));
                continue;
            }
            let same_as = state.secrets.get(&name).map(|row| row.revision);
            let change =
                SecretChange::Set { value: self.keyring.seal_secret(&state, &name, value)?, same_as };
            // After a rollback, the same request tries the value again.
            if outdated.contains(&name) {
                definitions.secrets.push((name, change));
            } else {
                definitions.unchanged_secrets.push((name, change));
            }
        }
        Ok(())
    }

    /// Returns the state, and the names under which the secrets are stored.
    async fn check_secrets(
        &self,
        caller: &Caller,
        secrets: &[(String, Plaintext)],
    ) -> Result<(View, Vec<String>), ServiceError> {
        let (mut names, mut seen) = (Vec::new(), BTreeSet::new());
        for (name, value) in secrets {
            let name = authorized_name(caller, name)?;
            if !(1..=SECRET_BYTES_MAX).contains(&value.expose().len()) {
                let (size, max) = (value.expose().len(), SECRET_BYTES_MAX);
                return Err(ServiceError::Invalid(format!(
                    "The value has {size} bytes; expected 1 to {max}."
                )));
            }
            if !seen.insert(name.clone()) {
                return Err(ServiceError::Invalid(format!("Secret '{name}' is named twice.")));
            }
            names.push(name);
        }
        let state = self.store.consistent_snapshot().await?;
        let values = names.iter().zip(secrets).filter(|(name, (_, value))| {
            !state.secrets.get(*name).is_some_and(|row| self.has_value(&state, name, row.revision, value))
        });
        check_password_values(&state, values.map(|(name, (_, value))| (name.as_str(), value.expose())))?;
        let new = names.iter().filter(|name| !state.secrets.contains(*name)).count();
        if new > 0 && state.secrets.len() + new > SECRETS_MAX {
            let message = format!("The cluster has {SECRETS_MAX} secrets, which is the limit. Delete some.");
            return Err(ServiceError::Conflict(message));
        }
        Ok((state, names))
    }

    fn has_value(&self, state: &ClusterState, name: &str, revision: u64, value: &Plaintext) -> bool {
        let stored = state.secret_value(name, revision);
        stored.is_some_and(|it| self.keyring.open_secret(state, name, it).is_ok_and(|it| it == *value))
    }

    /// `None` if the secret has this value.
    fn secret_change(
        &self,
        state: &ClusterState,
        name: &str,
        value: &Plaintext,
    ) -> Result<Option<SecretChange>, ServiceError> {
        let sealed = self.keyring.seal_secret(state, name, value)?;
        let is_same = |revision: &u64| self.has_value(state, name, *revision, value);
        if state.secrets.get(name).is_some_and(|row| is_same(&row.revision)) {
            return Ok(None);
        }
        let revisions: Vec<u64> = state.secret_revisions(name).map(|(revision, _)| revision).collect();
        let same_as = revisions.into_iter().rev().take(COMPARED_REVISIONS_MAX).find(is_same);
        Ok(Some(SecretChange::Set { value: sealed, same_as }))
    }

    /// Returns the name as it was stored.
    ///
    /// # Errors
    /// `Conflict` if an app or a job uses the secret and `force` is off.
    pub async fn delete_secret(
        &self,
        caller: &Caller,
        name: &str,
        force: bool,
    ) -> Result<String, ServiceError> {
        let name = authorized_name(caller, name)?;
        let state = self.store.consistent_snapshot().await?;
        if !state.secrets.contains(&name) {
            return Err(ServiceError::NotFound(format!("Secret '{name}' does not exist")));
        }
        if let Some(users) = (!force).then(|| describe_secret_users(&state, &caller.access, &name)).flatten()
        {
            return Err(ServiceError::Conflict(format!(
                "Secret '{name}' is used by {users}. Remove it there first, or use force: apps then keep its last \
                 value, ports with its passwords admit nobody, and new runs of jobs need a file on their agent."
            )));
        }
        self.record(caller, vec![Command::ChangeSecret { name: name.clone(), change: SecretChange::Delete }])
            .await?;
        Ok(name)
    }

    /// Returns `None` if the cluster has a recovery key that must not be replaced.
    pub async fn create_recovery_key(
        &self,
        caller: &Caller,
        replace: Replace,
    ) -> Result<Option<RecoveryKey>, ServiceError> {
        let state = self.store.consistent_snapshot().await?;
        if !self.keyring.has_keys() {
            let message = "The cluster encrypts nothing without a cluster secret. Start the masters with \
                           --cluster-secret-file.";
            return Err(ServiceError::Conflict(message.to_owned()));
        }
        let expected = state.data_key().cloned();
        if replace == Replace::Nothing && state.has_recovery_key() {
            return Ok(None);
        }
        let key = RecoveryKey::generate()?;
        let data_key =
            Arc::new(self.keyring.with_recovery_key(&state, &key, replace == Replace::LostDataKey)?);
        self.record(caller, vec![Command::SetDataKey { expected, data_key }]).await?;
        Ok(Some(key))
    }

    async fn record(&self, caller: &Caller, commands: Vec<Command>) -> Result<(), ServiceError> {
        self.propose(caller, commands).await?.refusal().map_or(Ok(()), |refusal| Err(refusal.clone().into()))
    }
}

fn authorized_name(caller: &Caller, name: &str) -> Result<String, ServiceError> {
    let name = parse_secret_name(name).map_err(|message| ServiceError::Invalid(message.to_owned()))?;
    caller.authorize(Permission::Deploy, Object::Secret(&name))?;
    Ok(name)
}

pub fn secret_storage(state: &ClusterState, name: &str, is_locked: bool) -> SecretStorage {
    match state.secrets.get(name).and_then(|row| state.secret_value(name, row.revision)) {
        Some(value) if value.is_clear() => SecretStorage::Clear,
        Some(value) if !is_locked && !state.has_lost_key_of(value) => SecretStorage::Encrypted,
        _ => SecretStorage::Unreadable,
    }
}
