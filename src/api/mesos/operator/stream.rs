//! `SUBSCRIBE` of the operator API: the state, and then its differences.
//!
//! A reader has no queue, only the state that it has seen. So it may miss a state of a task that has passed at once, but
//! never the latest one.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::http::request::Parts;
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use futures_util::{StreamExt as _, stream};
use tokio::time::{Instant, sleep, sleep_until};
use tokio_util::sync::CancellationToken;

use super::cluster::{Cluster, describe, describe_state, is_listed};
use super::{frameworks, marathon};
use crate::access::end_on_revocation;
use crate::context::Context;
use crate::credentials::Credential;
use crate::http::headers::VIA;
use crate::mesos::master::redirect_to_leader;
use crate::mesos::wire::MesosError;
use crate::server::connections::{Connection, OpenStream};
use platformd_base::store::View;
use platformd_core::mesos::operator::{self, Event, EventType};
use platformd_core::mesos::{Encoding, Id, Task, TaskState};
use platformd_core::state::ClusterState;

const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(15);

/// Changes within this time are sent together.
const BATCH_INTERVAL: Duration = Duration::from_millis(100);

struct Reader {
    context: Context,
    seen: View,
    encoding: Encoding,
    heartbeat_at: Instant,
    _open: Option<OpenStream>,
}

pub(super) async fn respond(
    context: Context,
    request: Parts,
    encoding: Encoding,
) -> Result<Response, MesosError> {
    // A standby forwards a response only for a limited time.
    if request.headers.contains_key(VIA) {
        return redirect_to_leader(&context, request.uri.path());
    }
    let too_many =
        || MesosError::new(StatusCode::SERVICE_UNAVAILABLE, "Too many streams are open; close some");
    let connection = request.extensions.get::<Arc<Connection>>();
    let open = connection.map(|connection| connection.open_stream().ok_or_else(too_many)).transpose()?;
    let (first, seen) = describe(&context, /* stale */ false, move |cluster| {
        let heartbeat_interval_seconds = Some(HEARTBEAT_INTERVAL.as_secs_f64());
        let subscribed =
            Some(operator::Subscribed { get_state: Some(cluster.everything()), heartbeat_interval_seconds });
        (encoding.record(&Event { subscribed, ..Event::new(EventType::Subscribed) }), cluster.state)
    })
    .await?;
    let reader =
        Reader { context: Arc::clone(&context), seen, encoding, heartbeat_at: Instant::now(), _open: open };
    let shutdown = request.extensions.get::<CancellationToken>().cloned().unwrap_or_default();
    let rest = stream::unfold(reader, |mut reader| async move { Some((reader.next().await?, reader)) });
    let records = stream::iter([first]).chain(rest).take_until(shutdown.cancelled_owned());
    let body = Body::from_stream(records.map(Ok::<_, Infallible>));
    let response = ([(header::CONTENT_TYPE, encoding.media_type())], body).into_response();
    Ok(end_on_revocation(&context, request.extensions.get::<Credential>().cloned(), response))
}

impl Reader {
    /// `None` once this master no longer leads.
    async fn next(&mut self) -> Option<Vec<u8>> {
        let (mut applied, mut leadership) =
            (self.context.store().applied_index(), self.context.leadership_watch());
        loop {
            let index = self.seen.index;
            let has_changed = async { applied.wait_for(|applied| *applied > index).await.is_ok() };
            let has_stepped_down = async { drop(leadership.wait_for(|now| !now.is_leader).await) };
            tokio::select! {
                biased;
                () = has_stepped_down => return None,
                () = sleep_until(self.heartbeat_at) => {
                    self.heartbeat_at = Instant::now() + HEARTBEAT_INTERVAL;
                    return Some(self.encoding.record(&Event::new(EventType::Heartbeat)));
                }
                is_open = has_changed => is_open.then_some(())?,
            }
            sleep(BATCH_INTERVAL).await;
            let (latest, encoding) = (self.context.store().snapshot(), self.encoding);
            let seen = std::mem::replace(&mut self.seen, Arc::clone(&latest));
            let records = describe_state(&self.context, latest, move |cluster| {
                differences(&seen, &cluster)
                    .iter()
                    .flat_map(|event| encoding.record(event))
                    .collect::<Vec<u8>>()
            });
            let records = records.await;
            if !records.is_empty() {
                return Some(records);
            }
        }
    }
}

