//! Decides on which agent an app with data of its project runs, and when.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use super::constraints::ConstraintSet;
use super::free_capacity::AgentCapacity;
use super::requirements::Requirements;
use super::{feasibility, load, project_host};
use crate::domain::{AgentId, AppId, AppVersion, InstanceId, Resources, Scalar};
use crate::state::{AgentRow, ClusterState};

/// Why an instance gets no agent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Obstacle<'a> {
    /// The project has no volume yet, and no agent suits all apps that need it.
    NoCommonAgent,
    /// A new volume would hide the data in this one.
    Unclaimed(&'a InstanceId),
    /// Its volume was given up, and nobody has accepted that.
    Lost,
    /// This instance still writes to the same directory.
    Writer(&'a InstanceId),
    /// The volume is being moved.
    Moving,
}

/// The agent for the instances of `version`, which needs its project's volume. All apps of a project get the same one.
pub(super) fn agent_for<'a>(
    state: &'a ClusterState,
    version: &'a AppVersion,
    excluded: &BTreeSet<AgentId>,
) -> Result<&'a AgentId, Obstacle<'a>> {
    if let Some(volume) = state.project_volume_for(&version.app) {
        if state.is_moving(&volume.volume) {
            return Err(Obstacle::Moving);
        }
        return state.earlier_writer(version).map_or(Ok(&volume.agent), |row| Err(Obstacle::Writer(&row.id)));
    }
    let project = version.app.project().ok_or(Obstacle::NoCommonAgent)?;
    if state.awaited_losses(&project).next().is_some() {
        return Err(Obstacle::Lost);
    }
    if let Some(volume) = state.unclaimed_project_volume(&project) {
        return Err(Obstacle::Unclaimed(volume));
    }
    first_agent(state, &project, excluded).ok_or(Obstacle::NoCommonAgent)
}

/// Among the agents that suit each app, prefers one with room for all their instances and with free memory, then the one
/// with most single instances of the project, and then the least loaded.
pub(super) fn first_agent<'a>(
    state: &'a ClusterState,
    project: &AppId,
    excluded: &BTreeSet<AgentId>,
) -> Option<&'a AgentId> {
    let (mut each, mut all) = (Vec::new(), Resources::default());
    for version in state.apps_needing_volume(project) {
        let constraints = ConstraintSet::of(state, version);
        let times = |amount: Scalar| {
            Scalar::from_thousandths(amount.thousandths().saturating_mul(version.spec.instances.into()))
        };
        all = all.plus(&Resources {
            cpus: times(version.spec.cpus),
            mem: times(version.spec.mem),
            ..Resources::default()
        });
        each.push(Requirements { constraints, ..Requirements::of_spec(&version.spec) });
    }
    let capacities = state.agents.values().filter_map(|agent| {
        let id = &agent.info.id;
        AgentCapacity::of(agent, excluded.contains(id) || state.drains.contains(id), AgentRow::available)
    });
    let suitable =
        capacities.filter(|capacity| each.iter().all(|app| feasibility::check(app, capacity).is_ok()));
    let counts = project_host::instance_counts(state, project, &|_| None);
    let best = suitable.min_by_key(|capacity| {
        let id = &capacity.agent.info.id;
        let single = Reverse(counts.get(id).map_or(0, |(single, _)| *single));
        (
            !capacity.available.contains(&all),
            project_host::is_low_on_memory(state, id),
            single,
            load(capacity.agent),
        )
    })?;
    Some(&best.agent.info.id)
}

/// Says why the pending instances of `version` wait for their project's volume.
pub(super) fn note(
    state: &ClusterState,
    version: &AppVersion,
    excluded: &BTreeSet<AgentId>,
) -> Option<String> {
    let project = version.app.project().filter(|_| version.spec.needs_project_volume())?;
    Some(match agent_for(state, version, excluded).err()? {
        Obstacle::NoCommonAgent => {
            let apps: Vec<&str> =
                state.apps_needing_volume(&project).map(|it| it.app.as_str()).take(NAMED_MAX).collect();
            format!(
                "The apps with data of {project} run on one agent, and none suits all of them: {}.",
                apps.join(", ")
            )
        }
        Obstacle::Unclaimed(volume) => format!(
            "An agent has an unclaimed volume of {project}. Use it with 'platformd volumes restore {0}', or start without \
             its data after 'platformd volumes purge {0}'.",
            volume.short()
        ),
        Obstacle::Lost => format!("{project} has no volume, and does not start with an empty one by itself."),
        Obstacle::Moving => format!("The volume of {project} is being moved to another agent."),
        Obstacle::Writer(instance) => {
            format!("Instance {instance} must stop first, because it writes to the same directory.")
        }
    })
}

/// Maximum number of apps that a note names.
const NAMED_MAX: usize = 10;

#[cfg(test)]
mod tests;
