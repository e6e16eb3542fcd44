//! Selects the agents for apps with `everyAgent`, which are like Kubernetes DaemonSets.

use std::collections::BTreeSet;

use super::constraints::Predicate;
use crate::domain::{AgentId, Capabilities, RunSpec};
use crate::state::{AgentAvailability, AgentRow, ClusterState};

/// Agents on which an app with `everyAgent` has to run: those that are reachable, not draining, and allowed by its
/// constraints. Whether they have enough free resources does not matter.
pub fn every_agent_targets<'a>(state: &'a ClusterState, spec: &RunSpec) -> BTreeSet<&'a AgentId> {
    let constraints: Vec<_> = spec.constraints.iter().map(|it| (it, Predicate::of(it, 0))).collect();
    let is_allowed =
        |agent: &AgentRow| constraints.iter().all(|(it, predicate)| predicate.allows_agent(&it.field, agent));
    // An agent without a firewall is a target, so that it keeps its instance, or shows why it has none.
    let needed = Capabilities { firewall: false, ..spec.needed_capabilities() };
    let rows = state.agents.values().filter(|row| {
        row.availability == AgentAvailability::Registered
            && row.info.capabilities().includes(needed)
            && !state.drains.contains(&row.info.id)
            && is_allowed(row)
    });
    rows.map(|row| &row.info.id).collect()
}
