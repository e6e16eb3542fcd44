//! Holds a migration back while its database starts, for example after a reboot.
//!
//! The steps of a deployment order only the apps that it changes. Other apps are retried until their dependencies answer,
//! but a migration with `maxAttempts` would fail the release.

use std::time::Duration;

use super::advance::StepPlanner;
use super::migrations::remaining_apps;
use crate::domain::{AppId, AppVersion, Timestamp};

/// After this long the migration runs anyway, so that a check which never passes cannot block every release.
const START_TIME_MAX: Duration = Duration::from_secs(300);

impl StepPlanner<'_> {
    pub(super) fn awaits_starting_dependency(&mut self, migration: &AppVersion) -> bool {
        let (state, spec) = (self.state, &migration.spec);
        if spec.max_attempts().is_none() || spec.instances == 0 || self.deployment.is_rollback {
            return false;
        }
        if state.app_instances(&migration.app).any(|row| row.is_counted() && !state.is_outdated(row)) {
            return false;
        }
        let dependencies = spec.dependencies.iter().filter_map(|id| state.apps.key(id.as_str()));
        let latest_start = dependencies.filter_map(|app| self.starting_since(app)).max();
        // Restarts of the dependency must not make the wait endless.
        latest_start.is_some_and(|at| !self.is_due(at.min(self.deployment.started_at).plus(START_TIME_MAX)))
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
