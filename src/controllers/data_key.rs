//! Creates the cluster's data key, and keeps it sealed for the leader's cluster secrets.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use tokio::time::Instant;

use super::{Controller, ControllerError, LeaderStore};
use crate::keyring::{Keyring, KeyringError};
use crate::state::Command;

pub(super) struct DataKeySealer {
    store: LeaderStore,
    keyring: Keyring,
    /// The error of the last pass, so that it is logged once.
    logged: Option<KeyringError>,
}

impl DataKeySealer {
    pub(super) fn new(store: LeaderStore, keyring: Keyring) -> Self {
        Self { store, keyring, logged: None }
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
        }
        Ok(())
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
