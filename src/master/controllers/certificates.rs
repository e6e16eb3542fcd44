//! Gives each host name a certificate, and renews it: from the cluster's authority, and by ACME.

mod keys;
mod order;
mod renewal_info;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;

use self::order::Orderer;
use self::renewal_info::RenewalInfo;
use super::authority::KeyError;
use super::leader_store::instant_of;
use super::{Controller, ControllerError, LeaderStore};
use crate::dispatcher::Proxies;
use crate::keyring::Keyring;
use platformd_base::env;
use platformd_base::store::View;
use platformd_base::transport::AcmeClient;
use platformd_core::domain::AcmeSettings;
use platformd_core::domain::Timestamp;
use platformd_core::planner::certificates::{CertificatePlanner, Step, backoff, pace_order};
use platformd_core::state::Command;
use platformd_core::state::OwnSettings;
use platformd_core::state::certificates::{CertificateChange, OrderRow};

/// Maximum number of certificates in one log entry. Each has about 1 KiB.
const STEPS_PER_PASS_MAX: usize = 200;

/// Maximum number of orders that run at the same time.
const ORDERS_MAX: usize = 4;

/// Neither the end of an order nor a reload of the cluster secret has to change the state, so a timer notices them.
const RECHECK_INTERVAL: Duration = Duration::from_secs(1);

pub(super) struct HostCertificates {
    store: Arc<LeaderStore>,
    keyring: Keyring,
    proxies: Arc<Proxies>,
    own_settings: Arc<OwnSettings>,
    /// The settings from which `orderer` was built.
    acme: Option<AcmeSettings>,
    /// `None` without `acme-email`, or without certificates to trust.
    orderer: Option<Arc<Orderer>>,
    planner: CertificatePlanner,
    renewal_info: RenewalInfo,
    /// By host name.
    orders: BTreeMap<String, AbortOnDropHandle<()>>,
    /// The error of the last pass, so that it is logged once.
    logged: Option<String>,
}

impl HostCertificates {
    pub(super) fn new(
        store: LeaderStore,
        keyring: Keyring,
        proxies: Arc<Proxies>,
        own_settings: Arc<OwnSettings>,
    ) -> Self {
        let (acme, orderer, planner, orders, logged) = Default::default();
        Self {
            store: Arc::new(store),
            keyring,
            proxies,
            own_settings,
            acme,
            orderer,
            planner,
            renewal_info: RenewalInfo::default(),
            orders,
            logged,
        }
    }

    /// Returns the changes that let failed orders be repeated at once with new settings.
    fn follow_settings(&mut self, view: &View, now: Timestamp) -> Vec<CertificateChange> {
        let acme = self.own_settings.acme(view);
        if acme == self.acme {
            return Vec::new();
        }
        // The master reports a client that cannot be built.
        self.orderer = acme
            .clone()
            .and_then(|acme| AcmeClient::new(acme.directory, acme.email, acme.certificates.as_deref()).ok())
            .map(|client| {
                let (store, proxies) = (Arc::clone(&self.store), Arc::clone(&self.proxies));
                Arc::new(Orderer::new(Arc::new(client), store, self.keyring.clone(), proxies))
            });
        self.orders.clear();
        self.renewal_info = RenewalInfo::default();
        // Otherwise this master may just have become the leader.
        let has_changed = std::mem::replace(&mut self.acme, acme).is_some();
        let orders = view.certificates.orders.iter().filter(|_| has_changed);
        let retry = |(host, row): (&String, &Arc<OrderRow>)| CertificateChange::SetOrder {
            host: host.clone(),
            row: Some(OrderRow { retry_at: now, challenge: None, ..OrderRow::clone(row) }),
        };
        orders.take(STEPS_PER_PASS_MAX).map(retry).collect()
    }

