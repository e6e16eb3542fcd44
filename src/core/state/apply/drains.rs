//! Applies commands about planned stops of instances.
//!
//! An instance to which a proxy may send requests first leaves the routing tables. It stops when the proxies have applied
//! the change and finished its open requests. Until then it can return to service.

use super::Recorder;
use super::instances::set_goal;
use super::rollouts::record_progress;
use crate::domain::{AppId, Goal, InstanceId, SpecVersion, TaskId};
use crate::state::event::InstanceChange;
use crate::state::{ClusterState, InstanceRow, Refusal, TaskDrain, TaskRow};

/// The drain that must precede a stop of this instance. `None` if no proxy sends it requests.
pub(super) fn drain_before_stop(
    state: &ClusterState,
    row: &InstanceRow,
    reason: &str,
    is_final: bool,
) -> Option<TaskDrain> {
    let is_routed = state.has_proxies() && row.may_take_traffic() && state.has_routed_ports(row);
    is_routed.then(|| TaskDrain { index: state.index, since: state.now, reason: reason.to_owned(), is_final })
}

/// Records that a task has to stop, after a drain if there is one. Returns `false` if the task is already stopping.
pub(super) fn request_stop(task: &mut TaskRow, drain: Option<TaskDrain>, reason: &str) -> bool {
    if task.is_stopping() {
        return false;
    }
    match drain {
        Some(drain) => task.drain = Some(drain),
        None => task.stop = Some(reason.to_owned()),
    }
    true
}

pub(super) fn decommission(
    state: &mut ClusterState,
    app: &AppId,
    version: Option<SpecVersion>,
    ids: &[InstanceId],
    keep_serving: Option<u32>,
    reason: &str,
    record: &mut Recorder,
) {
    let found = state.apps.get(app).map(|row| row.version);
    if found != version {
        return record.refuse(Refusal::VersionConflict { app: app.clone(), expected: version, found });
    }
    let Some(min) = keep_serving else {
        return set_goal(state, ids, Goal::Decommissioned, reason, true, record);
    };
    if state.is_paused(app) {
        return record.refuse(Refusal::Paused(app.clone()));
    }
    let serves = state.counts_as_capacity(app);
    let mut surplus = state.app_instances(app).filter(|row| serves(row)).count();
    surplus = surplus.saturating_sub(usize::try_from(min).unwrap_or(usize::MAX));
    let mut stopped = Vec::new();
    for id in ids {
        if state.instances.get(id).is_some_and(|row| serves(row)) {
            if surplus == 0 {
                record.refuse(Refusal::TooFewServing(id.clone()));
                continue;
            }
            surplus -= 1;
        }
        stopped.push(id.clone());
    }
    if stopped.iter().filter_map(|id| state.instances.get(id)).any(|row| state.is_outdated(row)) {
        record_progress(state, app);
    }
    set_goal(state, &stopped, Goal::Decommissioned, reason, false, record);
}

pub(super) fn stop_drained(state: &mut ClusterState, tasks: &[(TaskId, u64)], record: &mut Recorder) {
    for (id, index) in tasks {
        let drains = |task: &TaskRow| task.drain.as_ref().is_some_and(|drain| drain.index == *index);
        let Some(instance) = state.task(id).filter(|(_, task)| drains(task)).map(|(row, _)| row.id.clone())
        else {
            continue; // It has ended or returned to service.
        };
        let Some(row) = state.instances.get_mut(&instance) else { continue };
        let Some(task) = row.task.as_mut() else { continue };
        task.stop = task.drain.take().map(|drain| drain.reason);
        record.instance_event(row, InstanceChange::Drained);
    }
}

pub(super) fn return_to_service(state: &mut ClusterState, ids: &[InstanceId], record: &mut Recorder) {
    for id in ids {
        if !state.instances.get(id).is_some_and(|row| state.can_return_to_service(row)) {
            continue;
        }
        let now = state.now;
        let version = state.instances.get(id).and_then(|row| state.startable_version(&row.app));
        let Some(row) = state.instances.get_mut(id) else { continue };
        if row.is_detached() {
            (row.expunged, row.pending_since) = (false, now);
            row.version = version.unwrap_or(row.version);
        }
        row.goal = Goal::Running;
        if let Some(task) = row.task.as_mut() {
            task.drain = None;
        }
        record.instance_event(row, InstanceChange::ReturnedToService);
    }
}
