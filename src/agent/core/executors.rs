//! Custom executors of frameworks, and the tasks that they run.
//!
//! An executor is started like any task, and then subscribes. Each of its tasks has a record but no process: the agent
//! passes launch and kill to the executor, and reports what the executor says. A task ends with its executor at the latest.

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::AgentCore;
use super::effect::{Effect, Timer};
use super::effect_batch::EffectBatch;
use super::record::TaskRecord;
use super::task::Task;
use platformd_core::domain::{ExecutorLaunch, ExecutorUpdate, FileContent, TaskId, TaskState, TaskStatus};
use platformd_core::mesos::executor::{self, Event, EventType};
use platformd_core::mesos::{self, Encoding, Id, Message};
use platformd_core::protocol::FromAgent;

/// Time from the start of an executor until it must have subscribed. Source: Mesos.
const SUBSCRIPTION_TIMEOUT: Duration = Duration::from_secs(60);

/// Number of updates of a task that are recognized if its executor sends them again.
const RECENT_UPDATES_MAX: usize = 64;

/// What the record of an executor, or of one of its tasks, has in addition.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ExecutorProgress {
    /// Whether the executor has ever subscribed, or whether the task was sent to its executor.
    is_known_to_executor: bool,
    /// Number of updates that the executor has sent for the task.
    update_count: u64,
    /// Their uuids, oldest first.
    recent_updates: VecDeque<FileContent>,
}

impl ExecutorProgress {
    pub(super) fn is_default(&self) -> bool {
        *self == Self::default()
    }
}

/// A valid call of an executor.
#[derive(Debug)]
pub(crate) enum ExecutorCall {
    Subscribe(executor::Subscribe),
    Update(Box<mesos::TaskStatus>),
    Message(Bytes),
    /// Its stream was closed.
    Disconnect,
}

/// The leader has decoded it before.
fn decoded<M: Message + Default>(encoded: &FileContent) -> M {
    Encoding::Protobuf.decode(encoded.as_bytes()).unwrap_or_default()
}

fn send(executor: &TaskId, event: Event, batch: &mut EffectBatch) {
    batch.act(Effect::SendToExecutor { executor: executor.clone(), event: Box::new(event) });
}

/// `None` for the states that an executor must not report.
pub(crate) fn reported_state(state: mesos::TaskState) -> Option<TaskState> {
    match state {
        mesos::TaskState::Staging | mesos::TaskState::Unreachable | mesos::TaskState::Unknown => None,
        mesos::TaskState::GoneByOperator => Some(TaskState::Gone),
        state => TaskState::ALL.into_iter().find(|own| own.as_str() == state.name()),
    }
}

impl Task {
    /// For an executor that has started, or that ran when the agent started.
    pub(super) fn expect_subscription(&self, batch: &mut EffectBatch) {
        if self.record.launch.executor_ids().is_some() && !self.record.progress.is_known_to_executor {
            batch.start_timer(SUBSCRIPTION_TIMEOUT, Timer::CheckSubscription(self.record.task().clone()));
        }
    }

    pub(super) fn check_subscription(&mut self, batch: &mut EffectBatch) {
        if !self.record.progress.is_known_to_executor {
            let seconds = SUBSCRIPTION_TIMEOUT.as_secs();
            let reason =
                format!("it did not subscribe at $MESOS_AGENT_ENDPOINT within {seconds} s; see its output");
            self.request_stop(&reason, batch);
        }
    }

    /// Stops the task through its executor, if it has one; or asks an executor to shut down before it gets a signal.
    /// Returns whether it was either.
    pub(super) fn stop_through_executor(&mut self, reason: &str, batch: &mut EffectBatch) -> bool {
        if self.record.is_ended() {
            return false;
        }
        let id = self.record.task().clone();
        if self.record.launch.in_executor().is_some() {
            self.record.stop.get_or_insert_with(|| reason.to_owned());
            batch.save(&id);
            if self.record.progress.is_known_to_executor {
                self.send_kill(batch);
            } else {
                self.finish_killed(None, batch);
            }
            return true;
        }
        if !self.is_subscribed || self.is_starting || self.record.stop.is_some() {
            return false;
        }
        self.record.stop = Some(reason.to_owned());
        self.set_status(TaskState::Killing, reason, batch);
        send(&id, Event::new(EventType::Shutdown), batch);
        batch.start_timer(self.record.launch.kill_grace, Timer::SignalExecutor(id));
        true
    }

