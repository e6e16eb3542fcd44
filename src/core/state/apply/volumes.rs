//! Applies commands about persistent volumes.

use super::Recorder;
use super::drains::return_to_service;
use super::instances::{set_goal, wipe};
use super::project_volumes;
use crate::domain::{
    AgentId, Goal, InstanceId, Reserved, Resources, Scalar, StoredVolume, TaskId, TaskState, TaskStatus,
    VolumeAction, VolumeStatus,
};
use crate::state::event::InstanceChange;
use crate::state::{ClusterState, InstanceRow, Refusal, TaskRow, VolumeRow};

pub(super) fn record_report(
    state: &mut ClusterState,
    agent: &AgentId,
    reported: &[StoredVolume],
    record: &mut Recorder,
) {
    if !state.agents.contains(agent) {
        return record.refuse(Refusal::UnknownAgent(agent.clone()));
    }
    let rows = state.volumes_after(agent, reported);
    let is_gone = |old: &&VolumeRow| rows.binary_search_by(|row| row.instance.cmp(&old.instance)).is_err();
    for key in state.volumes_on(agent).filter(is_gone).map(VolumeRow::key).collect::<Vec<_>>() {
        let disk = state.volumes.remove(&key).map_or(Scalar::ZERO, |row| row.disk);
        change_used_disk(state, agent, disk, Scalar::ZERO);
    }
    for row in rows {
        put(state, row);
    }
    project_volumes::forget_deleted(state, agent, |id| reported.iter().all(|volume| volume.instance != *id));
}

fn put(state: &mut ClusterState, row: VolumeRow) {
    let before = state.volumes.get(&row.key());
    if before.is_some_and(|before| **before == row) {
        return;
    }
    let disk = before.map_or(Scalar::ZERO, |before| before.disk);
    change_used_disk(state, &row.agent, disk, row.disk);
    state.volumes.insert(row.key(), row);
}

fn change_used_disk(state: &mut ClusterState, agent: &AgentId, before: Scalar, after: Scalar) {
    if before != after
        && let Some(agent) = state.agents.get_mut(agent)
    {
        agent.used.disk = agent.used.disk.minus(before).plus(after);
    }
}

pub(super) fn update(
    state: &mut ClusterState,
    agent: &AgentId,
    id: &InstanceId,
    change: impl FnOnce(&mut VolumeRow),
) {
    let known = state.volumes.get(&(agent.clone(), id.clone()));
    let mut row = known.map_or_else(|| VolumeRow::new(agent, id), |row| VolumeRow::clone(row));
    change(&mut row);
    put(state, row);
}

/// Takes the volumes from an instance, and stops and removes it.
fn retire(state: &mut ClusterState, id: &InstanceId, reason: &str, record: &mut Recorder) {
    let ids = std::slice::from_ref(id);
    wipe(state, ids, record);
    set_goal(state, ids, Goal::Decommissioned, reason, true, record);
}

pub(super) fn purge(
    state: &mut ClusterState,
    volumes: &[(AgentId, InstanceId)],
    stop_tasks: bool,
    record: &mut Recorder,
) {
    let is_in_use =
        |(agent, id): &&(AgentId, InstanceId)| state.volume_status(agent, id) == VolumeStatus::InUse;
    if let Some((_, id)) = volumes.iter().find(is_in_use).filter(|_| !stop_tasks) {
        return record.refuse(Refusal::VolumeChanged(id.clone()));
    }
    for (agent, id) in volumes {
        if state.persistent_volume(agent, id).is_none() {
            continue;
        }
        update(state, agent, id, |row| row.request = Some(VolumeAction::Purge));
        project_volumes::release(state, agent, id);
        if state.instance_on(agent, id).is_some() {
            retire(state, id, "killed and wiped by request", record);
        }
    }
}

pub(super) fn discard(state: &mut ClusterState, volumes: &[(AgentId, InstanceId)], record: &mut Recorder) {
    for (agent, id) in volumes {
        if state.persistent_volume(agent, id).is_none_or(|it| it.status != VolumeStatus::Deleted) {
            continue;
        }
        update(state, agent, id, |row| {
            row.was_claimed = true;
            row.request.get_or_insert(VolumeAction::Release);
        });
        project_volumes::release(state, agent, id);
        if state.instance_on(agent, id).is_some() {
            retire(state, id, "its volume was given up", record);
        }
    }
}

