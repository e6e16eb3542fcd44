//! Applies commands about instances.

use super::Recorder;
use super::drains::{drain_before_stop, request_stop};
use super::level7::awaited_migrations;
use super::{order, owner};
use crate::domain::run_spec::lifecycle::EndedPredecessor;
use crate::domain::{AppId, Completion, Goal, InstanceId, Level, Reserved, Resources, Scalar, SpecVersion};
use crate::state::event::InstanceChange;
use crate::state::{ClusterState, DeploymentOutcome, InstanceRow, Refusal, TaskRow};

pub(super) fn create(
    state: &mut ClusterState,
    app: &AppId,
    version: SpecVersion,
    ids: &[InstanceId],
    record: &mut Recorder,
) {
    let row = state.apps.get(app);
    let found = row.map(|row| row.version);
    let may_be_earlier = || {
        (state.can_grow_in_canary(app) || state.awaits_migration(app) || order::has_needs(state, app))
            && state.versions.contains(&(app.clone(), version))
    };
    let Some(row) = row.filter(|row| row.version == version || may_be_earlier()) else {
        return record.refuse(Refusal::VersionConflict { app: app.clone(), expected: Some(version), found });
    };
    if state.is_paused(app) {
        let desired = state.current(app).map_or(0, |app_version| app_version.spec.instances);
        let counted = state.app_instances(app).filter(|row| row.is_counted()).count();
        let new = ids.iter().filter(|id| !state.instances.contains(*id)).count();
        if new > usize::try_from(desired).unwrap_or(usize::MAX).saturating_sub(counted) {
            return record.refuse(Refusal::Paused(app.clone()));
        }
    }
    // Shares the memory of the id in the apps table.
    let app = row.id.clone();
    for id in ids {
        if state.instances.contains(id) {
            continue; // A repeated proposal.
        }
        insert_pending(state, &app, version, id, record);
    }
    // The deployment has decided that the app can start, which may be without the beginning of a step.
    if found == Some(version) && state.awaits_migration(&app) && state.app_deployments(&app).next().is_some()
    {
        awaited_migrations::release(state, &app);
    }
}

pub(super) fn insert_pending(
    state: &mut ClusterState,
    owner: &AppId,
    version: SpecVersion,
    id: &InstanceId,
    record: &mut Recorder,
) {
    let row = InstanceRow {
        id: id.clone(),
        app: owner.clone(),
        version,
        goal: Goal::Running,
        created_at: state.now,
        pending_since: state.now,
        task: None,
        expunged: false,
        relocation_reason: None,
        has_volumes: false,
        is_finished: is_run_before(state, owner),
        has_failed: false,
        retries: None,
        pull: None,
    };
    record.instance_event(&row, InstanceChange::Created);
    state.instances.insert(id.clone(), row);
}

/// Whether a rollback restores an app that must end, or had finished. That version has done its work before, unless
/// the data was replaced since.
fn is_run_before(state: &ClusterState, app: &AppId) -> bool {
    let predecessor = state.apps.get(app).and_then(|row| row.rollout.as_ref()?.ended_predecessor);
    let must_end =
        state.current(app).is_some_and(|current| current.spec.completion == Some(Completion::Required));
    if must_end && state.level() >= Level::V0_5 {
        return false; // Its runs say what it has done.
    }
    (must_end || predecessor == Some(EndedPredecessor::Finished))
        && (state.app_deployments(app).any(|deployment| deployment.is_rollback) || is_cancelled(state, app))
        && state.apps.get(app).is_some_and(|row| {
            !row.has_unmigrated_data && (state.level() < Level::V0_4 || state.is_restored(row))
        })
}

/// Whether the deployment that has given the app its version was cancelled, possibly before it created an instance.
fn is_cancelled(state: &ClusterState, app: &AppId) -> bool {
    let origin = state.apps.get(app).and_then(|row| row.deployment.as_ref());
    let mut ended = state.ended_deployments.values();
    state.level() >= Level::V0_4
        && ended.any(|it| Some(&it.deployment.id) == origin && it.outcome == DeploymentOutcome::Cancelled)
}