    async fn pass(&mut self) -> Result<Option<Instant>, ControllerError> {
        // Before the snapshot, which then has the results of these orders.
        self.orders.retain(|_, task| !task.is_finished());
        let (view, now) = self.store.snapshot();
        let retries = self.follow_settings(&view, now);
        if !retries.is_empty() {
            return record(&self.store, retries).await.map(|_| None);
        }
        let directory = self.acme.as_ref().map(|acme| &acme.directory);
        if view.certificates.directory.as_ref() != directory {
            record(&self.store, vec![CertificateChange::SetDirectory(directory.cloned())]).await?;
            return Ok(None);
        }
        let scope = self.proxies.host_scope(&view.certificates.scope);
        if scope != view.certificates.scope {
            return record(&self.store, vec![CertificateChange::SetScope(scope)]).await.map(|_| None);
        }
        // The time of the state decides which certificate is served, and only an entry advances it.
        let own_expiry = view.next_own_expiry();
        if own_expiry.is_some_and(|at| at <= now) {
            return record(&self.store, Vec::new()).await.map(|_| None);
        }
        self.renewal_info.collect(&mut self.planner, now);
        self.planner.update(&view, now, self.keyring.can_encrypt(&view));
        match self.local_changes(&view, now).await {
            Ok(changes) if changes.is_empty() => self.logged = None,
            Ok(changes) => return record(&self.store, changes).await.map(|_| None),
            Err(error) => {
                let error = error.to_string();
                if self.logged.as_ref() != Some(&error) {
                    tracing::warn!(error, "failed to issue certificates for host names");
                }
                self.logged = Some(error);
                return Ok(Some(Instant::now() + RECHECK_INTERVAL));
            }
        }
        let next_order = self.start_orders(&view, now).await?;
        let next_question =
            self.orderer.as_ref().and_then(|orderer| self.renewal_info.ask(orderer, &view, now));
        let is_busy = !self.orders.is_empty() || self.renewal_info.is_running();
        let recheck = is_busy.then(|| now.plus(RECHECK_INTERVAL));
        let next = [next_order, next_question, own_expiry, recheck, self.planner.next_check()]
            .into_iter()
            .flatten()
            .min();
        Ok(next.map(|at| instant_of(at, now)))
    }

    async fn local_changes(&self, view: &View, now: Timestamp) -> Result<Vec<CertificateChange>, KeyError> {
        let encrypted = keys::encrypt_shared(&self.keyring, view)?;
        // An order must not lose its result to a change that was planned before it.
        let steps = self.planner.local_steps().filter(|(_, host)| !self.orders.contains_key(*host));
        let steps: Vec<(Step, String)> =
            steps.take(STEPS_PER_PASS_MAX).map(|(step, host)| (step, host.to_owned())).collect();
        if !encrypted.is_empty() || steps.is_empty() {
            return Ok(encrypted);
        }
        let (keyring, view) = (self.keyring.clone(), View::clone(view));
        env::blocking(move || keys::carry_out(&keyring, &view, steps, now)).await
    }

    /// Records each attempt before it starts, so that it also counts if this master fails. Returns the time of the next
    /// order, if the rate of orders or the server delays it.
    async fn start_orders(
        &mut self,
        view: &View,
        now: Timestamp,
    ) -> Result<Option<Timestamp>, ControllerError> {
        let Some(orderer) = self.orderer.clone() else { return Ok(None) };
        let pause = Some(orderer.paused_until()).filter(|until| *until > now);
        // 'cert renew' clears the error.
        let is_requested =
            |host: &str| view.certificates.orders.get(host).is_some_and(|row| row.error.is_none());
        let due = self.planner.due_orders().filter(|host| !self.orders.contains_key(*host));
        let due = due.filter(|host| pause.is_none() || is_requested(host));
        let due: Vec<String> =
            due.take(ORDERS_MAX.saturating_sub(self.orders.len())).map(str::to_owned).collect();
        if due.is_empty() || self.keyring.is_locked(view) || !self.proxies.can_serve_challenges(view) {
            return Ok(pause);
        }
        let mut until = view.certificates.orders_paced_until;
        for host in due {
            until = match pace_order(until, now) {
                Ok(until) => until,
                Err(next) => return Ok(Some(next)),
            };
            let earlier =
                view.certificates.orders.get(&host).map(|row| OrderRow::clone(row)).unwrap_or_default();
            let mut row = OrderRow {
                attempts: earlier.attempts.saturating_add(1),
                updated_at: now,
                challenge: None,
                ..earlier
            };
            row.retry_at = now.plus(backoff(&row, false));
            let begin = CertificateChange::SetOrder { host: host.clone(), row: Some(row.clone()) };
            record(&self.store, vec![CertificateChange::PaceOrders { until }, begin]).await?;
            let task = env::spawn(Arc::clone(&orderer).run(host.clone(), row));
            self.orders.insert(host, AbortOnDropHandle::new(task));
        }
        Ok(pause)
    }
}

/// Returns the log index; `None` if the data key has changed meanwhile.
async fn record(
    store: &LeaderStore,
    changes: Vec<CertificateChange>,
) -> Result<Option<u64>, ControllerError> {
    let applied = store.propose(vec![Command::ChangeCertificates { changes }]).await?;
    let index = applied.first().filter(|applied| applied.refusal().is_none()).map(|applied| applied.index);
    if index.is_some() {
        store.record_effect();
    }
    Ok(index)
}

impl Controller for HostCertificates {
    fn name(&self) -> &'static str {
        "certificates"
    }

    fn scans_everything(&self) -> bool {
        false
    }

    fn reconcile(&mut self) -> BoxFuture<'_, Result<Option<Instant>, ControllerError>> {
        Box::pin(self.pass())
    }
}
