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
        for migration in missing_migrations(state, app, spec) {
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
        let missing = state.current(app).map(|current| missing_migrations(state, app, &current.spec));
        missing.is_some_and(|missing| missing.iter().any(|it| it.app == *migration))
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

/// The migrations that `spec` needs, also through other apps, and that have not succeeded.
fn missing_migrations<'a>(state: &'a ClusterState, app: &AppId, spec: &RunSpec) -> Vec<&'a AppVersion> {
    if has_worked(state, app, spec) {
        return Vec::new();
    }
    let mut needed: BTreeSet<&AppId> = BTreeSet::new();
    let mut next = vec![(app, spec)];
    while let Some((dependent, spec)) = next.pop() {
        for (_, other) in state.direct_dependencies(dependent, spec) {
            if needed.insert(other) {
                next.extend(state.current(other).map(|current| (other, &current.spec)));
            }
        }
    }
    let is_missing = |it: &&AppVersion| {
        let is_unfinished = it.spec.instances > 0 && !state.has_app_finished(&it.app);
        it.is_migration()
            && (is_unfinished || state.has_failed_last_run(&it.app) || is_behind(state, it, app))
    };
    needed.into_iter().filter_map(|app| state.current(app)).filter(is_missing).collect()
}

/// Whether a migration has gone back since `app` got its definition. Its run then says nothing about that definition.
fn is_behind(state: &ClusterState, migration: &AppVersion, app: &AppId) -> bool {
    let Some(defined_at) = state.current(app).map(|current| current.last_config_change) else { return false };
    let earlier = state.app_versions(&migration.app).take_while(|(version, _)| *version <= defined_at);
    let is_same: Vec<bool> =
        earlier.map(|(_, it)| migration.spec.diff(&it.spec) != SpecChange::Replace).collect();
    is_same.last() == Some(&false) && is_same.contains(&true)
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
