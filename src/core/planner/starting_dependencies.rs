//! Holds a migration or a seed back while its database starts, for example after a reboot.
//!
//! The steps of a deployment order only the apps that it changes. Most apps are retried until their dependencies answer,
//! but one with a limited number of attempts would fail the release.

use std::collections::BTreeMap;
use std::time::Duration;

use super::advance::StepPlanner;
use super::migrations::remaining_apps;
use crate::domain::group::enclosing_groups;
use crate::domain::{AppId, AppVersion, ROOT_GROUP, Timestamp};
use crate::state::ClusterState;

/// After this long the app runs anyway, so that a check which never passes cannot block every release.
const START_TIME_MAX: Duration = Duration::from_secs(300);

impl StepPlanner<'_> {
    pub(super) fn awaits_starting_dependency(&mut self, dependent: &AppVersion) -> bool {
        let (state, spec) = (self.state, &dependent.spec);
        let has_limited_attempts = spec.max_attempts().is_some()
            || spec.restart_policy().is_some_and(|policy| policy.retries.is_some());
        if !has_limited_attempts || spec.instances == 0 || self.deployment.is_rollback {
            return false;
        }
        if state.app_instances(&dependent.app).any(|row| row.is_counted() && !state.is_outdated(row)) {
            return false;
        }
        let deadlines = wait_limits(state, &dependent.app).into_iter().filter_map(|(app, limit)| {
            // Restarts of the dependency must not make the wait endless.
            Some(self.starting_since(app)?.min(self.deployment.started_at).plus(limit))
        });
        let latest = deadlines.max();
        latest.is_some_and(|at| !self.is_due(at))
    }

    /// `None` if the app serves, has no instance that could, or is left to the steps.
    fn starting_since(&self, app: &AppId) -> Option<Timestamp> {
        if remaining_apps(self.deployment).any(|other| other == app) {
            return None;
        }
        let mut latest = None;
        for row in self.state.app_instances(app).filter(|row| row.is_counted() && !row.has_failed) {
            if self.state.serves(row) {
                return None;
            }
            let task = row.task.as_ref().filter(|task| task.is_live());
            latest = latest.max(Some(task.map_or(self.now, |task| task.staged_at)));
        }
        latest
    }
}

/// How long `dependent` waits for each app that it needs, also through groups and others such as a connection pooler.
/// The shortest timeout in a chain counts, and of several chains the most patient one.
fn wait_limits<'a>(state: &'a ClusterState, dependent: &'a AppId) -> BTreeMap<&'a AppId, Duration> {
    let mut limits: BTreeMap<&AppId, Duration> = BTreeMap::new();
    let mut next = vec![(dependent, START_TIME_MAX)];
    while let Some((app, limit_so_far)) = next.pop() {
        let Some(AppVersion { spec, .. }) = state.current(app) else { continue };
        let groups = enclosing_groups(app.as_str()).chain([ROOT_GROUP]).filter_map(|id| state.groups.get(id));
        for id in spec.dependencies.iter().chain(groups.flat_map(|group| &group.dependencies)) {
            let timeout = spec.lifecycle.dependency_timeouts.get(id);
            let limit = timeout.map_or(limit_so_far, |timeout| limit_so_far.min(*timeout));
            for other in state.apps.key(id.as_str()).into_iter().chain(state.apps_in_group(id)) {
                if limit > limits.get(other).copied().unwrap_or_default() {
                    limits.insert(other, limit);
                    next.push((other, limit));
                }
            }
        }
    }
    limits
}
