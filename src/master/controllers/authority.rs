//! Creates the certificate authority from which masters issue their certificates for HTTPS.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use platformd_base::transport::{Authority, CertificateError};
use platformd_core::state::{AuthorityRow, ClusterState, Command};
use tokio::time::Instant;

use super::{Controller, ControllerError, LeaderStore, MemberLevels};
use crate::keyring::{Keyring, KeyringError, Plaintext};

/// There is no event for the addresses that other masters report.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug, thiserror::Error)]
pub enum KeyError {
    #[error(transparent)]
    Keyring(#[from] KeyringError),
    #[error(transparent)]
    Certificate(#[from] CertificateError),
}

pub(super) struct ApiAuthority {
    store: LeaderStore,
    keyring: Keyring,
    members: Arc<dyn MemberLevels>,
    /// The error of the last pass, so that it is logged once.
    logged: Option<String>,
}

impl ApiAuthority {
    pub(super) fn new(store: LeaderStore, keyring: Keyring, members: Arc<dyn MemberLevels>) -> Self {
        Self { store, keyring, members, logged: None }
    }

    async fn pass(&mut self) -> Result<Option<Instant>, ControllerError> {
        let (view, _) = self.store.snapshot();
        let next = if self.members.has_https() { next_authority(&view, &self.keyring) } else { Ok(None) };
        match next {
            Ok(Some(command)) => drop(self.store.propose(vec![command]).await?),
            // The controller of the data key is about to create it, or reports why it cannot be opened.
            Ok(None) | Err(KeyError::Keyring(KeyringError::NotReady | KeyringError::Locked)) => {
                self.logged = None;
            }
            Err(error) => {
                let error = error.to_string();
                if self.logged.as_ref() != Some(&error) {
                    tracing::error!(error, "failed to create the certificate authority");
                }
                self.logged = Some(error);
            }
        }
        Ok(Some(Instant::now() + CHECK_INTERVAL))
    }
}

impl Controller for ApiAuthority {
    fn name(&self) -> &'static str {
        "authority"
    }

    fn scans_everything(&self) -> bool {
        false
    }

    fn runs_after_restore(&self) -> bool {
        true
    }

    fn reconcile(&mut self) -> BoxFuture<'_, Result<Option<Instant>, ControllerError>> {
        Box::pin(self.pass())
    }
}

/// Creates the authority, encrypts its key once the cluster has a secret, or replaces one whose key is lost for good.
pub fn next_authority(state: &ClusterState, keyring: &Keyring) -> Result<Option<Command>, KeyError> {
    let stored = state.authority();
    let opened = stored.map(|row| (row, keyring.open(state, AuthorityRow::KEY_NAME, &row.key)));
    let authority = match opened {
        Some((row, Ok(key))) if row.key.is_clear() && keyring.can_encrypt(state) => AuthorityRow {
            key: keyring.seal(state, AuthorityRow::KEY_NAME, &key)?,
            ..AuthorityRow::clone(row)
        },
        None | Some((_, Err(KeyringError::Damaged))) => {
            create(state, keyring, "platformd", AuthorityRow::KEY_NAME)?.1
        }
        Some((_, opened)) => return opened.map(|_| None).map_err(KeyError::from),
    };
    let expected = stored.map(|row| row.certificate.clone());
    Ok(Some(Command::SetAuthority { expected, authority: Arc::new(authority) }))
}

/// A new authority, and its row with the key sealed under `key_name`. The id of the cluster completes `name`.
pub(super) fn create(
    state: &ClusterState,
    keyring: &Keyring,
    name: &str,
    key_name: &str,
) -> Result<(Authority, AuthorityRow), KeyError> {
    let cluster = state.cluster.as_ref().map_or("", |cluster| cluster.as_str());
    let authority = Authority::create(&format!("{name} {cluster}"))?;
    let key = keyring.seal(state, key_name, &Plaintext::new(authority.key.clone()))?;
    let row = AuthorityRow { certificate: authority.certificate.clone(), key };
    Ok((authority, row))
}
