//! The stream of one framework: which events it gets next.
//!
//! Status updates and answers to reconciliations are not queued. They are read from the state when the stream takes more,
//! so any number of them needs no more memory than their ids.

use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use tokio::sync::Notify;

use super::{FrameworkEvent, UpdateEvent};
use platformd_core::domain::framework::{
    FrameworkTaskState, MESSAGE_BYTES_MAX, TaskUpdate, UpdateReason, UpdateSource,
};
use platformd_core::domain::{AgentId, InstanceId, Timestamp};
use platformd_core::state::frameworks::{FrameworkRow, FrameworkTask};
use platformd_core::state::{AgentAvailability, ClusterState};

/// Source: Mesos.
pub const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(15);

/// A stream is closed if it takes nothing for this long, or has this many events waiting.
const STALL_MAX: Duration = Duration::from_secs(30);
const QUEUE_MAX: usize = 10_000;

/// Further messages of executors are dropped.
const QUEUED_MESSAGE_BYTES_MAX: usize = 32 * MESSAGE_BYTES_MAX;

/// Maximum number of tasks that the framework has asked about, and that are not answered yet.
const QUESTIONS_MAX: usize = 200_000;

/// Maximum number of events of each kind that the stream takes at once.
const BATCH_MAX: usize = 64;

/// The first and the longest pause before an update is sent again. Source: Mesos.
const RESEND_PAUSE: Duration = Duration::from_secs(10);
const RESEND_PAUSE_MAX: Duration = Duration::from_secs(600);

/// What a subscription shares with the reader of its stream.
#[derive(Debug, Default)]
pub(super) struct StreamHandle {
    pub(super) id: String,
    /// Notified when there are events, and when the subscription ends.
    pub(super) wake: Notify,
    /// Why the subscription has ended, if the framework is to be told.
    pub(super) error: OnceLock<&'static str>,
}

pub(super) struct Subscription {
    pub(super) stream: Arc<StreamHandle>,
    /// Its stream then ends without an error.
    pub(super) is_tearing_down: bool,
    queue: VecDeque<FrameworkEvent>,
    message_bytes: usize,
    /// Since when the stream has not taken what there is.
    waiting_since: Option<Timestamp>,
    heartbeat_at: Timestamp,
    /// Tasks that may have an update to send.
    due: BTreeSet<InstanceId>,
    deliveries: HashMap<InstanceId, Delivery>,
    resends: BTreeSet<(Timestamp, InstanceId)>,
    questions: BTreeMap<String, Option<AgentId>>,
    /// Where the answers to a question about all tasks continue.
    reconciled_until: Option<InstanceId>,
}

#[derive(Clone, Copy, Default)]
struct Delivery {
    /// The number of the latest acknowledged update. The state learns of it later.
    acknowledged: u64,
    /// The number of the update that is out, and when it is sent again.
    sent: Option<(u64, Timestamp)>,
    repetitions: u32,
}

impl Delivery {
    fn next_update<'a>(&self, task: &'a FrameworkTask) -> Option<&'a Arc<TaskUpdate>> {
        task.unacknowledged.iter().find(|update| update.number > self.acknowledged)
    }
}

impl Drop for Subscription {
    fn drop(&mut self) {
        self.stream.wake.notify_one();
    }
}

impl Subscription {
    /// Begins with a heartbeat, and with the updates that are not acknowledged.
    pub(super) fn new(
        stream: Arc<StreamHandle>,
        state: &ClusterState,
        row: &FrameworkRow,
        now: Timestamp,
    ) -> Self {
        let due = state.framework_tasks(row).filter(|task| !task.unacknowledged.is_empty());
        Self {
            stream,
            is_tearing_down: false,
            queue: VecDeque::from([FrameworkEvent::Heartbeat]),
            message_bytes: 0,
            waiting_since: Some(now),
            heartbeat_at: now.plus(HEARTBEAT_INTERVAL),
            due: due.map(|task| task.instance.clone()).collect(),
            deliveries: HashMap::new(),
            resends: BTreeSet::new(),
            questions: BTreeMap::new(),
            reconciled_until: None,
        }
    }

    fn wake(&mut self, now: Timestamp) {
        if self.waiting_since.is_none() {
            self.waiting_since = Some(now);
            self.stream.wake.notify_one();
        }
    }

    pub(super) fn send(&mut self, event: FrameworkEvent, now: Timestamp) {
        let bytes = message_bytes(&event);
        if self.queue.len() < QUEUE_MAX && self.message_bytes + bytes <= QUEUED_MESSAGE_BYTES_MAX {
            self.message_bytes += bytes;
            self.queue.push_back(event);
            self.wake(now);
        }
    }

