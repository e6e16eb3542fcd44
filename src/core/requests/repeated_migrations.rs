//! Decides which unchanged migrations run again with a request.

use std::collections::{BTreeMap, BTreeSet};

use super::authorization;
use super::edits::{Draft, Warnings, version_after};
use crate::domain::{Access, AppId, AppVersion, Completion, RunSpec, SpecVersion};
use crate::planner::{Edit, SpecSource, change_app, migrations_to_retry, replaces_instances};
use crate::responses::projects::is_stopped;
use crate::state::{AppChange, ClusterState, replacing_directories};

/// Lets the apps that must end run again before the `released` apps of their project that depend on them, and on new
/// directories of their services. Retries those that have failed. Warns of the migrations of services that get other data.
pub(super) fn repeat_steps(
    access: &Access,
    state: &ClusterState,
    edits: &[(AppId, Edit)],
    released: &[AppId],
    version: SpecVersion,
    Draft { mut targets, mut changes }: Draft,
) -> (Draft, Warnings) {
    let released: BTreeSet<&AppId> = released.iter().collect();
    let specs = targets.iter().filter(|(app, _)| released.contains(app));
    let specs = specs
        .filter_map(|(app, target)| Some((app, &target.as_ref()?.0)))
        .filter(|(_, spec)| spec.instances > 0);
    let steps = specs.flat_map(|(app, spec)| {
        let dependencies =
            spec.dependencies.iter().filter_map(|id| state.current(state.apps.key(id.as_str())?));
        dependencies
            .filter(|it| it.spec.completion == Some(Completion::Required) && it.app.parent() == app.parent())
    });
    // The removal of a restart policy replaces no instance by itself.
    let revived = targets.iter().filter_map(|(app, target)| {
        let current = state.current(app).filter(|it| it.spec.restart_policy().is_some())?;
        let (spec, _) = target.as_ref()?;
        let must_run = spec.completion.is_none() && spec.restart_policy().is_none();
        (must_run && state.app_instances(app).any(|row| row.is_finished)).then_some(current)
    });
    let steps: Vec<&AppVersion> = steps.collect();
    let moved = on_new_directories(state, edits, &changes);
    let restarted = to_start_over(state, edits, &changes, &steps, &moved);
    let awaited = super::running_migrations::to_await(state, edits, &changes);
    let steps = steps.into_iter().chain(migrations_to_retry(state, edits)).chain(revived).chain(awaited);
    let steps = steps.chain(restarted.iter().filter_map(|app| state.current(app)));
    let steps: BTreeMap<&AppId, &RunSpec> = steps.map(|it| (&it.app, &it.spec)).collect();
    for (app, current) in steps.into_iter().filter(|(app, _)| authorization::app(access, state, app).is_ok())
    {
        let spec = match targets.iter().find(|(other, _)| other == app) {
            None => current.clone(),
            Some((_, Some((spec, is_replaced)))) if !is_replaced || restarted.contains(app) => spec.clone(),
            // It is removed, or runs again anyway.
            Some(_) => continue,
        };
        // A new version of a stopped app would run nothing, and yet count as one that has worked.
        if spec.instances == 0 {
            continue;
        }
        // A run that is under way usually does the same work, and must not be interrupted. The upgrade waits for it.
        if !state.has_running_migration(app) || restarted.contains(app) {
            changes.retain(|change| change.app != *app);
            changes.extend(change_app(state, app, spec.clone(), version, SpecSource::Restarted));
        }
        targets.retain(|(other, _)| other != app);
        targets.push((app.clone(), Some((spec, true))));
    }
    let is_visible = |app: &AppId| authorization::app(access, state, app).is_ok();
    let mut notes = Warnings::new();
    for (migration, service) in moved.into_iter().filter(|(one, other)| is_visible(one) && is_visible(other))
    {
        let Some((old, new)) = state.current(migration).zip(version_after(state, &changes, migration)) else {
            continue;
        };
        if new.last_config_change == old.last_config_change || is_stopped(&new.spec) {
            let command = if is_stopped(&new.spec) { "start" } else { "restart" };
            let text = format!(
                "{migration} does not run on the new directory of {service}; 'platformd {command} {migration}' runs it"
            );
            notes.push((migration.clone(), text));
        } else if restarted.contains(migration) && new.spec == old.spec {
            let text =
                format!("{migration} runs again, since it has not run on the new directory of {service}");
            notes.push((migration.clone(), text));
        }
    }
    for (migration, owner) in state.migrations_on_new_volumes(&changes) {
        let is_run = version_after(state, &changes, migration).is_some_and(|it| !is_stopped(&it.spec));
        if is_run && is_visible(migration) {
            let spec = version_after(state, &changes, owner).map(|it| &it.spec);
            let text = match spec.is_some_and(|spec| !state.returning_volumes(owner, spec).is_empty()) {
                true => format!("{migration} runs again, since {owner} was deleted"),
                false => format!("{migration} runs again, since the earlier volume of {owner} is gone"),
            };
            notes.push((migration.clone(), text));
        }
    }
    let started = changes.iter().filter_map(|it| it.content.as_deref()).filter(|it| !is_stopped(&it.spec));
    let owners: BTreeSet<AppId> = started.filter_map(AppVersion::volume_owner).collect();
    for (app, owner) in state.recoveries.held_apps.iter() {
        let is_unchanged = || changes.iter().all(|change| change.app != *app);
        if owners.contains(&**owner)
            && state.awaits_start_of_database(app)
            && is_unchanged()
            && is_visible(app)
        {
            let text =
                format!("{app} has yet to run on the volume of {owner}; 'platformd wait {app}' follows it");
            notes.push((app.clone(), text));
        }
    }
    (Draft { targets, changes }, notes)
}

