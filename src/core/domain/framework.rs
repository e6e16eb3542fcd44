//! Frameworks: other schedulers, which get offers and launch tasks as they do with Mesos.
//!
//! Fields named `encoded` hold one of Mesos' protobuf messages as it was received. Only `api` and the agent read them.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::TaskLaunch;
use super::{AppVersion, FileContent, Resources, Scope, TaskId, TaskState, Timestamp};

/// Largest encoded definition of a task, an executor or a framework, and largest status update of an executor.
pub const ENCODED_BYTES_MAX: usize = 64 * 1024;

/// Largest message between a framework and one of its executors.
pub const MESSAGE_BYTES_MAX: usize = 1024 * 1024;

/// Longest id of a framework, a task or an executor. Source: Mesos.
const ID_BYTES_MAX: usize = 255;

/// What a framework says about itself when it subscribes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FrameworkInfo {
    pub name: String,
    /// The user of tasks that name none. Empty means the agent's user.
    pub user: String,
    pub roles: BTreeSet<String>,
    /// How long its tasks keep running without a subscription. The leader may allow longer.
    pub failover_timeout: Duration,
    /// Has no effect: tasks always survive a restart of their agent.
    pub checkpoint: bool,
    pub abilities: Abilities,
    /// The user or token that has subscribed. If the API requires no credentials, what the framework claims.
    pub principal: Option<String>,
    pub hostname: Option<String>,
    pub webui_url: Option<String>,
    pub encoded: FileContent,
}

/// Those capabilities of a framework that change what it gets.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Abilities {
    pub partition_aware: bool,
    pub multi_role: bool,
    pub task_killing_state: bool,
    pub gpu_resources: bool,
    pub reservation_refinement: bool,
}

impl Abilities {
    /// Mesos' names.
    pub fn names(self) -> impl Iterator<Item = &'static str> {
        let all = [
            (self.gpu_resources, "GPU_RESOURCES"),
            (self.multi_role, "MULTI_ROLE"),
            (self.partition_aware, "PARTITION_AWARE"),
            (self.reservation_refinement, "RESERVATION_REFINEMENT"),
            (self.task_killing_state, "TASK_KILLING_STATE"),
        ];
        all.into_iter().filter_map(|(has, name)| has.then_some(name))
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TaskDefinition {
    /// Unique among the listed tasks of one framework.
    pub id: String,
    pub name: String,
    /// The custom executor that runs it. `None` if the agent does.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub executor_id: Option<String>,
    pub resources: Resources,
    /// Host ports, in the order of the ports of the definition. `resources` has all of them.
    pub ports: Vec<u16>,
    /// Has no command if an executor runs the task. Tasks of one launch share it if they can.
    #[serde(serialize_with = "super::sparse_spec::serialize")]
    pub version: Arc<AppVersion>,
    /// The task fails if it has not ended this long after its launch.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub completion_time_max: Option<Duration>,
    pub encoded: FileContent,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExecutorDefinition {
    /// Unique for one framework on one agent.
    pub id: String,
    /// Without those of its tasks.
    pub resources: Resources,
    /// As [`TaskDefinition::ports`].
    pub ports: Vec<u16>,
    #[serde(serialize_with = "super::sparse_spec::serialize")]
    pub version: AppVersion,
    pub encoded: FileContent,
}

/// The part of a [`super::TaskLaunch`] for a custom executor, or for one of its tasks.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ExecutorLaunch {
    Executor {
        framework_id: String,
        executor_id: String,
        framework_info: FileContent,
        executor_info: FileContent,
    },
    /// The agent starts nothing, and passes the task to `executor`.
    Task { executor: TaskId, task_id: String, task_info: FileContent },
}

/// A status update that a custom executor has sent.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExecutorUpdate {
    /// Counts from 1 for each task.
    pub number: u64,
    /// Encoded.
    pub status: FileContent,
}

