//! The agents that are connected to the leader, with the time of their last message. Kept in memory only.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use tokio::time::Instant;

use super::ExecutorMessages;
use platformd_core::domain::{AgentId, FileContent, InstanceId, TaskId};

/// Maximum number of changed instances that are stored per agent. Beyond this limit, all its instances are compared.
const CHANGED_MAX: usize = 4_096;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ConnectionStatus {
    Connected {
        last_heard: Instant,
    },
    /// The agent's side closed the connection, so its host is probably up.
    Closed {
        since: Instant,
        last_heard: Instant,
    },
    /// The agent has not connected to this master since the master started.
    Never,
}

/// What [`Sessions`] and the session of an agent share.
#[derive(Clone)]
pub(super) struct SessionEntry {
    /// Sequence number that distinguishes this connection from earlier ones of the same agent.
    pub(super) generation: u64,
    /// See [`Sessions::assigned_until`]. All connections of the agent share it.
    assigned_until: Arc<AtomicU64>,
    status: Arc<SharedStatus>,
    pub(super) changes: Arc<ChangeSignal>,
    /// The session sends them after the assignments that have changed.
    pub(super) for_executors: Arc<ExecutorMessages>,
    /// Notified when the agent opens another connection, or has to.
    pub(super) replaced: Arc<Notify>,
}

impl SessionEntry {
    fn new(generation: u64) -> Self {
        Self {
            generation,
            assigned_until: Arc::default(),
            status: SharedStatus::connected(),
            changes: Arc::default(),
            for_executors: Arc::default(),
            replaced: Arc::default(),
        }
    }

    /// Call before assignments of the state at `index` are sent.
    pub(super) fn record_assignments(&self, index: u64) {
        self.assigned_until.fetch_max(index, Ordering::SeqCst);
    }

    pub(super) fn record_contact(&self) {
        self.status.set(ConnectionStatus::Connected { last_heard: Instant::now() });
    }
}

/// Updated by the agent's session without locking all entries.
struct SharedStatus(Mutex<ConnectionStatus>);

impl SharedStatus {
    fn connected() -> Arc<Self> {
        Arc::new(Self(Mutex::new(ConnectionStatus::Connected { last_heard: Instant::now() })))
    }

    fn get(&self) -> ConnectionStatus {
        *self.0.lock()
    }

    fn set(&self, status: ConnectionStatus) {
        *self.0.lock() = status;
    }
}

/// Notifies a session of instances whose assignment may have changed.
#[derive(Default)]
pub(super) struct ChangeSignal {
    changed: Mutex<ChangedInstances>,
    wake: Notify,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum ChangedInstances {
    Some(Vec<InstanceId>),
    All,
}

impl Default for ChangedInstances {
    fn default() -> Self {
        Self::Some(Vec::new())
    }
}

impl ChangeSignal {
    fn notify(&self, instance: &InstanceId) {
        let mut changed = self.changed.lock();
        match &mut *changed {
            ChangedInstances::All => {}
            ChangedInstances::Some(ids) if ids.len() >= CHANGED_MAX => *changed = ChangedInstances::All,
            ChangedInstances::Some(ids) => ids.push(instance.clone()),
        }
        drop(changed);
        self.wake.notify_one();
    }

    /// Waits for a change.
    pub(super) async fn wait(&self) {
        self.wake.notified().await;
    }

    /// Returns the changes since the last call.
    pub(super) fn take(&self) -> ChangedInstances {
        std::mem::take(&mut *self.changed.lock())
    }
}

pub struct Sessions {
    entries: Mutex<BTreeMap<AgentId, SessionEntry>>,
    /// The latest term in which an agent registered here, and the time of the first registration.
    listening: Mutex<Option<(u64, Instant)>>,
    /// Counts opened and closed connections.
    changes: watch::Sender<u64>,
    /// From the executors of all agents.
    pub from_executors: ExecutorMessages,
}

impl Default for Sessions {
    fn default() -> Self {
        let (entries, listening, from_executors) = Default::default();
        Self { entries, listening, changes: watch::channel(0).0, from_executors }
    }
}

impl Sessions {
    /// Whether no agent has ever connected here.
    pub(super) fn is_empty(&self) -> bool {
        self.entries.lock().is_empty()
    }

    pub fn connection_status(&self, agent: &AgentId) -> ConnectionStatus {
        self.entries.lock().get(agent).map_or(ConnectionStatus::Never, |entry| entry.status.get())
    }

