//! Whether an instance fits on an agent, and if not, why.

use super::free_capacity::AgentCapacity;
use super::requirements::Requirements;
use super::{RejectionReason, ports};

/// Checks the requirements in the order of [`RejectionReason`] and returns the first that is not met.
pub(super) fn check(
    requirements: &Requirements,
    capacity: &AgentCapacity<'_>,
) -> Result<(), RejectionReason> {
    let available = capacity.available_to(&requirements.accepted);
    let checks: [(bool, RejectionReason); 8] = [
        (!is_reserved_for_others(requirements, capacity), RejectionReason::UnfulfilledRole),
        (satisfies_constraints(requirements, capacity), RejectionReason::UnfulfilledConstraint),
        (!capacity.is_excluded, RejectionReason::AgentMaintenance),
        (available.cpus >= requirements.cpus, RejectionReason::InsufficientCpus),
        (available.mem >= requirements.mem, RejectionReason::InsufficientMemory),
        (available.disk >= requirements.disk, RejectionReason::InsufficientDisk),
        (available.gpus >= requirements.gpus, RejectionReason::InsufficientGpus),
        (ports::fit(&requirements.ports, &available.ports), RejectionReason::InsufficientPorts),
    ];
    checks.into_iter().find(|(holds, _)| !holds).map_or(Ok(()), |(_, reason)| Err(reason))
}

/// Whether enough resources are free, but too many of them are reserved for roles that the app does not accept.
pub(super) fn is_reserved_for_others(requirements: &Requirements, capacity: &AgentCapacity<'_>) -> bool {
    requirements.fits(&capacity.available)
        && !requirements.fits(&capacity.available_to(&requirements.accepted))
}

/// Whether the agent has the capabilities that the app needs, is not in `requirements.occupied`, and satisfies the
/// app's constraints.
pub(super) fn satisfies_constraints(requirements: &Requirements, capacity: &AgentCapacity<'_>) -> bool {
    let info = &capacity.agent.info;
    capacity.agent.capabilities().includes(requirements.capabilities)
        && !requirements.occupied.contains(&info.id)
        && requirements.only_agent.as_ref().is_none_or(|only| *only == info.id)
        && requirements.constraints.allows(capacity.agent)
}

/// Explains that an agent is connected, but cannot start tasks because of a condition such as disk pressure.
pub(super) fn cannot_start(condition: &str) -> String {
    format!("agent cannot start tasks: {condition}")
}
