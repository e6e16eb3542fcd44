//! Recoveries: an app or a project gets a new volume in place of its present one, and its apps start again in order.

use serde::{Deserialize, Serialize};

use super::{ClusterState, LostVolume, Table};
use crate::domain::{AgentId, AppId, Backup, InstanceId, Timestamp};

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Recoveries {
    /// By the app or project.
    pub running: Table<AppId, Recovery>,
    /// The latest ones, by their new volume.
    pub ended: Table<InstanceId, Recovery>,
    pub lost: Table<InstanceId, LostVolume>,
    /// Apps that start no task until their dependencies serve, each with the owner of the volume that has changed. Empty
    /// from level 8 on.
    pub held_apps: Table<AppId, AppId>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Recovery {
    /// The app or project that gets the volume.
    pub owner: AppId,
    pub agent: AgentId,
    /// The new volume. Its id also identifies the recovery.
    pub volume: InstanceId,
    /// `None` if the volume exists already.
    pub backup: Option<Backup>,
    /// The directories to download; all if it is empty.
    pub only: Vec<String>,
    /// The present volume, or an instance that would start with an empty one.
    pub replaced: Option<InstanceId>,
    /// Whether the data of `replaced` was absent when the user decided.
    pub was_absent: bool,
    /// The volume whose loss this ends.
    pub lost: Option<InstanceId>,
    pub epoch: u64,
    pub phase: RecoveryPhase,
    pub phase_since: Timestamp,
    /// Those of the new volume, before it has taken over any. Empty during the download.
    pub directories: Vec<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RecoveryPhase {
    Downloading,
    Stopping,
    /// The directories that the new volume lacks move into it. Neither volume is whole, so this cannot be cancelled.
    TakingOver,
    Switched,
    Failed(String),
}

/// A step names its recovery by the new volume, and is refused unless it is the next one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RecoveryChange {
    Start(Box<Recovery>),
    Stop(InstanceId),
    TakeOver(InstanceId),
    Switch(InstanceId),
    /// Ignored unless the recovery is in this phase.
    Fail {
        volume: InstanceId,
        phase: RecoveryPhase,
        reason: String,
    },
    /// Follows the `AttachVolume` that has restored this volume.
    RecordRestore(InstanceId),
    /// Precedes the commands that give these volumes up.
    RecordLoss(Vec<(AgentId, InstanceId)>),
    ForgetLoss(Vec<InstanceId>),
    /// Only in the logs of level 7: lets held apps start.
    Release(Vec<AppId>),
    /// Follows `RecordLoss`. No empty volume takes the place of these until their loss is forgotten. Needs level 8.
    AwaitLost(Vec<InstanceId>),
}

impl From<RecoveryChange> for super::Command {
    fn from(change: RecoveryChange) -> Self {
        Self::ChangeRecovery(Box::new(change))
    }
}

impl Recoveries {
    pub fn is_empty(&self) -> bool {
        self.running.is_empty() && self.ended.is_empty() && self.lost.is_empty() && self.held_apps.is_empty()
    }

    pub fn running_for(&self, volume: &InstanceId) -> Option<&Recovery> {
        self.running.get(&volume.parse_app()?).map(|row| &**row).filter(|row| row.volume == *volume)
    }

    pub fn find(&self, volume: &InstanceId) -> Option<&Recovery> {
        self.running_for(volume).or_else(|| self.ended.get(volume).map(|row| &**row))
    }
}

impl Recovery {
    /// The recovery that gives an existing volume to `owner`.
    pub fn new(
        state: &ClusterState,
        owner: AppId,
        agent: AgentId,
        volume: InstanceId,
        replaced: Option<InstanceId>,
    ) -> Self {
        let present = replaced.as_ref().and_then(|id| state.attached_volume(&owner, id));
        Self {
            was_absent: present.is_some_and(|it| state.absence(&it.agent, &it.instance).is_some()),
            owner,
            agent,
            volume,
            backup: None,
            only: Vec::new(),
            replaced,
            lost: None,
            epoch: state.epoch,
            phase: RecoveryPhase::Downloading,
            phase_since: state.now,
            directories: Vec::new(),
        }
    }

    pub fn fail(&self, reason: String) -> RecoveryChange {
        RecoveryChange::Fail { volume: self.volume.clone(), phase: self.phase.clone(), reason }
    }
}
