//! Which runs of migrations are under way, and which ones a rollback would skip.

use std::collections::BTreeSet;

use crate::domain::{AppId, AppVersion, Goal, RunSpec, SpecVersion, TaskState};
use crate::state::{ClusterState, InstanceRow, ReplacedVersion};

impl ClusterState {
    /// Whether the app is a migration, and a task of its current configuration is live.
    pub fn has_running_migration(&self, app: &AppId) -> bool {
        self.current(app).is_some_and(AppVersion::is_migration)
            && self.app_instances(app).any(|row| row.is_live() && !self.is_outdated(row))
    }

    /// Each running migration, with each running service that has data and that it needs. Reads every app.
    pub fn services_under_migration(&self) -> BTreeSet<(&AppId, &AppId)> {
        let running = self.apps.values().filter(|row| self.has_live_run(&row.id));
        let needs =
            running.flat_map(|row| self.all_dependencies(&row.id).into_iter().map(|app| (&row.id, app)));
        needs.filter(|(_, app)| self.is_running_service_with_data(app)).collect()
    }

    pub fn is_running_service_with_data(&self, app: &AppId) -> bool {
        self.current(app).is_some_and(AppVersion::is_service_with_data)
            && self.app_instances(app).any(InstanceRow::is_live)
    }

    /// Whether the app is a migration, and a reachable task of an earlier configuration is on its way out.
    pub fn is_stopping_earlier_run(&self, app: &AppId) -> bool {
        let is_stopping = |row: &InstanceRow| {
            let is_reachable = row.task.as_ref().is_some_and(|task| task.unreachable_since.is_none());
            row.goal != Goal::Running && row.is_live() && is_reachable && self.is_outdated(row)
        };
        self.current(app).is_some_and(AppVersion::is_migration) && self.app_instances(app).any(is_stopping)
    }

    /// Whether a migration's definition is older than the one that last ran on its present data.
    pub fn is_older_than_last_run(&self, migration: &AppId, spec: &RunSpec) -> bool {
        let row = self.apps.get(migration).filter(|row| !row.has_unmigrated_data);
        let is_running = |row: &&InstanceRow| {
            row.task.as_ref().is_some_and(|task| task.status.state == TaskState::Running)
        };
        let running = self.app_instances(migration).filter(is_running).map(|row| row.version).max();
        let last = row.and_then(|row| self.versions.get(&(migration.clone(), running.or(row.last_run)?)));
        last.is_some_and(|last| self.is_older_definition(migration, spec, &last.spec))
    }

    /// Whether a held migration still has a run from before. That must end first, since its success would count otherwise.
    pub fn runs_on_replaced_data(&self, app: &AppId) -> bool {
        let mut tasks =
            self.app_instances(app).filter(|row| row.is_live()).filter_map(|row| row.task.as_ref());
        self.is_held_migration(app) && tasks.any(|task| task.unreachable_since.is_none())
    }

    /// Whether this version is a migration that was deployed without instances, and has not succeeded since. A rollback may
    /// restore it, but only without instances.
    pub fn is_restorable_only_stopped(&self, app: &AppId, version: SpecVersion) -> bool {
        self.replaced_version(app, version) == Some(&ReplacedVersion::Worked)
            && self.lacks_successful_run(app, version)
    }

    /// Whether a rollback to this version of an app would do without a migration: one that it needs, or itself.
    pub fn would_skip_migration(&self, app: &AppId, version: SpecVersion) -> bool {
        self.would_skip_run(app, version) || !self.lacked_migrations(app, version).is_empty()
    }

    /// Whether a rollback would show this version of a migration as finished, although it has not succeeded. One that is running
    /// goes on instead.
    pub fn would_skip_run(&self, app: &AppId, version: SpecVersion) -> bool {
        let config = self.versions.get(&(app.clone(), version)).map(|stored| stored.last_config_change);
        self.lacks_successful_run(app, version)
            && !self
                .app_instances(app)
                .any(|row| row.is_live() && row.is_counted() && self.config_of(row) == config)
    }
}
