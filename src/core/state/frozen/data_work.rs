//! How the latest run of a migration has ended, and which versions may have worked on the data.

use crate::domain::{AppId, AppVersion, RunSpec, SpecChange};
use crate::state::{AppRow, ClusterState, DeploymentRow, InstanceRow};

impl ClusterState {
    /// An instance keeps its version when only options of upgrades change, but follows the new ones.
    pub(crate) fn effective_spec(&self, row: &InstanceRow) -> Option<&RunSpec> {
        let current = self.current(&row.app).filter(|current| row.version >= current.last_config_change);
        current.or_else(|| self.app_version_of(row)).map(|version| &version.spec)
    }

    pub fn max_attempts(&self, row: &InstanceRow) -> Option<u32> {
        self.effective_spec(row)?.max_attempts()
    }

    /// Whether the latest run of a migration has failed, was aborted or was on other directories, and none follows.
    pub(in crate::state) fn has_failed_last_run(&self, app: &AppId) -> bool {
        (self.apps.get(app).is_some_and(|row| row.has_failed_run) || self.has_unmigrated_directory(app))
            && self.current(app).is_some_and(AppVersion::is_migration)
            && !self.app_instances(app).any(|row| row.is_live() || row.is_pending())
    }

    /// Whether an app had `spec` before it first had `last`. If their images differ, these decide, since an old image with a
    /// new variable is still old.
    pub fn is_older_definition(&self, app: &AppId, spec: &RunSpec, last: &RunSpec) -> bool {
        let is_same = |one: &RunSpec, other: &RunSpec| {
            if spec.image() == last.image() {
                one.diff(other) != SpecChange::Replace
            } else {
                one.image() == other.image()
            }
        };
        let first_use = |spec: &RunSpec| self.app_versions(app).position(|(_, it)| is_same(spec, &it.spec));
        first_use(spec).zip(first_use(last)).is_some_and(|(own, last)| own < last)
    }

    /// Whether the app is a migration with a live task, which may be that of a replaced configuration.
    pub(in crate::state) fn has_live_run(&self, app: &AppId) -> bool {
        self.current(app).is_some_and(AppVersion::is_migration)
            && self.app_instances(app).any(InstanceRow::is_live)
    }

    /// Whether a rollback has given the app its version. A rollback may also wait for a migration that it does not change.
    pub(in crate::state) fn is_restored(&self, app: &AppRow) -> bool {
        app.deployment.as_ref().and_then(|id| self.find_deployment(id)).is_some_and(|it| it.is_rollback)
    }

    /// Whether a task of the app's current configuration is or was ready.
    pub fn was_new_instance_ready(&self, app: &AppId) -> bool {
        let new = self.app_instances(app).filter(|row| !self.is_outdated(row));
        new.filter_map(|row| row.task.as_ref()).any(|task| task.ready_at.is_some())
    }

    /// The services with data whose new version was ready in this deployment, so that it may have converted that data.
    pub fn upgraded_writers<'a>(&self, deployment: &'a DeploymentRow) -> Vec<&'a AppId> {
        let steps = (0u32..).zip(&deployment.plan.steps);
        let upgrades = steps.flat_map(|(at, step)| step.upgraded_apps().map(move |app| (at, app)));
        let ready =
            upgrades.filter(|(at, app)| *at < deployment.steps_done || self.was_new_instance_ready(app));
        ready
            .map(|(_, app)| app)
            .filter(|app| self.current(app).is_some_and(AppVersion::is_service_with_data))
            .collect()
    }
}
