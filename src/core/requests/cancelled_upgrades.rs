//! Gives a deployment that finishes a cancelled upgrade the safeguards of the one that began it.

use std::collections::BTreeSet;

use super::edits::Draft;
use super::project_edits::project_to_start;
use super::{RequestError, authorization};
use crate::domain::{Access, AppId, AppVersion, Plan, SpecVersion};
use crate::planner::{Edit, TargetApp, renew_app};
use crate::state::{AppChange, ClusterState, DeploymentRow, Release};

/// Records a change for each such app, so that it is rolled back if it fails, and becomes the last good version if not.
/// Lets it wait for its migrations.
///
/// # Errors
/// If one of them has not succeeded, and would not run.
pub(super) fn resume(
    access: &Access,
    state: &ClusterState,
    edits: &[(AppId, Edit)],
    version: SpecVersion,
    Draft { mut targets, mut changes }: Draft,
) -> Result<Draft, RequestError> {
    let deployment_of = |app: &AppId| Some(state.app_deployments(app).next()?.id.clone());
    let is_unfinished = |app: &AppId| state.has_outdated_instances(app) || state.awaits_migration(app);
    let is_resumed = |app: &&AppId| match edits.iter().find(|(id, _)| id == *app) {
        // An earlier version does not need the migration.
        Some((_, edit)) => edit.restored_version().is_none(),
        // It is a migration that runs again before an edited app.
        None => state.awaits_migration(app),
    };
    let apps = targets.iter().map(|(app, _)| app).filter(|app| is_unfinished(app)).filter(is_resumed);
    for app in &apps.cloned().collect::<Vec<AppId>>() {
        let is_changed = changes.iter().any(|change| change.app == *app);
        // A repeated request follows the deployment that is running.
        if !is_changed && deployment_of(app).is_some() {
            continue;
        }
        let target = targets.iter().find(|(other, _)| other == app).and_then(|(_, target)| target.as_ref());
        let Some((spec, _)) = target.filter(|(spec, _)| spec.instances > 0) else { continue };
        if !is_changed {
            changes.extend(renew_app(state, app, version));
        }
        for migration in state.missing_migrations(app, spec) {
            let is_awaited = state.awaited_migrations(app).any(|it| *it == migration.app);
            // If the app's running deployment starts it without the migration, so does the one that replaces it.
            let is_needed =
                is_awaited || deployment_of(app).is_none_or(|id| deployment_of(&migration.app) == Some(id));
            if is_needed && authorization::app(access, state, &migration.app).is_ok() {
                // An update would repeat the earlier version, which does not do the missing work.
                let is_named = edits.iter().any(|(other, _)| *other == migration.app);
                if !is_named && state.is_migration_behind(&migration.app, app) {
                    return Err(refusal(state, app, &migration.app));
                }
                wait_for(state, app, migration, &mut targets)?;
            } else if is_awaited {
                return Err(RequestError::Invalid(format!(
                    "this would start the new version of {app}, but a migration that you may not change has not succeeded; \
                     ask an admin to deploy both again"
                )));
            }
        }
    }
    Ok(Draft { targets, changes })
}

/// Changes for the upgrades that `plan` takes over from a release that it replaces. Without one, an app is not rolled back.
pub(super) fn renew_taken_over(
    state: &ClusterState,
    edits: &[(AppId, Edit)],
    plan: &Plan,
    version: SpecVersion,
    changes: &[AppChange],
) -> Vec<AppChange> {
    // A repeated request follows the deployment that is running.
    if changes.is_empty() {
        return Vec::new();
    }
    let changed: BTreeSet<&AppId> = changes.iter().map(|change| &change.app).collect();
    // A rollback only waits for a running migration, and must not take it for restored.
    let goes_back = edits.iter().any(|(_, edit)| edit.restored_version().is_some());
    let is_taken_over = |app: &&AppId| {
        !changed.contains(app)
            && state.app_deployments(app).any(|deployment| !deployment.is_rollback)
            && !(goes_back && state.current(app).is_some_and(AppVersion::is_migration))
            && edits.iter().any(|(id, edit)| id == *app && edit.restored_version().is_none())
    };
    plan.upgraded_apps().filter(is_taken_over).filter_map(|app| renew_app(state, app, version)).collect()
}

/// A warning for each release of a deployment that has just been cancelled, if that leaves an app without its upgrade.
pub(super) fn left_behind(state: &ClusterState, cancelled: &DeploymentRow) -> Vec<(AppId, String)> {
    let is_left =
        |app: &&AppId| state.has_unfinished_upgrade(app) && state.app_deployments(app).next().is_none();
    let warn = |(project, release): (AppId, &Release)| {
        let app = cancelled.remaining_apps().filter(|app| release.apps.contains_key(*app)).find(is_left)?;
        let (number, command) = (release.number, if cancelled.is_rollback { "roll back" } else { "deploy" });
        let text = format!(
            "this cancels release {number} of {project} before {app} runs its new definition; {command} again to finish it"
        );
        Some((app.clone(), text))
    };
    state.releases_of_deployment(cancelled).into_iter().filter_map(warn).collect()
}

/// The apps in the group of an unfinished migration whose cancelled upgrade needs it.
pub(super) fn waiting_for<'a>(
    state: &'a ClusterState,
    migration: &'a AppId,
) -> impl Iterator<Item = &'a AppId> {
    let is_cancelled =
        |app: &&AppId| state.has_unfinished_upgrade(app) && state.app_deployments(app).next().is_none();
    state.apps_in_group(migration.parent()).filter(is_cancelled).filter(move |app| {
        let missing = state.current(app).map(|current| state.missing_migrations(app, &current.spec));
        missing.is_some_and(|missing| missing.iter().any(|it| it.app == *migration))
    })
}

/// An upgrade without a new version keeps the instances that have the current one, and waits for them.
fn wait_for(
    state: &ClusterState,
    app: &AppId,
    migration: &AppVersion,
    targets: &mut Vec<(AppId, TargetApp)>,
) -> Result<(), RequestError> {
    let id = &migration.app;
    if let Some((_, target)) = targets.iter_mut().find(|(other, _)| other == id) {
        if let Some((spec, is_upgraded)) = target {
            if spec.instances == 0 && state.awaited_migrations(app).any(|awaited| awaited == id) {
                let reason = describe_refusal(state, app, id);
                return Err(RequestError::Invalid(format!(
                    "{reason}; to do without the migration, delete it"
                )));
            }
            *is_upgraded = true;
        }
        return Ok(());
    }
    // Only a request that names a migration starts it, since the user may have cancelled to keep it from running.
    if !state.is_migration_under_way(id) {
        return Err(refusal(state, app, id));
    }
    targets.push((id.clone(), Some((migration.spec.clone(), true))));
    Ok(())
}

pub(super) fn refusal(state: &ClusterState, app: &AppId, migration: &AppId) -> RequestError {
    RequestError::Invalid(describe_refusal(state, app, migration))
}

fn describe_refusal(state: &ClusterState, app: &AppId, migration: &AppId) -> String {
    let has_earlier =
        state.apps.get(app).is_some_and(|row| row.last_good.is_some()) && !state.is_last_good(app);
    let way_back =
        if has_earlier { format!(", or go back with 'platformd rollback {app}'") } else { String::new() };
    let next = match project_to_start(state, app, migration) {
        Some(project) => format!("start both in order with 'platformd start {project}'"),
        None => state.advice_for_migration(Some(migration)).to_owned(),
    };
    format!(
        "this would start the new version of {app}, but its migration {migration} has not succeeded; {next}{way_back}"
    )
}