    fn send_kill(&self, batch: &mut EffectBatch) {
        let Some((executor, task_id)) = self.record.launch.in_executor() else { return };
        let nanoseconds = i64::try_from(self.record.launch.kill_grace.as_nanos()).unwrap_or(i64::MAX);
        let kill_policy = Some(mesos::KillPolicy { grace_period: Some(mesos::Nanoseconds { nanoseconds }) });
        let kill = Some(executor::Kill { task_id: Id::new(task_id), kill_policy });
        send(executor, Event { kill, ..Event::new(EventType::Kill) }, batch);
    }

    /// The record says so before the executor can know it, so no task is sent twice.
    fn send_launch(&mut self, batch: &mut EffectBatch) {
        let Some(ExecutorLaunch::Task { executor, task_info, .. }) = self.record.launch.executor.as_deref()
        else {
            return;
        };
        let launch = Some(executor::Launch { task: decoded(task_info) });
        send(executor, Event { launch, ..Event::new(EventType::Launch) }, batch);
        self.record.progress.is_known_to_executor = true;
        batch.save(self.record.task());
    }

    fn record_update(&mut self, status: &mesos::TaskStatus, uuid: FileContent, batch: &mut EffectBatch) {
        let Some(state) = reported_state(status.state) else { return };
        let progress = &mut self.record.progress;
        progress.update_count += 1;
        progress.recent_updates.push_back(uuid);
        if progress.recent_updates.len() > RECENT_UPDATES_MAX {
            progress.recent_updates.pop_front();
        }
        let update = ExecutorUpdate {
            number: progress.update_count,
            status: FileContent::new(&Encoding::Protobuf.encode(status)),
        };
        // The framework gets the state that the executor has sent, even if it goes back.
        let status = TaskStatus::new(state.max(self.record.status.state), batch.now, "");
        batch.send_update(
            self.record.queue_update(TaskStatus { executor_update: Some(Box::new(update)), ..status }),
        );
    }

    /// `executor` is `None` if the agent no longer has it.
    fn end_with_executor(&mut self, executor: Option<&TaskStatus>, batch: &mut EffectBatch) {
        if self.record.stop.is_some() {
            return self.finish_killed(None, batch);
        }
        let state = match executor.map(|status| status.state) {
            None => TaskState::Lost,
            Some(state @ (TaskState::Lost | TaskState::Dropped)) => state,
            Some(_) => TaskState::Failed,
        };
        let cause = executor.map_or("it is not on this agent", |status| status.message.as_str());
        self.finish(state, &format!("Executor terminated: {cause}"), None, batch);
    }
}

impl AgentCore {
    /// Includes ended ones.
    fn tasks_of<'a>(&'a mut self, executor: &'a TaskId) -> impl Iterator<Item = &'a mut Task> {
        let is_own =
            move |record: &TaskRecord| record.launch.in_executor().is_some_and(|(own, _)| own == executor);
        self.tasks.values_mut().filter(move |task| is_own(&task.record))
    }

    /// Passes a new task to its executor, or keeps it until that subscribes.
    pub(super) fn launch_in_executor(&self, task: &mut Task, batch: &mut EffectBatch) {
        batch.save(task.record.task());
        let executor = task.record.launch.in_executor().and_then(|(executor, _)| self.tasks.get(executor));
        match executor {
            Some(executor)
                if executor.record.is_ended() && !executor.record.progress.is_known_to_executor =>
            {
                task.end_with_executor(Some(&executor.record.status), batch);
            }
            Some(executor) if !executor.record.is_ended() && executor.record.stop.is_none() => {
                if executor.is_subscribed {
                    task.send_launch(batch);
                }
            }
            _ => {
                task.finish(
                    TaskState::Dropped,
                    "its executor is terminating, or has terminated",
                    None,
                    batch,
                );
            }
        }
    }

    /// Ends the tasks of those among `executors` that have ended or are missing.
    pub(super) fn end_tasks_of_ended(&mut self, executors: Vec<TaskId>, batch: &mut EffectBatch) {
        for executor in executors {
            let status = self.tasks.get(&executor).map(|task| task.record.status.clone());
            if status.as_ref().is_none_or(|status| status.state.is_terminal()) {
                let live = self.tasks_of(&executor).filter(|task| !task.record.is_ended());
                live.for_each(|task| task.end_with_executor(status.as_ref(), batch));
            }
        }
    }

    /// The executors whose records `batch` has changed.
    pub(super) fn changed_executors(&self, batch: &EffectBatch) -> Vec<TaskId> {
        let is_executor =
            |id: &&TaskId| self.record(id).is_some_and(|record| record.launch.executor_ids().is_some());
        batch.changed().filter(is_executor).cloned().collect()
    }

