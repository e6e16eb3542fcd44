//! Keeps a request for an earlier version from taking a migration for done that has not succeeded.

use super::change_queue::Change;
use super::groups::Edits;
use super::{ServiceError, authorization};
use platformd_core::domain::{Access, AppId, RunSpec, SpecChange, SpecVersion};
use platformd_core::planner::releases::undo_waiting_upgrade;
use platformd_core::planner::{Edit, TargetApp};
use platformd_core::state::ClusterState;

/// A rollback runs no migration. So a request for a version of one that has not succeeded is an ordinary deployment.
pub(super) fn is_rollback(state: &ClusterState, change: &Change, edits: &Edits) -> bool {
    let restores = |(_, edit): &(AppId, Edit)| matches!(edit, Edit::Rollback(_) | Edit::Restore { .. });
    let must_run = |(app, edit): &(AppId, Edit)| asks_for_run(state, app, edit);
    (edits.is_rollback || edits.apps.iter().any(restores))
        && (matches!(change, Change::Undo(_)) || !edits.apps.iter().any(must_run))
}

/// No user has named the version of a `Restore`.
fn asks_for_run(state: &ClusterState, app: &AppId, edit: &Edit) -> bool {
    !matches!(edit, Edit::Restore { .. })
        && edit.restored_version().is_some_and(|version| state.lacks_successful_run(app, version))
}

/// # Errors
/// If an app would get a version whose migration has not succeeded, and does not run with these edits.
pub(super) fn check_migrations(
    access: &Access,
    state: &ClusterState,
    edits: &[(AppId, Edit)],
    targets: &[(AppId, TargetApp)],
) -> Result<(), ServiceError> {
    let target = |app: &AppId| targets.iter().find(|(other, _)| other == app)?.1.as_ref();
    let is_like = |spec: &RunSpec, app: &AppId, version: SpecVersion| {
        let stored = state.versions.get(&(app.clone(), version));
        stored.is_some_and(|stored| spec.diff(&stored.spec) != SpecChange::Replace)
    };
    let will_run = |(migration, needed): &(&AppId, SpecVersion)| {
        edits.iter().any(|(other, edit)| other == *migration && asks_for_run(state, other, edit))
            && target(migration).is_some_and(|(spec, is_replaced)| {
                *is_replaced && spec.instances > 0 && is_like(spec, migration, *needed)
            })
    };
    for (app, edit) in edits {
        let Some((version, row)) = edit.restored_version().zip(state.apps.get(app)) else { continue };
        let Some((migration, _)) = state.lacked_migrations(app, version).find(|it| !will_run(it)) else {
            continue;
        };
        let keeps_waiting = state.awaits_migration(app)
            && target(app).is_some_and(|(spec, _)| spec.instances == 0 && is_like(spec, app, row.version));
        if !keeps_waiting {
            let is_known = authorization::app(access, state, migration).is_ok();
            let name = if is_known { migration.as_str() } else { "in another group" };
            return Err(ServiceError::Invalid(format!(
                "version {version} of {app} needs a version of its migration {name} that has not succeeded; deploy both again, \
                 or choose another version"
            )));
        }
    }
    Ok(())
}

/// The edit that undoes a deployment's change of an app. It goes further back if the version `before` has not run for lack of a
/// migration, or is that migration and has not begun.
pub(super) fn undo(state: &ClusterState, app: &AppId, before: SpecVersion) -> Edit {
    let config = state.versions.get(&(app.clone(), before)).map(|stored| stored.last_config_change);
    let has_begun = state.app_instances(app).any(|row| state.config_of(row) == config);
    let is_skipped = state.lacks_successful_run(app, before) && !has_begun;
    if !is_skipped && state.lacked_migrations(app, before).next().is_none() {
        return Edit::Rollback(before);
    }
    let last_good = state.apps.get(app).and_then(|row| row.last_good);
    undo_waiting_upgrade(state, app).unwrap_or(last_good.map_or(Edit::Scale(0), Edit::Rollback))
}