/// The migrations whose earlier or present run does not count, since the request changes the data that it has started from.
fn to_start_over<'a>(
    state: &ClusterState,
    edits: &[(AppId, Edit)],
    changes: &[AppChange],
    repeated: &[&'a AppVersion],
    moved: &BTreeMap<&'a AppId, &AppId>,
) -> BTreeSet<&'a AppId> {
    let is_replaced = |app: &AppId| changes.iter().any(|it| it.app == *app && replaces_instances(state, it));
    let follows_changed_migration = |it: &&&AppVersion| {
        state.has_running_migration(&it.app)
            && state.migrations_before(&it.app, &it.spec).iter().any(|other| is_replaced(&other.app))
    };
    // The user may have cancelled a migration that the request leaves out, or removed it from the files.
    let is_defined =
        |app: &AppId| edits.iter().any(|(id, edit)| id == app && edit.restored_version().is_none());
    let can_run = moved.iter().filter(|(migration, service)| {
        is_defined(migration)
            && version_after(state, changes, service).is_some_and(|it| !is_stopped(&it.spec))
    });
    let following = repeated.iter().filter(follows_changed_migration).map(|it| &it.app);
    following.chain(can_run.map(|(migration, _)| *migration)).collect()
}

/// Each migration that has yet to run on the directories that a service has after the request, with that service.
fn on_new_directories<'a>(
    state: &'a ClusterState,
    edits: &'a [(AppId, Edit)],
    changes: &[AppChange],
) -> BTreeMap<&'a AppId, &'a AppId> {
    let changes: BTreeMap<&AppId, &AppChange> = changes.iter().map(|change| (&change.app, change)).collect();
    let after = |app: &AppId| changes.get(app).map_or(state.current(app), |change| change.content.as_deref());
    // A repeated request follows the deployment that is running.
    let is_followed =
        |app: &AppId| !changes.contains_key(app) && state.app_deployments(app).any(|it| !it.is_rollback);
    let mut found: BTreeMap<&AppId, &AppId> = BTreeMap::new();
    for (app, edit) in edits.iter().filter(|(app, _)| !is_followed(app)) {
        if let Some(new) = after(app).filter(|it| it.is_service_with_data())
            && let Some(old) = state.started_directories(app)
            && let entered = replacing_directories(&old, &new.spec.data_directories())
            && !entered.is_empty()
        {
            let near = state.apps_in_group(app.parent()).chain(edits.iter().map(|(app, _)| app));
            let dependents = near.filter(|it| state.is_migration_of(it, app));
            let unrun = dependents
                .filter(|it| !entered.iter().all(|directory| state.was_left_migrated(it, directory)));
            found.extend(unrun.map(|migration| (migration, app)));
        }
        // The service has moved with an earlier request.
        let is_run = edit.restored_version().is_none()
            && after(app).is_some_and(|it| it.is_migration() && !is_stopped(&it.spec));
        let mut unmigrated = state.apps.get(app).into_iter().flat_map(|row| &row.moves.unmigrated);
        let stays = |(directory, service): &(&String, &AppId)| {
            after(service).is_some_and(|it| it.spec.data_directories().contains(directory.as_str()))
        };
        if is_run
            && !state.has_running_migration(app)
            && let Some((_, service)) = unmigrated.find(stays)
        {
            found.entry(app).or_insert(service);
        }
    }
    found
}
