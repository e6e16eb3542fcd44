//! The catalog that all readers in a process share. The first reader that sees a new state updates it.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use super::Catalog;
use crate::protocol::{CatalogChanges, MasterAddress};
use crate::state::ClusterState;

#[derive(Default)]
pub struct SharedCatalog(Mutex<Latest>);

#[derive(Default)]
struct Latest {
    /// The state from which `catalog` was computed. Empty on agents.
    state: ClusterState,
    catalog: Arc<Catalog>,
}

impl SharedCatalog {
    fn lock(&self) -> MutexGuard<'_, Latest> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The catalog of this state, or of a later state if another reader has already requested one.
    pub fn at(&self, state: &ClusterState) -> Arc<Catalog> {
        let mut latest = self.lock();
        if latest.state.index < state.index {
            let Latest { state: previous, catalog } = &mut *latest;
            Arc::make_mut(catalog).update(previous, state);
            *previous = state.clone();
        }
        Arc::clone(&latest.catalog)
    }

    pub fn latest(&self) -> Arc<Catalog> {
        Arc::clone(&self.lock().catalog)
    }

    /// Sets the masters of the cluster, the leader first.
    pub fn set_masters(&self, masters: Vec<MasterAddress>) {
        let mut latest = self.lock();
        if latest.catalog.masters() != masters {
            Arc::make_mut(&mut latest.catalog).set_masters(masters);
        }
    }

    /// Merges changes that the leader has sent to this agent.
    pub fn merge(&self, changes: CatalogChanges) {
        Arc::make_mut(&mut self.lock().catalog).merge(changes);
    }
}
