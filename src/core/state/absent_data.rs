//! Volumes that their apps cannot use now, and those that were given up.

use serde::{Deserialize, Serialize};

use super::{AgentAvailability, ClusterState, PersistentVolume};
use crate::domain::{AgentId, AppId, Backup, Goal, InstanceId, Timestamp, VolumeStatus};

/// Why the data of a volume is not there.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Absence {
    AgentUnreachable,
    /// Its agent is connected, and no longer has the directory.
    NotOnDisk,
}

/// A volume that was given up. The record is kept until an admin restores the data or accepts the loss.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LostVolume {
    pub volume: InstanceId,
    /// The app or project.
    pub owner: AppId,
    pub hostname: String,
    pub at: Timestamp,
    /// See [`ClusterState::newest_backup`].
    pub backup: Option<Backup>,
    /// Whether its app waits instead of starting empty. Never set below level 8.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_awaited: bool,
}

impl LostVolume {
    /// The ids under which its data was backed up.
    pub(crate) fn series(&self) -> impl Iterator<Item = &InstanceId> {
        self.backup.iter().map(|backup| &backup.volume).chain([&self.volume])
    }
}

impl ClusterState {
    pub fn absence(&self, agent: &AgentId, volume: &InstanceId) -> Option<Absence> {
        if !self.is_registered(agent) {
            return Some(Absence::AgentUnreachable);
        }
        self.volume_row(agent, volume).filter(|row| row.is_missing).map(|_| Absence::NotOnDisk)
    }

    pub fn is_registered(&self, agent: &AgentId) -> bool {
        self.agents.get(agent).is_some_and(|row| row.availability == AgentAvailability::Registered)
    }

    /// The host name of an agent, or its id if it was removed.
    pub fn agent_name<'a>(&'a self, agent: &'a AgentId) -> &'a str {
        self.agents.get(agent).map_or(agent.as_str(), |row| &row.info.hostname)
    }

    /// The volumes with which an app or a project runs, or would start. Omits those of instances that were replaced after
    /// their `relaunchEscalationTimeoutSeconds`.
    pub fn current_volumes(&self, owner: &AppId) -> Vec<PersistentVolume> {
        let is_replaced = |id: &InstanceId| {
            self.instances.get(id).is_some_and(|row| row.expunged && row.goal == Goal::Running)
        };
        let mut volumes = self.persistent_volumes(Some(owner));
        volumes.retain(|it| {
            matches!(it.status, VolumeStatus::InUse | VolumeStatus::Stopped) && !is_replaced(&it.instance)
        });
        volumes
    }

    pub fn lost_volumes<'a>(&'a self, owner: &'a AppId) -> impl Iterator<Item = &'a LostVolume> {
        self.recoveries.lost.values().map(|row| &**row).filter(move |row| row.owner == *owner)
    }

    /// The lost volumes of `owner` that no empty ones may replace.
    pub fn awaited_losses<'a>(&'a self, owner: &'a AppId) -> impl Iterator<Item = &'a LostVolume> {
        self.lost_volumes(owner).filter(|row| row.is_awaited)
    }

    /// The ids of the volumes of `owner` that are lost or absent.
    pub fn volumes_to_recover(&self, owner: &AppId) -> Vec<InstanceId> {
        let current = self.current_volumes(owner).into_iter();
        let absent = current.filter(|it| {
            self.absence(&it.agent, &it.instance).is_some() && !self.recoveries.lost.contains(&it.instance)
        });
        self.lost_volumes(owner).map(|row| row.volume.clone()).chain(absent.map(|it| it.instance)).collect()
    }

    pub fn is_of_lost_volume(&self, backup: &Backup) -> bool {
        self.recoveries.lost.values().flat_map(|row| row.series()).any(|volume| *volume == backup.volume)
    }

    /// The newest backup with the data of a volume, as far as the state knows. It may be of the id that the volume had before
    /// a move, or be the one from which it was recovered.
    pub fn newest_backup(&self, volume: &InstanceId) -> Option<&Backup> {
        if let Some((_, completed)) =
            self.volume_backups.of_volume(volume).and_then(|it| it.complete.as_ref())
        {
            return Some(&completed.backup);
        }
        if let Some(lost) = self.recoveries.lost.get(volume) {
            return lost.backup.as_ref();
        }
        let recovery = self.recoveries.ended.get(volume)?;
        recovery.backup.as_ref().filter(|backup| backup.volume.uuid(&recovery.owner).is_some())
    }
}