    /// Whether the stream has to be closed. If its queue is full, it has missed events.
    pub(super) fn is_stalled(&self, now: Timestamp) -> bool {
        self.is_full() || self.waiting_since.is_some_and(|since| since.plus(STALL_MAX) <= now)
    }

    pub(super) fn is_full(&self) -> bool {
        self.queue.len() >= QUEUE_MAX
    }

    /// Sends the heartbeat and repeats the updates that are due. Returns when to call it again.
    pub(super) fn check_times(&mut self, now: Timestamp) -> Timestamp {
        if self.heartbeat_at <= now {
            self.heartbeat_at = now.plus(HEARTBEAT_INTERVAL);
            self.send(FrameworkEvent::Heartbeat, now);
        }
        while self.resends.first().is_some_and(|(at, _)| *at <= now) {
            let Some((_, task)) = self.resends.pop_first() else { break };
            if let Some(delivery) = self.deliveries.get_mut(&task) {
                (delivery.sent, delivery.repetitions) = (None, delivery.repetitions.saturating_add(1));
            }
            self.due.insert(task);
            self.wake(now);
        }
        let resend_at = self.resends.first().map(|(at, _)| *at);
        let stalled_at = self.waiting_since.map(|since| since.plus(STALL_MAX));
        // An update that is sent from now on is not due earlier.
        let latest = self.heartbeat_at.min(now.plus(RESEND_PAUSE));
        resend_at.into_iter().chain(stalled_at).fold(latest, Timestamp::min)
    }

    /// `task` is `None` if its row was removed.
    pub(super) fn on_task_changed(&mut self, id: &InstanceId, task: Option<&FrameworkTask>, now: Timestamp) {
        if task.is_some_and(|task| !task.unacknowledged.is_empty()) {
            self.due.insert(id.clone());
            self.wake(now);
        } else if let Some(Delivery { sent: Some((_, resend_at)), .. }) = self.deliveries.remove(id) {
            self.resends.remove(&(resend_at, id.clone()));
        }
    }

    fn delivery(&self, task: &FrameworkTask) -> Delivery {
        self.deliveries.get(&task.instance).copied().unwrap_or_default()
    }

    pub(super) fn has_acknowledged_end(&self, task: &FrameworkTask) -> bool {
        task.is_over() && self.delivery(task).next_update(task).is_none()
    }

    /// Returns the number of the update, unless `uuid` names another one than the next.
    pub(super) fn acknowledge(
        &mut self,
        task: &FrameworkTask,
        uuid: [u8; 16],
        now: Timestamp,
    ) -> Option<u64> {
        let before = self.delivery(task);
        let numbers = [before.sent.map(|(number, _)| number), before.next_update(task).map(|it| it.number)];
        let number = numbers.into_iter().flatten().find(|number| task.update_uuid(*number) == uuid)?;
        if let Some((_, resend_at)) = before.sent {
            self.resends.remove(&(resend_at, task.instance.clone()));
        }
        let delivery = Delivery { acknowledged: number, ..Delivery::default() };
        self.deliveries.insert(task.instance.clone(), delivery);
        if delivery.next_update(task).is_some() {
            self.due.insert(task.instance.clone());
            self.wake(now);
        }
        Some(number)
    }

    /// Returns `false` if there are too many questions.
    pub(super) fn reconcile(
        &mut self,
        row: &FrameworkRow,
        tasks: Vec<(String, Option<AgentId>)>,
        now: Timestamp,
    ) -> bool {
        if self.questions.len() + tasks.len() > QUESTIONS_MAX {
            return false;
        }
        if tasks.is_empty() {
            self.reconciled_until = Some(InstanceId::prefix(&row.owner));
        }
        self.questions.extend(tasks);
        self.wake(now);
        true
    }

