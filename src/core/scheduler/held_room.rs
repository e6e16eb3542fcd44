//! Which free resources belong to an app that cannot use them at this moment.
//!
//! Held room is a part of what is really free, and no two holds overlap. So each app can use its own, whatever the others
//! wait for. A cycle gives it to nobody else. A higher priority that fits nowhere gets it by awaiting room there.

use std::borrow::Cow;
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

use super::roles::Roles;
use crate::domain::{AgentId, AppId, Resources, TaskId, Timestamp};
use crate::state::{ClusterState, VacatedRoom};

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Hold {
    pub(super) app: AppId,
    pub(super) priority: i32,
    pub(super) resources: Resources,
}

/// `free` without what is held for others than `app`.
pub(super) fn unheld<'a>(
    free: Cow<'a, Resources>,
    holds: &[Hold],
    app: Option<&AppId>,
) -> Cow<'a, Resources> {
    let others = holds.iter().filter(|hold| Some(&hold.app) != app);
    others.fold(free, |free, hold| Cow::Owned(free.minus(&hold.resources)))
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HeldRoom {
    /// The highest priority first, as in `quota`.
    pub(super) by_agent: BTreeMap<AgentId, Vec<Hold>>,
    /// Parts of what quotas leave.
    pub(super) quota: Vec<Hold>,
    /// When the first hold ends by itself.
    pub ends_at: Option<Timestamp>,
}

/// Room that an app asks for. It gets the part that is free and not held for an earlier claim.
struct Claim<'a> {
    app: &'a AppId,
    agent: &'a AgentId,
    resources: &'a Resources,
    /// `None` for awaited room.
    vacated_at: Option<Timestamp>,
    ends_at: Option<Timestamp>,
}

impl HeldRoom {
    /// The cost depends only on the apps that have left or await room.
    pub fn of(state: &ClusterState, now: Timestamp) -> Self {
        let awaited = state.rooms.awaited.iter().flat_map(|(app, room)| {
            let pending = state.app_instances(app).filter(|row| row.is_pending());
            let claim = move |(agent, _)| Claim {
                app,
                agent,
                resources: &room.resources,
                vacated_at: None,
                ends_at: None,
            };
            room.agents.iter().zip(pending).map(claim)
        });
        Self::grant(state, vacated_claims(state, now).into_iter().chain(awaited))
    }

    /// Without awaited room.
    pub(super) fn vacated(state: &ClusterState, now: Timestamp) -> Self {
        Self::grant(state, vacated_claims(state, now).into_iter())
    }

    fn grant<'a>(state: &ClusterState, claims: impl Iterator<Item = Claim<'a>>) -> Self {
        let mut claims: Vec<_> = claims.map(|claim| (state.priority_of(claim.app), claim)).collect();
        // If a higher priority has taken an older room, its claim must not get the room of a later crash.
        claims.sort_by_key(|(priority, claim)| Reverse((*priority, claim.vacated_at)));
        let (mut held, mut roles) = (Self::default(), Roles::new(state, &[]));
        let mut free: BTreeMap<&AgentId, Resources> = BTreeMap::new();
        for (priority, Claim { app, agent, resources, ends_at, .. }) in claims {
            let hold = |resources| Hold { app: app.clone(), priority, resources };
            if roles.has_quotas() {
                let part = roles.cut(app, resources);
                roles.record(app, &part, 1);
                held.quota.push(hold(part));
            }
            if let Some(row) = state.agents.get(agent) {
                let free = free.entry(agent).or_insert_with(|| row.available());
                let part = resources.minus(&resources.minus(free));
                *free = free.minus(&part);
                held.by_agent.entry(agent.clone()).or_default().push(hold(part));
            }
            held.ends_at = held.ends_at.into_iter().chain(ends_at).min();
        }
        held
    }

    /// Holds `size`, if so much is left. The planner creates the instance of an app on every agent
    /// only after the scheduler has seen a new agent.
    pub(super) fn hold_if_free(
        &mut self,
        state: &ClusterState,
        app: &AppId,
        agent: &AgentId,
        size: &Resources,
    ) {
        let Some(row) =
            state.agents.get(agent).filter(|row| row.available_amounts().contains(&size.without_ports()))
        else {
            return;
        };
        if unheld(Cow::Owned(row.available()), self.on(agent), Some(app)).contains(size) {
            let hold = Hold { app: app.clone(), priority: i32::MIN, resources: size.clone() };
            self.by_agent.entry(agent.clone()).or_default().push(hold);
        }
    }

    pub(super) fn on(&self, agent: &AgentId) -> &[Hold] {
        self.by_agent.get(agent).map_or(&[], Vec::as_slice)
    }

    /// The holds that this priority cannot take.
    pub(super) fn against(&self, agent: &AgentId, priority: i32) -> &[Hold] {
        let holds = self.on(agent);
        holds.split_at(holds.partition_point(|hold| hold.priority >= priority)).0
    }

    /// All that is held on an agent.
    pub fn total_on(&self, agent: &AgentId) -> Resources {
        self.on(agent).iter().fold(Resources::default(), |sum, hold| sum.plus(&hold.resources))
    }

    /// The agents on which `self` and `other` hold different room.
    pub fn changed_agents<'a>(&'a self, other: &'a Self) -> impl Iterator<Item = &'a AgentId> {
        self.by_agent.keys().chain(other.by_agent.keys()).filter(|agent| self.on(agent) != other.on(agent))
    }
}

/// The latest rooms of each app, as many as it has instances to place.
fn vacated_claims<'a>(state: &'a ClusterState, now: Timestamp) -> Vec<Claim<'a>> {
    let rooms: Vec<_> = state.rooms.vacated.iter().collect();
    let mut claims = Vec::new();
    for of_app in rooms.chunk_by(|a, b| a.0.0 == b.0.0) {
        let Some(((app, ..), _)) = of_app.first() else { continue };
        let wanted = instances_to_place(state, app);
        if wanted == 0 {
            continue;
        }
        let claim = |((_, agent, _), room): &(&'a (AppId, AgentId, TaskId), &'a Arc<VacatedRoom>)| {
            let ends_at = state.room_expires_at(app, room);
            Claim { app, agent, resources: &room.resources, vacated_at: Some(room.since), ends_at }
        };
        let mut latest: Vec<_> =
            of_app.iter().map(claim).filter(|it| it.ends_at.is_none_or(|at| now < at)).collect();
        latest.sort_by_key(|claim| Reverse(claim.vacated_at));
        claims.extend(latest.into_iter().take(wanted));
    }
    claims
}

/// Pending instances, or during an upgrade also those that it has yet to create.
fn instances_to_place(state: &ClusterState, app: &AppId) -> usize {
    let rows = || state.app_instances(app).filter(|row| row.is_counted());
    let pending = rows().filter(|row| row.is_pending()).count();
    let is_upgraded = state.apps.get(app).is_some_and(|row| row.rollout.is_some());
    let Some(current) = state.current(app).filter(|_| is_upgraded) else { return pending };
    let placed = rows().filter(|row| !row.is_pending() && row.version >= current.last_config_change).count();
    pending.max((current.spec.instances as usize).saturating_sub(placed))
}
