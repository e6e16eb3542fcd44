//! Applies commands about agents.

use std::sync::Arc;

use super::Recorder;
use crate::domain::{
    AgentConditions, AgentId, AgentInfo, Goal, Incarnation, InstanceId, Level, PortRanges, Reserved,
    Resources, Timestamp,
};
use crate::state::cluster_state::DerivedIndex;
use crate::state::event::{AgentChange, InstanceChange};
use crate::state::{AgentAvailability, AgentRow, ClusterState, DrainRow, Refusal};

/// Whether `new` may replace the registered incarnation of an agent. If `new` has another data directory,
/// `dispatcher::registration` has checked that the registered incarnation is not connected.
fn can_take_over(known: &Incarnation, new: &Incarnation) -> bool {
    known.may_run_concurrently_with(new) || !new.is_superseded_by(known)
}

/// Applies a change of one agent and updates the number of proxies and the capacity that roles share.
pub(super) fn update_agent_and_proxy_count(
    state: &mut ClusterState,
    agent: &AgentId,
    change: impl FnOnce(&mut ClusterState),
) {
    let count = |state: &ClusterState| {
        usize::from(state.agents.get(agent).is_some_and(|row| row.has_reachable_proxy()))
    };
    let (before, capacity) = (count(state), state.capacity_of(agent));
    change(state);
    state.update_shared_capacity(agent, &capacity);
    state.proxies = state.proxies + count(state) - before;
}

pub(super) fn register(
    state: &mut ClusterState,
    info: &AgentInfo,
    held: &PortRanges,
    identity_token: Option<&String>,
    record: &mut Recorder,
) {
    let now = state.now;
    let Some(row) = state.agents.get_mut(&info.id) else {
        let row = AgentRow {
            info: Arc::new(info.clone()),
            registered_at: now,
            availability: AgentAvailability::Registered,
            identity_token: identity_token.cloned(),
            held_ports: held.clone(),
            freed_ports: Vec::new(),
            conditions: AgentConditions::default(),
            machine: None,
            used: Resources::default(),
            reserved_part: Reserved::new(),
        };
        record.agent_event(&row, AgentChange::Joined);
        state.agents.insert(info.id.clone(), row);
        state.agents_changed_at = DerivedIndex(state.index);
        return;
    };
    if !can_take_over(&row.info.incarnation, &info.incarnation) {
        return record.refuse(Refusal::AgentRunSuperseded(info.id.clone()));
    }
    // The first token is never replaced.
    if row.identity_token.is_some() && row.identity_token.as_ref() != identity_token {
        return record.refuse(Refusal::AgentIdTaken(info.id.clone()));
    }
    let has_same_token = row.identity_token.as_ref() == identity_token;
    if *row.info == *info
        && row.availability == AgentAvailability::Registered
        && row.held_ports == *held
        && has_same_token
    {
        return;
    }
    row.identity_token = identity_token.cloned();
    // Reuse the existing id, so that the tables share its allocation.
    row.info = Arc::new(AgentInfo { id: row.info.id.clone(), ..info.clone() });
    row.availability = AgentAvailability::Registered;
    row.held_ports = held.clone();
    record.agent_event(row, AgentChange::Registered);
    state.agents_changed_at = DerivedIndex(state.index);
    for id in live_ids(state, &info.id) {
        let Some(row) = state.instances.get_mut(&id) else { continue };
        let Some(task) = row.task.as_mut() else { continue };
        task.inactive = false;
        if task.unreachable_since.take().is_some() {
            record.instance_event(row, InstanceChange::Reachable);
            super::rollouts::record_reachability(state, &id, true);
            super::frameworks::record_reachability(state, &id);
        }
        state.update_role_usage(&id);
    }
}

pub(super) fn set_held_ports(
    state: &mut ClusterState,
    agent: &AgentId,
    ports: &PortRanges,
    record: &mut Recorder,
) {
    set(state, agent, ports, |row| &mut row.held_ports, AgentChange::HeldPortsChanged, record);
}

pub(super) fn set_agent_conditions(
    state: &mut ClusterState,
    agent: &AgentId,
    conditions: &AgentConditions,
    record: &mut Recorder,
) {
    let change = AgentChange::ConditionsChanged(conditions.clone());
    set(state, agent, conditions, |row| &mut row.conditions, change, record);
}

fn set<T: Clone + PartialEq>(
    state: &mut ClusterState,
    agent: &AgentId,
    value: &T,
    field: fn(&mut AgentRow) -> &mut T,
    change: AgentChange,
    record: &mut Recorder,
) {
    let Some(row) = state.agents.get_mut(agent) else {
        return record.refuse(Refusal::UnknownAgent(agent.clone()));
    };
    let known = field(row);
    if known != value {
        *known = value.clone();
        record.agent_event(row, change);
    }
}

