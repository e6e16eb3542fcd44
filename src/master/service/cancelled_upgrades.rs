//! Gives a deployment that finishes a cancelled upgrade the safeguards of the one that began it.

use std::collections::BTreeSet;

use super::{ServiceError, authorization};
use platformd_core::domain::{Access, AppId, AppVersion, Level, RunSpec, SpecChange, SpecVersion};
use platformd_core::planner::{Edit, TargetApp, renew_app};
use platformd_core::state::{AppChange, ClusterState};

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
    targets: &mut Vec<(AppId, TargetApp)>,
    changes: &mut Vec<AppChange>,
) -> Result<(), ServiceError> {
    if state.level() < Level::V0_4 {
        return Ok(());
    }
    let deployment_of = |app: &AppId| Some(state.app_deployments(app).next()?.id.clone());
    for (app, _) in edits.iter().filter(|(app, edit)| !goes_back(edit) && state.has_outdated_instances(app)) {
        let target = targets.iter().find(|(other, _)| other == app).and_then(|(_, target)| target.as_ref());
        let Some((spec, _)) = target.filter(|(spec, _)| spec.instances > 0) else { continue };
        let migrations = if has_worked(state, app, spec) {
            Vec::new()
        } else {
            unfinished_migrations(state, &spec.dependencies)
        };
        if changes.iter().all(|change| change.app != *app) {
            // A repeated request follows the deployment that is running.
            if deployment_of(app).is_some() {
                continue;
            }
            changes.extend(renew_app(state, app, version));
        }
        for migration in migrations {
            // If the app's running deployment does without the migration, so does the one that replaces it.
            let is_needed = deployment_of(app).is_none_or(|id| deployment_of(&migration.app) == Some(id));
            if is_needed && authorization::app(access, state, &migration.app).is_ok() {
                wait_for(state, app, migration, targets)?;
            }
        }
    }
    Ok(())
}

/// The apps in the group of an unfinished migration whose cancelled upgrade needs it.
pub(super) fn waiting_for<'a>(
    state: &'a ClusterState,
    migration: &'a AppId,
) -> impl Iterator<Item = &'a AppId> {
    let is_cancelled =
        |app: &&AppId| state.has_outdated_instances(app) && state.app_deployments(app).next().is_none();
    state.apps_in_group(migration.parent()).filter(is_cancelled).filter(move |app| {
        let spec =
            state.current(app).map(|current| &current.spec).filter(|spec| !has_worked(state, app, spec));
        spec.is_some_and(|spec| {
            unfinished_migrations(state, &spec.dependencies).iter().any(|it| it.app == *migration)
        })
    })
}

/// An earlier version does not need the migration.
fn goes_back(edit: &Edit) -> bool {
    matches!(
        edit,
        Edit::Rollback(_)
            | Edit::Restore { .. }
            | Edit::PutBack { .. }
            | Edit::Redefine { images_of: Some(_), .. }
    )
}

/// Whether it is the app's last good definition, as after a cancelled restart.
fn has_worked(state: &ClusterState, app: &AppId, spec: &RunSpec) -> bool {
    let good = state.apps.get(app).and_then(|row| state.versions.get(&(app.clone(), row.last_good?)));
    good.is_some_and(|good| spec.diff(&good.spec) != SpecChange::Replace)
}

/// Among `dependencies`, their dependencies, and so on.
fn unfinished_migrations<'a>(
    state: &'a ClusterState,
    dependencies: &BTreeSet<String>,
) -> Vec<&'a AppVersion> {
    let mut needed: BTreeSet<&AppId> = BTreeSet::new();
    let mut names: Vec<&String> = dependencies.iter().collect();
    while let Some(name) = names.pop() {
        for app in state.apps.key(name.as_str()).into_iter().chain(state.apps_in_group(name)) {
            if needed.insert(app) {
                names.extend(state.current(app).into_iter().flat_map(|it| &it.spec.dependencies));
            }
        }
    }
    let is_unfinished = |it: &&AppVersion| {
        let rows = state.app_instances(&it.app);
        let finished = rows.filter(|row| row.is_finished && row.is_counted() && !state.is_outdated(row));
        // After a failure, it may be back at an earlier version that had finished.
        it.is_migration()
            && (finished.count() < it.spec.instances as usize || state.has_failed_last_run(&it.app))
    };
    needed.into_iter().filter_map(|app| state.current(app)).filter(is_unfinished).collect()
}

/// An upgrade without a new version keeps the instances that have the current one, and waits for them.
fn wait_for(
    state: &ClusterState,
    app: &AppId,
    migration: &AppVersion,
    targets: &mut Vec<(AppId, TargetApp)>,
) -> Result<(), ServiceError> {
    let id = &migration.app;
    if let Some((_, target)) = targets.iter_mut().find(|(other, _)| other == id) {
        if let Some((_, is_upgraded)) = target {
            *is_upgraded = true;
        }
        return Ok(());
    }
    let mut current = state.app_instances(id).filter(|row| row.is_counted() && !state.is_outdated(row));
    let is_under_way =
        state.app_deployments(id).next().is_some() || current.any(|row| row.is_live() || row.is_pending());
    // Only a request that names a migration starts it, since the user may have cancelled to keep it from running.
    if !is_under_way {
        return Err(ServiceError::Invalid(format!(
            "this would finish the cancelled upgrade of {app}, but its migration {id} has not succeeded; deploy both again, \
             or undo the upgrade with 'platformd rollback {app}'"
        )));
    }
    targets.push((id.clone(), Some((migration.spec.clone(), true))));
    Ok(())
}
