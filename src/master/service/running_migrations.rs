//! Warns of changes that interrupt a running migration.

use std::collections::BTreeSet;

use super::authorization;
use super::project_info::is_stopped;
use platformd_core::api_types::app_data::AppDataInfo;
use platformd_core::domain::{Access, AppId, Level, Plan};
use platformd_core::planner::{Edit, replaces_instances};
use platformd_core::state::{AppChange, ClusterState};

fn leaves_no_instances(change: &AppChange) -> bool {
    change.content.as_deref().is_none_or(|it| is_stopped(&it.spec))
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
        let is_awaited =
            is_replaced && state.level() >= Level::V0_4 && plan.upgraded_apps().any(|it| it == *app);
        let ends_first = is_awaited || ended.contains(migration) && step_of(migration) <= step_of(app);
        ended.contains(app) && !ends_first && authorization::app(access, state, migration).is_ok()
    });
    needs
        .into_iter()
        .map(|(migration, app)| (app.clone(), AppDataInfo::describe_interruption(app, migration)))
        .collect()
}
