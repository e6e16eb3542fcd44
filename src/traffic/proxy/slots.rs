//! Shares the connections of the ingress between apps.
//!
//! Any app may use all of them while they last. After that, each new connection closes the oldest one of the app that has the
//! most. So idle or slow clients harm only the app that they have asked for.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicU16, Ordering};

use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

/// Takes the place of the service port until a connection has sent a request for an app.
const UNROUTED: u16 = 0;
/// Connections without an app are closed first if they have more than one in this many slots.
const UNROUTED_SHARE: usize = 8;

pub struct Slots {
    limit: usize,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    next_id: u64,
    count: usize,
    /// By service port, and then by age.
    used: HashMap<u16, BTreeMap<u64, CancellationToken>>,
}

/// Stands for a connection, or for a further request that is open on it. Each may need a connection to an instance.
pub struct Slot {
    slots: Arc<Slots>,
    id: u64,
    service_port: AtomicU16,
    evicted: CancellationToken,
}

impl Slots {
    pub fn new(limit: usize) -> Arc<Self> {
        Arc::new(Self { limit, state: Mutex::default() })
    }

    /// A slot for a new connection.
    pub fn take(self: &Arc<Self>) -> Slot {
        self.take_for(UNROUTED, CancellationToken::new())
    }

    fn take_for(self: &Arc<Self>, service_port: u16, evicted: CancellationToken) -> Slot {
        let mut state = self.state.lock();
        if state.count >= self.limit {
            state.evict(self.limit / UNROUTED_SHARE);
        }
        let id = state.next_id;
        state.next_id += 1;
        state.insert(service_port, id, evicted.clone());
        Slot { slots: Arc::clone(self), id, service_port: service_port.into(), evicted }
    }
}

impl State {
    fn insert(&mut self, service_port: u16, id: u64, evicted: CancellationToken) {
        self.used.entry(service_port).or_default().insert(id, evicted);
        self.count += 1;
    }

    fn remove(&mut self, service_port: u16, id: u64) -> Option<CancellationToken> {
        let slots = self.used.get_mut(&service_port)?;
        let evicted = slots.remove(&id)?;
        if slots.is_empty() {
            self.used.remove(&service_port);
        }
        self.count -= 1;
        Some(evicted)
    }

    fn evict(&mut self, unrouted_max: usize) {
        let unrouted = self.used.get_key_value(&UNROUTED).filter(|(_, slots)| slots.len() > unrouted_max);
        let largest = unrouted.or_else(|| self.used.iter().max_by_key(|(_, slots)| slots.len()));
        let oldest = largest.and_then(|(service_port, slots)| Some((*service_port, *slots.keys().next()?)));
        if let Some(evicted) = oldest.and_then(|(service_port, id)| self.remove(service_port, id)) {
            evicted.cancel();
        }
    }
}

impl Slot {
    /// Counts the connection towards the app of its latest request.
    pub fn assign(&self, service_port: u16) {
        if self.service_port.load(Ordering::Relaxed) == service_port {
            return;
        }
        let mut state = self.slots.state.lock();
        if let Some(evicted) = state.remove(self.service_port.swap(service_port, Ordering::Relaxed), self.id)
        {
            state.insert(service_port, self.id, evicted);
        }
    }

    /// A slot for a further request on this connection.
    pub fn take_another(&self, service_port: u16) -> Self {
        self.slots.take_for(service_port, self.evicted.clone())
    }

    /// Completes when the connection has to be closed.
    pub fn evicted(&self) -> impl Future<Output = ()> + use<> {
        self.evicted.clone().cancelled_owned()
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        self.slots.state.lock().remove(*self.service_port.get_mut(), self.id);
    }
}
