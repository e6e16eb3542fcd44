//! The scheduler's input: a state, and agents that get no new tasks.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::domain::{AgentId, AgentStatus, Strategy};
use crate::state::{AgentAvailability, AgentRow, ClusterState};

/// Reachable agents that get no new tasks now, and why.
pub type IneligibleAgents = BTreeMap<AgentId, IneligibleReason>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IneligibleReason {
    /// The agent is connected, but sends no messages.
    Silent {
        elapsed: Duration,
        /// After this long the agent becomes unreachable.
        limit: Duration,
    },
    /// The agent closed its connection, for example to restart.
    Closed {
        elapsed: Duration,
        /// After this long the agent becomes unreachable.
        limit: Duration,
    },
    /// The agent has not reconnected to the new leader yet.
    NotReconnected,
    Draining,
    /// Draining, and without tasks.
    Drained,
}

/// Agents that are draining or drained.
pub fn draining_agents(state: &ClusterState) -> IneligibleAgents {
    let agents = state.drains.iter().map(|(agent, _)| agent);
    agents.filter_map(|agent| Some((agent.clone(), drain_reason(state, agent)?))).collect()
}

/// `Draining` or `Drained`; `None` for an active agent.
pub(super) fn drain_reason(state: &ClusterState, agent: &AgentId) -> Option<IneligibleReason> {
    let reason = if state.is_drained(agent) { IneligibleReason::Drained } else { IneligibleReason::Draining };
    state.drains.contains(agent).then_some(reason)
}

/// The connection status of an agent. A drain does not affect it.
pub fn agent_status(agent: &AgentRow, ineligible_agents: &IneligibleAgents) -> AgentStatus {
    match (agent.availability, ineligible_agents.get(&agent.info.id)) {
        (AgentAvailability::Unreachable { .. }, _) => AgentStatus::Unreachable,
        (_, None | Some(IneligibleReason::Draining | IneligibleReason::Drained)) => AgentStatus::Ready,
        (_, Some(IneligibleReason::Silent { .. })) => AgentStatus::Silent,
        (_, Some(IneligibleReason::Closed { .. } | IneligibleReason::NotReconnected)) => {
            AgentStatus::Disconnected
        }
    }
}

/// `draining` or `drained`; `None` for an active agent.
pub fn drain_status(state: &ClusterState, agent: &AgentId) -> Option<&'static str> {
    drain_reason(state, agent).map(|reason| match reason {
        IneligibleReason::Drained => "drained",
        _ => "draining",
    })
}

impl IneligibleReason {
    pub fn sentence(self) -> String {
        match self {
            Self::Silent { elapsed, limit } => format!(
                "no message for {}; the agent gets tasks again after its next message, and becomes unreachable after {}",
                seconds(elapsed),
                seconds(limit)
            ),
            Self::Closed { elapsed, limit } => format!(
                "disconnected for {}; the agent gets tasks again when it reconnects, and becomes unreachable \
                 after {}",
                seconds(elapsed),
                seconds(limit)
            ),
            Self::NotReconnected => "agent has not reconnected to the new leader yet".to_owned(),
            Self::Draining => "agent is draining".to_owned(),
            Self::Drained => "agent is drained".to_owned(),
        }
    }
}

fn seconds(time: Duration) -> String {
    let tenths = time.as_millis() / 100;
    match (tenths / 10, tenths % 10) {
        (whole, 0) => format!("{whole} s"),
        (whole, part) => format!("{whole}.{part} s"),
    }
}

#[derive(Clone, Debug)]
pub struct SchedulingView<'a> {
    pub state: &'a ClusterState,
    /// Agents that get no new tasks.
    pub excluded: BTreeSet<AgentId>,
    /// Strategy of apps that do not set one.
    pub strategy: Strategy,
}

impl<'a> SchedulingView<'a> {
    /// Creates a view with the default strategy.
    pub fn of(state: &'a ClusterState, excluded: BTreeSet<AgentId>) -> Self {
        Self { state, excluded, strategy: Strategy::default() }
    }

    pub fn without(state: &'a ClusterState, ineligible_agents: &IneligibleAgents) -> Self {
        Self::of(state, ineligible_agents.keys().cloned().collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::Command;
    use crate::testkit::{TestCluster, an_app};

    #[test]
    fn distinguishes_connection_from_drain() {
        let mut cluster = TestCluster::with_agents(2);
        cluster.deploy(&an_app("/web").instances(2).constraint("hostname", "UNIQUE", None));
        cluster.settle();
        let agent = AgentId::new("a1");
        let check = |cluster: &TestCluster, reason: Option<IneligibleReason>, expected: &str| {
            let ineligible_agents = reason.map(|reason| (agent.clone(), reason)).into_iter().collect();
            let row = cluster.state.agents.get(&agent).unwrap();
            let drain = drain_status(&cluster.state, &agent).unwrap_or("active");
            assert_eq!(format!("{} {drain}", agent_status(row, &ineligible_agents)), expected);
        };
        let (elapsed, limit) = (Duration::from_secs(4), Duration::from_secs(10));
        check(&cluster, None, "ready active");
        check(&cluster, Some(IneligibleReason::Silent { elapsed, limit }), "silent active");
        check(&cluster, Some(IneligibleReason::Closed { elapsed, limit }), "disconnected active");
        check(&cluster, Some(IneligibleReason::NotReconnected), "disconnected active");
        cluster.record(vec![Command::DrainAgent { agent: agent.clone(), deadline: None }]);
        check(&cluster, Some(IneligibleReason::Draining), "ready draining");
        check(&cluster, Some(IneligibleReason::Closed { elapsed, limit }), "disconnected draining");
        cluster.mark_unreachable("a1");
        check(&cluster, Some(IneligibleReason::Draining), "unreachable draining");
        cluster.register("a1");
        cluster.register("a3");
        cluster.settle();
        check(&cluster, Some(IneligibleReason::Draining), "ready drained");
        cluster.mark_unreachable("a1");
        check(&cluster, Some(IneligibleReason::Draining), "unreachable drained");
    }

    #[test]
    fn describes_ineligibility_with_duration() {
        let (elapsed, limit) = (Duration::from_millis(4_270), Duration::from_secs(10));
        assert_eq!(
            IneligibleReason::Silent { elapsed, limit }.sentence(),
            "no message for 4.2 s; the agent gets tasks again after its next message, and becomes unreachable after 10 s"
        );
        assert!(
            IneligibleReason::Closed { elapsed, limit }.sentence().starts_with("disconnected for 4.2 s; ")
        );
        assert!(IneligibleReason::NotReconnected.sentence().contains("not reconnected"));
    }
}
