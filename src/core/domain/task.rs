//! States of tasks. A task is one attempt to run an instance.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::{ReadinessResult, TaskId, Timestamp};

/// Time that a task without health checks must run before it is ready: the default of `minReadySeconds`.
pub const MIN_READY: Duration = Duration::from_secs(5);

/// Default time between SIGTERM and SIGKILL, as in Marathon.
pub const KILL_GRACE: Duration = Duration::from_secs(3);

/// The state that the agent reported last. A task only moves forward in the order of the variants.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum TaskState {
    /// Placed on an agent, which may be preparing it.
    Staging,
    Starting,
    Running,
    /// Still running after a stop request.
    Killing,
    /// Exited with code 0.
    Finished,
    /// Could not be started, exited with another code or by a signal, or ran out of memory.
    Failed,
    /// Ended after a stop request.
    Killed,
    /// A state of Mesos that agents do not report.
    Error,
    /// Disappeared from its agent, or ended by a reboot of the host.
    Lost,
    /// A state of Mesos that agents do not report.
    Gone,
    /// Was not started, through no fault of its app, for example because another program uses its host port. Does not
    /// increase the app's backoff.
    Dropped,
}

impl TaskState {
    pub const ALL: [Self; 11] = [
        Self::Staging,
        Self::Starting,
        Self::Running,
        Self::Killing,
        Self::Finished,
        Self::Failed,
        Self::Killed,
        Self::Error,
        Self::Lost,
        Self::Gone,
        Self::Dropped,
    ];

    pub fn is_terminal(self) -> bool {
        self > Self::Killing
    }

    /// Whether a task may change from state `from` to this one.
    pub fn may_follow(self, from: Self) -> bool {
        !from.is_terminal() && self > from
    }

    /// Mesos' name of the state.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Staging => "TASK_STAGING",
            Self::Starting => "TASK_STARTING",
            Self::Running => "TASK_RUNNING",
            Self::Killing => "TASK_KILLING",
            Self::Finished => "TASK_FINISHED",
            Self::Failed => "TASK_FAILED",
            Self::Killed => "TASK_KILLED",
            Self::Error => "TASK_ERROR",
            Self::Lost => "TASK_LOST",
            Self::Gone => "TASK_GONE",
            Self::Dropped => "TASK_DROPPED",
        }
    }

    /// Whether ending in this state increases the app's backoff.
    pub fn delays_launch(self) -> bool {
        matches!(self, Self::Finished | Self::Failed | Self::Error | Self::Gone | Self::Lost)
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TaskStatus {
    pub state: TaskState,
    /// Time of the change by the agent's clock.
    pub at: Timestamp,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub message: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub exit: Option<Exit>,
    /// One result per health check that has run.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub health: Vec<HealthResult>,
    /// Set if the app has a readiness check.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub readiness: Option<Box<ReadinessResult>>,
    /// Addresses of the task's own network, if it has one.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub ip_addresses: Vec<String>,
    /// Whether the task can receive traffic: all of its health checks pass, and its readiness check passed once.
    /// Without checks, it has run for some time and accepts connections. Only running tasks are ready.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub ready: bool,
    /// Set if a custom executor has sent this status.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub executor_update: Option<Box<super::ExecutorUpdate>>,
    /// Of a task with a [`DataTrial`], once it has ended or reached its deadline. Without it, the data may have changed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub data_verdict: Option<DataVerdict>,
}

/// Asks the agent whether a writer with a new image changes a file of its data. Needs [`super::Level::V0_5`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DataTrial {
    /// If the task has never been ready by then, or has failed its checks too often, the agent pauses it and compares.
    /// With `None`, it compares only at the end of the task.
    pub deadline: Option<std::time::Duration>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum DataVerdict {
    /// The task has ended without creating, changing or deleting a file.
    Unchanged,
    /// It had changed none at its deadline, and the agent has killed it while it was paused.
    Withdrawn,
    /// It has changed one, or the agent cannot tell. After its deadline, it runs on.
    Changed,
}

impl TaskStatus {
    pub fn new(state: TaskState, at: Timestamp, message: impl Into<String>) -> Self {
        Self {
            state,
            at,
            message: message.into(),
            exit: None,
            health: Vec::new(),
            readiness: None,
            ip_addresses: Vec::new(),
            ready: false,
            executor_update: None,
            data_verdict: None,
        }
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Exit {
    pub code: Option<i32>,
    pub signal: Option<i32>,
    /// Whether the kernel killed the task because it exceeded its memory limit.
    pub out_of_memory: bool,
}

/// Result of one health check.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct HealthResult {
    /// Index of the check in the app definition.
    pub check: u32,
    /// Whether the latest check succeeded.
    pub alive: bool,
    pub consecutive_failures: u32,
    /// Whether the check failed too often. The leader then replaces the task; the agent does not stop it.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub must_replace: bool,
    pub first_success: Option<Timestamp>,
    pub last_success: Option<Timestamp>,
    pub last_failure: Option<Timestamp>,
    pub last_failure_cause: Option<String>,
}

/// Identifies a status update, so that it can be acknowledged.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct UpdateId {
    pub task: TaskId,
    /// Counts from 1 for each task.
    pub seq: u64,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn allows_only_forward_task_state_transitions() {
        for from in TaskState::ALL {
            assert!(!from.may_follow(from));
            for to in TaskState::ALL {
                if from.is_terminal() {
                    assert!(!to.may_follow(from), "{to:?} after {from:?}");
                }
                assert!(!(to.may_follow(from) && from.may_follow(to)));
            }
        }
        assert!(TaskState::Failed.may_follow(TaskState::Staging));
        assert!(!TaskState::Starting.may_follow(TaskState::Running));
    }
}
