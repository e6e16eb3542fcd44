//! Asks the ACME server when to renew each certificate (RFC 9773), which is how it announces a revocation.
//!
//! The answers stay in the leader's memory; a new leader asks again.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use tokio_util::task::AbortOnDropHandle;

use super::order::Orderer;
use platformd_base::env;
use platformd_base::store::View;
use platformd_base::transport::RenewalAdvice;
use platformd_core::domain::Timestamp;
use platformd_core::planner::certificates::CertificatePlanner;
use platformd_core::state::Table;
use platformd_core::state::certificates::{IssuedCertificate, StoredCertificate};

/// Certificates that are asked about one after the other, before the answers are used.
const BATCH_MAX: usize = 20;

/// Bounds of the time between two questions, and that time without an answer. Source: RFC 9773, section 4.3.
const INTERVALS: (Duration, Duration) = (Duration::from_secs(60), Duration::from_secs(86_400));
const INTERVAL: Duration = Duration::from_secs(6 * 3_600);
/// A certificate is asked about at least so often in its lifetime.
const QUESTIONS_MIN: u32 = 24;

type Batch = Vec<(String, Arc<StoredCertificate>)>;

#[derive(Default)]
pub(super) struct RenewalInfo {
    /// By host name: the certificate, and when to ask about it again.
    asked: BTreeMap<String, (Arc<StoredCertificate>, Timestamp)>,
    running: Option<(Batch, AbortOnDropHandle<Vec<Option<RenewalAdvice>>>)>,
    /// The certificates when they were last searched, and the first question that was not due then.
    seen: Table<String, IssuedCertificate>,
    next: Option<Timestamp>,
}

impl RenewalInfo {
    /// Gives the planner the answers that have arrived.
    pub(super) fn collect(&mut self, planner: &mut CertificatePlanner, now: Timestamp) {
        let Some((batch, task)) = self.running.take_if(|(_, task)| task.is_finished()) else { return };
        let mut answers = task.now_or_never().and_then(Result::ok).unwrap_or_default().into_iter();
        for (host, certificate) in batch {
            let advice = answers.next().flatten();
            if let Some(RenewalAdvice { window: (start, end), .. }) = advice {
                planner.advise(
                    &host,
                    &certificate,
                    (Timestamp::from_seconds(start), Timestamp::from_seconds(end)),
                );
            }
            let wait = advice.map_or(INTERVAL, |it| it.retry_after).clamp(INTERVALS.0, INTERVALS.1);
            let wait = wait.min(certificate.lifetime() / QUESTIONS_MIN);
            self.asked.insert(host, (certificate, now.plus(wait)));
        }
        self.next = Some(now);
    }

    pub(super) fn is_running(&self) -> bool {
        self.running.is_some()
    }

    /// Starts the questions that are due. Returns the time of the next one.
    pub(super) fn ask(&mut self, orderer: &Arc<Orderer>, view: &View, now: Timestamp) -> Option<Timestamp> {
        let issued = &view.certificates.issued;
        if self.is_running() {
            return None;
        } else if self.next.is_none_or(|next| next > now) && issued.changes_since(&self.seen).is_empty() {
            return self.next;
        }
        (self.seen, self.next) = (issued.clone(), None);
        self.asked.retain(|host, (known, _)| issued.get(host).is_some_and(|row| row.certificate == *known));
        let mut batch = Batch::new();
        for (host, row) in issued.iter() {
            if row.directory.as_ref() != Some(&orderer.acme.directory) || row.certificate.not_after <= now {
                continue;
            }
            // It is further ahead only after the clock was set back.
            match self
                .asked
                .get(host)
                .map(|(_, at)| *at)
                .filter(|at| *at > now && at.since(now) <= INTERVALS.1)
            {
                Some(at) => self.next = Some(self.next.map_or(at, |next| next.min(at))),
                None if batch.len() < BATCH_MAX => batch.push((host.clone(), Arc::clone(&row.certificate))),
                None => break,
            }
        }
        if !batch.is_empty() {
            let task = env::spawn(ask(Arc::clone(orderer), batch.clone()));
            self.running = Some((batch, AbortOnDropHandle::new(task)));
        }
        self.next
    }
}

/// Without answers, certificates are renewed by their age.
async fn ask(orderer: Arc<Orderer>, batch: Batch) -> Vec<Option<RenewalAdvice>> {
    let Ok(Some(credentials)) = orderer.stored_account() else { return Vec::new() };
    let chains: Vec<&str> = batch.iter().map(|(_, certificate)| certificate.chain.as_str()).collect();
    let answers = orderer.acme.renewal_advice(credentials.expose(), &chains).await;
    answers.inspect_err(|error| tracing::debug!(%error, "got no renewal information")).unwrap_or_default()
}
