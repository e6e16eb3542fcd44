//! The leader's loop that sends notifications and heartbeats. `service::notifications` decides what they say.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt as _, StreamExt as _};
use tokio::time::{Instant, sleep_until};

use super::status::facts;
use super::webhook::Webhook;
use crate::context::deliveries::Delivery;
use crate::context::{ApiState, Context};
use platformd_base::env::blocking;
use platformd_core::api_types::notifications::Notification;
use platformd_core::domain::ReceiverKind;
use platformd_core::state::{ClusterState, Receiver};
use platformd_master::service::notifications::{ProblemWatch, next_notification};
use platformd_master::service::status::cluster_status;

const CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// Least time between two messages to one receiver. Doubles with each failure.
const PAUSE: Duration = Duration::from_secs(10);
const PAUSE_MAX: Duration = Duration::from_secs(300);
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(60);

/// Sends a message, or else a heartbeat, and remembers the outcome.
pub(super) fn deliver(
    context: &Context,
    state: &ClusterState,
    receiver: &Receiver<'_>,
    message: Option<Notification>,
) -> BoxFuture<'static, Result<(), String>> {
    let (context, name, version) = (Arc::clone(context), receiver.name.to_owned(), receiver.row.changed_at);
    let url = context
        .service
        .receiver_url(state, receiver)
        .ok_or("this master cannot decrypt its URL; add it again");
    let earlier_failures = context.last_delivery(receiver).map_or(0, |it| it.failures);
    async move {
        let result = async { Webhook::parse(&url?)?.send(message.as_ref()).await }.await;
        let failure = result.clone().err();
        if let Some(reason) = &failure {
            tracing::warn!(receiver = name, reason, "failed to reach a receiver of notifications");
        }
        let failures = if failure.is_some() { earlier_failures.saturating_add(1) } else { 0 };
        let delivery = Delivery { version, at: context.now(), ended: Instant::now(), failure, failures };
        context.deliveries.send_modify(|all| drop(all.insert(name, delivery)));
        result
    }
    .boxed()
}

fn is_due(kind: ReceiverKind, last: Option<Delivery>) -> bool {
    last.is_none_or(|last| {
        let pause = PAUSE.saturating_mul(1 << last.failures.saturating_sub(1).min(16)).min(PAUSE_MAX);
        last.ended.elapsed() >= if kind == ReceiverKind::Heartbeat { HEARTBEAT_INTERVAL } else { pause }
    })
}

/// Ends with the context.
pub async fn notify_receivers(context: Weak<ApiState>) {
    let mut notifier = Notifier { started: Instant::now(), watch: None, busy: BTreeSet::new() };
    let (mut sending, mut next_check) = (FuturesUnordered::new(), Instant::now());
    loop {
        tokio::select! {
            biased;
            Some(name) = sending.next() => notifier.busy.retain(|it| *it != name),
            () = sleep_until(next_check) => {
                let Some(context) = context.upgrade() else { return };
                sending.extend(notifier.check(&context).await);
                next_check = Instant::now() + CHECK_INTERVAL;
            }
        }
    }
}

struct Notifier {
    started: Instant,
    /// `None` unless this master leads and has a webhook.
    watch: Option<ProblemWatch>,
    /// The receivers to which a request is under way.
    busy: BTreeSet<String>,
}

impl Notifier {
    /// Returns the requests that are due. Each ends with the name of its receiver.
    async fn check(&mut self, context: &Context) -> Vec<BoxFuture<'static, String>> {
        let is_needed = context.is_leader() && context.store().snapshot().receivers().next().is_some();
        // A leader that has lost its majority must fall silent.
        let state = if is_needed {
            context.read(/* stale */ false).await.ok()
        } else {
            None
        };
        let Some(state) = state else {
            self.watch = None;
            context.deliveries.send_replace(BTreeMap::new());
            return Vec::new();
        };
        context
            .deliveries
            .send_modify(|all| all.retain(|name, _| state.receivers().any(|it| it.name == name)));
        let (view, own) = (state.clone(), Arc::clone(context));
        let status = blocking(move || cluster_status(&view, &facts(&own, &view), own.now())).await;
        let now = self.started.elapsed();
        let announced =
            state.receivers().filter_map(|it| it.row.notified.as_ref()).flat_map(|it| &it.problems);
        let watch = self.watch.get_or_insert_with(|| ProblemWatch::new(announced, now));
        watch.observe(&status, now);
        let mut requests = Vec::new();
        for receiver in state.receivers() {
            if self.busy.contains(receiver.name) || !is_due(receiver.kind, context.last_delivery(&receiver)) {
                continue;
            }
            let (message, notified) = next_notification(&state, watch, &receiver)
                .filter(|_| receiver.kind == ReceiverKind::Webhook)
                .unzip();
            if message.is_none() && receiver.kind == ReceiverKind::Webhook {
                continue;
            }
            let delivering = deliver(context, &state, &receiver, message);
            let (context, name, key) = (Arc::clone(context), receiver.name.to_owned(), receiver.key());
            self.busy.insert(name.clone());
            let request = async move {
                if let (Ok(()), Some(notified)) = (delivering.await, notified)
                    && let Err(error) = context.service.record_notified(key, notified).await
                {
                    tracing::warn!(%error, "failed to record a notification, which may be sent again");
                }
                name
            };
            requests.push(request.boxed());
        }
        requests
    }
}
