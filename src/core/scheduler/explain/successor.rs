//! Checks whether an instance with data can be started again in a new version, before it stops for that.

use super::unmet_requirement::{AgentCheck, UnmetRequirement};
use crate::domain::AppVersion;
use crate::scheduler::requirements::Requirements;
use crate::scheduler::{HeldRoom, IneligibleAgents};
use crate::state::{ClusterState, InstanceRow};

/// Why the agent with the data of a running instance could not start `new` in its place.
pub fn successor_obstacle(state: &ClusterState, row: &InstanceRow, new: &AppVersion) -> Option<String> {
    let task = row.task.as_ref().filter(|_| !new.is_migration())?;
    let is_drained_anyway = state.drains.get(&task.agent).is_some_and(|drain| drain.leaves_image_volumes);
    let has_image_data = !is_drained_anyway && state.image_data_of(row).is_some();
    if !new.spec.stays_with_data() && !has_image_data {
        return None;
    }
    let mut requirements = Requirements::of(state, new);
    requirements.occupied.clear();
    let is_bound = match &requirements.only_agent {
        Some(only) => *only == task.agent,
        None => row.has_volumes || has_image_data,
    };
    let agent = state.agents.get(&task.agent).filter(|_| is_bound)?;
    let (none, held) = (IneligibleAgents::new(), HeldRoom::of(state, state.now));
    let unmet = AgentCheck::new(state, new, &requirements, &none, Some(task), &held).unmet(agent);
    // Those of an instance with volumes were checked when it got them.
    let violation = requirements.constraints.violation(agent).filter(|_| !row.has_volumes);
    let why = unmet.first().map(UnmetRequirement::message);
    let why = why.or(violation.map(|violation| format!("cannot satisfy a constraint ({violation})")))?;
    Some(format!(
        "the old version keeps running, since {}, which has its data, {why}",
        state.host_label(task)
    ))
}

/// The [`successor_obstacle`] of an instance that an upgrade is about to stop.
pub fn stop_obstacle(state: &ClusterState, row: &InstanceRow) -> Option<String> {
    successor_obstacle(state, row, state.successor_after_stop(row)?)
}
