//! Lets each kind of [`Owner`] react to changes of its instances.

use std::num::NonZeroU16;

use super::level7::{awaited_migrations, empty_volumes};
use super::{Recorder, frameworks, jobs, order, replaced_versions, tasks};
use crate::domain::{AppId, AppVersion, Goal, InstanceId, Level, Owner, RunSpec, TaskState};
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
            if let Some(app) = state.apps.get_mut(&row.app) {
                app.has_failed_run = false;
                app.moves.unmigrated.clear();
                // While the app is held, a run that ends has worked on the replaced data.
                app.has_unmigrated_data &= state.recoveries.held_apps.contains(&row.app);
                app.moves.new_volume.take_if(|_| !app.has_unmigrated_data);
            }
            super::rollouts::record_progress(state, &row.app);
            order::record_end(state, &row.id);
            if state.level() < Level::V0_5 && state.current(&row.app).is_some_and(AppVersion::is_migration) {
                record_last_run(state, row);
                empty_volumes::record_success(state, &row.app);
                replaced_versions::record_run(state, &row.app);
                awaited_migrations::release_dependents(state, &row.app);
            }
            is_desired
        }
        Owner::App(_) => {
            tasks::record_end_in_app(state, row, task);
            record_failed_run(state, row, task);
            apply_restart_policy(state, row, task);
            order::record_end(state, &row.id);
            is_desired
        }
        Owner::Run(_) => is_desired && jobs::record_task_end(state, row, record),
        // The framework decides whether to launch another one.
        Owner::Framework(_) => false,
    }
}

fn record_last_run(state: &mut ClusterState, row: &InstanceRow) {
    if state.level() >= Level::V0_4
        && let Some(app) = state.apps.get_mut(&row.app)
    {
        app.last_run = Some(row.version);
    }
}

/// A task that never started has changed no data, and one that a user has stopped starts again like any other.
fn record_failed_run(state: &mut ClusterState, row: &InstanceRow, task: &TaskRow) {
    let has_run = task.started_at.is_some() || task.status.exit.is_some();
    let is_migration = state.effective_spec(row).is_some_and(RunSpec::is_migration);
    if !has_run || !is_migration || state.level() < Level::V0_4 {
        return;
    }
    if state.level() == Level::V0_4
        && !is_superseded(state, row, task)
        && let Some(app) = state.apps.get_mut(&row.app)
    {
        app.has_failed_run = true;
        record_last_run(state, row);
    }
    let Some(max_attempts) = state.max_attempts(row) else { return };
    // Otherwise a long run would leave no time for the next attempt.
    super::rollouts::record_progress(state, &row.app);
    let is_failure = !task.is_stopping() || task.failed_check().is_some();
    if is_failure && let Some(row) = state.instances.get_mut(&row.id) {
        row.has_failed = task.attempt >= max_attempts;
    }
}

/// Whether another instance has done the work of `task`.
fn is_superseded(state: &ClusterState, row: &InstanceRow, task: &TaskRow) -> bool {
    // Without a limit there can be a spare copy, such as one whose agent was unreachable.
    let may_be_spare = state.max_attempts(row).is_none() && !state.is_outdated(row);
    state.app_instances(&row.app).filter(|other| other.is_finished).any(|other| {
        // A rollback gives its own version to the instance of an earlier run.
        let is_later = other.version > row.version
            && other.task.as_ref().is_some_and(|later| later.staged_at > task.staged_at);
        is_later || (may_be_spare && !state.is_outdated(other))
    })
}

/// Only an exit of the task's own counts, so an instance returns after a reboot, a drain or a failed pull.
fn apply_restart_policy(state: &mut ClusterState, row: &InstanceRow, task: &TaskRow) {
    let has_exited = task.status.exit.is_some() && !task.is_stopping();
    let Some(policy) = state.restart_policy(row).filter(|_| has_exited) else { return };
    let Some(row) = state.instances.get_mut(&row.id) else { return };
    let used = row.retries.map_or(0, NonZeroU16::get);
    match (task.status.state, policy.retries) {
        (TaskState::Failed, Some(limit)) if used < limit => row.retries = NonZeroU16::new(used + 1),
        (TaskState::Failed, Some(_)) | (TaskState::Finished, _) => row.has_failed = true,
        _ => {}
    }
}

fn has_finished(state: &ClusterState, row: &InstanceRow, task: &TaskRow) -> bool {
    task.status.state == TaskState::Finished
        && !task.is_stopping()
        && (state.app_version_of(row).is_some_and(|app_version| app_version.spec.completion.is_some())
            || state.restart_policy(row).is_some() && !state.is_expected_to_serve(&row.app))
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
