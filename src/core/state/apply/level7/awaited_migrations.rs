//! Records which migrations an app waits for, and when it stops waiting.

use std::collections::BTreeSet;

use crate::domain::{ActionKind, AppId, AppVersion, Level, SpecVersion};
use crate::state::apply::instances::upgrade_pending;
use crate::state::{ClusterState, StartDeployment};

/// Lets the apps of a deployment wait for its migrations. Those that a rollback restores have done their work before.
pub(in crate::state::apply) fn record(state: &mut ClusterState, start: &StartDeployment) {
    if start.is_rollback || state.level() != Level::V0_4 {
        return;
    }
    record_stopped(state, start);
    let actions = start.plan.steps.iter().flat_map(|step| &step.actions);
    let changed = actions.filter(|it| matches!(it.kind, ActionKind::Scale | ActionKind::Restart));
    let versions: Vec<&AppVersion> = changed.filter_map(|it| state.current(&it.app)).collect();
    let running = versions.iter().filter(|it| it.is_migration() && it.spec.instances > 0);
    let migrations: BTreeSet<&AppId> = running.map(|it| &it.app).collect();
    if migrations.is_empty() {
        return;
    }
    let mut waits: Vec<(AppId, AppId)> = Vec::new();
    for version in &versions {
        let missing = state.missing_migrations(&version.app, &version.spec).into_iter().map(|it| &it.app);
        waits
            .extend(missing.filter(|it| migrations.contains(it)).map(|it| (version.app.clone(), it.clone())));
    }
    for (app, migration) in waits {
        if let Some(row) = state.apps.get_mut(&app) {
            row.awaited_migrations.insert(migration, start.version);
        }
    }
}

/// Lets a stopped app that gets a new definition wait for all migrations that have not succeeded. Otherwise that definition
/// would count as one that has worked, and start without them.
fn record_stopped(state: &mut ClusterState, start: &StartDeployment) {
    let changed = start.changes.iter().filter_map(|change| change.content.as_deref());
    for new in changed.filter(|it| it.spec.instances == 0 && it.last_config_change == start.version) {
        // A migration that never had instances is turned off.
        let is_missing = |it: &&AppVersion| {
            state.apps.get(&it.app).is_some_and(|row| state.lacks_successful_run(&it.app, row.version))
                && state.app_versions(&it.app).any(|(_, it)| it.spec.instances > 0)
        };
        let missing = state.needed_migrations(&new.app, &new.spec).into_iter().filter(is_missing);
        for migration in missing.map(|it| it.app.clone()).collect::<Vec<AppId>>() {
            if let Some(row) = state.apps.get_mut(&new.app) {
                row.awaited_migrations.entry(migration).or_insert(start.version);
            }
        }
    }
}

/// Lets a stopped app wait again for the migrations that its restored configuration has lacked.
pub(in crate::state::apply) fn restore(state: &mut ClusterState, app: &AppId, config: SpecVersion) {
    let lacked = state.lacked_migrations(app, config);
    if !lacked.is_empty()
        && state.current(app).is_some_and(|current| current.spec.instances == 0)
        && let Some(row) = state.apps.get_mut(app)
    {
        row.awaited_migrations = lacked;
    }
}

/// Ends all waits of an app.
pub(in crate::state::apply) fn release(state: &mut ClusterState, app: &AppId) {
    if state.awaits_migration(app)
        && let Some(row) = state.apps.get_mut(app)
    {
        row.awaited_migrations.clear();
        upgrade_pending(state, app);
    }
}

/// Ends the waits for a migration that has finished, was deleted, or is no longer one.
pub(in crate::state::apply) fn release_dependents(state: &mut ClusterState, migration: &AppId) {
    let is_migration = state.current(migration).is_some_and(AppVersion::is_migration);
    if is_migration && !state.has_app_finished(migration) {
        return;
    }
    let waiting = state.apps.values().filter(|row| row.awaited_migrations.contains_key(migration));
    let released = waiting.filter(|row| !is_migration || !state.is_migration_behind(migration, &row.id));
    for app in released.map(|row| row.id.clone()).collect::<Vec<AppId>>() {
        if let Some(row) = state.apps.get_mut(&app) {
            row.awaited_migrations.remove(migration);
        }
        upgrade_pending(state, &app);
    }
}
