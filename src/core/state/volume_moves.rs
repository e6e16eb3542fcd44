//! Moves of volumes to other agents. Until the switch, the volume on the source is the only one that a task may use.

use serde::{Deserialize, Serialize};

use super::{AgentAvailability, ClusterState, InstanceRow, PersistentVolume, Table};
use crate::domain::{AgentId, AppId, InstanceId, Resources, Timestamp, VolumeStatus};

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct VolumeMoves {
    /// The latest move of each volume, by the id that it has on the source.
    pub rows: Table<InstanceId, VolumeMove>,
    /// Copies of failed attempts, which may or may not exist, each with the epoch and the log index of the failure.
    pub abandoned: Table<(AgentId, InstanceId), (u64, u64)>,
    /// Draining agents whose volumes are to move, with the log index of the request.
    pub drains: Table<AgentId, u64>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct VolumeMove {
    pub volume: InstanceId,
    pub from: AgentId,
    pub to: AgentId,
    pub bytes: u64,
    /// Part of the target's used resources, until the move ends.
    pub reserved: Resources,
    /// The log index of its start, which identifies the move. Set by `apply`, like the next two.
    pub index: u64,
    pub epoch: u64,
    pub started_at: Timestamp,
    /// The id of the volume on the target. Each attempt has a new one.
    pub copy: Option<InstanceId>,
    pub attempts: u32,
    /// `None` while it runs.
    pub result: Option<Result<(), String>>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum MoveChange {
    /// Stops the tasks of the volume, and reserves their resources on the target. Only records a move that has a result.
    Start(VolumeMove),
    /// Begins an attempt, and abandons the previous one. Refused while a task may use the volume.
    Copy { volume: InstanceId, index: u64, copy: InstanceId },
    /// Gives the verified copy to the app. The source then counts as deleted.
    Switch { volume: InstanceId, copy: InstanceId },
    /// Ignored once the move has ended.
    Fail { volume: InstanceId, index: u64, reason: String },
    /// Purges a copy that [`ClusterState::can_purge_copy`] allows.
    PurgeCopy { agent: AgentId, copy: InstanceId },
    /// Lets the volumes of a draining agent move, also those that have failed to.
    Drain { agent: AgentId },
}

impl VolumeMoves {
    pub fn is_empty(&self) -> bool {
        self.rows.is_empty() && self.abandoned.is_empty() && self.drains.is_empty()
    }

    pub fn running(&self) -> impl Iterator<Item = &VolumeMove> {
        self.rows.values().map(|row| &**row).filter(|row| row.result.is_none())
    }

    pub fn running_move(&self, volume: &InstanceId) -> Option<&VolumeMove> {
        self.rows.get(volume).map(|row| &**row).filter(|row| row.result.is_none())
    }
}

impl ClusterState {
    pub fn is_moving(&self, volume: &InstanceId) -> bool {
        self.volume_moves.running_move(volume).is_some()
    }

    /// The move for which an instance has to wait.
    pub fn awaited_move(&self, row: &InstanceRow) -> Option<&VolumeMove> {
        if self.volume_moves.rows.is_empty() {
            return None;
        }
        let needs_project = || self.app_version_of(row).is_some_and(|it| it.spec.needs_project_volume());
        let of_project = self.project_volume_for(&row.app).filter(|_| needs_project());
        self.volume_moves.running_move(of_project.map_or(&row.id, |it| &it.volume))
    }

    /// The instances that have or need a volume.
    pub fn instances_of_volume<'a>(&'a self, volume: &InstanceId, owner: &'a AppId) -> Vec<&'a InstanceRow> {
        let of_project = self.apps_needing_volume(owner).flat_map(|it| self.app_instances(&it.app));
        self.instances.get(volume).map(|row| &**row).into_iter().chain(of_project).collect()
    }

    /// Why a move cannot start or go on.
    pub fn move_obstacle(&self, row: &VolumeMove) -> Option<String> {
        let host =
            |agent: &AgentId| self.agents.get(agent).map_or(agent.to_string(), |it| it.info.hostname.clone());
        let is_reachable =
            |agent| self.agents.get(agent).is_some_and(|it| it.availability == AgentAvailability::Registered);
        let status = self.persistent_volume(&row.from, &row.volume).map(|volume| volume.status);
        if row.epoch != self.epoch {
            Some("the cluster was restored".to_owned())
        } else if !matches!(status, Some(VolumeStatus::InUse | VolumeStatus::Stopped)) {
            Some("no app has the volume".to_owned())
        } else if let Some(lost) = [&row.from, &row.to].into_iter().find(|agent| !is_reachable(*agent)) {
            Some(format!("agent {} is unreachable", host(lost)))
        } else if self.drains.contains(&row.to) || !self.agents.get(&row.to)?.can_run_tasks() {
            Some(format!("agent {} takes no new tasks", host(&row.to)))
        } else {
            None
        }
    }

    /// Whether the agent has confirmed that no task uses the source of a move.
    pub fn is_source_unused(&self, row: &VolumeMove) -> bool {
        self.persistent_volume(&row.from, &row.volume).is_some_and(|volume| !volume.has_task)
    }

    /// Only within its epoch is it certain that a copy has never replaced its source.
    pub fn can_purge_copy(&self, agent: &AgentId, copy: &InstanceId) -> bool {
        let abandoned = self.volume_moves.abandoned.get(&(agent.clone(), copy.clone()));
        abandoned.is_some_and(|it| it.0 == self.epoch) && self.is_untouched_copy(agent, copy)
    }

    /// Whether the agent has the volume, and nobody has used it or asked for it.
    pub(super) fn is_untouched_copy(&self, agent: &AgentId, copy: &InstanceId) -> bool {
        let row = self.volumes.get(&(agent.clone(), copy.clone()));
        row.is_some_and(|row| row.request.is_none() && !row.was_claimed)
            && self.persistent_volume(agent, copy).is_some_and(|it| it.status.is_restorable() && !it.has_task)
    }

    /// The volumes that must leave `agent` before it counts as drained.
    pub fn volumes_to_drain(&self, agent: &AgentId) -> Vec<PersistentVolume> {
        if self.volume_moves.is_empty() {
            return Vec::new();
        }
        let moves_all = self.volume_moves.drains.contains(agent);
        let rows = self.volumes_on(agent).filter(|row| moves_all || self.is_moving(&row.instance));
        let volumes = rows.filter_map(|row| self.persistent_volume(agent, &row.instance));
        volumes.filter(|it| matches!(it.status, VolumeStatus::InUse | VolumeStatus::Stopped)).collect()
    }
}