    /// The latest log index whose tasks may have been sent to an agent. `None` unless its connection is closed.
    pub fn assigned_until(&self, agent: &AgentId) -> Option<u64> {
        let entries = self.entries.lock();
        let entry = entries.get(agent)?;
        let is_closed = matches!(entry.status.get(), ConnectionStatus::Closed { .. });
        is_closed.then(|| entry.assigned_until.load(Ordering::SeqCst))
    }

    /// Calls `visit` for every agent that has ever connected here, in the order of their ids.
    pub fn visit(&self, visit: &mut dyn FnMut(&AgentId, ConnectionStatus)) {
        self.entries.lock().iter().for_each(|(agent, entry)| visit(agent, entry.status.get()));
    }

    /// Changes whenever a connection is opened or closed.
    pub fn changes(&self) -> watch::Receiver<u64> {
        self.changes.subscribe()
    }

    /// Time of the first registration with this master in `term`. The first call in a term records it.
    pub(super) fn listening_since(&self, term: u64) -> Instant {
        let mut listening = self.listening.lock();
        match *listening {
            Some((known, since)) if known >= term => since,
            _ => listening.insert((term, Instant::now())).1,
        }
    }

    /// Call before an agent is recorded as registered. Until [`Sessions::open`], the agent then counts as just disconnected,
    /// and not as silent since its previous connection.
    pub(super) fn expect_agent(&self, agent: &AgentId) {
        let now = Instant::now();
        let mut entries = self.entries.lock();
        let entry = entries.entry(agent.clone()).or_insert_with(|| SessionEntry::new(0));
        let (ConnectionStatus::Connected { last_heard } | ConnectionStatus::Closed { last_heard, .. }) =
            entry.status.get()
        else {
            return;
        };
        entry.status.set(ConnectionStatus::Closed { since: now, last_heard });
    }

    pub(super) fn open(&self, agent: &AgentId) -> SessionEntry {
        let mut entries = self.entries.lock();
        let earlier = entries.remove(agent);
        let generation = earlier.as_ref().map_or(1, |entry| entry.generation + 1);
        let mut entry = SessionEntry::new(generation);
        if let Some(earlier) = earlier {
            earlier.replaced.notify_one();
            entry.assigned_until = earlier.assigned_until;
        }
        entries.insert(agent.clone(), entry.clone());
        drop(entries);
        self.changes.send_modify(|count| *count += 1);
        entry
    }

    /// `closed_by_agent` means that the agent's side closed the connection. Otherwise the agent counts as silent.
    pub(super) fn close(&self, agent: &AgentId, generation: u64, closed_by_agent: bool) {
        let entries = self.entries.lock();
        let Some(entry) = entries.get(agent).filter(|entry| entry.generation == generation) else {
            return;
        };
        let ConnectionStatus::Connected { last_heard } = entry.status.get() else { return };
        if closed_by_agent {
            entry.status.set(ConnectionStatus::Closed { since: Instant::now(), last_heard });
        }
        drop(entries);
        self.changes.send_modify(|count| *count += 1);
    }

    /// Drops the message unless the agent is connected.
    pub fn send_to_executor(&self, agent: &AgentId, executor: TaskId, data: FileContent) {
        let entries = self.entries.lock();
        let is_connected =
            |entry: &&SessionEntry| matches!(entry.status.get(), ConnectionStatus::Connected { .. });
        if let Some(entry) = entries.get(agent).filter(is_connected) {
            entry.for_executors.push(executor, data);
            entry.changes.wake.notify_one();
        }
    }

    /// Closes the connection of an agent.
    pub(super) fn end(&self, agent: &AgentId) {
        if let Some(entry) = self.entries.lock().get(agent) {
            entry.replaced.notify_one();
        }
    }

    /// Makes all agents register again.
    pub(super) fn end_all(&self) {
        self.entries.lock().values().for_each(|entry| entry.replaced.notify_one());
    }

    /// Makes all sessions look at the state.
    pub(super) fn notify_all(&self) {
        self.entries.lock().values().for_each(|entry| entry.changes.wake.notify_one());
    }

    /// Notifies the agent's session that the assignment of an instance may have changed.
    pub(super) fn notify(&self, agent: &AgentId, instance: &InstanceId) {
        if let Some(entry) = self.entries.lock().get(agent) {
            entry.changes.notify(instance);
        }
    }
}
