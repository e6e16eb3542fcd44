//! Determines which agents are ineligible for new tasks, for the scheduler and for the API.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::agent_liveness::{AgentConnections, LivenessLimits, visit_agents};
use crate::dispatcher::ConnectionStatus;
use platformd_core::domain::AgentId;
use platformd_core::scheduler::{IneligibleAgents, IneligibleReason, draining_agents};
use platformd_core::state::{AgentAvailability, ClusterState, DrainRow, Table};

/// Maximum age of the [`IneligibleAgentsCache`]. Changes of connections and drains refresh it earlier.
const CACHE_AGE_MAX: Duration = Duration::from_millis(250);

/// Works only on the leader, because agents connect to no other master.
#[derive(Clone)]
pub struct AgentEligibility {
    connections: Arc<dyn AgentConnections>,
    limits: LivenessLimits,
}

impl AgentEligibility {
    pub fn new(connections: Arc<dyn AgentConnections>, limits: LivenessLimits) -> Self {
        Self { connections, limits }
    }

    /// Draining agents, and agents that are silent or disconnected but not yet marked unreachable. If a draining
    /// agent is also silent or disconnected, that reason takes precedence over the drain.
    pub fn ineligible_agents(&self, state: &ClusterState) -> IneligibleAgents {
        let now = Instant::now();
        let mut ineligible_agents = draining_agents(state);
        visit_agents(&*self.connections, state, &mut |row, status| {
            if let Some(reason) = self.limits.ineligible_reason(status, now)
                && row.availability == AgentAvailability::Registered
            {
                ineligible_agents.insert(row.info.id.clone(), reason);
            }
        });
        ineligible_agents
    }
}

/// Caches the ineligible agents between scheduling cycles.
#[derive(Default)]
pub(super) struct IneligibleAgentsCache {
    agents: BTreeSet<AgentId>,
    refreshed: Option<Refresh>,
}

/// The inputs of the cached set.
struct Refresh {
    at: Instant,
    /// Number of connection changes at that time.
    connection_changes: u64,
    drains: Table<AgentId, DrainRow>,
}

impl IneligibleAgentsCache {
    pub(super) fn agents(
        &mut self,
        eligibility: &AgentEligibility,
        state: &ClusterState,
    ) -> &BTreeSet<AgentId> {
        let (now, connection_changes) = (Instant::now(), *eligibility.connections.changes().borrow());
        let is_fresh = self.refreshed.as_ref().is_some_and(|last| {
            last.connection_changes == connection_changes
                && now.duration_since(last.at) < CACHE_AGE_MAX
                && state.drains.changes_since(&last.drains).is_empty()
        });
        if !is_fresh {
            self.agents = eligibility.ineligible_agents(state).into_keys().collect();
            self.refreshed = Some(Refresh { at: now, connection_changes, drains: state.drains.clone() });
        }
        &self.agents
    }
}

impl LivenessLimits {
    fn ineligible_reason(&self, status: ConnectionStatus, now: Instant) -> Option<IneligibleReason> {
        match status {
            ConnectionStatus::Connected { last_heard } => {
                let elapsed = now.duration_since(last_heard);
                let limit = self.agent_timeout;
                (elapsed >= self.ineligible_after).then_some(IneligibleReason::Silent { elapsed, limit })
            }
            ConnectionStatus::Closed { since, .. } => {
                let elapsed = now.duration_since(since);
                Some(IneligibleReason::Closed { elapsed, limit: self.restart_grace })
            }
            ConnectionStatus::Never => Some(IneligibleReason::NotReconnected),
        }
    }

    /// Whether an agent is not connected, or has been silent for too long to get new tasks.
    pub(super) fn is_ineligible(&self, status: ConnectionStatus, now: Instant) -> bool {
        self.ineligible_reason(status, now).is_some()
    }
}

#[cfg(test)]
mod tests {
    use parking_lot::Mutex;

    use tokio::sync::watch;

    use super::*;
    use platformd_core::state::Command;
    use platformd_core::testkit::TestCluster;

    /// Two connected agents.
    struct TestConnections {
        last_heard: Mutex<Instant>,
        connection_changes: watch::Sender<u64>,
    }

    impl AgentConnections for TestConnections {
        fn visit(&self, visit: &mut dyn FnMut(&AgentId, ConnectionStatus)) {
            let last_heard = *self.last_heard.lock();
            let agents = ["a1", "a2"].map(AgentId::new);
            agents.iter().for_each(|agent| visit(agent, ConnectionStatus::Connected { last_heard }));
        }

        fn changes(&self) -> watch::Receiver<u64> {
            self.connection_changes.subscribe()
        }
    }

    #[tokio::test(start_paused = true)]
    async fn refreshes_cache_periodically_and_on_connection_changes() {
        let mut test_cluster = TestCluster::with_agents(2);
        let limits = LivenessLimits::default();
        let connections = Arc::new(TestConnections {
            last_heard: Mutex::new(Instant::now()),
            connection_changes: watch::channel(0).0,
        });
        let eligibility =
            AgentEligibility::new(Arc::clone(&connections) as Arc<dyn AgentConnections>, limits);
        let mut ineligible = IneligibleAgentsCache::default();
        tokio::time::advance(limits.ineligible_after).await;
        assert_eq!(ineligible.agents(&eligibility, &test_cluster.state).len(), 2, "silent");
        *connections.last_heard.lock() = Instant::now();
        assert_eq!(ineligible.agents(&eligibility, &test_cluster.state).len(), 2, "cached");
        tokio::time::advance(CACHE_AGE_MAX).await;
        assert_eq!(ineligible.agents(&eligibility, &test_cluster.state).len(), 0, "refreshed");
        *connections.last_heard.lock() = Instant::now().checked_sub(limits.ineligible_after).unwrap();
        connections.connection_changes.send_modify(|connection_changes| *connection_changes += 1);
        assert_eq!(ineligible.agents(&eligibility, &test_cluster.state).len(), 2, "a connection changed");
        *connections.last_heard.lock() = Instant::now();
        tokio::time::advance(CACHE_AGE_MAX).await;
        assert_eq!(ineligible.agents(&eligibility, &test_cluster.state).len(), 0);
        test_cluster.record(vec![Command::DrainAgent { agent: AgentId::new("a1"), deadline: None }]);
        assert_eq!(ineligible.agents(&eligibility, &test_cluster.state).len(), 1, "a drain started");
    }
}
