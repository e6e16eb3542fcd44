//! Holds a migration or a seed back while its database starts, for example after a reboot.
//!
//! The steps of a deployment order only the apps that it changes. Most apps are retried until their dependencies answer,
//! but one with a limited number of attempts would fail the release.

use std::collections::BTreeMap;
use std::time::Duration;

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
        let has_limited_attempts = spec.max_attempts().is_some()
            || spec.restart_policy().is_some_and(|policy| policy.retries.is_some());
        if !has_limited_attempts || spec.instances == 0 || deployment.is_rollback {
            return None;
        }
        if self.app_instances(&dependent.app).any(|row| row.is_counted() && !self.is_outdated(row)) {
            return None;
        }
        let mut limits = wait_limits(self, &dependent.app);
        // These are left to the steps.
        for app in deployment.remaining_apps() {
            limits.remove(app);
        }
        let waits = limits.into_iter().filter_map(|(app, limit)| {
            // Restarts of the dependency must not make the wait endless.
            Some((app, starting_since(self, app, now)?.min(deployment.started_at).plus(limit)))
        });
        waits.filter(|(_, until)| *until > now).max_by_key(|(_, until)| *until)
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

/// How long `dependent` waits for each app that it needs, also through groups and others such as a connection pooler.
/// The shortest timeout in a chain counts, and of several chains the most patient one.
fn wait_limits<'a>(state: &'a ClusterState, dependent: &'a AppId) -> BTreeMap<&'a AppId, Duration> {
    let mut limits: BTreeMap<&AppId, Duration> = BTreeMap::new();
    let mut next = vec![(dependent, START_TIME_MAX)];
    while let Some((app, limit_so_far)) = next.pop() {
        let Some(AppVersion { spec, .. }) = state.current(app) else { continue };
        for (id, other) in state.direct_dependencies(app, spec) {
            let timeout = spec.lifecycle.dependency_timeouts.get(id);
            let limit = timeout.map_or(limit_so_far, |timeout| limit_so_far.min(*timeout));
            if limit > limits.get(other).copied().unwrap_or_default() {
                limits.insert(other, limit);
                next.push((other, limit));
            }
        }
    }
    limits
}
