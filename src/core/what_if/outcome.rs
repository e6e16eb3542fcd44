//! Compares the final state of a simulation with the initial one.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::Simulation;
use crate::domain::{AgentId, AppData, AppId, DeploymentId, Goal, PortRanges, Resources, TaskId};
use crate::scheduler::{Explanation, IneligibleAgents, count_pending};
use crate::state::{AgentAvailability, AgentRow, ClusterState, DeploymentRow, InstanceRow};

/// Maximum number of apps for which the outcome explains why instances are pending. Each reason requires a check of
/// every agent.
const REASONS_MAX: usize = 20;

#[derive(Clone, Debug, PartialEq)]
pub struct Outcome {
    /// State index at which the simulation started.
    pub index: u64,
    /// False if the simulation ended early.
    pub is_complete: bool,
    /// Apps that change or have pending instances, sorted by id.
    pub apps: Vec<AppOutcome>,
    /// Instances that start, stop or move, sorted by app.
    pub changes: Vec<InstanceChange>,
    /// Deployments that were already running for the apps in `changes`. The simulation assumes that their tasks become
    /// healthy.
    pub deployments: Vec<DeploymentId>,
    /// How many instances of the first app or run would be stopped for the second, which has a higher priority.
    pub stopped_for: BTreeMap<(AppId, AppId), usize>,
    pub free_before: FreeResources,
    pub free_after: FreeResources,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AppOutcome {
    pub app: AppId,
    /// 0 when the app is deleted.
    pub desired: u32,
    /// Instances on reachable agents.
    pub running_before: usize,
    pub running_after: usize,
    pub pending_before: usize,
    pub pending_after: usize,
    /// Relocating instances without capacity on another agent.
    pub not_relocated: usize,
    /// Outdated instances without capacity for their replacement.
    pub not_updated: usize,
    /// Instances whose own or project's volume is on an unreachable or drained agent.
    pub lost: usize,
    /// Set if an instance leaves data in a host path behind.
    pub data_warning: Option<String>,
    /// How many more instances are pending, lost, not relocated or not updated after the change than before it.
    pub newly_unplaced: usize,
    /// Why instances are pending, for the first [`REASONS_MAX`] apps with pending instances.
    pub reason: Option<String>,
}

/// Instances of one app that are missing, still to be relocated, or outdated.
#[derive(Clone, Copy, Default)]
struct Unplaced {
    /// Pending instances, except those that replace an instance that still runs.
    missing: usize,
    not_relocated: usize,
    not_updated: usize,
}

/// Instances of one app that change in the same way.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InstanceChange {
    pub app: AppId,
    /// Agent on which they stop; `None` for additional instances.
    pub from: Option<AgentName>,
    /// Agent on which they start; `None` for instances that are not replaced.
    pub to: Option<AgentName>,
    pub instances: usize,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AgentName {
    pub id: AgentId,
    pub hostname: String,
}

/// Free resources of all agents that can get new tasks.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FreeResources {
    pub agents: usize,
    /// Without ports, because adding them up has no meaning.
    pub total: Resources,
    /// Number of host ports.
    pub ports: u64,
    /// The largest amount of each resource that one agent has, without ports.
    pub largest: Resources,
}

