//! Free resources of every agent, for checks that visit all agents.

use std::borrow::Cow;

use crate::domain::{AcceptedRoles, AgentId, Reserved, ResourcePools, Resources};
use crate::state::{AgentAvailability, AgentRow, Placement};

use super::SchedulingView;
use super::held_room::{HeldRoom, unheld};
use super::requirements::Requirements;

#[derive(Clone, Debug)]
pub(super) struct AgentCapacity<'a> {
    pub(super) agent: &'a AgentRow,
    /// Free resources of all roles.
    pub(super) available: Resources,
    /// Free resources by role, if the agent reserves resources for roles.
    pub(super) pools: Option<ResourcePools>,
    /// The agent gets no new tasks.
    pub(super) is_excluded: bool,
}

impl<'a> AgentCapacity<'a> {
    /// Returns `None` for an unreachable agent; see [`AgentCapacity::of_any_availability`].
    pub(super) fn of(
        agent: &'a AgentRow,
        is_excluded: bool,
        free_resources: impl Fn(&AgentRow) -> Resources,
    ) -> Option<Self> {
        (agent.availability == AgentAvailability::Registered)
            .then(|| Self::of_any_availability(agent, is_excluded, free_resources))
    }

    /// Like [`AgentCapacity::of`], but also for an unreachable agent. Pass [`AgentRow::available`] as `free_resources`,
    /// or the much cheaper [`AgentRow::available_amounts`] if ports do not matter.
    pub(super) fn of_any_availability(
        agent: &'a AgentRow,
        is_excluded: bool,
        free_resources: impl Fn(&AgentRow) -> Resources,
    ) -> Self {
        Self {
            agent,
            available: free_resources(agent),
            pools: agent.pools(),
            is_excluded: is_excluded || agent.conditions.disk_pressure.is_some(),
        }
    }

    /// Free resources that an app with these roles may use.
    pub(super) fn available_to(&self, accepted: &AcceptedRoles) -> Cow<'_, Resources> {
        ResourcePools::available_of(self.pools.as_ref(), &self.available, accepted)
    }

    /// Subtracts what is held for others than an instance with these requirements.
    pub(super) fn hide(&mut self, held: &HeldRoom, requirements: &Requirements) {
        let (holds, app) = (held.on(&self.agent.info.id), requirements.app.as_ref());
        let free = self.available_to(&requirements.accepted);
        let Cow::Owned(left) = unheld(Cow::Borrowed(&free), holds, app) else {
            return;
        };
        self.take_accepted(&free.minus(&left), &requirements.accepted);
    }

    pub(super) fn take_accepted(&mut self, resources: &Resources, accepted: &AcceptedRoles) {
        let reserved_part = self.pools.as_ref().map(|pools| pools.split_reserved(resources, accepted));
        self.take(resources, &reserved_part.unwrap_or_default());
    }

    fn take(&mut self, resources: &Resources, reserved_part: &Reserved) {
        self.available = self.available.minus(resources);
        if let Some(pools) = &mut self.pools {
            pools.take(resources, reserved_part);
        }
    }
}

/// All reachable agents, in id order.
pub(super) struct FreeCapacity<'a> {
    pub(super) agents: Vec<AgentCapacity<'a>>,
}

impl<'a> FreeCapacity<'a> {
    pub(super) fn of(view: &SchedulingView<'a>) -> Self {
        let capacity = |agent: &'a AgentRow| {
            let is_excluded = view.excluded.contains(&agent.info.id);
            AgentCapacity::of(agent, is_excluded, AgentRow::available)
        };
        Self { agents: view.state.agents.values().filter_map(|agent| capacity(agent)).collect() }
    }

    /// Subtracts the resources of a placement.
    pub(super) fn take(&mut self, placement: &Placement) {
        let at = self.position(&placement.agent);
        if let Some(capacity) = at.and_then(|at| self.agents.get_mut(at)) {
            capacity.take(&placement.resources, &placement.reserved_part);
        }
    }

    pub(super) fn position(&self, agent: &AgentId) -> Option<usize> {
        self.agents.binary_search_by(|capacity| capacity.agent.info.id.cmp(agent)).ok()
    }
}
