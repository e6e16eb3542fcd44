//! What follows when an instance with a restart policy ends.

use crate::domain::AppId;
use crate::domain::run_spec::lifecycle::RestartPolicy;
use crate::state::{ClusterState, InstanceRow};

impl ClusterState {
    pub fn restart_policy(&self, row: &InstanceRow) -> Option<RestartPolicy> {
        self.effective_spec(row)?.restart_policy()
    }

    /// Whether the app has ports, or another one of its group waits for its health. Its end is no success then.
    pub fn is_expected_to_serve(&self, app: &AppId) -> bool {
        let Some(current) = self.current(app) else { return false };
        let mut others = self.apps_in_group(app.parent()).filter_map(|other| self.current(other));
        current.spec.ports().next().is_some()
            || !current.spec.health_checks.is_empty()
                && others.any(|other| {
                    other.spec.dependencies.contains(app.as_str())
                        && !other.spec.lifecycle.dependency_timeouts.contains_key(app.as_str())
                })
    }

    /// Whether an instance has failed for good, and its deployment goes on without it. A rollback would not help: it would
    /// only run the earlier version of a command again.
    pub fn has_tolerated_failure(&self, row: &InstanceRow) -> bool {
        row.has_failed && self.restart_policy(row).is_some() && self.is_command(&row.app)
    }

    /// Whether the app neither serves nor replaces an instance that was running.
    pub fn is_command(&self, app: &AppId) -> bool {
        let rollout = self.apps.get(app).and_then(|row| row.rollout.as_ref());
        rollout.is_none_or(|rollout| rollout.ended_predecessor.is_some()) && !self.is_expected_to_serve(app)
    }
}
