//! Checks requests for an earlier version: none takes a migration for done that has not succeeded, or meets newer data unannounced.

use super::groups::Edits;
use super::{RequestError, authorization};
use crate::domain::{Access, AppId, AppVersion, RunSpec, SpecVersion};
use crate::planner::needs::unproven_migration;
use crate::planner::releases::running_version;
use crate::planner::{Edit, replaces_instances};
use crate::policy::gate::Gate;
use crate::state::{AppChange, ClusterState, Ticket};

/// # Errors
/// If an app would go back to a version that needs, or is, a migration that has never succeeded.
pub(super) fn check_migrations(
    access: &Access,
    state: &ClusterState,
    edits: &Edits,
) -> Result<(), RequestError> {
    for (app, edit) in &edits.apps {
        let Some(version) = edit.restored_version() else { continue };
        let Some(migration) = unproven_migration(state, app, version) else { continue };
        let is_stopped = |spec: &RunSpec| spec.instances == 0;
        let starts_nothing = match edit {
            Edit::Rollback(_) => state.stored_version(app, version).is_some_and(|it| is_stopped(&it.spec)),
            // It only takes part in the rollback.
            Edit::Restore { .. } => state.apps.get(app).is_some_and(|row| row.version == version),
            _ => false,
        };
        if starts_nothing {
            continue;
        }
        let fault = if migration == app {
            "is a migration that has not succeeded, and a rollback would not run it".to_owned()
        } else {
            let is_known = authorization::app(access, state, migration).is_ok();
            let name = if is_known { migration.as_str() } else { "in another group" };
            format!("needs a version of its migration {name} that has not succeeded")
        };
        return Err(RequestError::Invalid(format!(
            "version {version} of {app} {fault}; deploy the files of that version again, or choose another one"
        )));
    }
    Ok(())
}

/// A warning for each migration that would run on data that a later version of it has worked on. Some tools then undo that
/// work, and others fail.
pub(super) fn older_migrations(state: &ClusterState, changes: &[AppChange]) -> Vec<(AppId, String)> {
    let gate = Gate::new(state, state.now);
    let is_older = |change: &&AppChange| {
        let ticket = change.order.as_ref().and_then(|order| order.ticket);
        let is_asked = change
            .content
            .as_ref()
            .zip(ticket)
            .is_some_and(|(it, ticket)| ticket.asked == it.last_config_change);
        is_asked
            && replaces_instances(state, change)
            && ticket.is_some_and(|it| gate.is_overtaken(&change.app, Ticket { asked: it.definition, ..it }))
    };
    let older = changes.iter().filter(is_older);
    let describe =
        |app: &AppId| format!("{app} runs in an earlier version than the one that last ran on its data");
    older.map(|it| (it.app.clone(), describe(&it.app))).collect()
}

/// A warning for each writer that gets an earlier version: by a rollback, or by a definition with an earlier image.
pub(super) fn older_writers(
    state: &ClusterState,
    edits: &Edits,
    changes: &[AppChange],
) -> Vec<(AppId, String)> {
    let is_older = |new: &&AppVersion| {
        let Some((_, running)) =
            running_version(state, &new.app).filter(|(_, it)| it.spec.is_writing_service())
        else {
            return false;
        };
        let edit = edits.apps.iter().find(|(app, _)| *app == new.app);
        match edit.and_then(|(_, edit)| edit.restored_version()) {
            Some(version) => version < running.last_config_change,
            None => {
                new.spec.image() != running.spec.image()
                    && state.is_older_definition(&new.app, &new.spec, &running.spec)
            }
        }
    };
    let replaced = changes.iter().filter(|change| replaces_instances(state, change));
    let older = replaced.filter_map(|change| change.content.as_deref()).filter(is_older);
    let describe = |app: &AppId| {
        format!("{app} writes data, which stays as it is; the earlier version may be unable to read it")
    };
    older.map(|it| (it.app.clone(), describe(&it.app))).collect()
}

/// The edit that undoes a deployment's change of an app. It goes further back if the version `before` has not run for lack of a
/// migration, or is that migration. `None` if the app was deleted in such a version.
pub(super) fn undo(state: &ClusterState, app: &AppId, before: SpecVersion) -> Option<Edit> {
    let is_stopped = state.stored_version(app, before).is_some_and(|it| it.spec.instances == 0);
    if is_stopped || unproven_migration(state, app, before).is_none() {
        return Some(Edit::Rollback(before));
    }
    Some(state.apps.get(app)?.last_good.map_or(Edit::Scale(0), Edit::Rollback))
}
