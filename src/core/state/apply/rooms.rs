//! Records which room tasks have left, and makes room for pending instances.

use super::{Recorder, tasks};
use crate::domain::{AgentId, AppId, InstanceId, Level, Owner, TaskId, Timestamp};
use crate::state::event::InstanceChange;
use crate::state::{ClusterState, InstanceRow, MakeRoom, Refusal, TaskRow, VacatedRoom};

pub(super) fn make_room(state: &mut ClusterState, change: &MakeRoom, record: &mut Recorder) {
    let MakeRoom { app, priority, room, stop, serving } = change;
    if room.agents.is_empty() {
        state.rooms.awaited.remove(app);
        return;
    }
    let pending = state.app_instances(app).filter(|row| row.is_pending()).take(room.agents.len()).count();
    let is_usable = |agent: &AgentId| {
        !state.drains.contains(agent) && state.agents.get(agent).is_some_and(|row| row.can_run_tasks())
    };
    let is_lower = |id: &TaskId| {
        state.task(id).is_some_and(|(row, task)| task.is_live() && state.priority_of(&row.app) < *priority)
    };
    let is_serving = |id: &InstanceId| state.instances.get(id).is_some_and(|row| row.is_ready());
    if pending < room.agents.len()
        || state.priority_of(app) != *priority
        || !room.agents.iter().all(is_usable)
        || !stop.iter().all(is_lower)
        || !serving.iter().all(is_serving)
    {
        return record.refuse(Refusal::RoomStale(app.clone()));
    }
    state.rooms.awaited.insert(app.clone(), room.clone());
    tasks::stop(state, stop, &format!("its room is needed for priority {priority}"), record);
    for (instance, _) in stop.iter().filter_map(TaskId::parts) {
        if let Some(row) = state.instances.get(&instance) {
            record.instance_event(row, InstanceChange::StoppedFor { app: app.clone() });
        }
        state.rooms.stopped_for.insert(instance, app.clone());
    }
}

/// Call this once the instance of an ended task is pending or removed.
pub(super) fn record_end(state: &mut ClusterState, row: &InstanceRow, task: &TaskRow) {
    let has_successor = match state.instances.get(&row.id) {
        Some(row) if row.is_pending() => !state.rooms.stopped_for.contains(&row.id),
        _ => state.apps.get(&row.app).is_some_and(|app| app.rollout.is_some()) && state.is_outdated(row),
    };
    if state.level() < Level::V0_5 || !has_successor || matches!(row.owner(), Owner::Framework(_)) {
        return;
    }
    let mut resources = task.resources.clone();
    if row.has_volumes {
        // The agent still counts the rest as used.
        resources = resources.minus(&resources.without_ports());
    }
    let key = (row.app.clone(), task.agent.clone(), task.id.clone());
    let is_for_upgrade = !state.instances.contains(&row.id);
    state.rooms.vacated.insert(key, VacatedRoom { resources, since: state.now, is_for_upgrade });
}

/// An instance that goes elsewhere does not need the vacated room any more.
pub(super) fn record_launch(state: &mut ClusterState, app: &AppId, id: &InstanceId, agent: &AgentId) {
    let rooms = &mut state.rooms;
    if rooms.is_empty() {
        return;
    }
    rooms.stopped_for.remove(id);
    let first_from = |agent: AgentId| {
        let start = (app.clone(), agent, TaskId::new(""));
        rooms.vacated.range_from(&start).next().map(|(key, _)| key.clone()).filter(|key| key.0 == *app)
    };
    let here = first_from(agent.clone()).filter(|key| key.1 == *agent);
    if let Some(key) = here.or_else(|| first_from(AgentId::new(""))) {
        rooms.vacated.remove(&key);
    }
    if let Some(room) = rooms.awaited.get_mut(app)
        && let Ok(at) = room.agents.binary_search(agent)
    {
        room.agents.remove(at);
        if room.agents.is_empty() {
            rooms.awaited.remove(app);
        }
    }
}

pub(super) fn collect_garbage(state: &mut ClusterState) {
    let is_due = |at: Option<Timestamp>| at.is_some_and(|at| at <= state.now);
    let expired =
        state.rooms.vacated.iter().filter(|((app, ..), room)| is_due(state.room_expires_at(app, room)));
    for key in expired.map(|(key, _)| key.clone()).collect::<Vec<_>>() {
        state.rooms.vacated.remove(&key);
    }
}
