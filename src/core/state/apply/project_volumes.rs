//! Gives projects their volumes, and takes them away.

use super::volumes::{is_free, update};
use super::{Recorder, order};
use crate::domain::{AgentId, AppId, InstanceId, fingerprint};
use crate::state::{ClusterState, InstanceRow, ProjectVolume, Refusal};

/// Whether the volume of its project lets an instance start on `agent` now.
pub(super) fn admits(state: &ClusterState, row: &InstanceRow, agent: &AgentId) -> bool {
    let Some(version) = state.app_version_of(row).filter(|it| it.spec.needs_project_volume()) else {
        return true;
    };
    state.project_volume_for(&row.app).is_none_or(|volume| volume.agent == *agent)
        && state.earlier_writer(version).is_none()
}

/// Creates the volume of a project for the first instance that needs it.
pub(super) fn record_launch(state: &mut ClusterState, id: &InstanceId, agent: &AgentId) {
    let needs_volume =
        |row: &InstanceRow| state.app_version_of(row).is_some_and(|it| it.spec.needs_project_volume());
    let Some(project) =
        state.instances.get(id).filter(|row| needs_volume(row)).and_then(|row| row.app.project())
    else {
        return;
    };
    if !state.project_volumes.contains(&project) {
        // The id of an instance is random. With the index, a volume that follows a purged one has another id.
        let seed = format!("{id} {} {}", state.epoch, state.index);
        let uuid = uuid::Uuid::from_u64_pair(fingerprint(id.as_str()), fingerprint(seed));
        let volume = InstanceId::new_id(&project, uuid);
        state
            .project_volumes
            .insert(project, ProjectVolume { agent: agent.clone(), volume, epoch: state.epoch });
    }
}

/// Call this before an app changes, which may be the last one that needs the volume.
pub(super) fn record_use(state: &mut ClusterState, app: &AppId) {
    let epoch = state.epoch;
    if state.project_volume_for(app).is_some_and(|row| row.epoch != epoch)
        && state.current(app).is_some_and(|current| current.spec.needs_project_volume())
        && let Some(row) = state.project_volumes.get_mut(app.parent())
    {
        row.epoch = epoch;
    }
}

pub(super) fn set(
    state: &mut ClusterState,
    project: &AppId,
    volume: Option<&(AgentId, InstanceId)>,
    record: &mut Recorder,
) {
    if let Some((agent, id)) = volume
        && (state.has_volume_users(project) || !is_free(state, agent, id))
    {
        return record.refuse(Refusal::VolumeChanged(id.clone()));
    }
    let replaced = state.project_volumes.remove(project);
    let Some((agent, id)) = volume else { return };
    if let Some(replaced) = replaced {
        update(state, &replaced.agent, &replaced.volume, |row| row.was_claimed = true);
    }
    update(state, agent, id, |row| row.request = None);
    let row = ProjectVolume { agent: agent.clone(), volume: id.clone(), epoch: state.epoch };
    state.project_volumes.insert(project.clone(), row);
}

/// Takes a volume that is purged, discarded or renamed from its project.
pub(super) fn release(state: &mut ClusterState, agent: &AgentId, volume: &InstanceId) {
    if let Some(project) = state.project_of_volume(agent, volume) {
        state.project_volumes.remove(&project);
        order::record_lost_volume(state, &project);
    }
}

/// Drops the volumes on `agent` that are gone and that no app needs.
pub(super) fn forget_deleted(
    state: &mut ClusterState,
    agent: &AgentId,
    is_gone: impl Fn(&InstanceId) -> bool,
) {
    let gone = state.project_volumes.iter().filter(|(_, row)| row.agent == *agent && is_gone(&row.volume));
    let is_unused = |project: &&AppId| {
        state.apps_needing_volume(project).next().is_none() && !state.has_volume_users(project)
    };
    for project in gone.map(|(project, _)| project).filter(is_unused).cloned().collect::<Vec<AppId>>() {
        state.project_volumes.remove(&project);
        order::record_lost_volume(state, &project);
    }
}
