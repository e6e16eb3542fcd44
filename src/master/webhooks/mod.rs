//! Sends notifications and heartbeats to their receivers, and remembers the outcome of each latest attempt.

mod request;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use tokio::sync::watch;
use tokio::time::Instant;

pub use self::request::Webhook;
use crate::service::ClusterService;
use platformd_base::env::Clock;
use platformd_core::api_types::notifications::Notification;
use platformd_core::domain::Timestamp;
use platformd_core::state::{ClusterState, Receiver};

/// This master's latest attempt to reach a receiver.
#[derive(Clone, Debug)]
pub struct Delivery {
    /// The `changed_at` of the receiver then.
    pub(crate) version: Timestamp,
    pub at: Timestamp,
    pub(crate) ended: Instant,
    pub failure: Option<String>,
    /// In a row.
    pub(crate) failures: u32,
    /// The pause that the receiver has asked for.
    pub(crate) retry_after: Duration,
}

/// By the name of the receiver. Clones share their content.
#[derive(Clone, Default)]
pub struct Deliveries(watch::Sender<BTreeMap<String, Delivery>>);

impl Deliveries {
    pub fn latest(&self, receiver: &Receiver<'_>) -> Option<Delivery> {
        let all = self.0.borrow();
        all.get(receiver.name).filter(|delivery| delivery.version == receiver.row.changed_at).cloned()
    }

    pub(crate) fn retain(&self, is_kept: impl Fn(&str) -> bool) {
        self.0.send_modify(|all| all.retain(|name, _| is_kept(name)));
    }

    /// Sends a message, or else a heartbeat.
    pub fn deliver(
        &self,
        service: &ClusterService,
        clock: &Arc<dyn Clock>,
        state: &ClusterState,
        receiver: &Receiver<'_>,
        message: Option<Notification>,
    ) -> BoxFuture<'static, Result<(), String>> {
        let (all, clock) = (self.0.clone(), Arc::clone(clock));
        let (name, version) = (receiver.name.to_owned(), receiver.row.changed_at);
        let url =
            service.receiver_url(state, receiver).ok_or("this master cannot decrypt its URL; add it again");
        let earlier_failures = self.latest(receiver).map_or(0, |delivery| delivery.failures);
        async move {
            let now = Timestamp::from_millis(clock.now_millis());
            let result =
                async { Webhook::parse(&url.map_err(str::to_owned)?)?.send(message.as_ref(), now).await }
                    .await;
            let retry_after = result.as_ref().err().map_or(Duration::ZERO, |error| error.retry_after);
            let result = result.map_err(|error| error.reason);
            let failure = result.clone().err();
            if let Some(reason) = &failure {
                tracing::warn!(receiver = name, reason, "failed to reach a receiver of notifications");
            }
            let failures = if failure.is_some() { earlier_failures.saturating_add(1) } else { 0 };
            let at = Timestamp::from_millis(clock.now_millis());
            let delivery = Delivery { version, at, ended: Instant::now(), failure, failures, retry_after };
            all.send_modify(|all| drop(all.insert(name, delivery)));
            result
        }
        .boxed()
    }
}
