//! Decides when the brake for lost agents goes on, and when it is released.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::domain::{AgentId, AgentInfo, Timestamp};
use crate::state::{AgentAvailability, Brake, BrakeCause, ClusterState, Command, ReleaseReason};

/// Agents that become unreachable within this time count as lost together.
const LOSS_WINDOW: Duration = Duration::from_secs(60);

/// The brake goes on when more than this share of the agents, and more than one, are lost together.
const LOST_PERCENT_MAX: usize = 30;

/// Attributes whose agents may fail together. Marathon's manual calls a rack `rack_id`.
const FAILURE_DOMAINS: [&str; 3] = ["rack", "rack_id", "zone"];

/// Agents without contact that the state still lists as registered.
#[derive(Clone, Debug, Default)]
pub struct MissingAgents {
    /// Silent or disconnected. They count as lost, because agents that fail together reach their timeouts one by one, and
    /// the instances of the first would be replaced before the brake goes on.
    pub without_contact: BTreeSet<AgentId>,
    /// Those of them that are about to be marked unreachable.
    pub timed_out: Vec<AgentId>,
}

/// The change of the brake, which must be recorded before the agents are marked unreachable. `brake_time` is how long a new
/// brake lasts at most; zero turns it off.
pub fn plan_brake(
    state: &ClusterState,
    missing: &MissingAgents,
    brake_time: Duration,
    now: Timestamp,
) -> Option<Command> {
    let Some(Brake { since, cause }) = state.brake() else { return engage(state, missing, brake_time, now) };
    let BrakeCause::LostAgents { agents, until } = cause else { return None };
    let release = |reason| Some(Command::ReleaseBrake { since: *since, reason });
    if now >= *until {
        return release(ReleaseReason::TimePassed);
    }
    let added: Vec<AgentId> = missing.timed_out.iter().filter(|id| !state.is_drained(id)).cloned().collect();
    if !added.is_empty() {
        return Some(Command::EngageBrake { agents: added, until: *until });
    }
    let is_unreachable = |agent: &AgentId| {
        let row = state.agents.get(agent);
        row.is_some_and(|row| row.availability != AgentAvailability::Registered) && !state.is_drained(agent)
    };
    // Until all have returned, those that are back still count.
    let none = BTreeSet::new();
    let lost = if agents.iter().any(is_unreachable) { agents } else { &none };
    if are_too_many(state, lost, missing) { None } else { release(ReleaseReason::AgentsReturned) }
}

fn engage(
    state: &ClusterState,
    missing: &MissingAgents,
    brake_time: Duration,
    now: Timestamp,
) -> Option<Command> {
    let mut agents: BTreeSet<AgentId> =
        missing.timed_out.iter().filter(|id| !state.is_drained(id)).cloned().collect();
    if agents.is_empty() || brake_time.is_zero() {
        return None;
    }
    let recent = state.agents.iter().filter(|(id, row)| match row.availability {
        AgentAvailability::Unreachable { since } => now.since(since) <= LOSS_WINDOW && !state.is_drained(id),
        AgentAvailability::Registered => false,
    });
    agents.extend(recent.map(|(id, _)| id.clone()));
    are_too_many(state, &agents, missing)
        .then(|| Command::EngageBrake { agents: agents.into_iter().collect(), until: now.plus(brake_time) })
}

/// Drained agents, and those that were lost earlier, count neither as lost nor towards the total.
fn are_too_many(state: &ClusterState, lost: &BTreeSet<AgentId>, missing: &MissingAgents) -> bool {
    let (mut affected, mut others) = (Vec::new(), Vec::new());
    for (id, row) in state.agents.iter().filter(|(id, _)| !state.is_drained(id)) {
        if lost.contains(id) || missing.without_contact.contains(id) {
            affected.push(&*row.info);
        } else if row.availability == AgentAvailability::Registered {
            others.push(&*row.info);
        }
    }
    let total = affected.len() + others.len();
    let is_planned_for = affected.len() < others.len() && is_failure_domain(&affected, &others);
    affected.len() > 1 && affected.len() * 100 > total * LOST_PERCENT_MAX && !is_planned_for
}

/// Whether `agents` are exactly one rack or zone. Apps are spread over these so that they can lose one.
fn is_failure_domain(agents: &[&AgentInfo], others: &[&AgentInfo]) -> bool {
    FAILURE_DOMAINS.into_iter().any(|name| {
        let value = agents.first().and_then(|agent| agent.attributes.get(name));
        let is_inside = |agent: &&AgentInfo| agent.attributes.get(name) == value;
        value.is_some() && agents.iter().all(is_inside) && !others.iter().any(is_inside)
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testkit::{TestCluster, an_agent};

    /// Each character of `values` is the attribute of an agent.
    fn engages(attribute: &str, values: &str, lost: &[usize]) -> bool {
        let mut cluster = TestCluster::default();
        let agent =
            |(at, value): (usize, char)| an_agent(&format!("a{at}")).attribute(attribute, &value.to_string());
        cluster.record(values.chars().enumerate().map(|it| agent(it).register()).collect());
        let timed_out: Vec<_> = lost.iter().map(|at| AgentId::new(format!("a{at}"))).collect();
        let missing = MissingAgents { without_contact: timed_out.iter().cloned().collect(), timed_out };
        plan_brake(&cluster.state, &missing, Duration::from_secs(120), cluster.now()).is_some()
    }

    #[test]
    fn stays_off_for_exactly_one_rack_or_zone_with_under_half_the_agents() {
        assert!(!engages("rack", "aabbcc", &[0, 1]));
        assert!(!engages("zone", "aabbcc", &[4, 5]));
        assert!(engages("disk", "aabbcc", &[0, 1]));
        assert!(engages("rack", "aabbcc", &[1, 2]));
        assert!(engages("rack", "aaabbc", &[0, 1]));
        assert!(engages("rack", "aaabbc", &[0, 1, 2]));
        assert!(engages("rack", "aabbcc", &[0, 1, 2]));
    }
}