impl Outcome {
    /// Compares the final state of `simulation` with `before`, its initial state. `ineligible_agents` applies to `before`.
    pub fn of(
        before: &ClusterState,
        ineligible_agents: &IneligibleAgents,
        simulation: &Simulation,
        is_complete: bool,
    ) -> Self {
        let after = simulation.state();
        let mut outcome = Self {
            index: before.index,
            is_complete,
            apps: Vec::new(),
            changes: Vec::new(),
            deployments: Vec::new(),
            stopped_for: simulation.stopped_for.clone(),
            free_before: FreeResources::of(before, ineligible_agents),
            free_after: FreeResources::of(after, simulation.ineligible_agents()),
        };
        let apps: BTreeSet<&AppId> =
            before.apps.iter().chain(after.apps.iter()).map(|(app, _)| app).collect();
        let mut reasons = 0;
        for app in apps {
            let (old, new) = (running_instances(before, app), running_instances(after, app));
            let (unplaced_before, unplaced) =
                (Unplaced::of(before, app, &old), Unplaced::of(after, app, &new));
            let pending_after = pending(after, app);
            let is_unchanged = old.keys().eq(new.keys());
            let (lost, newly_lost) = count_lost(before, after, app);
            if is_unchanged && pending_after + unplaced.not_relocated + lost == 0 {
                continue;
            }
            let needs_reason = pending_after > 0 && reasons < REASONS_MAX;
            reasons += usize::from(needs_reason);
            let explanation = if needs_reason { simulation.explain(app) } else { None };
            let stopped = old.iter().filter(|(task, _)| !new.contains_key(*task)).map(|(_, row)| *row);
            let started = new.iter().filter(|(task, _)| !old.contains_key(*task)).map(|(_, row)| *row);
            let changes = changes(after, app, count_by_agent(stopped), count_by_agent(started));
            let leaves_agent = changes.iter().any(|it| it.from.is_some() && it.from != it.to);
            let left_behind = after.current(app).filter(|_| leaves_agent).and_then(|it| it.spec.data());
            outcome.apps.push(AppOutcome {
                app: app.clone(),
                desired: after.current(app).map_or(0, |app_version| app_version.spec.instances),
                running_before: old.len(),
                running_after: new.len(),
                pending_before: pending(before, app),
                pending_after,
                not_relocated: unplaced.not_relocated,
                not_updated: unplaced.not_updated,
                lost,
                data_warning: left_behind.and_then(AppData::move_warning),
                newly_unplaced: unplaced.increase_since(unplaced_before) + newly_lost,
                reason: explanation.as_ref().and_then(Explanation::why_no_agent_fits),
            });
            outcome.changes.extend(changes);
        }
        let is_changed =
            |row: &&Arc<DeploymentRow>| outcome.changes.iter().any(|change| row.touches(&change.app));
        outcome.deployments =
            before.deployments.values().filter(is_changed).map(|row| row.id.clone()).collect();
        outcome
    }

    /// Whether no instance is pending, lost or still to be relocated.
    pub fn all_placed(&self) -> bool {
        self.is_complete && self.apps.iter().all(|app| app.pending_after + app.not_relocated + app.lost == 0)
    }
}

impl Unplaced {
    /// The argument `running` must be the result of [`running_instances`] for `app` in `state`.
    fn of(state: &ClusterState, app: &AppId, running: &BTreeMap<&TaskId, &InstanceRow>) -> Self {
        if !state.apps.contains(app) {
            return Self::default();
        }
        let (relocating, staying): (Vec<&InstanceRow>, Vec<&InstanceRow>) =
            running.values().copied().partition(|row| row.is_relocating());
        Self {
            missing: count_pending(state, app).missing,
            not_relocated: relocating.len(),
            not_updated: staying.iter().filter(|row| state.is_outdated(row)).count(),
        }
    }

    fn increase_since(self, before: Self) -> usize {
        self.missing.saturating_sub(before.missing)
            + self.not_relocated.saturating_sub(before.not_relocated)
            + self.not_updated.saturating_sub(before.not_updated)
    }
}

/// Counts the instances that are cut off from their data in `after`, and those among them for which that is new. They
/// count even if an instance with empty volumes replaces them.
fn count_lost(before: &ClusterState, after: &ClusterState, app: &AppId) -> (usize, usize) {
    let is_unreachable = |state: &ClusterState, agent: &AgentId| {
        state.agents.get(agent).is_none_or(|row| row.availability != AgentAvailability::Registered)
    };
    let (mut lost, mut newly_lost) = (0, 0);
    let mut locations = before.data_of(app);
    locations.retain(|data| before.waits_for(data));
    if locations.is_empty() {
        // A drain leaves such an instance running, so it counts as not relocated.
        let tasks = before.app_instances(app).filter(|row| before.image_data_of(row).is_some());
        let mut agents = tasks.filter_map(|row| Some(&row.task.as_ref()?.agent));
        let is_lost = agents.any(|agent| is_unreachable(after, agent) && !is_unreachable(before, agent));
        return (usize::from(is_lost), usize::from(is_lost));
    }
    for data in locations.iter().filter(|_| after.apps.contains(app)) {
        let agent = data.agent;
        let is_needed = after.needs_data(data);
        let is_new = (is_unreachable(after, agent) && !is_unreachable(before, agent))
            || (is_needed && after.drains.contains(agent) && !before.drains.contains(agent));
        lost += data.instances
            * usize::from(
                is_new || (is_needed && (is_unreachable(after, agent) || after.drains.contains(agent))),
            );
        newly_lost += data.instances * usize::from(is_new);
    }
    (lost, newly_lost)
}

