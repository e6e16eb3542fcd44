//! What the agent saves about one task.

use std::collections::VecDeque;

use serde::{Deserialize, Deserializer, Serialize};

use super::executors::ExecutorProgress;
use crate::driver_types::TaskHandle;
use platformd_core::domain::{FileContent, TaskId, TaskLaunch, TaskState, TaskStatus, Timestamp, UpdateId};
use platformd_core::protocol::{StatusUpdate, TaskReport};

/// Maximum number of unacknowledged updates of a task whose executor sends them.
const EXECUTOR_UPDATES_MAX: usize = 16;

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct TaskRecord {
    pub launch: TaskLaunch,
    /// Boot id of the machine when the task was accepted.
    pub boot_id: String,
    /// Set once the task was started.
    #[serde(default)]
    pub handle: Option<TaskHandle>,
    pub status: TaskStatus,
    #[serde(default)]
    pub running_since: Option<Timestamp>,
    /// Whether it has ever been ready.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub was_ready: bool,
    /// Sequence number of the latest status update.
    #[serde(default)]
    pub seq: u64,
    /// Status updates that no leader has acknowledged, oldest first. At most one per state, unless an executor has sent them.
    #[serde(default)]
    pub unacknowledged: VecDeque<StatusUpdate>,
    /// Why the task has to stop. Set once the leader or the shutdown of the agent has requested it.
    #[serde(default, deserialize_with = "stop_reason")]
    pub stop: Option<String>,
    #[serde(default, skip_serializing_if = "ExecutorProgress::is_default")]
    pub progress: ExecutorProgress,
    /// The values of secrets that a reload has replaced or brought.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub reloaded_secrets: Vec<FileContent>,
}

/// Reads the reason as a text, or as the enum that release fcb3dba stored.
fn stop_reason<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<String>, D::Error> {
    #[derive(Deserialize)]
    enum Cause {
        Wanted { reason: String },
        Unhealthy { cause: String },
    }
    #[derive(Deserialize)]
    #[serde(untagged)]
    enum Stored {
        Text(String),
        Cause(Cause),
    }
    Ok(Option::deserialize(deserializer)?.map(|stored| match stored {
        Stored::Text(reason) | Stored::Cause(Cause::Wanted { reason }) => reason,
        Stored::Cause(Cause::Unhealthy { cause }) => {
            format!("Task was killed since health check failed. Reason: {cause}")
        }
    }))
}

impl TaskRecord {
    /// A task that is assigned but not started yet.
    pub fn accepted(launch: TaskLaunch, boot_id: &str, now: Timestamp) -> Self {
        Self {
            launch,
            boot_id: boot_id.to_owned(),
            handle: None,
            status: TaskStatus::new(TaskState::Staging, now, ""),
            running_since: None,
            was_ready: false,
            seq: 0,
            unacknowledged: VecDeque::new(),
            stop: None,
            progress: ExecutorProgress::default(),
            reloaded_secrets: Vec::new(),
        }
    }

    /// A task whose launch is unknown, for example because its record was damaged.
    pub fn with_id_only(task: &TaskId, boot_id: &str, now: Timestamp) -> Self {
        Self::accepted(TaskLaunch::empty(task.clone()), boot_id, now)
    }

    /// The record that one container of this pod would have as a task of its own.
    pub fn of_container(&self, task: &TaskId) -> Option<Self> {
        let container = self.launch.containers.iter().find(|container| container.task() == *task)?;
        let pod = self.handle.as_ref().and_then(|handle| handle.pod.as_ref());
        let handle = pod.and_then(|pod| pod.containers.iter().find(|handle| handle.task == *task)).cloned();
        let launch = TaskLaunch { task: task.clone(), ..container.launch.clone() };
        Some(Self { launch, handle, ..self.clone() })
    }

    /// The handle that health check number `check` runs in: that of the pod container that defines it, or else the task's.
    pub fn health_check_target(&self, check: u32) -> TaskHandle {
        let container = self.launch.container_of_check(check);
        let record = container.and_then(|container| self.of_container(&container.task()));
        record.as_ref().unwrap_or(self).handle_or_id_only()
    }

    pub fn task(&self) -> &TaskId {
        &self.launch.task
    }

    pub fn is_ended(&self) -> bool {
        self.status.state.is_terminal()
    }

    /// The task's handle. Before the task has started, the handle has only its id, which is enough for drivers to find it.
    pub fn handle_or_id_only(&self) -> TaskHandle {
        self.handle.clone().unwrap_or_else(|| TaskHandle::of_launch(&self.launch))
    }

    /// Sets the status and queues it for the leader. Replaces a queued update of the same state, which bounds the queue.
    pub fn queue_update(&mut self, status: TaskStatus) -> StatusUpdate {
        // Updates of executors carry data for the framework.
        let may_replace =
            status.executor_update.is_none() || self.unacknowledged.len() >= EXECUTOR_UPDATES_MAX;
        if may_replace && self.unacknowledged.back().is_some_and(|last| last.status.state == status.state) {
            self.unacknowledged.pop_back();
        }
        self.seq += 1;
        self.was_ready |= status.ready;
        self.status = status.clone();
        let update = StatusUpdate { id: UpdateId { task: self.task().clone(), seq: self.seq }, status };
        self.unacknowledged.push_back(update.clone());
        update
    }

    /// Removes the update `seq` and all earlier ones from the queue.
    pub fn acknowledge(&mut self, seq: u64) {
        self.unacknowledged.retain(|update| update.id.seq > seq);
    }

    pub fn report(&self) -> TaskReport {
        TaskReport {
            task: self.task().clone(),
            status: TaskStatus { executor_update: None, ..self.status.clone() },
        }
    }
}
