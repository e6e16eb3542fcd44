//! One attempt to get a certificate by ACME, from the account to the record of its result.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Mutex;
use tokio::time::{Instant, sleep};

use super::{keys, record};
use crate::controllers::{ControllerError, LeaderStore};
use crate::dispatcher::Proxies;
use crate::keyring::{Keyring, KeyringError, Plaintext};
use platformd_base::transport::{AcmeClient, AcmeError};
use platformd_core::planner::certificates::backoff;
use platformd_core::state::certificates::{
    AcmeAccount, CertificateChange, Certificates, Challenge, IssuedCertificate, OrderRow,
};

/// Longest wait for the proxies to get a challenge. By default, a disconnected agent is unreachable before it ends.
const PROXY_TIMEOUT: Duration = Duration::from_secs(90);
const PROXY_CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// A failed proposal is repeated, because a lost certificate counts against the authority's limits.
const PROPOSALS_MAX: u32 = 10;
const PROPOSAL_INTERVAL: Duration = Duration::from_secs(1);

const ERROR_CHARS_MAX: usize = 500;

pub(super) struct Orderer {
    acme: Arc<AcmeClient>,
    store: Arc<LeaderStore>,
    keyring: Keyring,
    proxies: Arc<Proxies>,
    /// Held while the account is looked up or created, so that concurrent orders create only one.
    registration: Mutex<()>,
}

impl Orderer {
    pub(super) fn new(
        acme: Arc<AcmeClient>,
        store: Arc<LeaderStore>,
        keyring: Keyring,
        proxies: Arc<Proxies>,
    ) -> Self {
        Self { acme, store, keyring, proxies, registration: Mutex::default() }
    }

    /// `row` is the recorded start of this attempt.
    pub(super) async fn run(self: Arc<Self>, host: String, mut row: OrderRow) {
        let validations = row.validations;
        let Err(error) = self.obtain(&host, &mut row).await else { return };
        let now = self.store.snapshot().1;
        let retry_at = now.plus(backoff(&row, row.validations > validations).max(error.retry_after));
        let error: String = error.message.chars().take(ERROR_CHARS_MAX).collect();
        tracing::warn!(host, error, %retry_at, "certificate order failed");
        let row = OrderRow { updated_at: now, retry_at, error: Some(error), challenge: None, ..row };
        // If this fails, the row that was recorded before still delays the next attempt.
        let _ = self.record(vec![CertificateChange::SetOrder { host, row: Some(row) }]).await;
    }

    async fn obtain(&self, host: &str, row: &mut OrderRow) -> Result<(), AcmeError> {
        let credentials = self.account().await?;
        let order = self.acme.order(credentials.expose(), host).await;
        if order.as_ref().is_err_and(|error| error.is_account_unknown) {
            self.forget_account(&credentials).await?;
        }
        let order = order?;
        let set_order =
            |row: Option<&OrderRow>| CertificateChange::SetOrder { host: host.to_owned(), row: row.cloned() };
        if let Some((token, key_authorization)) = order.challenge.clone() {
            row.challenge = Some(Challenge { token, key_authorization });
            self.wait_for_proxies(self.record(vec![set_order(Some(row))]).await?).await?;
        }
        (row.validations, row.updated_at) = (row.validations.saturating_add(1), self.store.snapshot().1);
        row.retry_at = row.updated_at.plus(backoff(row, true));
        self.record(vec![set_order(Some(row))]).await?;
        let pem = order.complete().await?;
        let (view, now) = self.store.snapshot();
        let certificate = keys::seal(&self.keyring, &view, &pem, now).map_err(AcmeError::new)?;
        drop(view);
        let expires = certificate.not_after;
        let issued = IssuedCertificate { directory: Some(self.acme.directory.clone()), certificate };
        let store = CertificateChange::SetIssued { host: host.to_owned(), row: Some(issued) };
        self.record(vec![store, set_order(None)]).await?;
        tracing::info!(host, %expires, "certificate obtained");
        Ok(())
    }

    fn stored_account(&self) -> Result<Option<Plaintext>, KeyringError> {
        let (view, _) = self.store.snapshot();
        let account = view.certificates.account.as_ref().filter(|account| {
            (&account.directory, &account.email) == (&self.acme.directory, &self.acme.email)
                && !view.has_lost_key_of(&account.credentials)
        });
        account.map(|it| self.keyring.open(&view, Certificates::ACCOUNT_NAME, &it.credentials)).transpose()
    }

    async fn account(&self) -> Result<Plaintext, AcmeError> {
        let _registration = self.registration.lock().await;
        if let Some(credentials) = self.stored_account().map_err(AcmeError::new)? {
            return Ok(credentials);
        }
        let opened = Plaintext::new(self.acme.register().await?);
        let credentials = self.keyring.seal(&self.store.snapshot().0, Certificates::ACCOUNT_NAME, &opened);
        let (directory, email) = (self.acme.directory.clone(), self.acme.email.clone());
        let account = AcmeAccount { directory, email, credentials: credentials.map_err(AcmeError::new)? };
        self.record(vec![CertificateChange::SetAccount(Some(Arc::new(account)))]).await?;
        tracing::info!(directory = self.acme.directory, "ACME account created");
        Ok(opened)
    }

    /// Keeps an account that another order has created meanwhile.
    async fn forget_account(&self, credentials: &Plaintext) -> Result<(), AcmeError> {
        let _registration = self.registration.lock().await;
        if self.stored_account().is_ok_and(|stored| stored.as_ref() == Some(credentials)) {
            self.record(vec![CertificateChange::SetAccount(None)]).await?;
        }
        Ok(())
    }

    /// Waits until the proxies have applied the log index `index`.
    async fn wait_for_proxies(&self, index: u64) -> Result<(), AcmeError> {
        let deadline = Instant::now() + PROXY_TIMEOUT;
        loop {
            let (view, _) = self.store.snapshot();
            let behind = self.proxies.agents_without_challenge(&view, index);
            let problem = match behind.first().and_then(|agent| view.agents.get(agent)) {
                Some(agent) => {
                    format!("the proxy on {} did not get the challenge; check its agent", agent.info.hostname)
                }
                None if self.proxies.can_serve_challenges(&view) => return Ok(()),
                None => "no reachable agent listens on --ingress-http".to_owned(),
            };
            if Instant::now() >= deadline {
                return Err(AcmeError::new(problem));
            }
            drop(view);
            sleep(PROXY_CHECK_INTERVAL).await;
        }
    }

    /// Returns the log index.
    async fn record(&self, changes: Vec<CertificateChange>) -> Result<u64, AcmeError> {
        let mut proposals = 1;
        loop {
            match record(&self.store, changes.clone()).await {
                Ok(index) => {
                    return index.ok_or_else(|| AcmeError::new("the cluster's data key has changed"));
                }
                Err(ControllerError::ProposalFailed(_)) if proposals < PROPOSALS_MAX => proposals += 1,
                Err(error) => return Err(AcmeError::new(error)),
            }
            sleep(PROPOSAL_INTERVAL).await;
        }
    }
}
