//! Why `apply` refused a command. The API answers with 404 or 409.

use super::kv::KvFailures;
use crate::domain::{AgentId, AppId, DeploymentId, InstanceId, JobId, SpecVersion, TaskId};

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    /// The app changed since the command was planned.
    #[error("app '{app}' is at version {found:?}, not {expected:?}")]
    VersionConflict { app: AppId, expected: Option<SpecVersion>, found: Option<SpecVersion> },
    /// An app or a group changed since the change of a group was planned.
    #[error("groups have changed")]
    GroupsChanged,
    /// Other deployments of the same apps are running and `force` is off.
    #[error("locked by deployments {0:?}")]
    Locked(Vec<DeploymentId>),
    /// Another app took the service port since the command was planned.
    #[error("service port {port} was taken by app '{by}'")]
    ServicePortTaken { port: u16, by: AppId },
    /// Another app took the host and path since the command was planned.
    #[error("host '{0}' was taken by another app")]
    HostTaken(String),
    /// A key or secret whose value the app uses has changed since the command was planned.
    #[error("key '{0}' has changed")]
    KeyChanged(String),
    #[error("the data key has changed")]
    DataKeyChanged,
    #[error("idempotency key was used for another request")]
    IdempotencyKeyReused,
    #[error("deployment {0} not found")]
    UnknownDeployment(DeploymentId),
    #[error("deployment {0} is at another step")]
    StepConflict(DeploymentId),
    #[error("deployment {0} does not replace instances now")]
    NotUpgrading(DeploymentId),
    #[error("the upgrade of app '{0}' is paused")]
    Paused(AppId),
    /// The traffic would move to too few instances.
    #[error("too few instances of app '{0}' are ready")]
    TooFewReady(AppId),
    #[error("app '{0}' not found")]
    UnknownApp(AppId),
    #[error("agent {0} not found")]
    UnknownAgent(AgentId),
    /// The agent registered again after it was seen as unreachable.
    #[error("agent {0} has registered again")]
    AgentReturned(AgentId),
    /// Tasks on the agent have not ended, or instances have persistent volumes there.
    #[error("agent {0} has tasks or volumes")]
    AgentInUse(AgentId),
    #[error("a later run of agent {0} has registered")]
    AgentRunSuperseded(AgentId),
    /// The id belongs to an agent with another identity token.
    #[error("agent id {0} is taken by another agent")]
    AgentIdTaken(AgentId),
    #[error(transparent)]
    Join(super::joins::JoinRefusal),
    /// The instance is not pending, or its next attempt has another number.
    #[error("instance {0} is not pending for this attempt")]
    NotPending(InstanceId),
    /// The agent has too few free resources, is unreachable or draining. The next scheduling cycle tries again.
    #[error("agent {agent} can no longer take instance {instance}")]
    OfferStale { agent: AgentId, instance: InstanceId },
    /// The scheduler decides again.
    #[error("the room for '{0}' was planned on an earlier state")]
    RoomStale(AppId),
    #[error("{0}")]
    QuotaExceeded(Box<super::QuotaExceeded>),
    /// Without the instance, fewer instances would serve than the command allows.
    #[error("instance {0} must keep serving")]
    TooFewServing(InstanceId),
    /// The volume is in use, gone or being purged, or its app has changed.
    #[error("volume {0} has changed")]
    VolumeChanged(InstanceId),
    #[error("task {0} not found")]
    UnknownTask(TaskId),
    #[error("task {task} does not belong to agent {agent}")]
    TaskOfOtherAgent { task: TaskId, agent: AgentId },
    /// Operations on the key/value store that failed, with their positions.
    #[error("key/value operations failed: {0:?}")]
    KvFailed(KvFailures),
    #[error("token '{0}' exists")]
    TokenExists(String),
    /// The job changed since the command was planned.
    #[error("job {0} has changed")]
    JobChanged(JobId),
    #[error(transparent)]
    Framework(super::frameworks::FrameworkRefusal),
    #[error("job {0} not found")]
    UnknownJob(JobId),
    #[error("run {0} not found")]
    UnknownRun(AppId),
    /// The scheduled time was already handled, or dependencies have not finished.
    #[error("no run of job {0} is due")]
    NotDue(JobId),
    #[error("too many runs of job {0} have not ended")]
    TooManyRuns(JobId),
}
