//! Plans which instances to move to other agents.
//!
//! A greedy loop simulates the plan with one more move, and keeps the move if it lowers the [`ImbalanceScore`].
//! Since every plan lowers the score, repeated plans terminate and never move an instance back and forth.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use super::outcome::{count_by_agent, eligible_agents};
use super::{AgentName, Simulation};
use crate::domain::{AgentId, AppId, AppVersion, Goal, InstanceId, Resources, Strategy};
use crate::planner::starts_replacement_first;
use crate::scheduler::{fits_on_other_host, load, misplaced, only_host, share};
use crate::state::{AgentRow, ClusterState, Command, InstanceRow};

/// Minimum difference in load, in millionths, that justifies a move: the old agent's load before the move, minus the
/// new agent's load after it. Does not apply to moves that fix a constraint violation, or leave an app's only host.
pub const LOAD_GAP: u64 = 200_000;

/// Failed attempts to move instances of an app, each from a different agent, before a plan skips the app.
const FAILURES_PER_APP_MAX: usize = 2;

/// Maximum number of concurrent moves, including ongoing ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MoveLimits {
    pub total: usize,
    pub per_app: usize,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RebalancePlan {
    /// State index at which the plan was computed.
    pub index: u64,
    /// False if a simulation ended early. A plan that reached its limits is complete.
    pub is_complete: bool,
    pub moves: Vec<Relocation>,
    /// Instances that are already moving.
    pub ongoing: Vec<Relocation>,
    /// Instances that violate a constraint or share their app's only host, and cannot move. At most one per app.
    pub blocked: Vec<Relocation>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Relocation {
    pub app: AppId,
    pub instance: InstanceId,
    pub from: AgentName,
    /// Expected new agent; `None` for ongoing and blocked moves.
    pub to: Option<AgentName>,
    pub reason: String,
    /// Why a blocked instance cannot move.
    pub blocked_by: Option<String>,
}

/// Plans moves from the state in which `simulation` starts. Ends early when `should_continue` returns false.
pub fn rebalance(
    mut simulation: Simulation,
    limits: MoveLimits,
    should_continue: &mut dyn FnMut() -> bool,
) -> RebalancePlan {
    let state = simulation.state().clone();
    let relocating = state.instances.values().filter(|row| row.is_relocating());
    let ongoing = relocating
        .filter_map(|row| Relocation::of(&state, row, row.relocation_reason.clone().unwrap_or_default()));
    let mut plan = RebalancePlan {
        index: state.index,
        ongoing: ongoing.collect(),
        is_complete: simulation.run(should_continue),
        ..RebalancePlan::default()
    };
    // The cluster after the moves of the plan.
    let mut current = simulation.clone();
    let mut score = ImbalanceScore::of(&current);
    let only_hosts =
        state.apps.iter().filter_map(|(app, _)| Some((app, only_host(&state, app, current.strategy())?)));
    let only_hosts: Vec<(&AppId, &str)> = only_hosts.collect();
    let mut failures: BTreeMap<AppId, BTreeSet<AgentId>> = BTreeMap::new();
    while plan.is_complete && plan.moves.len() + plan.ongoing.len() < limits.total {
        let may_try = |row: &InstanceRow, agent: &AgentId| {
            let moves = plan.moves.iter().chain(&plan.ongoing).filter(|it| it.app == row.app).count();
            let failed = failures.get(&row.app);
            state.instances.contains(&row.id)
                && moves < limits.per_app
                && failed.is_none_or(|agents| agents.len() < FAILURES_PER_APP_MAX && !agents.contains(agent))
        };
        let violation = constraint_violation(current.state(), &may_try);
        let violates = violation.is_some();
        let candidate = violation.or_else(|| move_for_load(&current, &may_try));
        let candidate = candidate.or_else(|| move_off_only_host(&current, &only_hosts, &may_try));
        let is_by_number = candidate.is_none();
        let Some(mut candidate) = candidate.or_else(|| move_by_number(&current, &may_try)) else { break };
        let is_needed = violates
            || only_hosts
                .iter()
                .any(|(app, host)| **app == candidate.app && is_skewed(current.state(), app, host));
        candidate.blocked_by = obstacle(&state, &candidate).map(str::to_owned);
        if candidate.blocked_by.is_none() {
            let mut next = simulation.clone();
            let moves = plan.moves.iter().chain([&candidate]);
            let instances = moves.map(|it| (it.instance.clone(), it.reason.clone())).collect();
            next.record(vec![Command::RelocateInstances { instances }]);
            plan.is_complete = next.run(should_continue);
            if !plan.is_complete {
                break;
            }
            let to = new_agent(&current, &next, &candidate.app);
            let reduces_load = |to: &AgentRow| {
                let from = current.state().agents.get(&candidate.from.id).map_or(0, |from| load(from));
                load(to) + LOAD_GAP <= from
            };
            let failed_starts = state.failed_starts(&candidate.app);
            let helps = |to: &&AgentRow| {
                let has_failed =
                    failed_starts.iter().any(|it| it.agent == to.info.id && it.is_avoided(next.now()));
                let is_better = reduces_load(to)
                    || ((is_needed || is_by_number) && to.info.hostname != candidate.from.hostname);
                violates || (is_better && !has_failed)
            };
            let to = to.filter(helps).map(|to| (to, ImbalanceScore::of(&next)));
            if let Some((to, next_score)) = to.filter(|(_, next_score)| *next_score < score) {
                candidate.to = Some(AgentName::of(&state, &to.info.id));
                let warning = state.current(&candidate.app).and_then(|it| it.spec.data()?.move_warning());
                candidate.reason.extend(warning.map(|warning| format!("; {warning}")));
                plan.moves.push(candidate);
                (current, score) = (next, next_score);
                continue;
            }
            let reason = next.pending_reason(&candidate.app);
            candidate.blocked_by = reason.or_else(|| Some("a move would not improve the balance".to_owned()));
        }
        failures.entry(candidate.app.clone()).or_default().insert(candidate.from.id.clone());
        if is_needed && plan.blocked.iter().all(|it| it.app != candidate.app) {
            plan.blocked.push(candidate);
        }
    }
    plan
}

/// Lower is better. Compared field by field in the order of declaration.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct ImbalanceScore {
    pending: usize,
    constraint_violations: usize,
    /// Pairs of instances of one app on one agent.
    colocated: usize,
    /// Loads of all eligible agents, the highest first.
    loads: Vec<u64>,
}