    /// The executors that live tasks name.
    pub(super) fn executors_in_use(&self) -> Vec<TaskId> {
        let named = self.live_tasks().filter_map(|task| Some(task.record.launch.in_executor()?.0.clone()));
        named.collect::<BTreeSet<_>>().into_iter().collect()
    }

    pub(super) fn send_to_executor(&self, executor: &TaskId, data: &FileContent, batch: &mut EffectBatch) {
        let message = Some(executor::MessageFromScheduler { data: Bytes::copy_from_slice(data.as_bytes()) });
        send(executor, Event { message, ..Event::new(EventType::Message) }, batch);
    }

    pub(super) fn on_executor_call(
        &mut self,
        executor: &TaskId,
        call: ExecutorCall,
        batch: &mut EffectBatch,
    ) {
        match call {
            ExecutorCall::Subscribe(subscribe) => self.on_subscribe(executor, subscribe, batch),
            ExecutorCall::Update(status) => self.on_executor_update(executor, &status, batch),
            ExecutorCall::Message(data) if self.is_registered() => {
                batch.send(FromAgent::ExecutorMessage {
                    executor: executor.clone(),
                    data: FileContent::new(&data),
                });
            }
            ExecutorCall::Message(_) => {}
            ExecutorCall::Disconnect => self.with_task(executor, |task| task.is_subscribed = false),
        }
    }

    fn on_subscribe(&mut self, id: &TaskId, subscribe: executor::Subscribe, batch: &mut EffectBatch) {
        let Some(executor) = self.tasks.get_mut(id) else { return };
        let Some(ExecutorLaunch::Executor { framework_id, framework_info, executor_info, .. }) =
            executor.record.launch.executor.as_deref()
        else {
            return;
        };
        let subscribed = Some(executor::Subscribed {
            executor_info: mesos::ExecutorInfo {
                framework_id: Some(Id::new(framework_id)),
                ..decoded(executor_info)
            },
            framework_info: decoded(framework_info),
            agent_info: mesos::agent_info(&self.info),
            container_id: Some(Id::new(id)),
        });
        send(id, Event { subscribed, ..Event::new(EventType::Subscribed) }, batch);
        executor.is_subscribed = true;
        if !std::mem::replace(&mut executor.record.progress.is_known_to_executor, true) {
            batch.save(id);
        }
        let is_stopping = executor.record.stop.is_some();
        for update in &subscribe.unacknowledged_updates {
            self.on_executor_update(id, &update.status, batch);
        }
        if is_stopping {
            return send(id, Event::new(EventType::Shutdown), batch);
        }
        let received: BTreeSet<&str> =
            subscribe.unacknowledged_tasks.iter().map(|task| task.task_id.value.as_str()).collect();
        for task in self.tasks_of(id).filter(|task| !task.record.is_ended()) {
            let is_listed =
                task.record.launch.in_executor().is_some_and(|(_, task_id)| received.contains(task_id));
            if !task.record.progress.is_known_to_executor {
                task.send_launch(batch);
            } else if !is_listed && task.record.progress.update_count == 0 {
                task.finish(
                    TaskState::Dropped,
                    "the connection to its executor broke during the launch",
                    None,
                    batch,
                );
            } else if task.record.stop.is_some() {
                task.send_kill(batch);
            }
        }
    }

    /// Also acknowledges an update that has no effect, so that the executor does not send it again.
    fn on_executor_update(&mut self, executor: &TaskId, status: &mesos::TaskStatus, batch: &mut EffectBatch) {
        let (task_id, uuid) = (status.task_id.clone(), status.uuid.clone().unwrap_or_default());
        let key = FileContent::new(&uuid);
        let has_id =
            |record: &TaskRecord| record.launch.in_executor().is_some_and(|(_, id)| id == task_id.value);
        // An ended task may have the same id as a new one.
        let named: Vec<&mut Task> = self.tasks_of(executor).filter(|task| has_id(&task.record)).collect();
        if named.iter().all(|task| !task.record.progress.recent_updates.contains(&key)) {
            let is_open =
                |task: &&mut Task| !task.record.is_ended() && task.record.progress.is_known_to_executor;
            if let Some(task) = named.into_iter().find(is_open) {
                task.record_update(status, key, batch);
            }
        }
        let acknowledged = Some(executor::Acknowledged { task_id, uuid });
        send(executor, Event { acknowledged, ..Event::new(EventType::Acknowledged) }, batch);
    }
}
