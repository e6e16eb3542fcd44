//! Events: what a log entry changed, with everything that readers of the history need later.
//!
//! Controllers do not depend on them. `apply` creates thousands per second, so they share the memory of ids and are
//! encoded only when they are read.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::ReleaseReason;
use crate::domain::{
    AgentConditions, AgentId, AppId, AutoscalePolicy, DeploymentId, InstanceId, JobId, Plan, RolloutPhase,
    RunId, ScaleCause, SpecVersion, TaskId, TaskState, Timestamp,
};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Event {
    ClusterInitialized,
    /// The time of the state was set back to the leader's clock.
    TimeCorrected {
        from: Timestamp,
        to: Timestamp,
    },
    LeaderElected {
        /// Advertised address of its API.
        master: String,
        term: u64,
    },
    Agent(Arc<AgentEvent>),
    App(Arc<AppEvent>),
    Deployment(Arc<DeploymentEvent>),
    Instance(Arc<InstanceEvent>),
    Job(Arc<JobEvent>),
    /// Many agents were lost at once.
    BrakeEngaged,
    BrakeReleased {
        reason: ReleaseReason,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        user: Option<Arc<str>>,
    },
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobEvent {
    pub job: JobId,
    pub change: JobChange,
    /// API user who asked for the change.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub user: Option<Arc<str>>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum JobChange {
    Created,
    Updated,
    Deleted,
    RunStarted {
        run: RunId,
    },
    /// No run started at a scheduled time.
    RunSkipped {
        due: Timestamp,
        reason: String,
    },
    RunEnded {
        run: RunId,
        /// Why it failed; `None` if it succeeded.
        failure: Option<String>,
    },
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AgentEvent {
    pub agent: AgentId,
    pub host: String,
    pub change: AgentChange,
    /// API user who asked for the change.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub user: Option<Arc<str>>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum AgentChange {
    /// Registered for the first time.
    Joined,
    /// Registered again, for example after a restart.
    Registered,
    Unreachable,
    HeldPortsChanged,
    ConditionsChanged(AgentConditions),
    /// A drain started or got another deadline.
    Draining {
        deadline: Option<Timestamp>,
    },
    Activated,
    /// A user removed the agent because it is permanently gone.
    Removed,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AppEvent {
    pub app: AppId,
    pub change: AppEventKind,
    /// Version of the app after the change, or the version in which it was removed.
    #[serde(default)]
    pub version: SpecVersion,
    /// API user who asked for the change.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub user: Option<Arc<str>>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub origin: Option<Arc<Origin>>,
    /// Why the previous version failed, if this one is an automatic rollback.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failure: Option<Arc<str>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum AppEventKind {
    Created,
    Updated,
    Scaled { from: u32, to: u32 },
    Restarted,
    Removed,
    DelayReset,
    Autoscaled { from: u32, to: u32, cause: ScaleCause },
    AutoscalingChanged(Option<AutoscalePolicy>),
}

/// The API request that led to a change.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Origin {
    /// `None` if the API requires no credentials.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub user: Option<Arc<str>>,
    pub client_ip: String,
    /// Path of a request that created or updated a single app, or created, updated or deleted a pod. Marathon reports only these.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub app_uri: Option<String>,
    /// See [`DeploymentRow::is_polled`](super::DeploymentRow::is_polled).
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_polled: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeploymentEvent {
    pub deployment: DeploymentId,
    pub version: SpecVersion,
    pub change: DeploymentChange,
    /// Apps of the step, or of the whole deployment.
    pub apps: Vec<AppId>,
    /// API user who asked for the change.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub user: Option<Arc<str>>,
    #[serde(skip)]
    pub plan: LivePlan,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum DeploymentChange {
    /// The deployment started, and so did its first step if the plan has any.
    Started,
    /// The step at this position finished. The next step, if any, began.
    StepFinished(u32),
    Finished,
    Cancelled,
    /// The deployment failed and is being rolled back.
    Failed {
        reason: String,
    },
    /// An upgrade entered another phase.
    PhaseBegan(RolloutPhase),
    /// A user paused the upgrades of the deployment.
    Paused,
    Resumed,
}

/// The whole plan, for Marathon's events. It is not stored, because only live streams contain those events.
#[derive(Clone, Debug, Default)]
pub struct LivePlan(pub Arc<Plan>);

impl PartialEq for LivePlan {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for LivePlan {}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct InstanceEvent {
    pub instance: InstanceId,
    pub app: AppId,
    pub version: SpecVersion,
    pub change: InstanceChange,
    /// The latest task; `None` if the instance was never placed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub task: Option<TaskLocation>,
    /// API user who asked for the change.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub user: Option<Arc<str>>,
}

/// Where a task runs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TaskLocation {
    pub id: TaskId,
    pub agent: AgentId,
    pub host: String,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub ports: Vec<u16>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub ip_addresses: Vec<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum InstanceChange {
    Created,
    /// Placed on an agent.
    Launched,
    /// The agent reported another state. A requested stop is reported as `Stopping` instead of `TaskState::Killing`.
    State {
        state: TaskState,
        message: String,
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        out_of_memory: bool,
        /// The task ended before it ran.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        not_started: bool,
    },
    /// A health check failed.
    CheckFailed {
        /// Index of the check in the app definition.
        check: u32,
        cause: String,
    },
    Healthy,
    Unhealthy {
        cause: String,
    },
    /// Its task was asked to stop. The agent stops it after this event, or after a drain.
    Stopping {
        reason: String,
    },
    /// Follows `Stopping`, whose reason names no app, since readers with another scope see it.
    StoppedFor {
        app: AppId,
    },
    /// Its task was asked to stop because it fails its health checks.
    StoppingUnhealthy {
        reason: String,
    },
    /// No proxy sends it requests any more, so the agent stops its task now.
    Drained,
    /// Its drain was cancelled because it is needed again.
    ReturnedToService,
    Relocating {
        reason: String,
    },
    RelocationCancelled,
    /// Its agent is unreachable.
    Unreachable,
    /// Its agent is reachable again.
    Reachable,
    /// Unreachable for so long that it is replaced.
    Inactive,
    /// It counts towards its app's instances again, because its agent returned.
    Restored,
    GoalChanged,
    Removed,
}

impl Event {
    /// Whether the event reports a change by a user, a deployment or a problem. Snapshots include such events. Routine
    /// instance events are kept separately, so that they do not displace notable ones.
    pub fn is_notable(&self) -> bool {
        match self {
            Self::Instance(event) => event.change.is_problem(),
            Self::Agent(event) => event.change != AgentChange::HeldPortsChanged,
            Self::Job(event) => !matches!(
                event.change,
                JobChange::RunStarted { .. } | JobChange::RunEnded { failure: None, .. }
            ),
            _ => true,
        }
    }
}

impl InstanceChange {
    /// Whether it reports the end of a task that has run.
    pub(super) fn ends_run(&self) -> bool {
        matches!(self, Self::State { state, not_started: false, .. } if state.is_terminal())
    }

    /// Whether it reports that an instance does not work.
    pub fn is_problem(&self) -> bool {
        match self {
            Self::State { state, .. } => {
                state.is_terminal() && !matches!(state, TaskState::Finished | TaskState::Killed)
            }
            Self::Unhealthy { .. } | Self::StoppingUnhealthy { .. } | Self::Unreachable => true,
            _ => false,
        }
    }
}
