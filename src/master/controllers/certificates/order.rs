//! One attempt to get a certificate by ACME, from the account to the record of its result.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use tokio::sync::Mutex;
use tokio::time::{Instant, sleep};

use super::{keys, record};
use crate::controllers::{ControllerError, LeaderStore};
use crate::dispatcher::Proxies;
use crate::keyring::{Keyring, KeyringError, Plaintext};
use platformd_base::transport::{AcmeClient, AcmeError, AcmeErrorKind, PemCertificate};
use platformd_core::domain::Timestamp;
use platformd_core::planner::certificates::backoff;
use platformd_core::state::certificates::{
    AcmeAccount, CertificateChange, Certificates, Challenge, IssuedCertificate, Issuing, OrderRow,
};

/// Longest wait for the proxies to get a challenge. By default, a disconnected agent is unreachable before it ends.
const PROXY_TIMEOUT: Duration = Duration::from_secs(90);
const PROXY_CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// A failed proposal is repeated, because a lost certificate counts against the authority's limits.
const PROPOSALS_MAX: u32 = 10;
const PROPOSAL_INTERVAL: Duration = Duration::from_secs(1);

/// Attempts to fetch the certificate of one order, which take about a day. Then there is a new order.
const RESUMPTIONS_MAX: u32 = 32;

/// An account that the server refuses is replaced at most this often, since the next one may be refused, too.
const ACCOUNT_TIME_MIN: Duration = Duration::from_secs(86_400);

const ERROR_CHARS_MAX: usize = 500;

pub(super) struct Orderer {
    pub(super) acme: Arc<AcmeClient>,
    store: Arc<LeaderStore>,
    keyring: Keyring,
    proxies: Arc<Proxies>,
    /// Held while the account is looked up or created, so that concurrent orders create only one. Has the time at
    /// which a refused account was last given up.
    registration: Mutex<Option<Instant>>,
    /// In milliseconds since the Unix epoch.
    paused_until: AtomicI64,
}

impl Orderer {
    pub(super) fn new(
        acme: Arc<AcmeClient>,
        store: Arc<LeaderStore>,
        keyring: Keyring,
        proxies: Arc<Proxies>,
    ) -> Self {
        Self {
            acme,
            store,
            keyring,
            proxies,
            registration: Mutex::default(),
            paused_until: AtomicI64::new(0),
        }
    }

    /// The end of a wait that the server has asked of all orders.
    pub(super) fn paused_until(&self) -> Timestamp {
        Timestamp::from_millis(self.paused_until.load(Ordering::Relaxed))
    }

    /// `row` is the recorded start of this attempt.
    pub(super) async fn run(self: Arc<Self>, host: String, mut row: OrderRow) {
        let validations = row.validations;
        let Err(error) = self.obtain(&host, &mut row).await else { return };
        let now = self.store.snapshot().1;
        let is_validation = row.validations > validations && row.issuing.is_none();
        let retry_at = now.plus(backoff(&row, is_validation).max(error.retry_after));
        if error.kind == AcmeErrorKind::ServerBusy {
            self.paused_until.store(now.plus(error.retry_after).as_millis(), Ordering::Relaxed);
        }
        let error: String = error.message.chars().take(ERROR_CHARS_MAX).collect();
        tracing::warn!(host, error, %retry_at, "certificate order failed");
        let row = OrderRow { updated_at: now, retry_at, error: Some(error), challenge: None, ..row };
        // If this fails, the row that was recorded before still delays the next attempt.
        let _ = self.record(vec![CertificateChange::SetOrder { host, row: Some(row) }]).await;
    }

    async fn obtain(&self, host: &str, row: &mut OrderRow) -> Result<(), AcmeError> {
        let credentials = self.account().await?;
        let pem = match self.resume(&credentials, host, row).await? {
            Some(pem) => pem,
            None => self.order(&credentials, host, row).await?,
        };
        let (view, now) = self.store.snapshot();
        let certificate = keys::seal(&self.keyring, &view, &pem, now).map_err(AcmeError::new)?;
        drop(view);
        let expires = certificate.not_after;
        let issued = IssuedCertificate { directory: Some(self.acme.directory.clone()), certificate };
        let store = CertificateChange::SetIssued { host: host.to_owned(), row: Some(issued) };
        self.record(vec![store, CertificateChange::SetOrder { host: host.to_owned(), row: None }]).await?;
        tracing::info!(host, %expires, "certificate obtained");
        Ok(())
    }

