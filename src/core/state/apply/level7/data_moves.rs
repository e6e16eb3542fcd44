//! Tells migrations when a service that they need starts in other directories.
//!
//! Only a start counts. A definition may be cancelled or rolled back before it has touched any data.

use std::collections::BTreeSet;

use crate::domain::{AppId, InstanceId, Level, VOLUME_PATHS_MAX};
use crate::state::{ClusterState, replacing_directories};

pub(in crate::state::apply) fn record_start(state: &mut ClusterState, instance: &InstanceId) {
    let row = state.instances.get(instance).filter(|row| row.is_counted() && state.level() == Level::V0_4);
    let Some(started) = row.and_then(|row| state.app_version_of(row)).filter(|it| !it.is_migration()) else {
        return;
    };
    let new = started.spec.data_directories();
    if state.apps.get(&started.app).is_none_or(|row| row.directories.iter().eq(&new)) {
        return;
    }
    let owned = |directory: &&str| (*directory).to_owned();
    let old = state.started_directories(&started.app).unwrap_or_else(|| new.clone());
    let left: Vec<String> = old.difference(&new).map(owned).collect();
    let entered: Vec<String> = replacing_directories(&old, &new).iter().map(owned).collect();
    let (service, directories): (AppId, BTreeSet<String>) =
        (started.app.clone(), new.iter().map(owned).collect());
    if let Some(row) = state.apps.get_mut(&service) {
        row.directories = directories;
    }
    // Most starts end here, without a scan of all apps.
    if left.is_empty() && entered.is_empty() {
        return;
    }
    let apps = state.apps.values().map(|row| &row.id);
    let migrations: Vec<AppId> = apps.filter(|app| state.is_migration_of(app, &service)).cloned().collect();
    for migration in &migrations {
        record_move(state, migration, &service, (&left, &entered));
    }
}

fn record_move(
    state: &mut ClusterState,
    migration: &AppId,
    service: &AppId,
    (left, entered): (&[String], &[String]),
) {
    let is_running = state.has_live_run(migration);
    let known: Vec<&String> = entered.iter().filter(|it| state.was_left_migrated(migration, it)).collect();
    let Some(row) = state.apps.get_mut(migration) else { return };
    let has_succeeded = !is_running && !row.has_failed_run && !row.has_unmigrated_data;
    // Runs before level 7 were not recorded.
    let last_success = row.last_run.or(row.last_good).filter(|_| has_succeeded);
    for directory in entered {
        row.moves.left.remove(directory);
        if !known.contains(&directory) {
            row.moves.unmigrated.insert(directory.clone(), service.clone());
        }
    }
    for directory in left {
        if row.moves.unmigrated.remove(directory).is_none()
            && let Some(version) = last_success
        {
            row.moves.left.insert(directory.clone(), version);
        }
    }
    // Forgetting one only costs a run.
    while row.moves.left.len() > VOLUME_PATHS_MAX {
        row.moves.left.pop_first();
    }
}
