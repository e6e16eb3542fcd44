//! Lets each kind of [`Owner`] react to changes of its instances.

use super::{Recorder, frameworks, jobs, tasks};
use crate::domain::{AppId, Goal, InstanceId, Owner, TaskState};
use crate::state::{ClusterState, InstanceRow, TaskRow};

/// Records that the task of an instance has a new status, which may be its last.
pub(super) fn record_status(state: &mut ClusterState, owner: &AppId, id: &InstanceId, record: &mut Recorder) {
    match owner.owner() {
        Owner::App(_) | Owner::Run(_) => {}
        Owner::Framework(_) => frameworks::record_status(state, id, record),
    }
}

/// Records that `task` of `row` has ended. Returns whether the instance gets another task.
pub(super) fn record_task_end(
    state: &mut ClusterState,
    row: &InstanceRow,
    task: &TaskRow,
    record: &mut Recorder,
) -> bool {
    let is_desired = row.goal != Goal::Decommissioned && !row.expunged;
    match row.owner() {
        Owner::App(_) if has_finished(state, row, task) => {
            if let Some(row) = state.instances.get_mut(&row.id) {
                row.is_finished = true;
            }
            super::rollouts::record_progress(state, &row.app);
            is_desired
        }
        Owner::App(_) => {
            tasks::record_end_in_app(state, row, task);
            is_desired
        }
        Owner::Run(_) => is_desired && jobs::record_task_end(state, row, record),
        // The framework decides whether to launch another one.
        Owner::Framework(_) => false,
    }
}

fn has_finished(state: &ClusterState, row: &InstanceRow, task: &TaskRow) -> bool {
    task.status.state == TaskState::Finished
        && !task.is_stopping()
        && state.app_version_of(row).is_some_and(|app_version| app_version.spec.completion.is_some())
}

/// Records that `row` has been removed from the instances.
pub(super) fn record_removal(state: &mut ClusterState, row: &InstanceRow, record: &mut Recorder) {
    match row.owner() {
        // Garbage collection deletes its unused versions.
        Owner::App(_) => {}
        Owner::Run(_) => jobs::clean_up(state, row, record),
        Owner::Framework(_) => frameworks::record_removal(state, row),
    }
}
