//! Which secrets a task has, and keeps them out of the texts that the agent reports about it.

use super::AgentCore;
use super::record::TaskRecord;
use crate::secret_mask::TaskSecrets;
use platformd_core::domain::{FileContent, LaunchSecret, TaskId, TaskLaunch};

/// Maximum number of values that are remembered from reloads.
const RELOADED_MAX: usize = 64;

fn values(launch: &TaskLaunch) -> Vec<FileContent> {
    let own = launch.secret_values.values().filter_map(|secret| match secret {
        LaunchSecret::Value(value) => Some(value.clone()),
        LaunchSecret::Unavailable(_) => None,
    });
    own.chain(launch.containers.iter().flat_map(|container| values(&container.launch))).collect()
}

impl TaskRecord {
    pub(crate) fn secrets(&self) -> TaskSecrets {
        TaskSecrets([values(&self.launch), self.reloaded_secrets.clone()].concat())
    }

    /// Call it before the task gets `launch`. Its output may have the values of both.
    pub(super) fn remember_secrets(&mut self, launch: &TaskLaunch) -> bool {
        let (old, new) = (values(&self.launch), values(launch));
        for value in old.iter().chain(&new).filter(|it| old.contains(it) != new.contains(it)) {
            self.reloaded_secrets.retain(|known| known != value);
            self.reloaded_secrets.push(value.clone());
        }
        self.reloaded_secrets.drain(..self.reloaded_secrets.len().saturating_sub(RELOADED_MAX));
        old != new
    }
}

impl AgentCore {
    pub(super) fn hide_secrets<'a>(&self, task: &TaskId, texts: impl IntoIterator<Item = &'a mut String>) {
        for text in texts {
            if let Some(task) = self.tasks.get(task) {
                task.record.secrets().mask().apply_to_text(text);
            }
        }
    }
}