    /// The next events. Empty if there are none. `is_launching` tells the tasks whose launch is being recorded.
    pub(super) fn take_events(
        &mut self,
        state: &ClusterState,
        row: &FrameworkRow,
        is_launching: impl Fn(&str) -> bool,
        now: Timestamp,
    ) -> Vec<FrameworkEvent> {
        let mut events: Vec<FrameworkEvent> = self.queue.drain(..self.queue.len().min(BATCH_MAX)).collect();
        self.message_bytes -= events.iter().map(message_bytes).sum::<usize>();
        let mut updates = Vec::new();
        while updates.len() < BATCH_MAX {
            let Some(id) = self.due.pop_first() else { break };
            updates.extend(state.frameworks.tasks.get(&id).and_then(|task| self.deliver(task, now)));
        }
        for _ in 0..BATCH_MAX {
            let Some((id, agent)) = self.questions.pop_first() else { break };
            updates.push(match state.frameworks.task(&row.owner, &id) {
                Some(task) => self.answer(task, now),
                None if is_launching(&id) => answer_without_task(id, agent, FrameworkTaskState::Staging, now),
                None => answer_for_unknown(state, id, agent, now),
            });
        }
        if let Some(start) = self.reconciled_until.take() {
            let tasks = state.frameworks.tasks.range_from(&start).map(|(_, task)| task);
            let mut tasks = tasks.take_while(|task| task.owner == row.owner).filter(|task| !task.is_over());
            updates.extend(tasks.by_ref().take(BATCH_MAX).map(|task| self.answer(task, now)));
            self.reconciled_until = tasks.next().map(|task| task.instance.clone());
        }
        events.extend(updates.into_iter().map(|event| event.for_framework(row)));
        // The reader asks again after it has sent these.
        self.waiting_since = (!events.is_empty()).then_some(now);
        events
    }

    fn deliver(&mut self, task: &FrameworkTask, now: Timestamp) -> Option<UpdateEvent> {
        let delivery = self.delivery(task);
        let update = delivery.next_update(task).filter(|_| delivery.sent.is_none())?;
        let resend_at = now.plus(RESEND_PAUSE_MAX.min(RESEND_PAUSE * (1 << delivery.repetitions.min(8))));
        let sent = Some((update.number, resend_at));
        self.deliveries.insert(task.instance.clone(), Delivery { sent, ..delivery });
        self.resends.insert((resend_at, task.instance.clone()));
        Some(event_of(task, Some(task.update_uuid(update.number)), TaskUpdate::clone(update)))
    }

    /// An answer does not overtake the updates of its task, which may have data.
    fn answer(&self, task: &FrameworkTask, now: Timestamp) -> UpdateEvent {
        let known = self.delivery(task).next_update(task).unwrap_or(&task.latest);
        let update = TaskUpdate {
            source: UpdateSource::Master,
            at: if known.state == FrameworkTaskState::Unreachable { known.at } else { now },
            message: "Reconciliation: Latest task state".to_owned(),
            reason: Some(UpdateReason::Reconciliation),
            encoded: None,
            ..TaskUpdate::clone(known)
        };
        event_of(task, None, update)
    }
}

impl UpdateEvent {
    pub(super) fn for_framework(mut self, row: &FrameworkRow) -> FrameworkEvent {
        self.update.state = self.update.state.for_framework(&row.info.abilities);
        FrameworkEvent::Update(Box::new(self))
    }
}

fn message_bytes(event: &FrameworkEvent) -> usize {
    if let FrameworkEvent::Message { data, .. } = event { data.as_bytes().len() } else { 0 }
}

fn event_of(task: &FrameworkTask, uuid: Option<[u8; 16]>, update: TaskUpdate) -> UpdateEvent {
    let definition = &task.definition;
    let executor = definition.executor_id.as_ref().unwrap_or(&definition.id).clone();
    UpdateEvent {
        task: definition.id.clone(),
        agent: Some(task.agent.clone()),
        executor: Some(executor),
        uuid,
        update,
    }
}

fn answer_for_unknown(
    state: &ClusterState,
    task: String,
    agent: Option<AgentId>,
    now: Timestamp,
) -> UpdateEvent {
    let (answer, at) =
        match agent.as_ref().and_then(|agent| state.agents.get(agent)).map(|row| row.availability) {
            Some(AgentAvailability::Registered) => (FrameworkTaskState::Gone, now),
            Some(AgentAvailability::Unreachable { since }) => (FrameworkTaskState::Unreachable, since),
            None => (FrameworkTaskState::Unknown, now),
        };
    answer_without_task(task, agent, answer, at)
}

fn answer_without_task(
    task: String,
    agent: Option<AgentId>,
    state: FrameworkTaskState,
    at: Timestamp,
) -> UpdateEvent {
    let message =
        if state == FrameworkTaskState::Staging { "Task is being launched" } else { "Task is unknown" };
    let update = TaskUpdate::of_master(
        state,
        Some(UpdateReason::Reconciliation),
        format!("Reconciliation: {message}"),
        at,
    );
    UpdateEvent { task, agent, executor: None, uuid: None, update }
}
