//! Checks new definitions whose migration is stopped, and so would not run before them, and migrations that lack a service.

use std::collections::BTreeSet;

use super::cancelled_upgrades::refusal;
use super::edits::version_after;
use super::{RequestError, authorization};
use crate::api_types::app_data::AppDataInfo;
use crate::domain::{Access, AppId, AppVersion, Plan, SpecChange};
use crate::planner::{Edit, replaces_instances};
use crate::responses::projects::is_stopped;
use crate::state::{AppChange, ClusterState};

/// Returns a warning for each new definition that starts while a changed or failed migration of it stays stopped.
///
/// # Errors
/// If that migration was stopped before it had succeeded, and the request does not turn it off. The app need not be waiting
/// for it any more, as after its rollback.
pub(super) fn check(
    access: &Access,
    state: &ClusterState,
    edits: &[(AppId, Edit)],
    changes: &[AppChange],
) -> Result<Vec<(AppId, String)>, RequestError> {
    let mut warnings = Vec::new();
    for new in new_dependents(state, edits, changes) {
        for migration in state.needed_migrations(&new.app, &new.spec) {
            let (app, id) = (&new.app, &migration.app);
            let after = version_after(state, changes, id);
            let Some(stopped) = after.filter(|it| it.is_migration() && it.spec.instances == 0) else {
                continue;
            };
            if authorization::app(access, state, id).is_err() {
                continue;
            }
            let is_changed = stopped.spec.diff(&migration.spec) == SpecChange::Replace;
            // A definition without `instances` keeps it stopped, whether its author knows that or not.
            let is_turned_off =
                is_changed && edits.iter().any(|(other, edit)| other == id && matches!(edit, Edit::Put(_)));
            if state.is_unfinished_migration(id) && !is_turned_off {
                return Err(refusal(state, app, id));
            }
            if is_changed || state.has_failed_last_run(id) {
                warnings.push((
                    app.clone(),
                    format!("{app} starts without its migration {id}, which is stopped"),
                ));
            }
        }
    }
    Ok(warnings)
}

/// The new definitions that get instances and have dependencies. A restored one is not new.
fn new_dependents<'a>(
    state: &ClusterState,
    edits: &[(AppId, Edit)],
    changes: &'a [AppChange],
) -> Vec<&'a AppVersion> {
    let is_restored =
        |app: &AppId| edits.iter().any(|(id, edit)| id == app && edit.restored_version().is_some());
    let is_new = |it: &&AppVersion| {
        let is_changed = |old: &AppVersion| it.spec.diff(&old.spec) == SpecChange::Replace;
        it.spec.instances > 0
            && !it.spec.dependencies.is_empty()
            && state.current(&it.app).is_none_or(is_changed)
    };
    let contents = changes.iter().filter_map(|change| change.content.as_deref());
    contents.filter(is_new).filter(|it| !is_restored(&it.app)).collect()
}

/// A warning for each failed migration that `plan` leaves as it is, while it starts a stopped app or a new definition that
/// depends on it. Neither has run on the data that the failed run has left.
pub(super) fn unrepeated(
    access: &Access,
    state: &ClusterState,
    edits: &[(AppId, Edit)],
    changes: &[AppChange],
    plan: &Plan,
) -> Vec<(AppId, String)> {
    let is_started = |new: &&AppVersion| {
        !is_stopped(&new.spec) && state.current(&new.app).is_some_and(|old| is_stopped(&old.spec))
    };
    let scaled = changes.iter().filter(|change| !replaces_instances(state, change));
    let started = scaled.filter_map(|change| change.content.as_deref()).filter(is_started);
    let before = |new: &AppVersion| state.migrations_before(&new.app, &new.spec);
    // A new definition has its own warning about a stopped migration.
    let of_new =
        new_dependents(state, edits, changes).into_iter().flat_map(before).filter(|it| it.spec.instances > 0);
    let needed = started.flat_map(before).chain(of_new).map(|it| &it.app);
    // The directory that lacks its run is about to be left.
    let is_left_behind = |id: &AppId| {
        let mut unmigrated = state.apps.get(id).into_iter().flat_map(|row| &row.moves.unmigrated);
        state.only_lacks_run(id)
            && unmigrated.all(|(directory, service)| {
                let new = version_after(state, changes, service);
                new.is_some_and(|it| !it.spec.data_directories().contains(directory.as_str()))
            })
    };
    let is_unrepeated = |id: &&AppId| {
        state.has_failed_last_run(id)
            && !is_left_behind(id)
            && plan.steps.iter().flat_map(|step| &step.actions).all(|action| action.app != **id)
            && authorization::app(access, state, id).is_ok()
    };
    let failed: BTreeSet<&AppId> = needed.filter(is_unrepeated).collect();
    failed.into_iter().map(|id| (id.clone(), AppDataInfo::describe_unrepeated(id))).collect()
}

/// A warning for each migration that would run while a service that it needs stays stopped, as after a JSON file without
/// `instances` is deployed to a stopped project.
pub(super) fn stopped_dependencies(
    access: &Access,
    state: &ClusterState,
    changes: &[AppChange],
) -> Vec<(AppId, String)> {
    let after = |id: &AppId| version_after(state, changes, id);
    let replaced = changes.iter().filter(|change| replaces_instances(state, change));
    let runs = replaced.filter_map(|change| change.content.as_deref());
    let warn = |migration: &AppVersion| {
        let needed =
            state.direct_dependencies(&migration.app, &migration.spec).filter_map(|(_, id)| after(id));
        let mut stopped = needed.filter(|it| is_stopped(&it.spec) && !it.is_migration());
        let (app, id) =
            (&migration.app, &stopped.find(|it| authorization::app(access, state, &it.app).is_ok())?.app);
        Some((
            app.clone(),
            format!(
                "{app} runs while {id}, which it needs, stays stopped; 'platformd start {id}' starts that"
            ),
        ))
    };
    runs.filter(|it| it.is_migration() && it.spec.instances > 0).filter_map(warn).collect()
}
