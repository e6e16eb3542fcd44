//! Holds the apps of a replaced volume until the leader releases them.

use std::collections::{BTreeMap, BTreeSet};

use super::empty_volumes;
use crate::domain::{AppId, AppVersion, Goal, InstanceId, fingerprint};
use crate::state::apply::{Recorder, instances};
use crate::state::{ClusterState, InstanceRow, StartDeployment};

pub(in crate::state::apply) fn hold_apps(state: &mut ClusterState, owner: &AppId) {
    let in_group = state.apps_to_restart(owner).into_iter().map(|it| &it.app);
    let apps: BTreeSet<AppId> = in_group.chain(state.migrations_on_volume(owner)).cloned().collect();
    for app in apps {
        end_backoff(state, &app);
        if state.current(&app).is_some_and(AppVersion::is_migration)
            && let Some(row) = state.apps.get_mut(&app)
        {
            row.has_unmigrated_data = true;
            row.moves.left.clear();
            row.moves.new_volume = Some(owner.clone());
        }
        state.recoveries.held_apps.insert(app, owner.clone());
    }
    end_backoff(state, owner);
    if state.apps_of_volume(owner).iter().any(|it| !it.is_migration()) {
        empty_volumes::forget(state, owner);
    }
}

/// Holds a migration again whose upgrade ends early. It may be left with the instance that has finished on the replaced data.
pub(in crate::state::apply) fn hold_again(state: &mut ClusterState, app: &AppId) {
    if let Some(owner) = state.apps.get(app).and_then(|row| row.moves.new_volume.clone())
        && state.app_instances(app).any(|row| row.is_finished)
    {
        state.recoveries.held_apps.insert(app.clone(), owner);
    }
}

/// A rollback has only one step, since its migrations normally do not run. On a new volume they do, and need an order.
pub(in crate::state::apply) fn hold_for_rollback(state: &mut ClusterState, rollback: &StartDeployment) {
    let is_run = |row: &InstanceRow| (row.is_live() || row.has_failed) && !state.is_outdated(row);
    let mut held: BTreeMap<AppId, AppId> = BTreeMap::new();
    for app in rollback.changes.iter().map(|change| &change.app) {
        if let Some(owner) = state.apps.get(app).and_then(|row| row.moves.new_volume.clone())
            && state.current(app).is_some_and(|it| it.is_migration() && it.spec.instances > 0)
            && !state.app_instances(app).any(is_run)
        {
            held.insert(app.clone(), owner);
        }
    }
    for owner in held.values().cloned().collect::<BTreeSet<AppId>>() {
        let services = state.apps_to_restart(&owner).into_iter().filter(|it| !it.is_migration());
        let changed = services.filter(|it| rollback.changes.iter().any(|change| change.app == it.app));
        held.extend(changed.map(|it| (it.app.clone(), owner.clone())));
    }
    for (app, owner) in held {
        state.recoveries.held_apps.insert(app, owner);
    }
}

/// Failures without the data say nothing about the next start.
fn end_backoff(state: &mut ClusterState, app: &AppId) {
    if let Some(row) = state.apps.get_mut(app) {
        (row.delay, row.old_delay) = (None, None);
    }
}

pub(in crate::state::apply) fn release(state: &mut ClusterState, app: &AppId, record: &mut Recorder) {
    let is_migration = state.current(app).is_some_and(AppVersion::is_migration);
    if state.recoveries.held_apps.remove(app).is_none() {
        return;
    }
    // The time in the hold is no sign that an instance lacks room.
    let pending = state.app_instances(app).filter(|row| row.is_pending());
    for id in pending.map(|row| row.id.clone()).collect::<Vec<_>>() {
        if let Some(row) = state.instances.get_mut(&id) {
            row.pending_since = state.now;
        }
    }
    let ended = state.app_instances(app).filter(|row| {
        is_migration && (row.is_finished || row.has_failed) && row.is_counted() && !state.awaits_upgrade(row)
    });
    // A new instance has all its attempts.
    for (id, version) in ended.map(|row| (row.id.clone(), row.version)).collect::<Vec<_>>() {
        let seed = format!("{id} {} {}", state.epoch, state.index);
        let uuid = uuid::Uuid::from_u64_pair(fingerprint(seed), fingerprint(id.as_str()));
        instances::set_goal(state, &[id], Goal::Decommissioned, "its data was replaced", true, record);
        instances::insert_pending(state, app, version, &InstanceId::new_id(app, uuid), record);
    }
}
