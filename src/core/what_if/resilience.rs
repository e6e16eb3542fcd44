//! Finds agents whose loss would leave instances pending, or take their data.
//!
//! Each loss is applied to a copy of the state. All copies share one placement index, so the cost of a check
//! depends on the number of instances on the agent and not on the size of the cluster.

use std::collections::{BTreeMap, BTreeSet};

use super::AgentName;
use super::simulation::simulated_instance_id;
use crate::domain::{AgentId, AppId, InstanceId, Strategy, Timestamp, UnreachableStrategy};
use crate::scheduler::{PlacementIndex, count_pending};
use crate::state::{AgentAvailability, ClusterState, Command, InstanceRow, LogEntry, apply};

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ResilienceReport {
    /// State index that was checked.
    pub index: u64,
    /// Number of reachable agents.
    pub agents: usize,
    /// Number of checked agents; smaller than `agents` if the report ended early.
    pub checked: usize,
    /// Number of instances of each app that are pending already, without replacements of instances that still run.
    pub pending: BTreeMap<AppId, usize>,
    /// Sorted by id.
    pub critical: Vec<CriticalAgent>,
}

/// An agent whose loss would leave instances pending, or take their data.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CriticalAgent {
    pub agent: AgentName,
    /// Number of instances of each app that would fit on no other agent.
    pub pending: BTreeMap<AppId, usize>,
    /// Number of instances of each app that have their own or their project's volume on the agent, including stopped ones.
    pub lost: BTreeMap<AppId, usize>,
}

/// Checks every reachable agent; `excluded` agents get no new tasks. Ends early when `should_continue`,
/// which is called before each agent, returns false.
///
/// Only instances that would be replaced count as pending, so not those of apps whose `unreachableStrategy` is disabled.
/// Ignores backoff.
pub fn resilience_report(
    state: &ClusterState,
    excluded: &BTreeSet<AgentId>,
    strategy: Strategy,
    should_continue: &mut dyn FnMut() -> bool,
) -> ResilienceReport {
    let mut checker = LossChecker {
        state,
        excluded,
        placement_index: PlacementIndex::new(strategy),
        last_index: state.index,
        ids_created: 0,
    };
    checker.placement_index.update(state);
    let registered = state.agents.values().filter(|row| row.availability == AgentAvailability::Registered);
    let agents: Vec<&AgentId> = registered.map(|row| &row.info.id).collect();
    let pending = state.apps.iter().map(|(app, _)| (app.clone(), count_pending(state, app).missing));
    let pending = pending.filter(|(_, missing)| *missing > 0).collect();
    let mut report =
        ResilienceReport { index: state.index, agents: agents.len(), pending, ..Default::default() };
    let mut with_data: BTreeMap<&AgentId, BTreeMap<AppId, usize>> = BTreeMap::new();
    for data in state.all_data().filter(|data| state.waits_for(data)) {
        *with_data.entry(data.agent).or_default().entry(data.app.clone()).or_default() += data.instances;
    }
    for agent in agents {
        if !should_continue() {
            break;
        }
        report.checked += 1;
        let pending = checker.pending_after_loss(agent);
        let lost = with_data.remove(agent).unwrap_or_default();
        if !pending.is_empty() || !lost.is_empty() {
            report.critical.push(CriticalAgent { agent: AgentName::of(state, agent), pending, lost });
        }
    }
    report
}

struct LossChecker<'a> {
    state: &'a ClusterState,
    excluded: &'a BTreeSet<AgentId>,
    placement_index: PlacementIndex,
    /// State index of the latest copy. Increases with each copy, because a lower state index would make the placement
    /// index rebuild itself.
    last_index: u64,
    /// Not reset between checks, so that ids which another simulation left in the state are skipped only once.
    ids_created: u64,
}

impl LossChecker<'_> {
    fn record(&mut self, copy: &mut ClusterState, commands: Vec<Command>) {
        self.last_index = self.last_index.saturating_add(1);
        let at = copy.now;
        apply(copy, self.last_index, &LogEntry { at, commands });
    }

    /// Number of instances by app that fit on no other agent after the loss of `agent`.
    fn pending_after_loss(&mut self, agent: &AgentId) -> BTreeMap<AppId, usize> {
        let (commands, mut unplaced) = loss_commands(self.state, agent, &mut self.ids_created);
        let mut copy = self.state.clone();
        if !unplaced.is_empty() {
            self.record(&mut copy, commands);
        }
        while !unplaced.is_empty() {
            // Later than the end of every backoff.
            let now = Timestamp::from_millis(i64::MAX);
            let report = self.placement_index.cycle(&copy, self.excluded, now);
            for placement in &report.placements {
                unplaced.remove(&placement.instance);
            }
            let is_last_cycle = report.placements.is_empty() || report.next_check_at.is_none();
            if is_last_cycle {
                break;
            }
            let launch = Command::LaunchTasks { placements: report.placements, seen_at: copy.index };
            self.record(&mut copy, vec![launch]);
        }
        let mut pending = BTreeMap::new();
        for app in unplaced.into_values() {
            *pending.entry(app).or_default() += 1;
        }
        pending
    }
}

/// Commands that record the loss of an agent, and the new instances that replace those on it.
fn loss_commands(
    state: &ClusterState,
    agent: &AgentId,
    ids_created: &mut u64,
) -> (Vec<Command>, BTreeMap<InstanceId, AppId>) {
    let mut unplaced = BTreeMap::new();
    let Some(row) = state.agents.get(agent) else { return (Vec::new(), unplaced) };
    let run = row.info.incarnation.run;
    let mut commands = vec![Command::MarkAgentUnreachable { agent: agent.clone(), run, since: state.now }];
    let mut lost = Vec::new();
    for row in state.live_instances_on(agent).filter(|row| is_replaced(state, row)) {
        lost.push(row.id.clone());
        // A relocating instance already has a replacement.
        if !row.is_relocating() {
            unplaced.insert(simulated_instance_id(state, &row.app, ids_created), row.app.clone());
        }
    }
    commands.push(Command::Expunge { instances: lost });
    let mut replacements: BTreeMap<&AppId, Vec<InstanceId>> = BTreeMap::new();
    for (id, app) in &unplaced {
        replacements.entry(app).or_default().push(id.clone());
    }
    for (app, ids) in replacements {
        let version = state.apps.get(app).map(|row| row.version).unwrap_or_default();
        commands.push(Command::CreateInstances { app: app.clone(), version, ids });
    }
    (commands, unplaced)
}

/// Whether the instance is replaced when its agent is lost.
fn is_replaced(state: &ClusterState, row: &InstanceRow) -> bool {
    let Some(spec) = state.app_version_of(row).map(|app_version| &app_version.spec) else { return false };
    let strategy = spec.unreachable_strategy();
    row.is_counted()
        && !spec.is_on_every_agent()
        && state.apps.contains(&row.app)
        && strategy != UnreachableStrategy::Disabled
}

#[cfg(test)]
mod tests;