/// Whether the volume exists, and neither an instance nor a task has it.
pub(super) fn is_free(state: &ClusterState, agent: &AgentId, id: &InstanceId) -> bool {
    state.persistent_volume(agent, id).is_some_and(|volume| volume.status.is_restorable() && !volume.has_task)
}

pub(super) fn rename(
    state: &mut ClusterState,
    agent: &AgentId,
    id: &InstanceId,
    to: &InstanceId,
    record: &mut Recorder,
) {
    if !is_free(state, agent, id) {
        return record.refuse(Refusal::VolumeChanged(id.clone()));
    }
    update(state, agent, id, |row| row.request = Some(VolumeAction::Rename(to.clone())));
    project_volumes::release(state, agent, id);
}

pub(super) fn attach(
    state: &mut ClusterState,
    agent: &AgentId,
    id: &InstanceId,
    replace: Option<&InstanceId>,
    record: &mut Recorder,
) {
    let is_new = is_free(state, agent, id) && !state.instances.contains(id);
    let Some(row) = detached_instance(state, agent, id).filter(|_| is_new) else {
        return record.refuse(Refusal::VolumeChanged(id.clone()));
    };
    insert(state, agent, row);
    let Some(replaced) = replace.and_then(|replaced| state.instances.get(replaced)).cloned() else { return };
    retire(state, &replaced.id, "replaced by an instance with a restored volume", record);
    if replaced.is_counted() {
        return_to_service(state, std::slice::from_ref(id), record);
    }
}

pub(super) fn adopt(
    state: &mut ClusterState,
    agent: &AgentId,
    id: &InstanceId,
    replace: Option<&InstanceId>,
    record: &mut Recorder,
) {
    let is_new = !state.instances.contains(id)
        && state.persistent_volume(agent, id).is_some_and(|it| it.status == VolumeStatus::Unclaimed);
    let Some(mut row) = detached_instance(state, agent, id).filter(|_| is_new) else {
        return record.refuse(Refusal::VolumeChanged(id.clone()));
    };
    let unknown = state.unknown_tasks.get(agent).map(|tasks| Vec::clone(tasks)).unwrap_or_default();
    let has_user = unknown.iter().any(|task| task.parts().is_some_and(|(instance, _)| instance == *id));
    (row.goal, row.expunged) = (Goal::Running, false);
    if let Some(task) = row.task.as_mut().filter(|_| has_user) {
        task.attempt = 0; // The unknown task becomes a later attempt.
    }
    record.instance_event(&row, InstanceChange::Created);
    insert(state, agent, row);
    if has_user {
        super::brake::record_unknown_tasks(state, agent, &unknown, record);
        state.update_role_usage(id);
    }
    if let Some(replaced) = replace {
        retire(state, replaced, "replaced by an instance with a volume", record);
    }
}

fn insert(state: &mut ClusterState, agent: &AgentId, row: InstanceRow) {
    let id = row.id.clone();
    update(state, agent, &id, |row| (row.was_claimed, row.disk, row.request) = (true, Scalar::ZERO, None));
    if let Some((agent, task)) = state.agents.get_mut(agent).zip(row.task.as_ref()) {
        agent.occupy(task);
    }
    state.instances.insert(id.clone(), row);
    state.update_role_usage(&id);
}

/// An instance like one that a scale-down has left. `None` unless its app has persistent volumes.
fn detached_instance(state: &ClusterState, agent: &AgentId, id: &InstanceId) -> Option<InstanceRow> {
    let app = state.apps.get(&id.parse_app()?)?;
    let spec = &state.current(&app.id).filter(|current| current.spec.is_resident())?.spec;
    let task = TaskRow {
        id: TaskId::of(id, 1),
        attempt: 1,
        agent: agent.clone(),
        hostname: state.agents.get(agent)?.info.hostname.clone(),
        ports: Vec::new(),
        resources: Resources { disk: spec.volume_size(), ..Resources::default() },
        reserved_part: Reserved::new(),
        staged_at: state.now,
        started_at: None,
        ready_at: None,
        status: TaskStatus::new(TaskState::Finished, state.now, "its volume was restored"),
        stop: None,
        drain: None,
        unreachable_since: None,
        inactive: false,
    };
    Some(InstanceRow {
        id: id.clone(),
        app: app.id.clone(),
        version: state.startable_version(&app.id).unwrap_or(app.version),
        goal: Goal::Decommissioned,
        created_at: state.now,
        pending_since: state.now,
        task: Some(task),
        expunged: true,
        relocation_reason: None,
        has_volumes: true,
        is_finished: false,
        has_failed: false,
        retries: None,
        pull: None,
    })
}
