//! What has become of a migration, and what its dependents wait for.

use crate::domain::{AppId, AppVersion};
use crate::state::{ClusterState, InstanceRow};

impl ClusterState {
    /// Whether the current version of a migration is running, or will run without another request.
    pub fn is_migration_under_way(&self, migration: &AppId) -> bool {
        let mut current =
            self.app_instances(migration).filter(|row| row.is_counted() && !self.is_outdated(row));
        let is_stopped = self.current(migration).is_none_or(|it| it.spec.instances == 0);
        !is_stopped
            && (self.app_deployments(migration).next().is_some()
                || current.any(|row| row.is_live() || row.is_pending()))
    }

    /// Whether a held app stays so until a user acts.
    pub fn is_held_for_good(&self, app: &AppId) -> bool {
        self.is_held_by_migration(app)
            && !self.awaited_migrations(app).all(|it| self.is_migration_under_way(it))
    }

    /// Whether a migration is back at a version that had finished, after a later one failed or was aborted. Its instance
    /// says that the work is done, but the data may be half converted.
    pub fn is_finished_before_failed_run(&self, app: &AppId) -> bool {
        let is_finished = |row: &InstanceRow| row.is_finished && row.is_counted() && !self.is_outdated(row);
        self.has_failed_last_run(app) && self.app_instances(app).any(is_finished)
    }

    /// Whether a migration's last run has failed or was aborted, although it looks finished or stopped.
    pub fn has_hidden_failed_run(&self, app: &AppId) -> bool {
        let is_stopped = self.current(app).is_some_and(|current| current.spec.instances == 0);
        self.is_finished_before_failed_run(app) || (is_stopped && self.has_failed_last_run(app))
    }

    /// Whether the app is a migration whose deployment has ended before its current configuration got an instance.
    pub fn is_migration_skipped(&self, app: &AppId) -> bool {
        let mut counted = self.app_instances(app).filter(|row| row.is_counted()).peekable();
        self.current(app).is_some_and(AppVersion::is_migration)
            && self.app_deployments(app).next().is_none()
            && !self.has_failed_last_run(app)
            && counted.peek().is_some()
            && counted.all(|row| row.is_finished && self.is_outdated(row))
    }

    /// Whether a migration's last run has failed or was aborted, and its current configuration has got no instance since.
    pub fn has_failed_earlier_run(&self, app: &AppId) -> bool {
        let Some((row, current)) = self.apps.get(app).zip(self.current(app)) else { return false };
        self.has_failed_last_run(app)
            && row.last_run.is_some_and(|last| last < current.last_config_change)
            && !self.app_instances(app).any(|row| row.is_counted() && !self.is_outdated(row))
    }

    /// Whether the deployment of such a migration has ended. It must not start unasked on the data that the run has left.
    pub fn is_migration_withheld(&self, app: &AppId) -> bool {
        let Some((row, current)) = self.apps.get(app).zip(self.current(app)) else { return false };
        // The version that a rollback has restored only gets an instance that counts as finished.
        self.has_failed_earlier_run(app)
            && current.spec.instances > 0
            && !row.has_unmigrated_data
            && self.app_deployments(app).next().is_none()
            && !self.is_restored(row)
    }

    /// Whether that is the only reason why [`Self::has_failed_last_run`].
    pub fn only_lacks_run(&self, migration: &AppId) -> bool {
        self.has_failed_last_run(migration) && self.apps.get(migration).is_some_and(|row| !row.has_failed_run)
    }
}