/// The state of a task as its framework is told.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum FrameworkTaskState {
    Staging,
    Starting,
    Running,
    Killing,
    Unreachable,
    Unknown,
    Finished,
    Failed,
    Killed,
    Error,
    Dropped,
    Gone,
    GoneByOperator,
    Lost,
}

impl FrameworkTaskState {
    pub fn is_terminal(self) -> bool {
        self >= Self::Finished
    }

    /// Replaces the states that a framework with these abilities does not know.
    #[must_use]
    pub fn for_framework(self, abilities: &Abilities) -> Self {
        match self {
            Self::Dropped | Self::Unreachable | Self::Gone | Self::GoneByOperator | Self::Unknown
                if !abilities.partition_aware =>
            {
                Self::Lost
            }
            Self::Killing if !abilities.task_killing_state => Self::Running,
            state => state,
        }
    }

    pub fn as_str(self) -> &'static str {
        match self {
            Self::Staging => "TASK_STAGING",
            Self::Starting => "TASK_STARTING",
            Self::Running => "TASK_RUNNING",
            Self::Killing => "TASK_KILLING",
            Self::Unreachable => "TASK_UNREACHABLE",
            Self::Unknown => "TASK_UNKNOWN",
            Self::Finished => "TASK_FINISHED",
            Self::Failed => "TASK_FAILED",
            Self::Killed => "TASK_KILLED",
            Self::Error => "TASK_ERROR",
            Self::Dropped => "TASK_DROPPED",
            Self::Gone => "TASK_GONE",
            Self::GoneByOperator => "TASK_GONE_BY_OPERATOR",
            Self::Lost => "TASK_LOST",
        }
    }
}