impl ImbalanceScore {
    fn of(simulation: &Simulation) -> Self {
        let state = simulation.state();
        let mut loads: Vec<u64> =
            eligible_agents(state, simulation.ineligible_agents()).map(|agent| load(agent)).collect();
        loads.sort_unstable_by_key(|load| Reverse(*load));
        let colocated = |app| {
            let counts = count_by_agent(state.app_instances(app).filter(|row| row.is_live()));
            counts.into_values().map(|count| count * (count - 1) / 2).sum::<usize>()
        };
        Self {
            pending: state.instances.values().filter(|row| row.is_pending()).count(),
            constraint_violations: state.apps.iter().map(|(app, _)| misplaced(state, app).len()).sum(),
            colocated: state.apps.iter().map(|(app, _)| colocated(app)).sum(),
            loads,
        }
    }
}

/// Whether to try to move an instance from an agent.
type Filter<'a> = dyn Fn(&InstanceRow, &AgentId) -> bool + 'a;

/// An instance that violates a constraint of its app.
fn constraint_violation(state: &ClusterState, may_try: &Filter<'_>) -> Option<Relocation> {
    let mut violations = state.apps.iter().flat_map(|(app, _)| misplaced(state, app));
    violations.find_map(|(id, reason)| {
        let row = state.instances.get(&id)?;
        Relocation::of(state, row, reason).filter(|it| may_try(row, &it.from.id))
    })
}

/// Whether `host` has at least two more instances of an app than all other hosts together.
fn is_skewed(state: &ClusterState, app: &AppId, host: &str) -> bool {
    let tasks = state.app_instances(app).filter_map(|row| row.task.as_ref()).filter(|task| task.is_live());
    tasks.map(|task| if task.hostname == host { 1 } else { -1 }).sum::<i64>() >= 2
}

/// An instance of an app in `only_hosts` that is still [skewed](is_skewed).
fn move_off_only_host(
    simulation: &Simulation,
    only_hosts: &[(&AppId, &str)],
    may_try: &Filter<'_>,
) -> Option<Relocation> {
    let state = simulation.state();
    only_hosts.iter().filter(|(app, host)| is_skewed(state, app, host)).find_map(|(app, host)| {
        let row = state.app_instances(app).find(|row| {
            row.task
                .as_ref()
                .is_some_and(|it| it.is_live() && it.hostname == *host && may_try(row, &it.agent))
        })?;
        let fits = fits_on_other_host(state, app, host, simulation.ineligible_agents(), simulation.now());
        Relocation::of(state, row, "all instances of its app are on one host".to_owned()).filter(|_| fits)
    })
}

/// An instance of a service without reservations, which adds to no load, from an agent that has at least two more of them
/// than another.
fn move_by_number(simulation: &Simulation, may_try: &Filter<'_>) -> Option<Relocation> {
    let state = simulation.state();
    let apps = state.apps.iter().filter_map(|(app, _)| state.current(app));
    apps.filter(|it| it.spec.has_placeholder_cpus() && it.spec.instances > 1).find_map(
        |AppVersion { app, .. }| {
            let counts = count_by_agent(state.app_instances(app).filter(|row| row.is_live()));
            let count = |agent: &AgentId| counts.get(agent).copied().unwrap_or(0);
            let fewest =
                eligible_agents(state, simulation.ineligible_agents()).map(|it| count(&it.info.id)).min()?;
            let row = state.app_instances(app).find(|row| {
                row.task.as_ref().is_some_and(|it| {
                    it.is_live() && count(&it.agent) >= fewest + 2 && may_try(row, &it.agent)
                })
            })?;
            let reason = "its agent has more instances of its app than another".to_owned();
            Relocation::of(state, row, reason).filter(|_| can_move_for_load(simulation, app))
        },
    )
}

