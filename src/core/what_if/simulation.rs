//! Runs planner, scheduler and `state::apply` on a copy of the state.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::simulated_agent_updates;
use crate::domain::{AgentId, AppId, InstanceId, Strategy, TaskId, Timestamp};
use crate::planner;
use crate::scheduler::{
    CycleReport, Explanation, IneligibleAgents, IneligibleReason, PlacementIndex, explain, make_room,
};
use crate::state::{Applied, ClusterState, Command, LogEntry, apply};

/// Maximum number of rounds per simulation: enough to place a million instances, or for hundreds of upgrade steps. A
/// simulation that needs more never converges.
pub const ROUNDS_MAX: usize = 1_000;

/// Simulated time between two log entries, so that timestamps grow.
const STEP: Duration = Duration::from_millis(1);

#[derive(Clone, Debug)]
pub struct Simulation {
    state: ClusterState,
    now: Timestamp,
    ineligible_agents: IneligibleAgents,
    strategy: Strategy,
    placement_index: PlacementIndex,
    ids_created: u64,
    /// How many instances of the first app were stopped for the second.
    pub(super) stopped_for: BTreeMap<(AppId, AppId), usize>,
}

impl Simulation {
    /// Starts at `state`; `ineligible_agents` get no new tasks. Copying the state is cheap.
    pub fn start(state: &ClusterState, ineligible_agents: IneligibleAgents, now: Timestamp) -> Self {
        Self {
            state: state.without_brake(),
            now: now.max(state.now),
            ineligible_agents,
            strategy: Strategy::default(),
            placement_index: PlacementIndex::default(),
            ids_created: 0,
            stopped_for: BTreeMap::new(),
        }
    }

    /// Sets the strategy of apps that do not set one.
    pub fn with_strategy(mut self, strategy: Strategy) -> Self {
        (self.strategy, self.placement_index) = (strategy, PlacementIndex::new(strategy));
        self
    }

    pub fn state(&self) -> &ClusterState {
        &self.state
    }

    /// Strategy of apps that do not set one.
    pub fn strategy(&self) -> Strategy {
        self.strategy
    }

    pub fn now(&self) -> Timestamp {
        self.now
    }

    pub fn ineligible_agents(&self) -> &IneligibleAgents {
        &self.ineligible_agents
    }

    /// Gives these agents no new tasks from now on. They keep the tasks that they have.
    pub fn exclude_agents(&mut self, agents: impl IntoIterator<Item = AgentId>) {
        self.ineligible_agents.extend(agents.into_iter().map(|agent| (agent, IneligibleReason::Draining)));
    }

    /// Applies commands as one log entry.
    pub fn record(&mut self, commands: Vec<Command>) -> Applied {
        self.now = self.now.plus(STEP);
        let index = self.state.index.saturating_add(1);
        apply(&mut self.state, index, &LogEntry { at: self.now, commands })
    }

    /// Runs until nothing changes, and returns true. Returns false after [`ROUNDS_MAX`] rounds, or when
    /// `should_continue`, which is called before each round, returns false.
    pub fn run(&mut self, should_continue: &mut dyn FnMut() -> bool) -> bool {
        for _ in 0..ROUNDS_MAX {
            if !should_continue() {
                return false;
            }
            let (planned, next_timeout) = self.plan();
            let report = self.place();
            let changed_rooms = self.make_room(&report);
            let updates = self.apply_agent_updates();
            if planned + report.placements.len() + changed_rooms + updates > 0 {
                continue;
            }
            // Skip to the end of the next backoff or unreachable timeout.
            let later =
                [next_timeout, report.next_check_at].into_iter().flatten().filter(|at| *at > self.now);
            match later.min() {
                Some(at) => self.now = at,
                None => return true,
            }
        }
        false
    }

    /// Why no agent is eligible for one more instance of `app`; `None` if one is.
    pub fn pending_reason(&self, app: &AppId) -> Option<String> {
        self.explain(app)?.why_no_agent_fits()
    }

    pub(super) fn explain(&self, app: &AppId) -> Option<Explanation> {
        explain(&self.state, app, &self.ineligible_agents, self.now, self.strategy)
    }

    /// Advances deployments and reconciles all other apps. Returns the number of commands and the time of the next
    /// timeout.
    fn plan(&mut self) -> (usize, Option<Timestamp>) {
        let (state, ids_created) = (&self.state, &mut self.ids_created);
        let mut new_id = |app: &AppId| simulated_instance_id(state, app, ids_created);
        let (mut intents, mut next_check_at) = (Vec::new(), None);
        for row in state.deployments.values() {
            let advanced = planner::advance(state, row, self.now, &mut new_id);
            intents.extend(advanced.intents);
            next_check_at = next_check_at.into_iter().chain(advanced.next_check_at).min();
        }
        let reconciled = planner::reconcile(state, self.now, &mut new_id);
        intents.extend(reconciled.intents);
        let planned = intents.len();
        if planned > 0 {
            self.record(intents.into_iter().map(Command::from).collect());
        }
        (planned, next_check_at.into_iter().chain(reconciled.next_check_at).min())
    }

    fn place(&mut self) -> CycleReport {
        let excluded: BTreeSet<AgentId> = self.ineligible_agents.keys().cloned().collect();
        let report = self.placement_index.cycle(&self.state, &excluded, self.now);
        if !report.placements.is_empty() {
            let placements = report.placements.clone();
            let seen_at = self.state.index;
            self.record(vec![Command::LaunchTasks { placements, seen_at }]);
        }
        report
    }

    /// Returns the number of commands.
    fn make_room(&mut self, report: &CycleReport) -> usize {
        let claimants = self.placement_index.claimants(&self.state, &report.blocked, self.now);
        let excluded: BTreeSet<AgentId> = self.ineligible_agents.keys().cloned().collect();
        let changes = make_room(&self.state, &claimants, &excluded, self.now);
        let count = changes.len();
        for change in &changes {
            for stopped in change.stop.iter().filter_map(TaskId::app) {
                *self.stopped_for.entry((stopped, change.app.clone())).or_default() += 1;
            }
        }
        if count > 0 {
            self.record(changes.into_iter().map(|change| Command::MakeRoom(Box::new(change))).collect());
        }
        count
    }

    fn apply_agent_updates(&mut self) -> usize {
        let updates = simulated_agent_updates(&self.state, self.now, |_| true);
        let count = updates.len();
        if count > 0 {
            self.record(updates);
        }
        count
    }
}

/// Upper half of simulated instance ids. Real ids are UUIDs of versions 1 to 8; these have the
/// reserved version 15, so the two never collide.
const SIMULATED_ID: u128 = u128::MAX << 64;

/// A new instance id; `ids_created` is the caller's counter.
pub(super) fn simulated_instance_id(state: &ClusterState, app: &AppId, ids_created: &mut u64) -> InstanceId {
    loop {
        *ids_created = ids_created.saturating_add(1);
        let id = InstanceId::new_id(app, uuid::Uuid::from_u128(SIMULATED_ID | u128::from(*ids_created)));
        // The state may come from another simulation.
        if !state.instances.contains(&id) {
            return id;
        }
    }
}

#[cfg(test)]
mod tests;