/// What is added comes before the tasks, and what is removed after them.
fn differences(old: &ClusterState, cluster: &Cluster) -> Vec<Event> {
    let (new, mut events, mut removals) = (&*cluster.state, Vec::new(), Vec::new());
    for change in new.agents.changes_since(&old.agents) {
        match (change.before.filter(|row| is_listed(row)), change.after.filter(|row| is_listed(row))) {
            (None, Some(row)) => {
                let agent_added = Some(operator::AgentAdded { agent: cluster.agent(row) });
                events.push(Event { agent_added, ..Event::new(EventType::AgentAdded) });
            }
            (Some(_), None) => {
                let agent_removed = Some(operator::AgentId { agent_id: Id::new(change.key) });
                removals.push(Event { agent_removed, ..Event::new(EventType::AgentRemoved) });
            }
            _ => {}
        }
    }
    for change in new.frameworks.rows.changes_since(&old.frameworks.rows) {
        let changed =
            |row| Some(operator::FrameworkChanged { framework: frameworks::framework(cluster, row) });
        match (
            change.before.filter(|row| row.removed.is_none()),
            change.after.filter(|row| row.removed.is_none()),
        ) {
            (None, Some(row)) => {
                events.push(Event { framework_added: changed(row), ..Event::new(EventType::FrameworkAdded) });
            }
            (Some(_), Some(row)) => {
                events.push(Event {
                    framework_updated: changed(row),
                    ..Event::new(EventType::FrameworkUpdated)
                });
            }
            (Some(row), None) => {
                let framework_info = frameworks::framework(cluster, row).framework_info;
                let framework_removed = Some(operator::FrameworkRemoved { framework_info });
                removals.push(Event { framework_removed, ..Event::new(EventType::FrameworkRemoved) });
            }
            (None, None) => {}
        }
    }
    for (before, after) in changed_tasks(old, new) {
        add_task_events(before, after, &mut events);
    }
    events.append(&mut removals);
    events
}

/// Each task before and after.
fn changed_tasks(old: &ClusterState, new: &ClusterState) -> Vec<(Option<Task>, Option<Task>)> {
    let mut changed = Vec::new();
    for change in new.instances.changes_since(&old.instances) {
        let before = change.before.and_then(|row| marathon::task(old, row));
        changed.push((before, change.after.and_then(|row| marathon::task(new, row))));
    }
    for change in new.frameworks.tasks.changes_since(&old.frameworks.tasks) {
        let before = change.before.map(|task| frameworks::task(old, task));
        // The row of a task goes soon after its end.
        let ended = || {
            let task = change.before?;
            let row = new.frameworks.rows.get(&task.framework)?;
            let ended = new.ended_framework_tasks(row).find(|ended| ended.task == task.task_id())?;
            Some(frameworks::ended_task(new, row, ended))
        };
        changed.push((before, change.after.map(|task| frameworks::task(new, task)).or_else(ended)));
    }
    changed
}

/// A task whose end the reader has missed is reported as `TASK_GONE`.
fn add_task_events(mut before: Option<Task>, after: Option<Task>, events: &mut Vec<Event>) {
    let updated = |task: &Task| {
        let status = task.statuses.last().cloned().unwrap_or_default();
        let task_updated = Some(operator::TaskUpdated {
            framework_id: task.framework_id.clone(),
            status,
            state: task.state,
        });
        Event { task_updated, ..Event::new(EventType::TaskUpdated) }
    };
    let replaced =
        before.take_if(|before| after.as_ref().is_none_or(|after| after.task_id != before.task_id));
    if let Some(mut task) = replaced.filter(|task| !task.state.is_terminal()) {
        task.state = TaskState::Gone;
        task.statuses.iter_mut().for_each(|status| status.state = task.state);
        events.push(updated(&task));
    }
    let Some(after) = after else { return };
    let summary = |task: &Task| (task.state, task.statuses.last().and_then(|status| status.healthy));
    let is_updated = match &before {
        Some(before) => summary(before) != summary(&after),
        None => {
            let task_added = Some(operator::TaskAdded { task: after.clone() });
            events.push(Event { task_added, ..Event::new(EventType::TaskAdded) });
            after.state != TaskState::Staging
        }
    };
    if is_updated {
        events.push(updated(&after));
    }
}
