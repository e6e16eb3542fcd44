//! Work on data that must be neither repeated nor interrupted: migrations, and starts that may be filling a volume.

use std::collections::BTreeSet;
use std::time::Duration;

use super::{AppRow, ClusterState, DeploymentRow, InstanceRow};
use crate::domain::{
    AppData, AppId, AppVersion, Completion, Goal, Level, RunSpec, SpecChange, TaskState, Timestamp,
};

/// Work that takes longer is reported.
const LONG_WORK: Duration = Duration::from_secs(60);

impl ClusterState {
    /// An instance keeps its version when only options of upgrades change, but follows the new ones.
    pub(super) fn effective_spec(&self, row: &InstanceRow) -> Option<&RunSpec> {
        let current = self.current(&row.app).filter(|current| row.version >= current.last_config_change);
        current.or_else(|| self.app_version_of(row)).map(|version| &version.spec)
    }

    pub fn max_attempts(&self, row: &InstanceRow) -> Option<u32> {
        self.effective_spec(row)?.max_attempts()
    }

    /// Whether the latest run of a migration has failed, was aborted or was on other directories, and none follows.
    pub fn has_failed_last_run(&self, app: &AppId) -> bool {
        (self.apps.get(app).is_some_and(|row| row.has_failed_run) || self.has_unmigrated_directory(app))
            && self.current(app).is_some_and(AppVersion::is_migration)
            && !self.app_instances(app).any(|row| row.is_live() || row.is_pending())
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

    /// Whether the app is a migration, and a task of its current configuration is live.
    pub fn has_running_migration(&self, app: &AppId) -> bool {
        self.current(app).is_some_and(AppVersion::is_migration)
            && self.app_instances(app).any(|row| row.is_live() && !self.is_outdated(row))
    }

    /// Whether the app is a migration with a live task, which may be that of a replaced configuration.
    pub fn has_live_run(&self, app: &AppId) -> bool {
        self.current(app).is_some_and(AppVersion::is_migration)
            && self.app_instances(app).any(InstanceRow::is_live)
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
        self.level() >= Level::V0_4
            && self.current(app).is_some_and(AppVersion::is_migration)
            && self.app_instances(app).any(is_stopping)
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

    /// Whether a rollback has given the app its version. A rollback may also wait for a migration that it does not change.
    pub(super) fn is_restored(&self, app: &AppRow) -> bool {
        app.deployment.as_ref().and_then(|id| self.find_deployment(id)).is_some_and(|it| it.is_rollback)
    }

    /// The apps that a rollback has changed, without those that it only keeps stopped after a failed migration.
    pub fn restored_apps<'a>(&'a self, rollback: &'a DeploymentRow) -> impl Iterator<Item = &'a AppId> {
        rollback.changes.iter().map(|change| &change.app).filter(|app| {
            let version = self.versions.get(&((*app).clone(), rollback.version));
            version.is_none_or(|it| it.last_config_change == rollback.version)
        })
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
}
