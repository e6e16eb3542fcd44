//! Protects work on data from deadlines and health checks: migrations, and starts that may be filling a volume.

use std::time::Duration;

use crate::domain::{AppData, AppId, Completion, RunSpec, TaskState, Timestamp};
use crate::state::{ClusterState, InstanceRow};

impl ClusterState {
    /// Whether `waitForDataWork` protects an instance from deadlines and health checks.
    pub fn has_data_work(&self, row: &InstanceRow) -> bool {
        let spec = self.effective_spec(row).filter(|spec| spec.upgrade.options.waits_for_data_work());
        let Some((spec, task)) = spec.zip(row.task.as_ref()) else { return false };
        let is_starting = task.ready_at.is_none() && !spec.health_checks.is_empty();
        spec.completion == Some(Completion::Required)
            || (is_starting
                && spec.data().is_some_and(AppData::is_written)
                && !self.upgrades_known_data(row, spec))
    }

    /// Whether the instance replaces a version that has worked with the same directories. At any other start they may be
    /// empty. Their content would not tell: a directory for uploads can stay empty through many releases.
    fn upgrades_known_data(&self, row: &InstanceRow, spec: &RunSpec) -> bool {
        let app = self.apps.get(&row.app).filter(|app| app.rollout.is_some() && !self.is_outdated(row));
        let earlier = app.and_then(|app| self.versions.get(&(app.id.clone(), app.last_good?)));
        earlier.is_some_and(|earlier| {
            let is_known = |directory| earlier.spec.written_directories().any(|it| it == directory);
            earlier.spec.instances > 0 && spec.written_directories().all(is_known)
        })
    }

    /// What replaces the grace period of an instance's health checks. Without a version to go back to, a shorter one would
    /// only restart a slow app again and again.
    pub fn start_period(&self, row: &InstanceRow) -> Option<Duration> {
        let (app, options) = (self.apps.get(&row.app)?, &self.current(&row.app)?.spec.upgrade.options);
        let deployment = self.deployments.get(&app.rollout.as_ref()?.deployment)?;
        let can_go_back = app.last_good.is_some() && options.has_auto_rollback() && !deployment.is_rollback;
        options.start_period.filter(|_| can_go_back && !self.is_outdated(row) && !self.has_data_work(row))
    }

    /// Since when a protected instance of the current configuration has been running.
    pub fn data_work_since(&self, app: &AppId) -> Option<Timestamp> {
        self.current(app).filter(|current| current.spec.upgrade.options.waits_for_data_work())?;
        let rows = self.app_instances(app).filter(|row| !self.is_outdated(row) && self.has_data_work(row));
        let tasks = rows.filter_map(|row| row.task.as_ref());
        let running = tasks.filter(|task| task.status.state == TaskState::Running && !task.is_stopping());
        running.filter_map(|task| task.started_at).min()
    }
}
