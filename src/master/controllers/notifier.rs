//! Decides when notifications and heartbeats are sent. `service::notifications` decides what they say.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::time::Instant;

use super::background::BackgroundTasks;
use super::interval::Interval;
use super::{Controller, ControllerError};
use crate::service::notifications::{ProblemWatch, next_notification};
use crate::service::status::StatusSource;
use crate::service::{ClusterService, InstanceTallies};
use crate::webhooks::{Deliveries, Delivery};
use platformd_base::env::{Clock, blocking};
use platformd_base::store::View;
use platformd_core::domain::ReceiverKind;

const CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// Least time between two messages to one receiver. Doubles with each failure.
const PAUSE: Duration = Duration::from_secs(10);
const PAUSE_MAX: Duration = Duration::from_secs(300);
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(60);

fn is_due(kind: ReceiverKind, last: Option<Delivery>) -> bool {
    last.is_none_or(|last| {
        let pause = PAUSE.saturating_mul(1 << last.failures.saturating_sub(1).min(16)).min(PAUSE_MAX);
        let pause = if kind == ReceiverKind::Heartbeat { HEARTBEAT_INTERVAL } else { pause };
        last.ended.elapsed() >= pause.max(last.retry_after)
    })
}

pub(super) struct Notifier {
    service: Arc<ClusterService>,
    clock: Arc<dyn Clock>,
    status: StatusSource,
    deliveries: Deliveries,
    checks: Interval,
    tallies: InstanceTallies,
    started: Instant,
    /// `None` while there is no receiver, or no majority.
    watch: Option<ProblemWatch>,
    /// By the name of the receiver.
    sending: BackgroundTasks<String>,
}

impl Notifier {
    pub(super) fn new(
        service: Arc<ClusterService>,
        clock: Arc<dyn Clock>,
        status: StatusSource,
        deliveries: Deliveries,
    ) -> Self {
        Self {
            service,
            clock,
            status,
            deliveries,
            checks: Interval::due_now(CHECK_INTERVAL),
            tallies: InstanceTallies::default(),
            started: Instant::now(),
            watch: None,
            sending: BackgroundTasks::new(),
        }
    }

    async fn pass(&mut self) -> Option<Instant> {
        self.sending.remove_finished();
        if self.service.store().snapshot().receivers().next().is_none() {
            self.reset();
            return None;
        }
        if self.checks.is_due() {
            // A leader that has lost its majority must fall silent.
            let confirmed = self.service.store().consistent_snapshot().await;
            match confirmed {
                Ok(state) => self.send_due(state).await,
                Err(_) => self.reset(),
            }
            self.checks.restart();
        }
        Some(self.checks.due_at())
    }

    fn reset(&mut self) {
        if self.watch.take().is_some() {
            // They keep a state alive.
            self.tallies = InstanceTallies::default();
        }
        self.deliveries.retain(|_| false);
    }

    async fn send_due(&mut self, state: View) {
        self.deliveries.retain(|name| state.receivers().any(|receiver| receiver.name == name));
        let (view, status) = (View::clone(&state), Arc::clone(&self.status));
        let mut tallies = std::mem::take(&mut self.tallies);
        let (status, tallies) = blocking(move || (status(&view, &mut tallies), tallies)).await;
        self.tallies = tallies;
        let now = self.started.elapsed();
        let notified = state.receivers().filter_map(|receiver| receiver.row.notified.as_ref());
        let announced = notified.flat_map(|notified| &notified.problems);
        let watch = self.watch.get_or_insert_with(|| ProblemWatch::new(announced, now));
        watch.observe(&status, now);
        for receiver in state.receivers() {
            let name = receiver.name.to_owned();
            if self.sending.is_running(&name) || !is_due(receiver.kind, self.deliveries.latest(&receiver)) {
                continue;
            }
            let (message, notified) = if receiver.kind == ReceiverKind::Webhook {
                let Some((message, notified)) = next_notification(&state, watch, &receiver) else { continue };
                (Some(message), Some(notified))
            } else {
                (None, None)
            };
            let delivering = self.deliveries.deliver(&self.service, &self.clock, &state, &receiver, message);
            let (service, key) = (Arc::clone(&self.service), receiver.key());
            self.sending.start(name, async move {
                if let (Ok(()), Some(notified)) = (delivering.await, notified)
                    && let Err(error) = service.record_notified(key, notified).await
                {
                    tracing::warn!(%error, "failed to record a notification, which may be sent again");
                }
            });
        }
    }
}

impl Drop for Notifier {
    fn drop(&mut self) {
        self.reset();
    }
}

impl Controller for Notifier {
    fn name(&self) -> &'static str {
        "notifier"
    }

    /// It has an interval of its own, and waits for other masters.
    fn scans_everything(&self) -> bool {
        false
    }

    fn runs_after_restore(&self) -> bool {
        true
    }

    fn reconcile(&mut self) -> BoxFuture<'_, Result<Option<Instant>, ControllerError>> {
        Box::pin(async { Ok(self.pass().await) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use platformd_core::domain::Timestamp;

    #[tokio::test(start_paused = true)]
    async fn waits_as_long_as_the_receiver_has_asked() {
        let (at, retry_after) = (Timestamp::from_millis(0), Duration::from_secs(90));
        let last =
            Delivery { version: at, at, ended: Instant::now(), failure: None, failures: 1, retry_after };
        for (seconds, expected) in [(89, false), (1, true)] {
            tokio::time::advance(Duration::from_secs(seconds)).await;
            for kind in [ReceiverKind::Webhook, ReceiverKind::Heartbeat] {
                assert_eq!(is_due(kind, Some(last.clone())), expected);
            }
        }
    }
}
