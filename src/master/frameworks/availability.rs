//! What one role of a framework can be offered on one agent, apart from other offers and filters.

use platformd_core::domain::framework::Abilities;
use platformd_core::domain::{
    ANY_ROLE, AcceptedRoles, FrameworkId, Reserved, ResourcePools, Resources, Scalar, Timestamp,
};
use platformd_core::scheduler::{HeldRoom, IneligibleAgents};
use platformd_core::state::{AgentAvailability, AgentRow, ClusterState};

/// An agent with less than both of these free is not offered. Source: Mesos.
const CPUS_MIN: Scalar = Scalar::from_thousandths(10);
const MEM_MIN: Scalar = Scalar::from_thousandths(32_000);

/// Why a role gets no new offer of an agent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Obstacle {
    NotSubscribed,
    Suppressed,
    /// `cut_to` is what the role's quota leaves of the free resources, if that is less.
    Filtered {
        until: Timestamp,
        cut_to: Option<Resources>,
    },
    Quota,
    AgentUnavailable(String),
    Gpus,
    Reserved {
        role: String,
    },
    TooLittleFree,
    OfferedToOther {
        framework: FrameworkId,
        until: Timestamp,
        is_exclusive: bool,
    },
    Offered {
        at: Timestamp,
    },
}

/// The free resources of one agent.
pub(super) struct Availability<'a> {
    state: &'a ClusterState,
    pub(super) row: &'a AgentRow,
    available: Resources,
    pools: Option<ResourcePools>,
    /// The part that belongs to apps and runs.
    held: Resources,
    /// Why it gets no tasks now.
    problem: Option<String>,
}

impl<'a> Availability<'a> {
    pub(super) fn of(
        state: &'a ClusterState,
        ineligible: &IneligibleAgents,
        held: &HeldRoom,
        row: &'a AgentRow,
    ) -> Self {
        let problem = match ineligible.get(&row.info.id) {
            _ if row.availability != AgentAvailability::Registered => Some("agent is unreachable".to_owned()),
            _ if state.drains.contains(&row.info.id) => Some("agent is draining".to_owned()),
            _ if state.is_braked_after_restore() => {
                Some("the brake of the restored cluster is on".to_owned())
            }
            _ if !row.info.is_supported() => Some("agent is too old; upgrade it".to_owned()),
            Some(reason) => Some(reason.sentence()),
            None => row.conditions.disk_pressure.clone(),
        };
        Self {
            state,
            row,
            available: row.available(),
            pools: row.pools(),
            held: held.total_on(&row.info.id),
            problem,
        }
    }

    pub(super) fn free(&self, role: &str) -> Resources {
        match &self.pools {
            None => self.available.minus(&self.held),
            Some(pools) => pools.available_to(&AcceptedRoles::of([ANY_ROLE, role])).minus(&self.held),
        }
    }

    /// All that is free for the role, as far as its quota allows.
    pub(super) fn offerable(&self, role: &str, abilities: Abilities) -> Result<Resources, Obstacle> {
        let free = self.free(role);
        let allowed = self.state.cut_to_quota(role, &free);
        let is_used_up = |allowed: Scalar, free: Scalar, min: Scalar| allowed < min && free >= min;
        if is_used_up(allowed.cpus, free.cpus, CPUS_MIN) || is_used_up(allowed.mem, free.mem, MEM_MIN) {
            return Err(Obstacle::Quota);
        }
        if let Some(problem) = &self.problem {
            return Err(Obstacle::AgentUnavailable(problem.clone()));
        }
        if self.row.info.totals.gpus > Scalar::ZERO && !abilities.gpu_resources {
            return Err(Obstacle::Gpus);
        }
        if is_enough(&allowed) {
            return Ok(allowed);
        }
        let mut reserved = self.pools.iter().flat_map(|pools| &pools.reserved);
        let other = reserved.find(|(_, free)| is_enough(free));
        Err(other.map_or(Obstacle::TooLittleFree, |(role, _)| Obstacle::Reserved { role: role.clone() }))
    }

    pub(super) fn reserved_part(&self, role: &str, offered: &Resources) -> Reserved {
        let split =
            |pools: &ResourcePools| pools.split_reserved(offered, &AcceptedRoles::of([ANY_ROLE, role]));
        self.pools.as_ref().map(split).unwrap_or_default()
    }
}

fn is_enough(free: &Resources) -> bool {
    free.cpus >= CPUS_MIN || free.mem >= MEM_MIN
}
