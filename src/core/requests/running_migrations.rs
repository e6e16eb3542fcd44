//! Keeps changes from interrupting a running migration, and warns of those that do.

use std::collections::BTreeSet;

use super::authorization;
use crate::api_types::app_data::AppDataInfo;
use crate::domain::{Access, Action, ActionKind, AppId, AppVersion, Plan, Step};
use crate::planner::{Edit, replaces_instances};
use crate::responses::projects::is_stopped;
use crate::state::{AppChange, ClusterState};

fn leaves_no_instances(change: &AppChange) -> bool {
    change.content.as_deref().is_none_or(|it| is_stopped(&it.spec))
}

/// The running migrations that a request names, while it replaces a service with data that they need. Its deployment must wait
/// for them, even if they belong to another one.
pub(super) fn to_await<'a>(
    state: &'a ClusterState,
    edits: &[(AppId, Edit)],
    changes: &[AppChange],
) -> Vec<&'a AppVersion> {
    let replaced = changes.iter().filter(|it| replaces_instances(state, it) && !leaves_no_instances(it));
    let services: BTreeSet<&AppId> =
        replaced.map(|it| &it.app).filter(|app| state.is_running_service_with_data(app)).collect();
    if services.is_empty() {
        return Vec::new();
    }
    let named = edits.iter().filter(|(_, edit)| edit.restored_version().is_none()).map(|(app, _)| app);
    named
        .filter(|app| state.has_running_migration(app) && !state.all_dependencies(app).is_disjoint(&services))
        .filter_map(|app| state.current(app))
        .collect()
}

/// Lets the running migrations for which `plan` only waits finish before it replaces an app that they need.
pub(super) fn finish_first(state: &ClusterState, changes: &[AppChange], plan: &mut Plan) {
    let is_replaced = |app: &AppId| changes.iter().any(|it| it.app == *app && replaces_instances(state, it));
    let (mut moved, mut first): (Vec<Action>, usize) = (Vec::new(), plan.steps.len());
    for (at, step) in plan.steps.iter().enumerate() {
        let running = step.actions.iter().filter(|it| state.has_running_migration(&it.app));
        for action in running.filter(|it| it.kind == ActionKind::Restart && !is_replaced(&it.app)) {
            let needed = state.all_dependencies(&action.app);
            let interrupts =
                |step: &Step| step.upgraded_apps().any(|app| needed.contains(app) && is_replaced(app));
            if let Some(earlier) = plan.steps.iter().take(at).position(interrupts) {
                moved.push(action.clone());
                first = first.min(earlier);
            }
        }
    }
    if moved.is_empty() {
        return;
    }
    plan.steps.iter_mut().for_each(|step| step.actions.retain(|action| !moved.contains(action)));
    // `DeploymentRow::touches` searches them by app.
    moved.sort_by_key(|action| action.app.clone());
    plan.steps.insert(first, Step { actions: moved });
    plan.steps.retain(|step| !step.actions.is_empty());
}

/// A warning for each running migration that is stopped, deleted or restarted. A new definition is a danger instead, which
/// the user confirms.
pub(super) fn aborted(
    state: &ClusterState,
    edits: &[(AppId, Edit)],
    changes: &[AppChange],
) -> Vec<(AppId, String)> {
    let is_aborted = |change: &&AppChange| {
        if replaces_instances(state, change) {
            edits.iter().any(|(app, edit)| *app == change.app && matches!(edit, Edit::Restart))
        } else {
            leaves_no_instances(change)
        }
    };
    let running = changes.iter().filter(|change| state.has_running_migration(&change.app));
    running.filter(is_aborted).map(|it| (it.app.clone(), AppDataInfo::describe_abort(&it.app))).collect()
}

/// A warning for each service with data that is stopped, deleted or replaced while a migration that needs it goes on.
pub(super) fn interrupted_dependencies(
    access: &Access,
    state: &ClusterState,
    changes: &[AppChange],
    plan: &Plan,
) -> Vec<(AppId, String)> {
    let ends_instances =
        |change: &&AppChange| leaves_no_instances(change) || replaces_instances(state, change);
    let ended: BTreeSet<&AppId> = changes.iter().filter(ends_instances).map(|change| &change.app).collect();
    // Most requests end here, without a scan of all apps.
    if !ended.iter().any(|app| state.is_running_service_with_data(app)) {
        return Vec::new();
    }
    let step_of =
        |app: &AppId| plan.steps.iter().position(|step| step.actions.iter().any(|it| it.app == *app));
    let mut needs = state.services_under_migration();
    needs.retain(|(migration, app)| {
        // An upgrade stops the runs that it replaces before the service, whatever its steps say.
        let is_replaced = changes.iter().any(|it| it.app == **migration && replaces_instances(state, it));
        let is_awaited = is_replaced && plan.upgraded_apps().any(|it| it == *app);
        let finishes_first = step_of(migration).is_some_and(|step| Some(step) < step_of(app));
        let ends_first =
            is_awaited || finishes_first || ended.contains(migration) && step_of(migration) <= step_of(app);
        ended.contains(app) && !ends_first && authorization::app(access, state, migration).is_ok()
    });
    needs
        .into_iter()
        .map(|(migration, app)| (app.clone(), AppDataInfo::describe_interruption(app, migration)))
        .collect()
}
