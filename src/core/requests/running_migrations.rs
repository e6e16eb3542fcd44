//! Keeps changes from interrupting a running migration.

use std::collections::BTreeSet;

use crate::domain::{Action, ActionKind, AppId, AppVersion, Plan, Step};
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
