//! Decides whether the apps of a volume fit on another agent.

use super::constraints::{ConstraintSet, counted_task_for};
use super::free_capacity::AgentCapacity;
use super::requirements::Requirements;
use super::{feasibility, load};
use crate::domain::{AgentId, AppId, Resources};
use crate::state::{AgentRow, ClusterState, PersistentVolume};

/// Returns what the instances of the volume need on `target`, without their ports.
///
/// # Errors
/// Why they cannot run there.
pub fn check_move_target(
    state: &ClusterState,
    volume: &PersistentVolume,
    target: &AgentRow,
) -> Result<Resources, String> {
    let host = target.label();
    if target.info.id == volume.agent {
        return Err(format!("the volume is on {host} already"));
    }
    if !target.info.is_supported() {
        return Err(format!("agent {host} is of an earlier release; upgrade it"));
    }
    let capacity = AgentCapacity::of(target, state.drains.contains(&target.info.id), AgentRow::available);
    let Some(capacity) = capacity.filter(|it| !it.is_excluded) else {
        return Err(format!("agent {host} takes no new tasks; 'platformd agents list' shows why"));
    };
    let instances = state.instances_of_volume(&volume.instance, &volume.app);
    let mut needed = Resources::default();
    for version in state.apps_of_volume(&volume.app) {
        let app = &version.app;
        let own = || instances.iter().filter(|row| row.app == *app);
        let mut constraints = ConstraintSet::of(state, version);
        let leaving = own().filter_map(|row| state.agents.get(&counted_task_for(row, version)?.agent));
        leaving.for_each(|agent| constraints.remove_instance(&agent.info));
        if let Some(violation) = constraints.violation(target) {
            return Err(format!("{host} does not meet a constraint of {app}: {violation}"));
        }
        let mut requirements = Requirements::of_spec(&version.spec);
        if !target.capabilities().includes(requirements.capabilities) {
            return Err(format!("agent {host} cannot run {app}; 'platformd doctor' on its machine says why"));
        }
        let count = own().filter(|row| row.is_counted() && !row.is_finished && !row.has_failed).count();
        if count == 0 {
            needed.disk = needed.disk.plus(version.spec.volume_size());
            continue;
        }
        needed = (0..count).fold(needed, |sum, _| sum.plus(&requirements.resources(&[])));
        (requirements.cpus, requirements.mem) = (needed.cpus, needed.mem);
        (requirements.disk, requirements.gpus) = (needed.disk, needed.gpus);
        if feasibility::check(&requirements, &capacity).is_err() {
            return Err(format!("{host} has too few free CPUs, memory, disk space or ports for {app}"));
        }
    }
    if !capacity.available.contains(&needed) {
        return Err(format!("{host} has too little unreserved disk space for {}", volume.app));
    }
    Ok(needed)
}

/// The least loaded agent on which the instances of the volume fit.
///
/// # Errors
/// Why they do not fit on that agent, if they fit on none.
pub fn choose_move_target<'a>(
    state: &'a ClusterState,
    volume: &PersistentVolume,
) -> Result<&'a AgentId, String> {
    let others = state.agents.values().filter(|row| row.info.id != volume.agent);
    let checked = others.map(|row| (row, check_move_target(state, volume, row)));
    let best = checked.min_by_key(|(row, checked)| (checked.is_err(), !row.can_run_tasks(), load(row)));
    match best {
        Some((row, Ok(_))) => Ok(&row.info.id),
        Some((_, Err(reason))) => Err(format!("no agent suits its volume; for example, {reason}")),
        None => Err("there is no other agent for its volume".to_owned()),
    }
}

/// The least loaded agent for a new volume of `owner`, which is an app or a project. It need not have room yet, since the
/// volume may replace another one.
pub fn choose_restore_agent<'a>(state: &'a ClusterState, owner: &AppId) -> Option<&'a AgentId> {
    let apps = state.apps_of_volume(owner).into_iter();
    let needs: Vec<_> =
        apps.map(|it| (ConstraintSet::of(state, it), it.spec.needed_capabilities())).collect();
    let suits = |row: &AgentRow| {
        let is_active =
            row.can_run_tasks() && !state.drains.contains(&row.info.id) && row.info.is_supported();
        is_active
            && needs.iter().all(|(rules, needed)| rules.allows(row) && row.capabilities().includes(*needed))
    };
    state.agents.values().filter(|row| suits(row)).min_by_key(|row| load(row)).map(|row| &row.info.id)
}