impl From<TaskState> for FrameworkTaskState {
    fn from(state: TaskState) -> Self {
        match state {
            TaskState::Staging => Self::Staging,
            TaskState::Starting => Self::Starting,
            TaskState::Running => Self::Running,
            TaskState::Killing => Self::Killing,
            TaskState::Finished => Self::Finished,
            TaskState::Failed => Self::Failed,
            TaskState::Killed => Self::Killed,
            TaskState::Error => Self::Error,
            TaskState::Dropped => Self::Dropped,
            // The agent is there, and knows that the task is not.
            TaskState::Lost => Self::Gone,
            // Recorded when its agent is removed.
            TaskState::Gone => Self::GoneByOperator,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum UpdateReason {
    AgentDisconnected,
    AgentDraining,
    AgentRemoved,
    AgentRemovedByOperator,
    AgentReregistered,
    ContainerLaunchFailed,
    ContainerLimitationMemory,
    ExecutorTerminated,
    FrameworkRemoved,
    InvalidOffers,
    MaxCompletionTimeReached,
    Reconciliation,
    TaskGroupInvalid,
    TaskHealthCheckStatusUpdated,
    TaskInvalid,
    TaskUnauthorized,
}

impl UpdateReason {
    /// Mesos' name.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::AgentDisconnected => "REASON_AGENT_DISCONNECTED",
            Self::AgentDraining => "REASON_AGENT_DRAINING",
            Self::AgentRemoved => "REASON_AGENT_REMOVED",
            Self::AgentRemovedByOperator => "REASON_AGENT_REMOVED_BY_OPERATOR",
            Self::AgentReregistered => "REASON_AGENT_REREGISTERED",
            Self::ContainerLaunchFailed => "REASON_CONTAINER_LAUNCH_FAILED",
            Self::ContainerLimitationMemory => "REASON_CONTAINER_LIMITATION_MEMORY",
            Self::ExecutorTerminated => "REASON_EXECUTOR_TERMINATED",
            Self::FrameworkRemoved => "REASON_FRAMEWORK_REMOVED",
            Self::InvalidOffers => "REASON_INVALID_OFFERS",
            Self::MaxCompletionTimeReached => "REASON_MAX_COMPLETION_TIME_REACHED",
            Self::Reconciliation => "REASON_RECONCILIATION",
            Self::TaskGroupInvalid => "REASON_TASK_GROUP_INVALID",
            Self::TaskHealthCheckStatusUpdated => "REASON_TASK_HEALTH_CHECK_STATUS_UPDATED",
            Self::TaskInvalid => "REASON_TASK_INVALID",
            Self::TaskUnauthorized => "REASON_TASK_UNAUTHORIZED",
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum UpdateSource {
    Master,
    Agent,
    /// A custom executor, or the agent in place of Mesos' command executor.
    Executor,
}

/// A status update for a framework.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TaskUpdate {
    /// Counts from 1 for each task. 0 if the update needs no acknowledgement.
    pub number: u64,
    pub state: FrameworkTaskState,
    pub source: UpdateSource,
    pub at: Timestamp,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub message: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<UpdateReason>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub healthy: Option<bool>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub ip_addresses: Vec<String>,
    /// What a custom executor has sent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub encoded: Option<FileContent>,
}

impl TaskUpdate {
    pub fn of_master(
        state: FrameworkTaskState,
        reason: Option<UpdateReason>,
        message: impl Into<String>,
        at: Timestamp,
    ) -> Self {
        let (source, message) = (UpdateSource::Master, message.into());
        Self {
            number: 0,
            state,
            source,
            at,
            message,
            reason,
            healthy: None,
            ip_addresses: Vec::new(),
            encoded: None,
        }
    }
}

/// Why `id` is not valid for a framework, a task or an executor. Source: Mesos.
pub fn id_error(id: &str) -> Option<String> {
    if id.is_empty() {
        return Some("ID must not be empty".to_owned());
    }
    if id.len() > ID_BYTES_MAX {
        return Some(format!("ID must not be greater than {ID_BYTES_MAX} characters"));
    }
    if matches!(id, "." | "..") {
        return Some(format!("'{id}' is disallowed"));
    }
    let is_invalid = |it: char| it.is_control() || matches!(it, '/' | '\\');
    id.contains(is_invalid).then(|| format!("'{}' contains invalid characters", id.escape_default()))
}

impl Scope {
    /// The path of the scope, as the name of a role: `shop/eu` for `/shop/eu`.
    pub fn role(&self) -> &str {
        self.as_str().trim_start_matches('/')
    }

    /// Whether a framework with a token of this scope may have `role`: the scope's own role, or one below it. Its tasks
    /// then count for the same quotas as the apps of the scope.
    pub fn covers_role(&self, role: &str) -> bool {
        role.strip_prefix(self.role()).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
    }
}

impl TaskLaunch {
    /// The ids that an executor names in its calls: that of its framework, and its own.
    pub fn executor_ids(&self) -> Option<(&str, &str)> {
        match self.executor.as_deref()? {
            ExecutorLaunch::Executor { framework_id, executor_id, .. } => Some((framework_id, executor_id)),
            ExecutorLaunch::Task { .. } => None,
        }
    }

    /// If an executor runs this task: that executor, and the framework's id of the task.
    pub fn in_executor(&self) -> Option<(&TaskId, &str)> {
        match self.executor.as_deref()? {
            ExecutorLaunch::Executor { .. } => None,
            ExecutorLaunch::Task { executor, task_id, .. } => Some((executor, task_id)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn validates_ids() {
        assert_eq!(id_error("task 0.ä"), None);
        for id in ["", ".", "..", "a/b", "a\\b", "a\n", &"a".repeat(256)] {
            assert!(id_error(id).is_some(), "{id}");
        }
    }

    #[test]
    fn scope_covers_only_its_own_roles() {
        let scope = Scope::parse("/shop/eu").unwrap();
        let roles = ["shop/eu", "shop/eu/batch", "shop", "shop/europe", "*"];
        assert_eq!(roles.map(|role| scope.covers_role(role)), [true, true, false, false, false]);
    }
}
