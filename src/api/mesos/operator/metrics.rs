//! `/metrics/snapshot`: those of Mesos' metrics that follow from the state.

use std::collections::BTreeMap;

use axum::Json;
use axum::extract::State;

use super::cluster::{Cluster, describe_state, is_listed, sum};
use crate::context::Context;
use platformd_base::store::View;
use platformd_core::domain::{Owner, ResourceKind};
use platformd_core::mesos::TaskState;

pub(super) type Metrics = BTreeMap<String, f64>;

/// `GET /metrics/snapshot`
pub(in crate::mesos) async fn snapshot(State(context): State<Context>) -> Json<Metrics> {
    Json(measure(&context).await)
}

/// A standby reports an empty cluster, as in Mesos, so that sums over all masters are right.
pub(super) async fn measure(context: &Context) -> Metrics {
    let is_leader = context.is_leader();
    let state = if is_leader { context.store().snapshot() } else { View::default() };
    let mut metrics = describe_state(context, state, move |cluster| of_cluster(&cluster, is_leader)).await;
    metrics.insert("master/uptime_secs".to_owned(), context.metrics.uptime().as_secs_f64());
    metrics
}

fn of_cluster(cluster: &Cluster, is_leader: bool) -> Metrics {
    let state = &*cluster.state;
    let agents = || state.agents.values().filter(|row| is_listed(row));
    let disconnected = agents().filter(|row| cluster.is_disconnected(&row.info.id)).count();
    let is_active = |id| !cluster.is_disconnected(id) && !state.drains.contains(id);
    let (listed, active) = (agents().count(), agents().filter(|row| is_active(&row.info.id)).count());
    let frameworks = || state.frameworks.rows.values().filter(|row| row.removed.is_none());
    let absent = frameworks().filter(|row| !cluster.activity.connected.contains(&row.id)).count();
    // The leader also counts `marathon`.
    let connected = frameworks().count() - absent + usize::from(is_leader);
    let tasks = task_counts(cluster);
    let tasks = |state| tasks.get(&state).copied().unwrap_or(0);
    let counts = [
        ("elected", usize::from(is_leader)),
        ("slaves_active", active),
        ("slaves_inactive", listed - active),
        ("slaves_connected", listed - disconnected),
        ("slaves_disconnected", disconnected),
        ("slaves_unreachable", state.agents.len() - listed),
        ("frameworks_active", connected),
        ("frameworks_connected", connected),
        ("frameworks_inactive", absent),
        ("frameworks_disconnected", absent),
        ("outstanding_offers", cluster.activity.offers.len()),
        ("tasks_staging", tasks(TaskState::Staging)),
        ("tasks_starting", tasks(TaskState::Starting)),
        ("tasks_running", tasks(TaskState::Running)),
        ("tasks_killing", tasks(TaskState::Killing)),
        ("tasks_unreachable", tasks(TaskState::Unreachable)),
    ];
    let (total, used) = (sum(agents().map(|row| &row.info.totals)), sum(agents().map(|row| &row.used)));
    let amounts = ResourceKind::ALL
        .map(|kind| (kind.as_str(), total.amount(kind).to_f64(), used.amount(kind).to_f64()));
    platformd_core::mesos::endpoints::metrics("master", &counts, &amounts)
}

fn task_counts(cluster: &Cluster) -> BTreeMap<TaskState, usize> {
    let mut counts = BTreeMap::new();
    for row in cluster.state.instances.values().filter(|row| !row.expunged) {
        let state = match (row.owner(), &row.task) {
            (Owner::Framework(_), _) => cluster
                .state
                .frameworks
                .tasks
                .get(&row.id)
                .and_then(|task| TaskState::from_name(task.latest.state.as_str())),
            (Owner::App(_) | Owner::Run(_), task) => {
                task.as_ref().filter(|task| task.is_live()).map(|task| {
                    if task.unreachable_since.is_some() {
                        TaskState::Unreachable
                    } else {
                        task.status.state.into()
                    }
                })
            }
        };
        if let Some(state) = state {
            *counts.entry(state).or_default() += 1;
        }
    }
    counts
}