/// Sets the goal of instances and stops their tasks. With `is_final`, an instance that drains before it stops cannot
/// return to service.
pub(super) fn set_goal(
    state: &mut ClusterState,
    ids: &[InstanceId],
    goal: Goal,
    reason: &str,
    is_final: bool,
    record: &mut Recorder,
) {
    for id in ids {
        let Some(row) = state.instances.get(id) else { continue };
        if row.goal == goal || row.goal == Goal::Decommissioned {
            continue;
        }
        let drain = drain_before_stop(state, row, reason, is_final);
        let Some(row) = state.instances.get_mut(id) else { continue };
        row.goal = goal;
        if !row.is_live() {
            remove(state, id, record);
            continue;
        }
        let Some(task) = row.task.as_mut() else { continue };
        let change = if request_stop(task, drain, reason) {
            InstanceChange::Stopping { reason: reason.to_owned() }
        } else {
            InstanceChange::GoalChanged
        };
        // Hides the instance at once. The agent stops the task when it is reachable again.
        row.expunged |= task.unreachable_since.is_some();
        record.instance_event(row, change);
        state.update_role_usage(id);
    }
}

/// Removes an instance. If it has volumes and its app still exists, only detaches it; see [`detach`]. The caller checks
/// that the instance is not desired and has no live task.
pub(super) fn remove(state: &mut ClusterState, id: &InstanceId, record: &mut Recorder) {
    if state.instances.get(id).is_some_and(|row| row.has_volumes && state.has_app(row)) {
        return detach(state, id, record);
    }
    forget_volumes(state, id);
    state.record_prepared_agent(id);
    state.rooms.stopped_for.remove(id);
    if let Some(row) = state.instances.remove(id) {
        if let Some(task) = &row.task {
            state.by_agent.remove(&task.agent, id);
        }
        state.update_role_usage(id);
        record.instance_event(&row, InstanceChange::Removed);
        owner::record_removal(state, &row, record);
    }
}

/// Hides an ended instance but keeps its volumes, so that a later scale-up can use them.
fn detach(state: &mut ClusterState, id: &InstanceId, record: &mut Recorder) {
    let app_version = state.instances.get(id).and_then(|row| state.app_version_of(row));
    let disk = app_version.map_or(Scalar::ZERO, |app_version| app_version.spec.volume_size());
    let Some(row) = state.instances.get_mut(id) else { return };
    (row.goal, row.expunged, row.relocation_reason) = (Goal::Decommissioned, true, None);
    if let Some(task) = &mut row.task
        && let Some(agent) = state.agents.get_mut(&task.agent)
    {
        agent.release(task);
        (task.resources, task.reserved_part) = (Resources { disk, ..Resources::default() }, Reserved::new());
        agent.occupy(task);
    }
    record.instance_event(row, InstanceChange::Removed);
    state.update_role_usage(id);
}

/// Releases the persistent volumes of instances, and removes the instances that were kept only for their volumes.
pub(super) fn wipe(state: &mut ClusterState, ids: &[InstanceId], record: &mut Recorder) {
    for id in ids {
        let is_detached = state.instances.get(id).is_some_and(|row| row.is_detached());
        let with_volumes = state.instances.get(id).filter(|row| row.has_volumes && state.has_app(row));
        let owner = with_volumes.map(|row| row.app.clone());
        forget_volumes(state, id);
        if is_detached {
            remove(state, id, record);
        }
        if let Some(owner) = owner {
            order::record_lost_volume(state, &owner);
        }
    }
}

/// Stops tracking the volumes of an instance. They count as deleted once the instance is removed.
fn forget_volumes(state: &mut ClusterState, id: &InstanceId) {
    if !state.instances.get(id).is_some_and(|row| row.has_volumes) {
        return;
    }
    let Some(row) = state.instances.get_mut(id) else { return };
    row.has_volumes = false;
    if let Some(task) = row.task.as_ref().filter(|task| !task.is_live())
        && let Some(agent) = state.agents.get_mut(&task.agent)
    {
        agent.release(task);
    }
    state.update_role_usage(id);
}

/// Removes the instances of a removed app that were kept only for their volumes.
pub(super) fn remove_detached(state: &mut ClusterState, app: &AppId, record: &mut Recorder) {
    let detached = state.app_instances(app).filter(|row| row.is_detached());
    for id in detached.map(|row| row.id.clone()).collect::<Vec<_>>() {
        remove(state, &id, record);
    }
}

