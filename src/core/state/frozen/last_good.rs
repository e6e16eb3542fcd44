//! Whether an app has finished, and whether its current definition has worked.

use crate::domain::AppId;
use crate::state::ClusterState;

impl ClusterState {
    /// Whether all instances of the app have ended by themselves.
    pub fn has_app_finished(&self, app: &AppId) -> bool {
        let desired = self.current(app).map_or(0, |current| current.spec.instances as usize);
        let finished = self
            .app_instances(app)
            .filter(|row| row.is_finished && row.is_counted() && !self.is_outdated(row));
        desired > 0 && finished.count() >= desired
    }

    /// Whether a deployment of the app's current configuration has succeeded.
    pub fn is_last_good(&self, app: &AppId) -> bool {
        let good = self.apps.get(app).and_then(|row| self.versions.get(&(app.clone(), row.last_good?)));
        good.zip(self.current(app))
            .is_some_and(|(good, current)| good.last_config_change == current.last_config_change)
    }

    /// Whether the app's current configuration works although no deployment has seen that, as after a cancel.
    pub fn works_without_deployment(&self, app: &AppId) -> bool {
        let Some((row, current)) = self.apps.get(app).zip(self.current(app)) else { return false };
        if self.is_last_good(app)
            || self.app_deployments(app).next().is_some()
            || self.has_unfinished_upgrade(app)
        {
            return false;
        }
        if self.has_app_finished(app) {
            return !self.has_failed_last_run(app);
        }
        let has_failed = row.last_failure.as_ref().is_some_and(|it| it.version >= current.last_config_change);
        let ready = self.app_instances(app).filter(|row| row.is_ready() && self.serves(row)).count();
        !current.is_migration() && !has_failed && ready > 0 && ready >= current.spec.instances as usize
    }
}
