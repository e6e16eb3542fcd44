//! Decides whether a volume can move, and which one a drain moves next.

use crate::domain::{AgentId, InstanceId, Timestamp, VolumeStatus};
use crate::scheduler::{check_move_target, choose_move_target};
use crate::state::{ClusterState, PersistentVolume, VolumeMove};

/// The move as it would start, without its size. With `force`, directories of the host are no obstacle.
///
/// # Errors
/// Why it cannot start now.
pub fn plan_move(
    state: &ClusterState,
    volume: &PersistentVolume,
    to: &AgentId,
    force: bool,
) -> Result<VolumeMove, String> {
    if !matches!(volume.status, VolumeStatus::InUse | VolumeStatus::Stopped) {
        return Err(format!("the volume is {}; restore it first", volume.status.as_str()));
    }
    if state.is_moving(&volume.instance) {
        return Err("the volume is being moved".to_owned());
    }
    if state.recoveries.running.contains(&volume.app) {
        return Err("a recovery has to finish first".to_owned());
    }
    if state.volume_backups.of_volume(&volume.instance).is_some_and(|record| record.running.is_some()) {
        return Err("a backup of the volume has to finish first".to_owned());
    }
    for version in state.apps_of_volume(&volume.app) {
        if let Some(deployment) = state.app_deployments(&version.app).next() {
            return Err(format!("deployment {} has to finish first", deployment.id));
        }
        if let Some(path) = version.spec.host_data().next().filter(|_| !force) {
            return Err(format!(
                "{} writes to {path} of its host, which would stay behind; provide it on the target, and run \
                 'platformd volumes move' with --force",
                version.app
            ));
        }
    }
    let target = state.agents.get(to).ok_or("the target does not exist")?;
    let row = VolumeMove {
        volume: volume.instance.clone(),
        from: volume.agent.clone(),
        to: to.clone(),
        bytes: 0,
        reserved: check_move_target(state, volume, target)?,
        index: 0,
        epoch: state.epoch,
        started_at: Timestamp::default(),
        copy: None,
        attempts: 0,
        result: None,
    };
    state.move_obstacle(&row).map_or(Ok(row), Err)
}

/// The move with which a drain would go on for this volume. A failed one is not repeated, since it stops the app.
///
/// # Errors
/// Why the volume does not move now.
pub fn plan_drain_move(state: &ClusterState, volume: &PersistentVolume) -> Result<VolumeMove, String> {
    let (moves, short) = (&state.volume_moves, InstanceId::short(&volume.instance));
    if let Some(row) = moves.running().find(|row| row.from == volume.agent) {
        let host = state.agent_label(&row.to);
        return Err(format!("volume {} is on its way to {host}", row.volume.short()));
    }
    let requested = moves.drains.get(&volume.agent).map_or(0, |index| **index);
    let earlier = moves.rows.get(&volume.instance).filter(|row| row.index > requested);
    if let Some(Err(reason)) = earlier.and_then(|row| row.result.as_ref()) {
        return Err(format!(
            "the move of volume {short} has failed: {reason}; repeat the drain with --move-volumes"
        ));
    }
    plan_move(state, volume, choose_move_target(state, volume)?, false)
}

/// At most one, so that the next one sees what it has reserved.
pub fn next_drain_move(state: &ClusterState) -> Option<VolumeMove> {
    let mut volumes = state.volume_moves.drains.iter().flat_map(|(agent, _)| state.volumes_to_drain(agent));
    // An agent imports one volume at a time.
    let is_free = |row: &VolumeMove| state.volume_moves.running().all(|other| other.to != row.to);
    volumes.find_map(|volume| plan_drain_move(state, &volume).ok().filter(is_free))
}
