//! Records what is known about the versions that a deployment replaces.

use crate::domain::{AppId, AppVersion, Level, SpecChange, SpecVersion};
use crate::state::{ClusterState, ReplacedVersion, StartDeployment};

/// Must precede all changes, since that of a migration can end the waits of other apps.
pub(super) fn record(state: &mut ClusterState, start: &StartDeployment) {
    if state.level() < Level::V0_4 {
        return;
    }
    for change in &start.changes {
        let app = &change.app;
        let Some(version) = state.apps.get(app).map(|row| row.version) else { continue };
        // A repeated rollback must not return to the version that the first one has undone.
        let is_undone = start.is_rollback || change.same_as.is_some();
        let replaced = if state.awaits_migration(app) || state.lacks_successful_run(app, version) {
            ReplacedVersion::Unmigrated(state.lacked_migrations(app, version))
        } else if state.is_last_good(app) && !is_undone {
            ReplacedVersion::Worked
        } else {
            continue;
        };
        state.replaced_versions.insert((app.clone(), version), replaced);
    }
}

/// A migration's successful run counts for all its versions with the same definition.
pub(super) fn record_run(state: &mut ClusterState, migration: &AppId) {
    let Some(current) = state.current(migration).filter(|_| state.has_app_finished(migration)) else {
        return;
    };
    let is_done = |(version, stored): &(SpecVersion, &AppVersion)| {
        state.lacks_successful_run(migration, *version)
            && current.spec.diff(&stored.spec) != SpecChange::Replace
    };
    let done: Vec<SpecVersion> = state.app_versions(migration).filter(is_done).map(|(it, _)| it).collect();
    for version in done {
        state.replaced_versions.remove(&(migration.clone(), version));
    }
}
