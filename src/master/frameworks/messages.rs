//! What a framework asks for and what it is told, independent of Mesos' encodings.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use crate::service::ServiceError;
use platformd_core::domain::framework::{ExecutorDefinition, TaskDefinition, TaskUpdate, UpdateReason};
use platformd_core::domain::{
    AgentId, AgentInfo, FileContent, FrameworkId, OfferId, Reserved, Resources, Timestamp,
};

#[derive(Clone, Debug)]
pub enum FrameworkCall {
    Accept {
        offers: Vec<OfferId>,
        /// Without tasks, the offers are declined.
        tasks: Vec<TaskRequest>,
        /// Ids of operations that are not supported, each with the message for the framework.
        refused_operations: Vec<(String, String)>,
        /// How long the role does not want to see again what is left.
        refuse_for: Duration,
    },
    /// No roles means all, as for `Suppress`.
    Revive(BTreeSet<String>),
    Suppress(BTreeSet<String>),
    Kill {
        task: String,
        agent: Option<AgentId>,
        grace: Option<Duration>,
    },
    Shutdown {
        executor: String,
        agent: AgentId,
    },
    Acknowledge {
        task: String,
        uuid: [u8; 16],
    },
    /// No tasks means all that are not over.
    Reconcile(Vec<(String, Option<AgentId>)>),
    Message {
        executor: String,
        agent: AgentId,
        data: FileContent,
    },
    Teardown,
    /// Has no effect, but needs a subscription like the others.
    Nothing,
}

/// Of a task, and of its custom executor.
pub type Definitions = (TaskDefinition, Option<Arc<ExecutorDefinition>>);

#[derive(Clone, Debug)]
pub struct TaskRequest {
    pub id: String,
    pub agent: AgentId,
    /// The roles other than `*` that its resources name.
    pub roles: BTreeSet<String>,
    /// The definitions get their role and their owner when the offer is known. An error becomes `TASK_ERROR`.
    pub definitions: Result<Box<Definitions>, (UpdateReason, String)>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FrameworkEvent {
    Heartbeat,
    Offers(Vec<Arc<FrameworkOffer>>),
    Rescind(Vec<OfferId>),
    Update(Box<UpdateEvent>),
    Message {
        agent: AgentId,
        executor: String,
        data: FileContent,
    },
    AgentLost(AgentId),
    /// `status` is as from `waitpid`.
    ExecutorEnded {
        agent: AgentId,
        executor: String,
        status: Option<i32>,
    },
    OperationRefused {
        id: String,
        message: String,
    },
    /// The last event of a stream.
    Error(&'static str),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UpdateEvent {
    pub task: String,
    pub agent: Option<AgentId>,
    pub executor: Option<String>,
    /// Set if the framework must acknowledge the update.
    pub uuid: Option<[u8; 16]>,
    /// Has only states that the framework knows.
    pub update: TaskUpdate,
}

/// What one role of a framework may launch on one agent. It reserves nothing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FrameworkOffer {
    pub id: OfferId,
    pub framework: FrameworkId,
    pub role: String,
    pub agent: Arc<AgentInfo>,
    pub resources: Resources,
    /// The part of `resources` that is reserved for the role.
    pub reserved_part: Reserved,
    /// Ids of the framework's executors on the agent.
    pub executors: Vec<String>,
    pub offered_at: Timestamp,
}

/// The messages are those of Mesos where it has one.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CallError {
    #[error("Framework cannot be found")]
    UnknownFramework,
    #[error("Framework is not subscribed")]
    NotSubscribed,
    #[error("All non-subscribe calls should include the 'Mesos-Stream-Id' header")]
    NoStreamId,
    #[error(
        "The stream ID included in this request didn't match the stream ID currently associated with the framework"
    )]
    OtherStreamId,
    /// A subscription, or a change of it, is not allowed.
    #[error("{0}")]
    Refused(String),
    #[error("Too many calls of this framework are waiting. Nothing was changed; try again")]
    Busy,
    #[error("Master has not finished recovery")]
    NotLeading,
    #[error(transparent)]
    Service(#[from] ServiceError),
}
