//! The agents on which the current configuration of an app has failed to start.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::{ClusterState, InstanceRow, TaskRow};
use crate::domain::{AgentId, AppId, Level, SpecVersion, TaskState, Timestamp};

/// Maximum number of agents that are kept for one app.
const AGENTS_MAX: usize = 16;

/// A task that has run for longer has started, even if it was never ready: workers never open their port.
const START_TIME: Duration = Duration::from_secs(60);

/// Tasks of one app that ended on one agent before they were ready.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FailedStarts {
    pub agent: AgentId,
    pub count: u32,
    /// Of the latest one, as is `message`.
    pub at: Timestamp,
    pub message: String,
    /// Whether a task has become ready on the agent since.
    #[serde(default)]
    pub has_recovered: bool,
}

fn add(list: &mut Vec<FailedStarts>, agent: &AgentId, at: Timestamp, message: &str) {
    let known = list.iter().position(|it| it.agent == *agent).map(|position| list.remove(position));
    let count = known.map_or(0, |known| known.count).saturating_add(1);
    if list.len() >= AGENTS_MAX {
        list.remove(0);
    }
    list.push(FailedStarts {
        agent: agent.clone(),
        count,
        at,
        message: message.to_owned(),
        has_recovered: false,
    });
}

impl ClusterState {
    /// Of the current configuration of an app, or of a run of a job. The latest comes last.
    pub fn failed_starts(&self, owner: &AppId) -> Vec<FailedStarts> {
        if let Some(row) = self.apps.get(owner) {
            return row.failed_starts.clone();
        }
        let mut list = Vec::new();
        let tasks = self.runs.get(owner).into_iter().flat_map(|run| &run.tasks);
        for task in tasks.filter(|task| task.state == TaskState::Failed && task.started_at.is_none()) {
            add(&mut list, &task.agent, task.at, &task.message);
        }
        list
    }

    /// Records the failure of a task of the current configuration, if the task had not started.
    pub(super) fn record_failed_start(&mut self, row: &InstanceRow, task: &TaskRow) {
        let now = self.now;
        let has_run =
            task.failed_check().is_none() && task.started_at.is_some_and(|at| now.since(at) > START_TIME);
        if self.level < Level::MEASUREMENTS || task.ready_at.is_some() || has_run {
            return;
        }
        if let Some(app) = self.apps.get_mut(&row.app) {
            add(&mut app.failed_starts, &task.agent, now, &task.status.message);
        }
    }

    /// Records that a task of this app and version has become ready.
    pub(super) fn record_ready_start(&mut self, app: &AppId, version: SpecVersion, agent: &AgentId) {
        let has_failed =
            self.apps.get(app).is_some_and(|row| row.failed_starts.iter().any(|it| it.agent == *agent));
        if !has_failed || self.current(app).is_none_or(|current| version < current.last_config_change) {
            return;
        }
        let list = self.apps.get_mut(app).into_iter().flat_map(|row| &mut row.failed_starts);
        list.filter(|it| it.agent == *agent).for_each(|it| it.has_recovered = true);
    }
}
