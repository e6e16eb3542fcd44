//! Encodes volumes.

use crate::api_types::volume_backups::BackupStatus;
use crate::api_types::volumes::{VolumeInfo, VolumeList};
use crate::domain::{Retention, VolumeStatus};
use crate::state::{ClusterState, PersistentVolume};

/// Maximum number of volumes in a list. The rest are only counted.
const LISTED_MAX: usize = 20_000;

impl VolumeList {
    pub fn of(state: &ClusterState, volumes: &[PersistentVolume]) -> Self {
        Self {
            volumes: volumes.iter().take(LISTED_MAX).map(|volume| VolumeInfo::of(state, volume)).collect(),
            volumes_omitted: volumes.len().saturating_sub(LISTED_MAX),
            directories: None,
        }
    }
}

impl VolumeInfo {
    pub fn of(state: &ClusterState, volume: &PersistentVolume) -> Self {
        let retention = state.retention(&volume.agent, &volume.instance);
        // The agent may not have learnt yet that the volume stays.
        let expires_at = volume.expires_at.filter(|_| retention != Some(Retention::Unlimited));
        Self {
            id: volume.instance.clone(),
            app: volume.app.clone(),
            agent: volume.agent.clone(),
            hostname: state
                .agents
                .get(&volume.agent)
                .map(|row| row.info.hostname.clone())
                .unwrap_or_default(),
            status: volume.status,
            reserved_bytes: volume.reserved.map(|size| size.thousandths().saturating_mul(1 << 20) / 1000),
            used_bytes: volume.content.as_ref().map(|content| content.bytes),
            measured_bytes: None,
            directories: volume.content.iter().flat_map(|content| content.paths.clone()).collect(),
            retention,
            expires_at: expires_at.map(|at| at.to_string()),
            backup: BackupStatus::of_volume(state, volume, state.now),
            moving_to: state
                .volume_moves
                .running_move(&volume.instance)
                .and_then(|row| Some(state.agents.get(&row.to)?.info.hostname.clone())),
        }
    }
}

impl PersistentVolume {
    /// Set if its task belongs to no instance. Stopping the app would then only stop those that use another volume.
    pub fn unknown_user_note(&self) -> Option<String> {
        (self.has_task && self.status == VolumeStatus::Unclaimed).then(|| {
            format!(
                "Volume {} is in use by a task that is no longer part of {}; try again when its agent has stopped it",
                self.instance, self.app
            )
        })
    }
}
