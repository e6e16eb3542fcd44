//! Records the version to which a failed upgrade of an app returns.

use crate::domain::{AppId, AppVersion, Level, SpecChange, SpecVersion};
use crate::state::{AppChangeRecord, ClusterState, DeploymentRow, StartDeployment};

pub(super) fn record_success(state: &mut ClusterState, changes: &[AppChangeRecord]) {
    for change in changes {
        // Stopping a migration, or an app that waits for one, does not show that its definition works.
        let is_stopped_migration = state.level() == Level::V0_4
            && !state.is_last_good(&change.app)
            && state.current(&change.app).is_some_and(|it| {
                let before =
                    change.before.and_then(|before| state.versions.get(&(change.app.clone(), before)));
                let is_same = before.is_some_and(|before| it.spec.diff(&before.spec) != SpecChange::Replace);
                it.is_migration() && it.spec.instances == 0 && is_same
            });
        let has_not_run =
            is_stopped_migration || state.awaits_migration(&change.app) || is_untried(state, change);
        let app = state.apps.get_mut(&change.app).filter(|app| Some(app.version) == change.after);
        if !has_not_run && let Some(app) = app {
            app.last_good = change.after;
        }
    }
}

/// Whether a stopped app has got a definition that is a migration or needs one, and has never run.
fn is_untried(state: &ClusterState, change: &AppChangeRecord) -> bool {
    let order = change.after.and_then(|version| state.order.of_version(&change.app, version));
    order.is_some_and(|order| !order.is_off)
        && state.current(&change.app).is_some_and(|it| it.spec.instances == 0)
        && !state.is_last_good(&change.app)
}

/// A failure of this deployment returns an app to what runs now, even if the deployment of that was cancelled.
pub(super) fn keep_working_versions(state: &mut ClusterState, start: &StartDeployment) {
    for change in &start.changes {
        if state.level() >= Level::V0_4
            && state.works_without_deployment(&change.app)
            && let Some(row) = state.apps.get_mut(&change.app)
        {
            row.last_good = Some(row.version);
        }
    }
}

/// A new version that was ready may have converted its data, so no later failure may take the app back to the one before.
pub(super) fn keep_upgraded_writers(state: &mut ClusterState, cancelled: &DeploymentRow) {
    for app in state.upgraded_writers(cancelled) {
        if let Some(row) = state.apps.get_mut(app) {
            row.last_good = Some(row.version);
        }
    }
}

/// The same holds if an instance of `version` becomes ready after its upgrade was cancelled.
pub(super) fn keep_ready_writer(state: &mut ClusterState, app: &AppId, version: SpecVersion) {
    let is_new_writer = |it: &AppVersion| it.is_service_with_data() && version >= it.last_config_change;
    if state.level() >= Level::V0_4
        && state.current(app).is_some_and(is_new_writer)
        && state.apps.get(app).is_some_and(|row| row.last_good.is_some() && row.rollout.is_none())
        && !state.is_last_good(app)
        && let Some(row) = state.apps.get_mut(app)
    {
        row.last_good = Some(row.version);
    }
}

/// A rollback has no change for a writer that it leaves in its new version, but waits until that is ready.
pub(super) fn keep_awaited_writers(state: &mut ClusterState, rollback: &DeploymentRow) {
    for app in rollback.plan.affected_apps() {
        if state.current(&app).is_some_and(AppVersion::is_service_with_data)
            && state.was_new_instance_ready(&app)
            && !state.has_unfinished_upgrade(&app)
            && let Some(row) = state.apps.get_mut(&app)
        {
            row.last_good = Some(row.version);
        }
    }
}
