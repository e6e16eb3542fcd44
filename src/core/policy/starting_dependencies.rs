//! Holds a seed back while its database starts, for example after a reboot.
//!
//! The steps of a deployment order only the apps that it changes. Most apps are retried until their dependencies answer,
//! but one whose restart policy has a limit would fail the release. Migrations have the gate instead.

use std::time::Duration;

use super::gate::Dependencies;
use crate::domain::{AppId, AppVersion, Timestamp};
use crate::state::{ClusterState, DeploymentRow};

/// After this long the app runs anyway, so that a check which never passes cannot block every release.
const START_TIME_MAX: Duration = Duration::from_secs(300);

impl ClusterState {
    /// The starting dependency for which the app waits longest, and the time at which it stops waiting.
    pub fn awaited_dependency<'a>(
        &'a self,
        deployment: &DeploymentRow,
        dependent: &'a AppVersion,
        now: Timestamp,
    ) -> Option<(&'a AppId, Timestamp)> {
        let spec = &dependent.spec;
        let has_limited_attempts = spec.restart_policy().is_some_and(|policy| policy.retries.is_some());
        if !has_limited_attempts || spec.instances == 0 || deployment.is_rollback {
            return None;
        }
        if self.app_instances(&dependent.app).any(|row| row.is_counted() && !self.is_outdated(row)) {
            return None;
        }
        let mut limits = Dependencies::of(self, &dependent.app, spec).apps;
        // These are left to the steps.
        for app in deployment.remaining_apps() {
            limits.remove(app);
        }
        let waits = limits.into_iter().filter(|(_, limit)| !limit.is_zero()).filter_map(|(app, limit)| {
            // Restarts of the dependency must not make the wait endless.
            Some((
                app,
                starting_since(self, app, now)?.min(deployment.started_at).plus(limit.min(START_TIME_MAX)),
            ))
        });
        waits.filter(|(_, until)| *until > now).max_by_key(|(_, until)| *until)
    }

    /// A sentence without its subject.
    pub fn describe_awaited_dependency(&self, app: &AppId, now: Timestamp) -> Option<String> {
        let current = self.current(app)?;
        let (dependency, until) =
            self.app_deployments(app).find_map(|row| self.awaited_dependency(row, current, now))?;
        // A chain may lead out of the reader's scope.
        let is_known = current.spec.dependencies.contains(dependency.as_str())
            || (current.spec.name_in_project(app).is_some() && dependency.parent() == app.parent());
        let name = if is_known { dependency.as_str() } else { "an indirect dependency" };
        Some(format!(
            "waits for {name}, which is not healthy yet, for at most {} s more",
            until.since(now).as_secs()
        ))
    }
}

/// `None` if the app serves, or has no instance that could.
fn starting_since(state: &ClusterState, app: &AppId, now: Timestamp) -> Option<Timestamp> {
    // The upgrade of a writer stops the instance that serves now, and only then creates the next.
    let is_upgraded =
        state.current(app).is_some_and(|it| it.spec.is_writing_service() && it.spec.instances > 0)
            && state.app_deployments(app).next().is_some();
    let mut latest = None;
    let rows = state.app_instances(app).filter(|row| row.is_counted() && !row.has_failed);
    for row in rows.filter(|row| !(is_upgraded && state.is_outdated(row))) {
        if state.serves(row) {
            return None;
        }
        let task = row.task.as_ref().filter(|task| task.is_live());
        latest = latest.max(Some(task.map_or(now, |task| task.staged_at)));
    }
    latest.or(is_upgraded.then_some(now))
}
