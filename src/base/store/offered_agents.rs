//! The agents that frameworks were just offered. Only the leader has them, in memory, for the scheduler of apps.

use std::collections::{BTreeMap, BTreeSet};

use parking_lot::Mutex;

use platformd_core::domain::AgentId;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum OfferHold {
    /// Apps take the agent only if no other one fits.
    Recent,
    /// Apps do not take the agent.
    Exclusive,
}

#[derive(Debug, Default)]
pub struct OfferedAgents(Mutex<BTreeMap<AgentId, OfferHold>>);

impl OfferedAgents {
    pub fn update(&self, changes: Vec<(AgentId, Option<OfferHold>)>) {
        let mut agents = self.0.lock();
        for (agent, hold) in changes {
            match hold {
                Some(hold) => agents.insert(agent, hold),
                None => agents.remove(&agent),
            };
        }
    }

    pub fn clear(&self) {
        self.0.lock().clear();
    }

    /// Those with this hold or a stronger one.
    pub fn at_least(&self, hold: OfferHold) -> BTreeSet<AgentId> {
        self.0.lock().iter().filter(|(_, own)| **own >= hold).map(|(agent, _)| agent.clone()).collect()
    }
}