/// Picks an instance to move in order to balance load (see [`LOAD_GAP`]): the largest candidate on the most loaded
/// agent that has any.
fn move_for_load(simulation: &Simulation, may_try: &Filter<'_>) -> Option<Relocation> {
    let state = simulation.state();
    let mut agents: Vec<&AgentRow> =
        eligible_agents(state, simulation.ineligible_agents()).map(|agent| &**agent).collect();
    agents.sort_by_key(|agent| (Reverse(load(agent)), &agent.info.id));
    // For each task size (cpus, mem): the lowest load that an agent would have with one more such task.
    let mut lowest_by_size = BTreeMap::new();
    for from in &agents {
        let candidates = state.live_instances_on(&from.info.id).filter_map(|row| {
            let Resources { cpus, mem, .. } = row.task.as_ref()?.resources;
            let task = Resources { cpus, mem, ..Resources::default() };
            let lowest_with = *lowest_by_size.entry((cpus, mem)).or_insert_with(|| {
                let with_task = |agent: &&AgentRow| share(&agent.info.totals, &agent.used.plus(&task));
                agents.iter().map(with_task).min().unwrap_or(u64::MAX)
            });
            let is_candidate = load(from) >= lowest_with.saturating_add(LOAD_GAP)
                && may_try(row, &from.info.id)
                && can_move_for_load(simulation, &row.app);
            is_candidate.then(|| (share(&from.info.totals, &task), row))
        });
        if let Some((_, row)) = candidates.max_by_key(|(size, row)| (*size, Reverse(&row.id))) {
            return Relocation::of(state, row, format!("its agent is {}% full", load(from) / 10_000));
        }
    }
    None
}

/// Whether instances of an app may be moved to balance load. False if the app runs on every agent, uses bin-packing or
/// has preferences, such as for the host of its project, or if another app prefers to run near it.
fn can_move_for_load(simulation: &Simulation, app: &AppId) -> bool {
    let state = simulation.state();
    let Some(spec) = state.current(app).map(|app_version| &app_version.spec) else { return false };
    let has_preferences = spec
        .placement
        .as_ref()
        .is_some_and(|it| !(it.preferences.is_empty() && it.spread.is_empty() && it.affinity.is_empty()));
    let mut others = state.apps.iter().filter_map(|(other, _)| state.current(other)?.spec.placement.as_ref());
    !spec.is_on_every_agent()
        && spec.strategy(simulation.strategy()) == Strategy::Spread
        && !has_preferences
        && !spec.prefers_project_host()
        && !others.any(|it| it.affinity.iter().any(|near| near.app == *app && near.weight > 0))
}

/// Why an instance cannot move now, regardless of free resources.
fn obstacle(state: &ClusterState, candidate: &Relocation) -> Option<&'static str> {
    let row = state.instances.get(&candidate.instance)?;
    if row.goal != Goal::Running || row.expunged || !row.is_serving(/* health checks */ 0) {
        Some("the instance is not running")
    } else if state.app_deployments(&row.app).next().is_some() {
        Some("its app is being deployed")
    } else if state.stays_with_data(row) {
        let is_of_host = state.app_version_of(row)?.spec.lifecycle.stays_on_agent;
        Some(if is_of_host { "it writes to this host" } else { "its persistent volumes are on this agent" })
    } else if state.image_data_of(row).is_some() {
        Some("its data is in a VOLUME of its image on this agent")
    } else if !starts_replacement_first(&state.current(&row.app)?.spec) {
        Some("its app's upgradeStrategy allows no additional instance")
    } else {
        None
    }
}

/// The agent that has more instances of an app in `next` than in `current`.
fn new_agent<'a>(current: &Simulation, next: &'a Simulation, app: &AppId) -> Option<&'a AgentRow> {
    let before = count_by_agent(current.state().app_instances(app).filter(|row| row.is_live()));
    let after = count_by_agent(next.state().app_instances(app).filter(|row| row.is_live()));
    let mut gained = after.into_iter().filter(|(agent, count)| before.get(agent).unwrap_or(&0) < count);
    gained.next().and_then(|(agent, _)| next.state().agents.get(agent)).map(|row| &**row)
}

impl Relocation {
    fn of(state: &ClusterState, row: &InstanceRow, reason: String) -> Option<Self> {
        let from = AgentName::of(state, &row.task.as_ref()?.agent);
        let (app, instance) = (row.app.clone(), row.id.clone());
        Some(Self { app, instance, from, to: None, reason, blocked_by: None })
    }
}

#[cfg(test)]
mod tests;
