//! Describes long work on data, and what a rollback has restored.

use std::time::Duration;

use crate::domain::{AppId, Timestamp};
use crate::state::{ClusterState, DeploymentRow};

/// Work that takes longer is reported.
const LONG_WORK: Duration = Duration::from_secs(60);

impl ClusterState {
    /// Tells users about work that takes long, and how to abort it.
    pub fn describe_long_work(&self, app: &AppId, now: Timestamp) -> Option<String> {
        let time = Some(now.since(self.data_work_since(app)?)).filter(|time| *time >= LONG_WORK)?;
        let (row, current) = self.apps.get(app).zip(self.current(app))?;
        let what = if current.is_migration() { "running" } else { "starting" };
        // Stopping only this app would start those that wait for it.
        let is_in_release =
            self.app_deployments(app).next().is_some() && current.spec.name_in_project(app).is_some();
        let subject = if is_in_release { app.parent() } else { app.as_str() };
        let can_go_back = match is_in_release {
            true => self.apps_in_group(subject).filter_map(|it| self.apps.get(it)).any(|it| {
                it.last_good
                    .and_then(|good| self.versions.get(&(it.id.clone(), good)))
                    .is_some_and(|good| good.spec.instances > 0)
            }),
            false => row.rollout.is_some() && row.last_good.is_some(),
        };
        let abort = if can_go_back { "rollback" } else { "stop --force" };
        Some(format!(
            "has been {what} for {} min, and no deadline stops it, since it may be changing data; 'platformd logs {app}' \
             shows its output, and 'platformd {abort} {subject}' aborts it",
            time.as_secs() / 60
        ))
    }

    /// The apps that a rollback has changed, without those that it only keeps stopped after the failure of a service.
    pub fn restored_apps<'a>(&'a self, rollback: &'a DeploymentRow) -> impl Iterator<Item = &'a AppId> {
        rollback.changes.iter().map(|change| &change.app).filter(|app| {
            let version = self.versions.get(&((*app).clone(), rollback.version));
            version.is_none_or(|it| it.last_config_change == rollback.version)
        })
    }
}