/// Gives the current version to the pending instances of an app with persistent volumes, since such instances are upgraded
/// in place. If the app needs a migration, the leader does that. Returns whether any instance changed.
pub(super) fn upgrade_pending(state: &mut ClusterState, app: &AppId) -> bool {
    let Some(version) = state.apps.get(app).map(|row| row.version) else { return false };
    if !state.current(app).is_some_and(|app_version| app_version.spec.is_resident())
        || state.awaits_migration(app)
        || order::has_needs(state, app)
    {
        return false;
    }
    let is_outdated = |row: &&InstanceRow| row.is_pending() && row.version != version && state.has_app(row);
    let outdated = state.app_instances(app).filter(is_outdated);
    let outdated: Vec<InstanceId> = outdated.map(|row| row.id.clone()).collect();
    for id in &outdated {
        if let Some(row) = state.instances.get_mut(id) {
            row.version = version;
        }
    }
    !outdated.is_empty()
}

pub(super) fn mark_inactive(state: &mut ClusterState, ids: &[InstanceId], record: &mut Recorder) {
    for id in ids {
        let Some(row) = state.instances.get_mut(id) else { continue };
        let can_deactivate = |task: &&mut TaskRow| task.unreachable_since.is_some() && !task.inactive;
        let Some(task) = row.task.as_mut().filter(can_deactivate) else { continue };
        task.inactive = true;
        record.instance_event(row, InstanceChange::Inactive);
        state.update_role_usage(id);
    }
}

pub(super) fn replace_lost(
    state: &mut ClusterState,
    instances: &[(InstanceId, InstanceId)],
    record: &mut Recorder,
) {
    for (lost, replacement) in instances {
        let Some(row) = state.instances.get(lost) else { continue };
        let is_lost =
            row.is_counted() && row.task.as_ref().is_some_and(|task| task.unreachable_since.is_some());
        if !is_lost || !state.needs_same_version_replacement(row) || state.instances.contains(replacement) {
            continue;
        }
        let (app, version) = (row.app.clone(), row.version);
        mark_inactive(state, std::slice::from_ref(lost), record);
        insert_pending(state, &app, version, replacement, record);
    }
}

pub(super) fn expunge(state: &mut ClusterState, ids: &[InstanceId], record: &mut Recorder) {
    for id in ids {
        let Some(row) = state.instances.get_mut(id) else { continue };
        let Some(task) = row.task.as_mut().filter(|task| task.unreachable_since.is_some()) else { continue };
        task.inactive = true;
        row.expunged = true;
        record.instance_event(row, InstanceChange::Inactive);
        state.update_role_usage(id);
    }
}

pub(super) fn restore(state: &mut ClusterState, ids: &[InstanceId], record: &mut Recorder) {
    for id in ids {
        let Some(row) = state.instances.get_mut(id) else { continue };
        let has_returned =
            row.task.as_ref().is_some_and(|task| task.is_live() && task.unreachable_since.is_none());
        if !row.expunged || !has_returned || row.goal != Goal::Running {
            continue;
        }
        row.expunged = false;
        record.instance_event(row, InstanceChange::Restored);
    }
}

pub(super) fn relocate(state: &mut ClusterState, instances: &[(InstanceId, String)], record: &mut Recorder) {
    for (id, reason) in instances {
        let can_relocate = |row: &InstanceRow| {
            let is_reachable = row.task.as_ref().is_some_and(|task| task.unreachable_since.is_none());
            let is_desired = row.goal == Goal::Running && !row.expunged && row.owner().can_relocate();
            let can_leave = row.relocation_reason.is_none()
                && !state.stays_with_data(row)
                && state.max_attempts(row).is_none();
            row.is_live() && is_reachable && is_desired && can_leave
        };
        if !state.instances.get(id).is_some_and(|row| can_relocate(row)) {
            continue;
        }
        let Some(row) = state.instances.get_mut(id) else { continue };
        row.relocation_reason = Some(reason.clone());
        record.instance_event(row, InstanceChange::Relocating { reason: reason.clone() });
    }
}

pub(super) fn cancel_relocation(state: &mut ClusterState, ids: &[InstanceId], record: &mut Recorder) {
    for id in ids {
        // Instances on a draining agent keep relocating.
        let can_cancel = |row: &InstanceRow| {
            row.relocation_reason.is_some()
                && row.task.as_ref().is_none_or(|task| !state.drains.contains(&task.agent))
        };
        if !state.instances.get(id).is_some_and(|row| can_cancel(row)) {
            continue;
        }
        let Some(row) = state.instances.get_mut(id) else { continue };
        row.relocation_reason = None;
        record.instance_event(row, InstanceChange::RelocationCancelled);
    }
}
