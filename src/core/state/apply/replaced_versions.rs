//! Records what is known about the versions that a deployment replaces.

use crate::domain::{AppId, AppVersion, Level, SpecChange, SpecVersion};
use crate::state::{AppChange, ClusterState, ReplacedVersion, StartDeployment};

/// Must precede all changes, since that of a migration can end the waits of other apps.
pub(super) fn record(state: &mut ClusterState, start: &StartDeployment) {
    if state.level() < Level::V0_4 {
        return;
    }
    for change in &start.changes {
        let app = &change.app;
        let Some(version) = state.apps.get(app).map(|row| row.version) else { continue };
        let unproven = unproven_since_stopped_deploy(state, change);
        if !unproven.is_empty() {
            for version in unproven {
                let replaced = ReplacedVersion::Unmigrated(state.lacked_migrations(app, version));
                state.replaced_versions.insert((app.clone(), version), replaced);
            }
            continue;
        }
        if state.is_last_good(app) {
            // It has done without the version of the migration that it first waited for, as after a repair of that alone.
            let config = state.current(app).map(|current| current.last_config_change);
            forget_unmigrated(state, app, |stored| Some(stored.last_config_change) == config);
        }
        let replaced = if state.awaits_migration(app) || state.lacks_successful_run(app, version) {
            ReplacedVersion::Unmigrated(state.lacked_migrations(app, version))
        } else if state.is_last_good(app) {
            ReplacedVersion::Worked
        } else {
            continue;
        };
        state.replaced_versions.insert((app.clone(), version), replaced);
    }
}

/// The versions of a migration's current definition, if that was deployed without instances, is needed, and has not succeeded.
/// Such a deployment makes it the last good one, since it may be meant to turn the migration off.
fn unproven_since_stopped_deploy(state: &ClusterState, change: &AppChange) -> Vec<SpecVersion> {
    let app = &change.app;
    let current = state.current(app).filter(|it| it.is_migration());
    let Some(current) = current.filter(|_| state.is_last_good(app) && !state.has_app_finished(app)) else {
        return Vec::new();
    };
    let config = current.last_config_change;
    let was_stopped = state.versions.get(&(app.clone(), config)).is_some_and(|it| it.spec.instances == 0);
    let has_succeeded = state.app_versions(app).any(|(version, it)| {
        it.spec.instances > 0
            && current.spec.diff(&it.spec) != SpecChange::Replace
            && state.replaced_version(app, version) == Some(&ReplacedVersion::Worked)
    });
    let was_started = current.spec.instances > 0 || state.has_failed_last_run(app);
    // A change that keeps the definition may be its first start.
    let is_skipped = || {
        change.content.as_ref().is_none_or(|it| it.last_config_change != config)
            && state.apps.values().any(|row| row.awaited_migrations.contains_key(app))
    };
    if !was_stopped || has_succeeded || !(was_started || is_skipped()) {
        return Vec::new();
    }
    state
        .app_versions(app)
        .filter(|(_, it)| it.last_config_change == config)
        .map(|(version, _)| version)
        .collect()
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
