//! Checks requests for an earlier version: none takes a migration for done that has not succeeded, or meets newer data unannounced.

use super::groups::Edits;
use super::{RequestError, authorization};
use crate::domain::{Access, AppId, AppVersion, SpecChange, SpecVersion};
use crate::planner::releases::{running_version, undo_waiting_upgrade};
use crate::planner::{Edit, replaces_instances};
use crate::state::{AppChange, ClusterState};

/// # Errors
/// If an app would get a version that lacks its migration, or if that migration would count as finished.
pub(super) fn check_migrations(
    access: &Access,
    state: &ClusterState,
    edits: &Edits,
    changes: &[AppChange],
) -> Result<(), RequestError> {
    let is_rollback = edits.make_rollback();
    for (app, edit) in &edits.apps {
        let Some(version) = edit.restored_version() else { continue };
        let (lacked, skips_run) = (state.lacked_migrations(app, version), state.would_skip_run(app, version));
        if lacked.is_empty() && !skips_run {
            continue;
        }
        let changed = changes.iter().find(|change| change.app == *app).and_then(|it| it.content.as_deref());
        let is_stopped = changed.or(state.current(app)).is_some_and(|it| it.spec.instances == 0);
        // Only this edit of an existing app names the earlier configuration, so that the app waits for its migration again.
        let waits_again = !skips_run && matches!(edit, Edit::Rollback(_)) && state.apps.contains(app);
        if is_stopped && (changed.is_none() || waits_again || state.is_restorable_only_stopped(app, version))
        {
            continue;
        }
        let fault = if let Some(migration) = lacked.keys().next() {
            let is_known = authorization::app(access, state, migration).is_ok();
            let name = if is_known { migration.as_str() } else { "in another group" };
            format!("needs a version of its migration {name} that has not succeeded")
        } else if omits_run(state, edit, app, changed, is_rollback) {
            "is a migration that has not succeeded, and a rollback would not run it".to_owned()
        } else {
            continue;
        };
        return Err(RequestError::Invalid(format!(
            "version {version} of {app} {fault}; deploy the files of that version again, or choose another one"
        )));
    }
    Ok(())
}

/// Whether an edit of a migration ends without running it. A group's rollback may just leave it as it is.
fn omits_run(
    state: &ClusterState,
    edit: &Edit,
    app: &AppId,
    changed: Option<&AppVersion>,
    is_rollback: bool,
) -> bool {
    let Some(changed) = changed else { return !matches!(edit, Edit::Rollback(_) | Edit::Restore { .. }) };
    is_rollback
        || changed.spec.instances == 0
        || state.current(app).is_some_and(|current| changed.spec.diff(&current.spec) != SpecChange::Replace)
}

/// A warning for each migration that would run on data that a later version of it has worked on. Some tools then undo that
/// work, and others fail.
pub(super) fn older_migrations(
    state: &ClusterState,
    edits: &Edits,
    changes: &[AppChange],
) -> Vec<(AppId, String)> {
    let is_stopped = |app: &AppId| state.current(app).is_some_and(|current| current.spec.instances == 0);
    let started =
        changes.iter().filter(|change| replaces_instances(state, change) || is_stopped(&change.app));
    let runs = started
        .filter_map(|change| change.content.as_deref())
        .filter(|it| it.is_migration() && it.spec.instances > 0);
    let older = runs.filter(|it| state.is_older_than_last_run(&it.app, &it.spec) && !edits.make_rollback());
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
    if !state.would_skip_migration(app, before) || state.is_restorable_only_stopped(app, before) {
        return Some(Edit::Rollback(before));
    }
    let last_good = state.apps.get(app)?.last_good;
    undo_waiting_upgrade(state, app).or(Some(last_good.map_or(Edit::Scale(0), Edit::Rollback)))
}
