//! A store without Raft and disk, for tests. It uses the same `apply` as masters.

use std::sync::Arc;

use futures_util::future::{BoxFuture, FutureExt};
use parking_lot::Mutex;
use tokio::sync::watch;

use super::{Leadership, Master, ProposeError, ReadError, StateStore, View};
use crate::env::Clock;
use platformd_core::domain::Timestamp;
use platformd_core::state::{Applied, ClusterState, Command, LogEntry, apply};

/// Acts as the leader of term 1 until [`InMemoryStore::set_leader`] is called.
pub struct InMemoryStore {
    clock: Arc<dyn Clock>,
    state: Mutex<View>,
    applied: watch::Sender<u64>,
    leadership: watch::Sender<Leadership>,
}

impl InMemoryStore {
    pub fn new(clock: Arc<dyn Clock>) -> Self {
        let master =
            Master { node: 1, http: "127.0.0.1:8080".into(), https: None, cluster: "127.0.0.1:5050".into() };
        Self {
            clock,
            state: Mutex::default(),
            applied: watch::channel(0).0,
            leadership: watch::channel(Leadership { term: 1, is_leader: true, leader: Some(master) }).0,
        }
    }

    pub fn with_initial_state(self, state: ClusterState) -> Self {
        Self { state: Mutex::new(Arc::new(state)), ..self }
    }

    pub fn set_leader(&self, term: u64, is_leader: bool) {
        self.leadership.send_modify(|leadership| (leadership.term, leadership.is_leader) = (term, is_leader));
    }

    /// Applies commands even if this store is not the leader.
    pub fn record(&self, commands: Vec<Command>) -> Applied {
        let entry = LogEntry { at: Timestamp::from_millis(self.clock.now_millis()), commands };
        let mut view = self.state.lock();
        let mut state = ClusterState::clone(&view);
        let applied = apply(&mut state, view.index + 1, &entry);
        *view = Arc::new(state);
        drop(view);
        self.applied.send_replace(applied.index);
        applied
    }
}

impl StateStore for InMemoryStore {
    fn snapshot(&self) -> View {
        Arc::clone(&self.state.lock())
    }

    fn consistent_snapshot(&self) -> BoxFuture<'_, Result<View, ReadError>> {
        let is_leader = self.leadership.borrow().is_leader;
        std::future::ready(if is_leader { Ok(self.snapshot()) } else { Err(ReadError::NotLeader) }).boxed()
    }

    fn propose(
        &self,
        commands: Vec<Command>,
        term: Option<u64>,
    ) -> BoxFuture<'_, Result<Applied, ProposeError>> {
        let leadership = self.leadership.borrow().clone();
        let outcome = match term {
            _ if !leadership.is_leader => Err(ProposeError::NotLeader),
            Some(term) if term != leadership.term => Err(ProposeError::TermEnded),
            _ => Ok(self.record(commands)),
        };
        std::future::ready(outcome).boxed()
    }

    fn applied_index(&self) -> watch::Receiver<u64> {
        self.applied.subscribe()
    }

    fn leadership(&self) -> watch::Receiver<Leadership> {
        self.leadership.subscribe()
    }
}
