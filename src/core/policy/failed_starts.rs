//! What follows when an app has failed to start on an agent.

use std::time::Duration;

use crate::domain::{AgentId, AppId, Timestamp};
use crate::state::{ClusterState, FailedStarts};

/// How long after a failed start the agent is avoided.
const AVOIDED_FOR: Duration = Duration::from_secs(30 * 60);

impl FailedStarts {
    /// Whether other agents are preferred.
    pub fn is_avoided(&self, now: Timestamp) -> bool {
        !self.has_recovered && now.since(self.at) < AVOIDED_FOR
    }
}

impl ClusterState {
    /// Whether the current configuration of an app has started, and serves, on another agent than this one.
    pub fn runs_elsewhere(&self, app: &AppId, agent: &AgentId, now: Timestamp) -> bool {
        self.app_instances(app).any(|row| {
            row.task.as_ref().is_some_and(|task| task.agent != *agent)
                && !self.is_outdated(row)
                && (row.is_ready() || self.is_not_listening(row, now))
        })
    }
}