pub(super) fn mark_unreachable(
    state: &mut ClusterState,
    agent: &AgentId,
    run: u64,
    since: Timestamp,
    record: &mut Recorder,
) {
    let now = state.now;
    let Some(row) = state.agents.get_mut(agent) else {
        return record.refuse(Refusal::UnknownAgent(agent.clone()));
    };
    if row.info.incarnation.run != run {
        return record.refuse(Refusal::AgentReturned(agent.clone()));
    }
    if row.availability != AgentAvailability::Registered {
        return;
    }
    let since = since.min(now);
    row.availability = AgentAvailability::Unreachable { since };
    record.agent_event(row, AgentChange::Unreachable);
    for id in live_ids(state, agent) {
        let Some(row) = state.instances.get_mut(&id) else { continue };
        let Some(task) = row.task.as_mut() else { continue };
        if task.unreachable_since.is_none() {
            task.unreachable_since = Some(since);
            record.instance_event(row, InstanceChange::Unreachable);
            super::rollouts::record_reachability(state, &id, false);
            super::frameworks::record_reachability(state, &id);
        }
        state.update_role_usage(&id);
    }
}

/// Starts or updates a drain, and marks the agent's instances for relocation if their goal is `Running` and they have
/// no persistent volumes. No instances are added later, since launches on a draining agent are refused.
pub(super) fn drain(
    state: &mut ClusterState,
    agent: &AgentId,
    deadline: Option<Timestamp>,
    record: &mut Recorder,
) {
    let Some(row) = state.agents.get(agent) else {
        return record.refuse(Refusal::UnknownAgent(agent.clone()));
    };
    let known = state.drains.get(agent).map(|drain| **drain);
    let first = DrainRow { since: state.now, deadline, leaves_image_volumes: false };
    let drain = DrainRow { deadline, ..known.unwrap_or(first) };
    if known == Some(drain) {
        return;
    }
    record.agent_event(row, AgentChange::Draining { deadline });
    state.drains.insert(agent.clone(), drain);
    super::frameworks::drain(state, agent, record);
    // Instances with persistent volumes stay with their data.
    let moving = state.live_instances_on(agent).filter(|row| !state.stays_with_data(row));
    // A replacement would repeat the work of a migration.
    let moving = moving.filter(|row| state.max_attempts(row).is_none());
    for id in moving.map(|row| row.id.clone()).collect::<Vec<_>>() {
        if let Some(row) = state.instances.get_mut(&id).filter(|row| row.goal == Goal::Running) {
            row.relocation_reason.get_or_insert_with(|| "its agent is draining".to_owned());
        }
    }
}

pub(super) fn leave_image_volumes(state: &mut ClusterState, agent: &AgentId) {
    if let Some(drain) = state.drains.get_mut(agent) {
        drain.leaves_image_volumes = true;
    }
}

pub(super) fn activate(state: &mut ClusterState, agent: &AgentId, record: &mut Recorder) {
    let Some(row) = state.agents.get(agent) else {
        return record.refuse(Refusal::UnknownAgent(agent.clone()));
    };
    if state.drains.remove(agent).is_none() {
        return;
    }
    record.agent_event(row, AgentChange::Activated);
    state.volume_moves.drains.remove(agent);
    for id in live_ids(state, agent) {
        if let Some(row) = state.instances.get_mut(&id) {
            row.relocation_reason = None;
        }
    }
}

pub(super) fn remove(state: &mut ClusterState, agent: &AgentId, record: &mut Recorder) {
    let Some(row) = state.agents.get(agent) else {
        return record.refuse(Refusal::UnknownAgent(agent.clone()));
    };
    if row.availability == AgentAvailability::Registered {
        return record.refuse(Refusal::AgentReturned(agent.clone()));
    }
    if state.instances_occupying(agent).next().is_some()
        || state.projects_with_volume_on(agent).next().is_some()
    {
        return record.refuse(Refusal::AgentInUse(agent.clone()));
    }
    record.agent_event(row, AgentChange::Removed);
    super::volume_moves::forget_agent(state, agent);
    super::project_volumes::forget_deleted(state, agent, |_| true);
    state.drains.remove(agent);
    state.agents.remove(agent);
    if state.level() >= Level::V0_3 {
        state.agent_removals = Some((state.agent_removals.map_or(1, |(count, _)| count + 1), state.now));
    }
    state.agents_changed_at = DerivedIndex(state.index);
}

fn live_ids(state: &ClusterState, agent: &AgentId) -> Vec<InstanceId> {
    state.live_instances_on(agent).map(|row| row.id.clone()).collect()
}