    /// Fetches the certificate that an earlier attempt has asked for. `None` if a new order is needed.
    async fn resume(
        &self,
        credentials: &Plaintext,
        host: &str,
        row: &mut OrderRow,
    ) -> Result<Option<PemCertificate>, AcmeError> {
        let issuing =
            row.issuing.take().filter(|it| row.attempts.saturating_sub(it.attempt) <= RESUMPTIONS_MAX);
        let key = issuing
            .as_ref()
            .and_then(|it| self.keyring.open(&self.store.snapshot().0, Certificates::KEY_NAME, &it.key).ok());
        let Some((issuing, key)) = issuing.zip(key) else { return Ok(None) };
        let key = String::from_utf8_lossy(key.expose()).into_owned();
        let resumed = self.acme.resume(credentials.expose(), host, &issuing.url, &key).await;
        if resumed.as_ref().is_err_and(|error| !error.kind.is_passing()) {
            return Ok(None);
        }
        row.issuing = Some(issuing);
        resumed.map(Some)
    }

    async fn order(
        &self,
        credentials: &Plaintext,
        host: &str,
        row: &mut OrderRow,
    ) -> Result<PemCertificate, AcmeError> {
        let replaced = self.store.snapshot().0.certificates.issued.get(host).cloned();
        let replaced = replaced.as_ref().filter(|it| it.directory.as_ref() == Some(&self.acme.directory));
        let order = self
            .acme
            .order(credentials.expose(), host, replaced.map(|it| it.certificate.chain.as_str()))
            .await;
        if let Err(error) = &order {
            self.forget_account(credentials, error.kind).await?;
        }
        let order = order?;
        if let Some((token, key_authorization)) = order.challenge.clone() {
            row.challenge = Some(Challenge { token, key_authorization });
            self.wait_for_proxies(self.record_progress(host, row).await?).await?;
        }
        (row.validations, row.updated_at) = (row.validations.saturating_add(1), self.store.snapshot().1);
        row.retry_at = row.updated_at.plus(backoff(row, true));
        self.record_progress(host, row).await?;
        let order = order.validate().await?;
        let (view, _) = self.store.snapshot();
        let key =
            self.keyring.seal(&view, Certificates::KEY_NAME, &Plaintext::new(order.key.clone().into_bytes()));
        let (url, key) = (order.url().to_owned(), key.map_err(AcmeError::new)?);
        row.issuing = Some(Issuing { url, key, attempt: row.attempts });
        drop(view);
        self.record_progress(host, row).await?;
        let completed = order.complete().await;
        row.issuing.take_if(|_| completed.as_ref().is_err_and(|error| !error.kind.is_passing()));
        completed
    }

    /// Keeps the stored error: `cert renew` clears it, and takes the next one for the outcome.
    async fn record_progress(&self, host: &str, row: &OrderRow) -> Result<u64, AcmeError> {
        let error = self.store.snapshot().0.certificates.orders.get(host).and_then(|it| it.error.clone());
        let row = Some(OrderRow { error, ..row.clone() });
        self.record(vec![CertificateChange::SetOrder { host: host.to_owned(), row }]).await
    }

    pub(super) fn stored_account(&self) -> Result<Option<Plaintext>, KeyringError> {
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
    async fn forget_account(&self, credentials: &Plaintext, why: AcmeErrorKind) -> Result<(), AcmeError> {
        let mut given_up_at = self.registration.lock().await;
        let is_refused = why == AcmeErrorKind::Unauthorized
            && given_up_at.is_none_or(|at| at.elapsed() >= ACCOUNT_TIME_MIN);
        if (is_refused || why == AcmeErrorKind::AccountUnknown)
            && self.stored_account().is_ok_and(|stored| stored.as_ref() == Some(credentials))
        {
            *given_up_at = is_refused.then(Instant::now).or(*given_up_at);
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
