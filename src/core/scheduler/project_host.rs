//! Keeps the single instances of a project on one host, where the kernel connects them.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use super::project_volume;
use super::rank::AvoidedAgents;
use super::requirements::Requirements;
use crate::domain::{AgentId, AppId, AppVersion, InstanceId};
use crate::state::{ClusterState, InstanceRow};

/// The agents of the instances that this cycle has placed.
pub(super) type Assumed<'a> = &'a dyn Fn(&InstanceId) -> Option<AgentId>;

/// The agents to try first for an instance of `version`, each with what it must have room for.
pub(super) fn preferred_agents(
    state: &ClusterState,
    version: &AppVersion,
    excluded: &BTreeSet<AgentId>,
    avoided: &AvoidedAgents,
    assumed: Assumed<'_>,
) -> Vec<(AgentId, Requirements)> {
    let is_single = state.current(&version.app).is_some_and(|it| it.spec.prefers_project_host());
    let Some(project) = is_single.then(|| version.app.project()).flatten() else { return Vec::new() };
    let own = Requirements::of(state, version);
    // Apps with data can run nowhere else, so their room stays free while they restart.
    let mut with_data = own.clone();
    for AppVersion { app, spec, .. } in state.apps_needing_volume(&project).filter(|it| it.app != version.app)
    {
        let placed = state.app_instances(app).filter_map(|row| agent_of(row, assumed)).count();
        for _ in (0..spec.instances).skip(placed) {
            (with_data.cpus, with_data.mem) = (with_data.cpus.plus(spec.cpus), with_data.mem.plus(spec.mem));
        }
    }
    let of_volume = state.apps_needing_volume(&project).next().and_then(|_| {
        let existing = state.project_volume_for(&version.app).map(|volume| &volume.agent);
        existing.or_else(|| project_volume::first_agent(state, &project, excluded))
    });
    let mut others = Vec::from_iter(instance_counts(state, &project, assumed));
    others.retain(|(agent, _)| Some(agent) != of_volume);
    others.sort_by_key(|(agent, counts)| (Reverse(*counts), agent.clone()));
    let others = others.into_iter().map(|(agent, _)| (agent, own.clone()));
    let all = of_volume.map(|agent| (agent.clone(), with_data)).into_iter().chain(others);
    all.filter(|(agent, _)| {
        !own.occupied.contains(agent) && avoided.penalty(agent, 0) == 0 && !is_low_on_memory(state, agent)
    })
    .collect()
}

/// For each agent with instances on the project's network: how many are single, and how many there are.
pub(super) fn instance_counts(
    state: &ClusterState,
    project: &AppId,
    assumed: Assumed<'_>,
) -> BTreeMap<AgentId, (u32, u32)> {
    let mut counts: BTreeMap<AgentId, (u32, u32)> = BTreeMap::new();
    let members = state.apps_in_group(project.as_str()).filter(|app| app.parent() == project.as_str());
    for member in members.filter_map(|app| state.current(app)).filter(|it| it.spec.is_on_project_network()) {
        let staying = state.app_instances(&member.app).filter(|row| !row.is_relocating());
        for agent in
            staying.filter_map(|row| agent_of(row, assumed)).filter(|_| !member.spec.is_on_every_agent())
        {
            let (single, all) = counts.entry(agent).or_default();
            (*single, *all) = (*single + u32::from(member.spec.instances == 1), *all + 1);
        }
    }
    counts
}

fn agent_of(row: &InstanceRow, assumed: Assumed<'_>) -> Option<AgentId> {
    row.task
        .as_ref()
        .filter(|task| task.is_live())
        .map(|task| task.agent.clone())
        .or_else(|| assumed(&row.id))
}

pub(super) fn is_low_on_memory(state: &ClusterState, agent: &AgentId) -> bool {
    state.agents.get(agent).and_then(|row| row.machine.as_ref()).is_some_and(|it| it.is_low_on_memory)
}
