//! Selects the agents for apps with `everyAgent`, which are like Kubernetes DaemonSets.

use std::collections::BTreeSet;

use super::constraints::Predicate;
use crate::domain::{AgentId, AgentInfo, RunSpec};
use crate::state::{AgentAvailability, ClusterState};

/// Agents on which an app with `everyAgent` has to run: those that are reachable, not draining, and allowed by its
/// constraints. Whether they have enough free resources does not matter.
pub fn every_agent_targets<'a>(state: &'a ClusterState, spec: &RunSpec) -> BTreeSet<&'a AgentId> {
    let constraints: Vec<_> = spec.constraints.iter().map(|it| (it, Predicate::of(it, 0))).collect();
    let is_allowed = |agent: &AgentInfo| {
        constraints.iter().all(|(constraint, predicate)| match constraint.attribute_value_of(agent) {
            Some(value) => predicate.allows_value(&value),
            None => predicate.allows_missing(),
        })
    };
    let needed = spec.needed_capabilities();
    let rows = state.agents.values().filter(|row| {
        row.availability == AgentAvailability::Registered
            && row.info.capabilities().includes(needed)
            && !state.drains.contains(&row.info.id)
            && is_allowed(&row.info)
    });
    rows.map(|row| &row.info.id).collect()
}
