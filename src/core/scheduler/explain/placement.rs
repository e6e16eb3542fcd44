//! Scores of the agents that run an app's tasks, and of the agent for its next instance.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::PLACED_MAX;
use super::instances::is_reachable;
use crate::domain::{AgentId, AgentInfo, AppId, AppVersion, Strategy, TaskId, Timestamp};
use crate::scheduler::scorer::{ScoreComponent, Scorer};
use crate::scheduler::{load, project_host, rank, share};
use crate::state::{AgentRow, ClusterState, InstanceRow};

/// The values by which agents are ranked for one instance: points if the app has preferences or uses bin-packing,
/// otherwise the number of instances of the app and then the load.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AgentScore {
    pub agent: Arc<AgentInfo>,
    /// Other instances of the app on the agent, without those that it replaces.
    pub instances_on_agent: u32,
    /// The larger share of CPUs or memory that is in use without the instance, in millionths.
    pub load: u64,
    /// `None` unless the app has preferences or uses bin-packing.
    pub components: Option<Vec<ScoreComponent>>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PlacedTask {
    pub task: TaskId,
    pub score: AgentScore,
}

impl AgentScore {
    fn of(agent: &AgentRow, instances_on_agent: u32, load: u64, scorer: Option<&mut Scorer>) -> Self {
        let components = scorer.map(|scorer| scorer.components(agent, load, instances_on_agent));
        Self { agent: Arc::clone(&agent.info), instances_on_agent, load, components }
    }

    /// Sum of the components in thousandths of a point.
    pub fn points(&self) -> Option<i64> {
        self.components.as_ref().map(|parts| parts.iter().map(|part| part.points).sum())
    }
}

/// The first [`PLACED_MAX`] tasks on reachable agents. Each score leaves out the task itself.
pub(super) fn placed_tasks(
    state: &ClusterState,
    app: &AppId,
    live: &[&InstanceRow],
    strategy: Strategy,
) -> Vec<PlacedTask> {
    let (all, current) = (instances_by_agent(state, app, true), instances_by_agent(state, app, false));
    let reachable = live.iter().filter(|row| is_reachable(row)).take(PLACED_MAX);
    let placed = reachable.filter_map(|row| {
        let (task, app_version) = (row.task.as_ref()?, state.app_version_of(row)?);
        let agent = state.agents.get(&task.agent)?;
        let mut scorer = Scorer::in_state(state, app_version, strategy, &[], Some(row));
        let on_agent = if state.is_outdated(row) { &all } else { &current };
        let others = on_agent.get(&task.agent).copied().unwrap_or(0).saturating_sub(1);
        let load = share(&agent.info.totals, &agent.used.minus(&task.resources));
        Some(PlacedTask {
            task: task.id.clone(),
            score: AgentScore::of(agent, others, load, scorer.as_mut()),
        })
    });
    placed.collect()
}

/// The eligible agent that the scheduler would choose for one more instance.
pub(super) fn next_agent(
    state: &ClusterState,
    app_version: &AppVersion,
    eligible: &[&AgentRow],
    strategy: Strategy,
    now: Timestamp,
) -> Option<AgentScore> {
    let app = &app_version.app;
    let (all, on_agent) = (instances_by_agent(state, app, true), instances_by_agent(state, app, false));
    let avoided = rank::AvoidedAgents::of(state, app_version, now);
    let mut scorer = Scorer::in_state(state, app_version, strategy, &[], None);
    let instances_on = |agent: &AgentRow| on_agent.get(&agent.info.id).copied().unwrap_or(0);
    let best = eligible.iter().min_by_key(|agent| {
        let (instances, load) = (instances_on(agent), load(agent));
        let tie_breaker = rank::tie_breaker(&agent.info.id);
        let penalty = avoided.penalty(&agent.info.id, instances);
        match &mut scorer {
            Some(scorer) => {
                let key = scorer.score_key_of(agent);
                let points = scorer.agent_points(&key, load, instances) + scorer.spread_points(&key);
                ([penalty, 0, 0], Reverse(points), Reverse(tie_breaker.into()))
            }
            None => {
                let counts = [penalty, instances, all.get(&agent.info.id).copied().unwrap_or(0)];
                (counts, Reverse(0), Reverse(rank::spread_score(load, tie_breaker)))
            }
        }
    })?;
    let hosts = project_host::preferred_agents(state, app_version, &BTreeSet::new(), &avoided, &|_| None);
    let of_project = hosts.iter().find_map(|(id, needed)| {
        eligible.iter().find(|agent| agent.info.id == *id && needed.fits(&agent.available()))
    });
    let best = of_project.unwrap_or(best);
    Some(AgentScore::of(best, instances_on(best), load(best), scorer.as_mut()))
}

fn instances_by_agent<'a>(
    state: &'a ClusterState,
    app: &'a AppId,
    with_outdated: bool,
) -> BTreeMap<&'a AgentId, u32> {
    let mut counts = BTreeMap::new();
    let rows = state.app_instances(app).filter(|row| with_outdated || !state.is_outdated(row));
    for task in rows.filter_map(|row| row.task.as_ref()).filter(|task| task.is_live()) {
        *counts.entry(&task.agent).or_default() += 1;
    }
    counts
}
