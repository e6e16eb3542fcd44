//! Keeps one instance on each agent, for apps that run on every agent.

use std::collections::BTreeSet;

use super::Intent;
use super::advance::create;
use super::app_instances::{AppInstances, is_unreachable};
use crate::domain::{AgentId, AppId, InstanceId, RunSpec};
use crate::policy::gate::Gate;
use crate::scheduler::every_agent_targets;
use crate::state::{ClusterState, InstanceRow};

/// Sets the number of instances of an app that runs on every agent.
pub fn fit_to_agents(state: &ClusterState, spec: &mut RunSpec) {
    if spec.is_on_every_agent() {
        spec.fit_to_agents(u32::try_from(every_agent_targets(state, spec).len()).unwrap_or(u32::MAX));
    }
}

/// The agents on which an app has to run; `None` if it does not run on every agent.
pub(super) fn desired_agents<'a>(gate: &Gate<'a>, app: &AppId) -> Option<BTreeSet<&'a AgentId>> {
    let state = gate.state();
    let app_version = state.current(app).filter(|app_version| app_version.spec.is_on_every_agent())?;
    // Instances are placed by the constraints of their own version.
    let startable = gate.startable_version(app).filter(|_| state.app_deployments(app).next().is_none());
    let earlier = startable.and_then(|version| state.stored_version(app, version));
    Some(every_agent_targets(state, earlier.map_or(&app_version.spec, |it| &it.spec)))
}

/// Creates instances for agents in `wanted` that have none, and removes surplus instances. At most one runs on each
/// agent. Instances on unreachable agents stay until the timeouts of `unreachableStrategy` expire.
pub(super) fn balance(
    gate: &Gate<'_>,
    app: &AppId,
    wanted: &BTreeSet<&AgentId>,
    app_instances: &AppInstances<'_>,
    new_id: &mut dyn FnMut(&AppId) -> InstanceId,
) -> Vec<Intent> {
    let state = gate.state();
    let (mut covered, mut pending, mut surplus) = (BTreeSet::new(), Vec::new(), Vec::new());
    for row in &app_instances.counted {
        match agent_of(row) {
            None => pending.push(row.id.clone()),
            Some(agent) if wanted.contains(agent) => drop(covered.insert(agent)),
            Some(agent) if is_unreachable(row) || is_draining_other_tasks(state, agent) => {}
            // An agent that is too old for new tasks keeps those that it has.
            Some(agent) if state.agents.get(agent).is_some_and(|it| !it.info.is_supported()) => {}
            Some(_) => surplus.push(row.id.clone()),
        }
    }
    // Reconnected instances still occupy their agents.
    covered.extend(app_instances.reconnected.iter().filter_map(|row| agent_of(row)));
    let mut returning = Vec::new();
    for row in app_instances.stopping.iter().filter(|row| state.can_return_to_service(row)) {
        if agent_of(row).is_some_and(|agent| wanted.contains(agent) && covered.insert(agent)) {
            returning.push(row.id.clone());
        }
    }
    let missing = wanted.difference(&covered).count();
    surplus.extend(pending.split_off(missing.min(pending.len())));
    let missing = u32::try_from(missing - pending.len()).unwrap_or(u32::MAX);
    let stop = Intent::decommission(state, app, surplus, Some(0), "the app no longer runs on this agent");
    let keep = (!returning.is_empty()).then_some(Intent::ReturnToService(returning));
    stop.into_iter().chain(keep).chain(create(gate, app, missing, new_id)).collect()
}

fn agent_of<'a>(row: &&'a InstanceRow) -> Option<&'a AgentId> {
    row.task.as_ref().filter(|task| task.is_live()).map(|task| &task.agent)
}

/// Whether a draining agent still runs tasks of other apps and jobs, which may need this app, such as a log collector.
fn is_draining_other_tasks(state: &ClusterState, agent: &AgentId) -> bool {
    let is_other = |row: &InstanceRow| {
        !state.app_version_of(row).is_some_and(|app_version| app_version.spec.is_on_every_agent())
    };
    state.drains.contains(agent) && state.instances_to_drain(agent).any(is_other)
}

/// Whether agents changed in a way that may affect [`desired_agents`] of any app, or [`is_draining_other_tasks`].
pub(super) fn agents_changed(old: &ClusterState, new: &ClusterState) -> bool {
    let has_changed = |agent: &AgentId| {
        let (old, new) = (old.agents.get(agent), new.agents.get(agent));
        old.map(|row| (&row.info, row.availability)) != new.map(|row| (&row.info, row.availability))
    };
    !new.drains.changes_since(&old.drains).is_empty()
        || new
            .agents
            .keys_changed_since(&old.agents)
            .iter()
            .any(|it| new.drains.contains(it) || has_changed(it))
}

#[cfg(test)]
mod tests;
