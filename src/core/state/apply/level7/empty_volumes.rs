//! Lets migrations run again when a service gets an empty volume under the name of one that they have run on.
//!
//! While a service needs the volume, its apps are held as after a restore. Without one, a run could only fail, so the
//! migrations remember the volume until a service needs it again.

use std::collections::BTreeSet;

use super::held_apps::hold_apps;
use crate::domain::{AppId, Level, VOLUME_PATHS_MAX};
use crate::state::apply::order::has_own_volumes;
use crate::state::{ClusterState, StartDeployment};

pub(in crate::state::apply) fn record_end(state: &mut ClusterState, owner: &AppId) {
    let migrations: Vec<AppId> = state.migrations_on_volume(owner).cloned().collect();
    if state.apps_of_volume(owner).iter().all(|it| it.is_migration()) {
        migrations.iter().for_each(|migration| remember(state, migration, owner));
    } else if !migrations.is_empty() {
        hold_apps(state, owner);
    }
}

/// Call this before the changes of a deployment, which may also delete the apps between a migration and its database.
pub(in crate::state::apply) fn record_deletions(state: &mut ClusterState, start: &StartDeployment) {
    let deleted = start.changes.iter().filter(|change| change.content.is_none()).map(|change| &change.app);
    let is_resident = |app: &&AppId| state.current(app).is_some_and(|it| it.spec.is_resident());
    let owners: Vec<&AppId> = deleted.filter(is_resident).collect();
    if state.level() != Level::V0_4 || owners.is_empty() {
        return;
    }
    for migration in state.migrations().cloned().collect::<Vec<AppId>>() {
        for owner in &owners {
            if state.is_migration_on_volume(&migration, owner) {
                remember(state, &migration, owner);
            }
        }
    }
}

/// Call this after the changes of a deployment.
pub(in crate::state::apply) fn record_returns(state: &mut ClusterState, start: &StartDeployment) {
    let migrations = state.migrations_on_new_volumes(&start.changes);
    let owners: BTreeSet<AppId> = migrations.into_iter().map(|(_, owner)| owner.clone()).collect();
    for owner in &owners {
        // A deletion that is cancelled in time keeps the volumes.
        if !has_own_volumes(state, owner) {
            hold_apps(state, owner);
        }
        forget(state, owner);
    }
}

/// A migration that mounts the volume of its project makes a new one by itself.
pub(in crate::state::apply) fn record_success(state: &mut ClusterState, migration: &AppId) {
    if let Some(project) = migration.project().filter(|project| state.project_volumes.contains(project))
        && let Some(row) = state.apps.get_mut(migration)
    {
        row.moves.emptied.remove(&project);
    }
}

pub(in crate::state::apply) fn forget(state: &mut ClusterState, owner: &AppId) {
    let rows = state.apps.values().filter(|row| row.moves.emptied.contains(owner));
    for migration in rows.map(|row| row.id.clone()).collect::<Vec<AppId>>() {
        if let Some(row) = state.apps.get_mut(&migration) {
            row.moves.emptied.remove(owner);
        }
    }
}

fn remember(state: &mut ClusterState, migration: &AppId, owner: &AppId) {
    let Some(row) = state.apps.get_mut(migration) else { return };
    if row.moves.emptied.len() >= VOLUME_PATHS_MAX {
        row.moves.emptied.pop_first();
    }
    row.moves.emptied.insert(owner.clone());
}