/// Instances by task, without stopping and unreachable ones.
pub(super) fn running_instances<'a>(
    state: &'a ClusterState,
    app: &'a AppId,
) -> BTreeMap<&'a TaskId, &'a InstanceRow> {
    let rows = state.app_instances(app).filter(|row| row.goal == Goal::Running && !row.expunged);
    rows.filter_map(|row| {
        let task = row.task.as_ref().filter(|task| task.is_live() && task.unreachable_since.is_none())?;
        Some((&task.id, row))
    })
    .collect()
}

fn pending(state: &ClusterState, app: &AppId) -> usize {
    let is_deleted = !state.apps.contains(app);
    if is_deleted { 0 } else { state.app_instances(app).filter(|row| row.is_pending()).count() }
}

pub(super) fn count_by_agent<'a>(
    rows: impl Iterator<Item = &'a InstanceRow>,
) -> BTreeMap<&'a AgentId, usize> {
    let mut counts = BTreeMap::new();
    for task in rows.filter_map(|row| row.task.as_ref()) {
        *counts.entry(&task.agent).or_default() += 1;
    }
    counts
}

/// Agents that can get new tasks.
pub(super) fn eligible_agents<'a>(
    state: &'a ClusterState,
    ineligible_agents: &'a IneligibleAgents,
) -> impl Iterator<Item = &'a Arc<AgentRow>> {
    let registered = state.agents.values().filter(|row| row.availability == AgentAvailability::Registered);
    registered.filter(|row| !ineligible_agents.contains_key(&row.info.id))
}

/// Pairs stopped with started instances, starting with pairs on the same agent.
fn changes<'a>(
    state: &ClusterState,
    app: &AppId,
    mut stopped: BTreeMap<&'a AgentId, usize>,
    mut started: BTreeMap<&'a AgentId, usize>,
) -> Vec<InstanceChange> {
    let mut pairs: BTreeMap<(Option<&AgentId>, Option<&AgentId>), usize> = BTreeMap::new();
    for (agent, stops) in &mut stopped {
        let Some(starts) = started.get_mut(agent) else { continue };
        let replaced = (*stops).min(*starts);
        (*stops, *starts) = (*stops - replaced, *starts - replaced);
        pairs.insert((Some(agent), Some(agent)), replaced);
    }
    let repeat = |counts: BTreeMap<&'a AgentId, usize>| -> Vec<&'a AgentId> {
        counts.into_iter().flat_map(|(agent, count)| std::iter::repeat_n(agent, count)).collect()
    };
    let (stopped, started) = (repeat(stopped), repeat(started));
    for at in 0..stopped.len().max(started.len()) {
        *pairs.entry((stopped.get(at).copied(), started.get(at).copied())).or_default() += 1;
    }
    let name = |id: &AgentId| AgentName::of(state, id);
    let change = |((from, to), instances): ((Option<&AgentId>, Option<&AgentId>), usize)| InstanceChange {
        app: app.clone(),
        from: from.map(name),
        to: to.map(name),
        instances,
    };
    pairs.into_iter().filter(|(_, instances)| *instances > 0).map(change).collect()
}

impl AgentName {
    pub(super) fn of(state: &ClusterState, id: &AgentId) -> Self {
        let hostname = state.agents.get(id).map(|agent| agent.info.hostname.clone()).unwrap_or_default();
        Self { id: id.clone(), hostname }
    }
}

impl FreeResources {
    fn of(state: &ClusterState, ineligible_agents: &IneligibleAgents) -> Self {
        let mut free = Self::default();
        for agent in eligible_agents(state, ineligible_agents) {
            free.agents += 1;
            let available = agent.available();
            free.ports += u64::from(available.ports.count());
            let largest = &mut free.largest;
            (largest.cpus, largest.mem) = (largest.cpus.max(available.cpus), largest.mem.max(available.mem));
            (largest.disk, largest.gpus) =
                (largest.disk.max(available.disk), largest.gpus.max(available.gpus));
            free.total = free.total.plus(&Resources { ports: PortRanges::default(), ..available });
        }
        free
    }
}
