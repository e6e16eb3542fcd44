//! What follows when a request replaces a running deployment.

use std::collections::BTreeSet;

use crate::domain::{AppId, AppVersion, Plan, SpecVersion};
use crate::planner::{Edit, renew_app};
use crate::policy::gate::Gate;
use crate::state::{AppChange, ClusterState, DeploymentRow, Release};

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
    let gate = Gate::new(state, state.now);
    let is_left = |app: &&AppId| {
        gate.has_unfinished_upgrade(app)
            && !state.has_running_migration(app)
            && state.app_deployments(app).next().is_none()
    };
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
