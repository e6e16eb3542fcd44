//! Frameworks, their tasks and their executors.
//!
//! Each task and each executor is an instance with one attempt, so that agents, capacity and quotas treat it like that of
//! an app. The tables here add what only the framework needs: its own ids, and the status updates that it has to
//! acknowledge. Offers are not stored.

mod stored_tasks;

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::{ClusterState, InstanceRow, Table};
use crate::domain::framework::{ExecutorDefinition, FrameworkInfo, TaskDefinition, TaskUpdate, UpdateReason};
use crate::domain::{
    Access, AgentId, AppId, AppVersion, FrameworkId, Incarnation, InstanceId, Resources, TaskId, Timestamp,
};

/// Maximum number of frameworks that are not removed.
pub const FRAMEWORKS_MAX: usize = 1_000;

/// Beyond this many rows, a new framework takes the place of the one that was removed first.
pub const FRAMEWORK_ROWS_MAX: usize = 5_000;

/// Maximum number of unacknowledged updates of one task.
pub const UPDATES_MAX: usize = 16;

/// Number of ended tasks that are kept for each framework.
pub const ENDED_TASKS_MAX: usize = 100;

/// A framework cannot launch tasks while this many of its tasks have ended without an acknowledgement.
pub const UNACKNOWLEDGED_ENDS_MAX: u32 = 10_000;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Frameworks {
    /// Includes those that were removed lately.
    pub rows: Table<FrameworkId, FrameworkRow>,
    /// A row exists while the task is [listed](FrameworkTask::is_listed) or its instance exists.
    pub tasks: Table<InstanceId, FrameworkTask>,
    /// A row exists as long as its instance.
    pub executors: Table<InstanceId, ExecutorRow>,
    /// By owner.
    pub ended: Table<AppId, EndedTasks>,
    /// Number of owners so far.
    pub(super) generations: u64,
    /// The listed tasks by owner and by the framework's id of the task. Derived from `tasks`.
    #[serde(skip)]
    pub(super) by_id: Table<(AppId, Arc<str>), InstanceId>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FrameworkRow {
    pub id: FrameworkId,
    /// Owns its instances. A framework that subscribes after its removal gets a new one, and so starts without tasks.
    pub owner: AppId,
    pub info: Arc<FrameworkInfo>,
    /// Roles that want no offers.
    pub suppressed: BTreeSet<String>,
    /// That of the caller who has subscribed.
    pub access: Access,
    pub subscribed_at: Timestamp,
    /// When its stream broke. Recorded only if it does not subscribe again within seconds.
    pub disconnected_at: Option<Timestamp>,
    pub removed: Option<Removal>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Removal {
    pub at: Timestamp,
    pub cause: RemovalCause,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RemovalCause {
    /// The id stays refused until the row is forgotten.
    Teardown,
    /// The id may subscribe again.
    Timeout,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FrameworkTask {
    pub instance: InstanceId,
    pub framework: FrameworkId,
    pub owner: AppId,
    pub agent: AgentId,
    /// The instance of its custom executor.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub executor: Option<InstanceId>,
    pub definition: Arc<TaskDefinition>,
    pub launched_at: Timestamp,
    /// Staging until there is an update.
    pub latest: Arc<TaskUpdate>,
    /// Oldest first. The framework gets the next one when it has acknowledged the first.
    pub unacknowledged: VecDeque<Arc<TaskUpdate>>,
    /// Of the latest [`crate::domain::ExecutorUpdate`] that was recorded.
    pub executor_update_number: u64,
    /// Why it is being stopped, unless its framework has asked for that.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub stop_reason: Option<UpdateReason>,
    /// Replaces the grace period of the definition.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub kill_grace: Option<Duration>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExecutorRow {
    pub instance: InstanceId,
    pub framework: FrameworkId,
    pub owner: AppId,
    pub agent: AgentId,
    pub definition: Arc<ExecutorDefinition>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EndedTasks {
    pub framework: FrameworkId,
    /// Oldest first.
    pub tasks: VecDeque<Arc<TaskSummary>>,
    /// Number of tasks whose final update is not acknowledged.
    pub unacknowledged: u32,
    /// Oldest first.
    pub executors: VecDeque<Arc<EndedExecutor>>,
    /// Number of executors that have ever ended.
    pub executor_count: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TaskSummary {
    pub id: String,
    pub name: String,
    pub task: TaskId,
    pub agent: AgentId,
    pub executor_id: Option<String>,
    pub role: String,
    pub resources: Resources,
    pub launched_at: Timestamp,
    /// The latest one, without what an executor has added.
    pub update: TaskUpdate,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EndedExecutor {
    pub id: String,
    pub task: TaskId,
    pub agent: AgentId,
    /// As from `waitpid`.
    pub status: Option<i32>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum FrameworkCommand {
    /// Adds a framework, changes it, or records that it is connected again. Refused after a teardown, and for another
    /// principal.
    Subscribe {
        id: FrameworkId,
        info: Arc<FrameworkInfo>,
        suppressed: BTreeSet<String>,
        access: Access,
    },
    /// Adds roles to the suppressed ones, or removes them.
    Suppress {
        id: FrameworkId,
        roles: BTreeSet<String>,
        is_suppressed: bool,
    },
    Disconnect {
        id: FrameworkId,
        since: Timestamp,
    },
    /// Stops all tasks and executors, without updates. A timeout is ignored unless the framework is disconnected.
    Remove {
        id: FrameworkId,
        cause: RemovalCause,
    },
    /// Deletes the row of a removed framework.
    Forget {
        id: FrameworkId,
    },
    /// Launches each task that fits, and refuses the others. A listed task with the same definition is skipped.
    Launch(LaunchFrameworkTasks),
    /// Stops the task that has this id. Ignored if there is none.
    Kill {
        owner: AppId,
        task: String,
        grace: Option<Duration>,
    },
    /// Stops an executor with its tasks.
    Shutdown {
        executor: InstanceId,
    },
    /// Drops the updates of a task up to this number.
    Acknowledge {
        task: InstanceId,
        number: u64,
    },
    /// Declares a task lost for good, and stops it if its agent returns. Ignored if the task is reachable.
    GiveUp {
        task: InstanceId,
    },
    /// Stops a task that has not ended within its time.
    Expire {
        task: InstanceId,
    },
    /// Several of [`Self::Acknowledge`], each with the task and the number.
    AcknowledgeAll(Vec<(InstanceId, u64)>),
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LaunchFrameworkTasks {
    pub framework: FrameworkId,
    pub owner: AppId,
    pub agent: AgentId,
    /// The agent of the offer. After a reboot it is another one.
    pub incarnation: Incarnation,
    #[serde(with = "stored_tasks")]
    pub tasks: Vec<NewTask>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NewTask {
    pub instance: InstanceId,
    pub definition: Arc<TaskDefinition>,
    /// With the instance that the executor gets unless it runs already.
    pub executor: Option<(InstanceId, Arc<ExecutorDefinition>)>,
}

/// The messages are those of Mesos where it has one.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FrameworkRefusal {
    #[error("Framework has been removed")]
    Removed,
    #[error("Changing framework's principal is not allowed.")]
    OtherPrincipal,
    #[error("The cluster has {FRAMEWORKS_MAX} frameworks; tear down those that are not needed")]
    TooMany,
    #[error("{cause}")]
    Task { instance: InstanceId, cause: LaunchRefusal },
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LaunchRefusal {
    #[error("Task has duplicate ID: {0}")]
    DuplicateId(String),
    #[error("ExecutorInfo is not compatible with existing ExecutorInfo with same ExecutorID '{0}'")]
    OtherExecutor(String),
    #[error("Executor '{0}' is terminating")]
    ExecutorStopping(String),
    #[error("the agent was removed")]
    AgentRemoved,
    #[error("the agent is unreachable, or has rebooted")]
    AgentDisconnected,
    #[error("the agent is draining")]
    AgentDraining,
    /// What the task needs with its executor, and what is free for its role.
    #[error("the agent has too few free resources")]
    NoCapacity(Box<(Resources, Resources)>),
    #[error("{0}")]
    Quota(String),
    #[error(
        "{UNACKNOWLEDGED_ENDS_MAX} tasks have ended without an acknowledgement; acknowledge their updates"
    )]
    TooManyUnacknowledged,
}

impl Frameworks {
    /// Whether no framework has ever subscribed.
    pub fn is_unused(&self) -> bool {
        self.generations == 0
    }

    /// Whether there are neither frameworks nor tasks of former ones.
    pub fn is_empty(&self) -> bool {
        self.rows.is_empty() && self.tasks.is_empty() && self.executors.is_empty()
    }

    /// The framework, unless it was removed.
    pub fn active(&self, id: &FrameworkId) -> Option<&FrameworkRow> {
        self.rows.get(id).map(|row| &**row).filter(|row| row.removed.is_none())
    }

    /// The listed task with the id that its framework gave it.
    pub fn task(&self, owner: &AppId, id: &str) -> Option<&FrameworkTask> {
        let instance = self.by_id.get(&(owner.clone(), id.into()))?;
        self.tasks.get(&**instance).map(|task| &**task)
    }

    /// [`Self::task`], but faster if `uuid` is that of one of its updates: ids of instances are in the order of their
    /// launches, so this searches where the latest searches went.
    pub fn task_of_update(&self, owner: &AppId, id: &str, uuid: [u8; 16]) -> Option<&FrameworkTask> {
        let without_number = uuid::Uuid::from_u128(u128::from_be_bytes(uuid) & !u128::from(u16::MAX));
        let next = self.tasks.range_from(&InstanceId::new_id(owner, without_number)).next();
        let is_it =
            |task: &&FrameworkTask| task.owner == *owner && task.definition.id == id && task.is_listed();
        next.map(|(_, task)| &**task).filter(is_it).or_else(|| self.task(owner, id))
    }

    pub(super) fn version_of(&self, instance: &InstanceId) -> Option<&AppVersion> {
        let of_task = self.tasks.get(instance).map(|task| &*task.definition.version);
        of_task.or_else(|| Some(&self.executors.get(instance)?.definition.version))
    }

    pub(super) fn index_of_tasks(&self) -> Table<(AppId, Arc<str>), InstanceId> {
        let listed = self.tasks.values().filter(|task| task.is_listed());
        listed.map(|task| (task.key(), task.instance.clone())).collect()
    }

    pub(super) fn check(&self, state: &ClusterState, broken: &mut Vec<String>) {
        if self.by_id != self.index_of_tasks() {
            broken.push("index of the tasks of frameworks differs from the tasks".to_owned());
        }
        for task in self.tasks.values() {
            let has_instance = state.instances.contains(&task.instance);
            if !has_instance && (!task.is_over() || !task.is_listed()) {
                broken.push(format!("task {} of a framework has no instance", task.instance));
            }
        }
        let orphaned = self.executors.values().filter(|row| !state.instances.contains(&row.instance));
        broken.extend(orphaned.map(|row| format!("executor {} has no instance", row.instance)));
        for (owner, ended) in self.ended.iter() {
            let count = rows_of(&self.tasks, owner).filter(|task| task.is_over() && task.is_listed()).count();
            if usize::try_from(ended.unacknowledged).ok() != Some(count) {
                broken.push(format!(
                    "{owner} counts {} unacknowledged ends, not {count}",
                    ended.unacknowledged
                ));
            }
        }
    }
}

impl FrameworkRow {
    /// Whether a caller with `access` and the name `principal` is the one who has subscribed.
    pub fn belongs_to(&self, access: &Access, principal: Option<&str>) -> bool {
        self.access == *access && self.info.principal.as_deref().is_none_or(|own| Some(own) == principal)
    }
}

impl FrameworkTask {
    /// The id under which agents know it.
    pub fn task_id(&self) -> TaskId {
        TaskId::of(&self.instance, 1)
    }

    /// Its key in [`Frameworks::by_id`].
    pub(super) fn key(&self) -> (AppId, Arc<str>) {
        (self.owner.clone(), self.definition.id.as_str().into())
    }

    pub fn role(&self) -> &str {
        &self.definition.version.spec.role
    }

    pub fn summary(&self) -> TaskSummary {
        TaskSummary {
            id: self.definition.id.clone(),
            name: self.definition.name.clone(),
            task: self.task_id(),
            agent: self.agent.clone(),
            executor_id: self.definition.executor_id.clone(),
            role: self.role().to_owned(),
            resources: self.definition.resources.clone(),
            launched_at: self.launched_at,
            update: TaskUpdate { encoded: None, ..TaskUpdate::clone(&self.latest) },
        }
    }

    pub fn is_over(&self) -> bool {
        self.latest.state.is_terminal()
    }

    /// Whether its framework still has to do with it. Only then is its id taken.
    pub fn is_listed(&self) -> bool {
        !self.is_over() || !self.unacknowledged.is_empty()
    }

    /// What the framework names when it acknowledges the update with this number. The same on every master.
    pub fn update_uuid(&self, number: u64) -> [u8; 16] {
        let instance = self.instance.uuid(&self.owner).unwrap_or_default();
        (instance.as_u128() ^ u128::from(number)).to_be_bytes()
    }
}

impl ExecutorRow {
    /// The id under which agents know it.
    pub fn task_id(&self) -> TaskId {
        TaskId::of(&self.instance, 1)
    }
}

/// The rows of one owner. The id of no other owner starts with its prefix.
pub(super) fn rows_of<'a, V>(
    table: &'a Table<InstanceId, V>,
    owner: &AppId,
) -> impl Iterator<Item = &'a V> + use<'a, V> {
    let start = InstanceId::prefix(owner);
    let rows = table.range_from(&start);
    rows.take_while(move |(id, _)| id.as_str().starts_with(start.as_str())).map(|(_, row)| &**row)
}

impl ClusterState {
    /// The listed tasks, oldest first.
    pub fn framework_tasks<'a>(
        &'a self,
        row: &FrameworkRow,
    ) -> impl Iterator<Item = &'a FrameworkTask> + use<'a> {
        rows_of(&self.frameworks.tasks, &row.owner).filter(|task| task.is_listed())
    }

    pub fn framework_executors<'a>(
        &'a self,
        row: &FrameworkRow,
    ) -> impl Iterator<Item = &'a ExecutorRow> + use<'a> {
        rows_of(&self.frameworks.executors, &row.owner)
    }

    /// The latest [`ENDED_TASKS_MAX`], oldest first. Those that are not acknowledged are also listed.
    pub fn ended_framework_tasks<'a>(
        &'a self,
        row: &FrameworkRow,
    ) -> impl Iterator<Item = &'a TaskSummary> + use<'a> {
        let ended = self.frameworks.ended.get(&row.owner);
        ended.into_iter().flat_map(|ended| &ended.tasks).map(|task| &**task)
    }

    /// The agent of a task or an executor that has ended lately.
    pub fn agent_of_ended_framework_task(&self, id: &TaskId) -> Option<&AgentId> {
        let ended = self.frameworks.ended.get(&id.app()?)?;
        let tasks = ended.tasks.iter().map(|task| (&task.task, &task.agent));
        let mut all = tasks.chain(ended.executors.iter().map(|executor| (&executor.task, &executor.agent)));
        all.find(|(task, _)| *task == id).map(|(_, agent)| agent)
    }

    /// Resources of its live tasks and executors. Visits all of them.
    pub fn framework_usage(&self, row: &FrameworkRow) -> Resources {
        let tasks = self.app_instances(&row.owner).filter_map(InstanceRow::occupying_task);
        tasks.fold(Resources::default(), |sum, task| sum.plus(&task.resources))
    }

    /// The executors of `owner` on an agent. Visits the agent's instances.
    pub fn executors_on<'a>(
        &'a self,
        agent: &'a AgentId,
        owner: &'a AppId,
    ) -> impl Iterator<Item = &'a ExecutorRow> {
        let instances = if self.frameworks.executors.is_empty() { &[] } else { self.by_agent.get(agent) };
        let rows = instances.iter().filter_map(|id| self.frameworks.executors.get(id));
        rows.map(|row| &**row).filter(move |row| row.owner == *owner)
    }
}
