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
        if state.level() >= Level::V0_5 {
            if state.is_last_good(app) {
                state.replaced_versions.insert((app.clone(), version), ReplacedVersion::Worked);
            }
            continue;
        }
        let is_unfinished = state.is_unfinished_migration(app);
        if state.is_last_good(app) && !is_unfinished {
            // It has done without the version of the migration that it first waited for, as after a repair of that alone.
            let config = state.current(app).map(|current| current.last_config_change);
            forget_unmigrated(state, app, |stored| Some(stored.last_config_change) == config);
        }
        let replaced = if state.awaits_migration(app) || is_unfinished {
            ReplacedVersion::Unmigrated(state.lacked_migrations(app, version))
        } else if state.is_last_good(app) {
            ReplacedVersion::Worked
        } else {
            continue;
        };
        state.replaced_versions.insert((app.clone(), version), replaced);
    }
}

/// A migration's successful run counts for all its versions with the same definition.
pub(super) fn record_run(state: &mut ClusterState, migration: &AppId) {
    if state.has_app_finished(migration)
        && let Some(spec) = state.current(migration).map(|current| current.spec.clone())
    {
        forget_unmigrated(state, migration, |stored| spec.diff(&stored.spec) != SpecChange::Replace);
    }
}

fn forget_unmigrated(state: &mut ClusterState, app: &AppId, is_cleared: impl Fn(&AppVersion) -> bool) {
    let is_marked =
        |version| matches!(state.replaced_version(app, version), Some(ReplacedVersion::Unmigrated(_)));
    let cleared =
        state.app_versions(app).filter(|(version, stored)| is_marked(*version) && is_cleared(stored));
    for version in cleared.map(|(version, _)| version).collect::<Vec<SpecVersion>>() {
        state.replaced_versions.remove(&(app.clone(), version));
    }
}
