//! A rollback runs no migration. That must not hide that it leaves a database in a directory on which one has never run.

use std::collections::BTreeSet;

use crate::domain::{AppId, AppVersion, Level};
use crate::state::{ClusterState, StartDeployment};

/// Marks such migrations as failed, so that the next deployment runs them. Must follow the changes of `start`.
pub(super) fn record(state: &mut ClusterState, start: &StartDeployment) {
    if !start.is_rollback || state.level() < Level::V0_4 {
        return;
    }
    let changed = start.changes.iter().map(|change| &change.app);
    let writers =
        changed.clone().filter(|app| state.current(app).is_some_and(AppVersion::is_service_with_data));
    let groups: BTreeSet<&str> = writers.map(AppId::parent).collect();
    // One that is part of another deployment has yet to run.
    let idle = groups.into_iter().flat_map(|group| state.apps_in_group(group));
    let idle = idle.filter(|app| state.app_deployments(app).next().is_none());
    let is_skipped = |app: &&AppId| {
        state.service_moved_since_last_run(app).is_some_and(|service| !state.has_run_with(app, service))
    };
    for app in changed.chain(idle).filter(is_skipped).cloned().collect::<Vec<AppId>>() {
        // After a restore of the data, it runs even in a rollback.
        if let Some(row) = state.apps.get_mut(&app).filter(|row| !row.has_unmigrated_data) {
            row.has_failed_run = true;
        }
    }
}
