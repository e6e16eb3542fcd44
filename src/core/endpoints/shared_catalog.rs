//! The catalog that all readers in a process share. The first reader that sees a new state updates it.

use std::sync::Arc;

use parking_lot::Mutex;

use super::Catalog;
use crate::protocol::{CatalogChanges, Fence, MasterAddress};
use crate::state::ClusterState;

#[derive(Default)]
pub struct SharedCatalog(Mutex<Latest>);

#[derive(Default)]
struct Latest {
    /// The state from which `catalog` was computed. Empty on agents.
    state: ClusterState,
    catalog: Arc<Catalog>,
    /// An agent's copy that replaces the catalog with the next state.
    offered: Option<CatalogChanges>,
    /// Fence of the newest copy that an agent has offered.
    newest_offer: Option<Fence>,
    requested_copies: usize,
}

impl SharedCatalog {
    /// The catalog of this state, or of a later state if another reader has already requested one.
    pub fn at(&self, state: &ClusterState) -> Arc<Catalog> {
        let mut latest = self.0.lock();
        if latest.state.index < state.index {
            let Latest { state: previous, catalog, offered, .. } = &mut *latest;
            let (catalog, is_braked) = (Arc::make_mut(catalog), state.is_braked_after_restore());
            match offered.take().filter(|_| is_braked) {
                Some(copy) => catalog.inherit(copy, state.index),
                None if !catalog.is_inherited() => catalog.update(previous, state),
                None if !is_braked => catalog.rebuild(state),
                None => {}
            }
            if catalog.is_inherited() {
                catalog.update_datacenters(state);
            }
            *previous = state.clone();
        }
        Arc::clone(&latest.catalog)
    }

    pub fn latest(&self) -> Arc<Catalog> {
        Arc::clone(&self.0.lock().catalog)
    }

    /// Sets the masters of the cluster, the leader first. Returns whether they have changed.
    pub fn set_masters(&self, masters: Vec<MasterAddress>) -> bool {
        let mut latest = self.0.lock();
        let is_changed = latest.catalog.masters() != masters;
        if is_changed {
            Arc::make_mut(&mut latest.catalog).set_masters(masters);
        }
        is_changed
    }

    /// Stores the copy of the catalog of a datacenter that `state` links to. Returns whether it is a new one.
    pub fn set_copy(&self, state: &ClusterState, copy: &Arc<Catalog>) -> bool {
        let is_new =
            !self.at(state).copy_of(copy.datacenter().as_str()).is_some_and(|it| Arc::ptr_eq(it, copy));
        if is_new {
            Arc::make_mut(&mut self.0.lock().catalog).set_copy(Arc::clone(copy));
        }
        is_new
    }

    /// Counts a request for the copy of an agent. Returns the number of requests so far.
    pub fn count_request(&self) -> usize {
        let mut latest = self.0.lock();
        latest.requested_copies = latest.requested_copies.saturating_add(1);
        latest.requested_copies
    }

    /// Offers the copy of an agent. While the brake of a restored cluster is on, the newest copy takes the place of the
    /// state's catalog, from the next log entry on. Returns whether this one is the newest.
    pub fn offer(&self, copy: CatalogChanges) -> bool {
        let mut latest = self.0.lock();
        let is_newest = latest.newest_offer.as_ref().is_none_or(|known| !known.is_at_least(&copy.fence));
        if is_newest {
            (latest.newest_offer, latest.offered) = (Some(copy.fence.clone()), Some(copy));
        }
        is_newest
    }

    /// Merges changes that the leader has sent to this agent.
    pub fn merge(&self, changes: CatalogChanges) {
        Arc::make_mut(&mut self.0.lock().catalog).merge(changes);
    }
}
