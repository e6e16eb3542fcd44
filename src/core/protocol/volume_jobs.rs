//! Work on volumes that the leader gives to an agent over HTTP.
//!
//! `PUT /v1/volume-jobs/ID` starts a [`VolumeJob`] unless the agent knows the id, and `GET` asks about it. Both respond with
//! its [`VolumeJobState`]. So a job outlives the leader, and the next one finds its result. Agents keep jobs only in memory.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::domain::{
    AppId, Backup, BackupContext, BackupPlan, BackupStore, CompletedBackup, FileContent, InstanceId,
    KeepRule, Timestamp, VolumeFailure,
};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum VolumeJob {
    /// Looks at the machine. Writes `new_marker` to `directory` if that has no marker.
    Probe {
        directory: Option<String>,
        new_marker: Option<String>,
    },
    /// Opens the repository of the cluster's state, which may be missing. With `write`, creates it or writes to it.
    Open {
        store: BackupStore,
        write: bool,
    },
    List {
        store: BackupStore,
        app: AppId,
    },
    BackUp(Box<BackupJob>),
    /// Creates `volume` from the backup of `app` whose id starts with `backup`.
    Restore {
        store: BackupStore,
        app: AppId,
        backup: String,
        volume: InstanceId,
        /// The directories to restore; all if it is empty.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        only: Vec<String>,
    },
    Measure {
        volume: InstanceId,
    },
    /// Moves the directories that the volume `to` lacks into it.
    TakeOver {
        from: InstanceId,
        to: InstanceId,
    },
    /// Finds out who has used the store.
    Survey {
        store: BackupStore,
    },
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupJob {
    pub store: BackupStore,
    /// The backups with one id are a series, to which `keep` applies.
    pub volume: InstanceId,
    pub source: BackupSource,
    pub keep: KeepRule,
    /// The volumes of this repository that still exist, or are lost and not yet recovered. The backups of others
    /// expire by their age, if they are those of this cluster.
    pub existing: Vec<InstanceId>,
    /// The leader's time.
    pub now: Timestamp,
    /// Whether to prune and check the repository.
    pub maintain: bool,
    #[serde(default)]
    pub context: BackupContext,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum BackupSource {
    Volume {
        app: AppId,
        plan: BackupPlan,
    },
    /// The file of `platformd backup save`.
    Cluster(FileContent),
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum VolumeJobState {
    Running,
    Done(VolumeJobOutput),
    Failed(VolumeFailure),
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum VolumeJobOutput {
    Nothing,
    Probed(VolumeProbe),
    /// Oldest first.
    Listed(Vec<Backup>),
    BackedUp(CompletedBackup),
    /// What a copy of the volume needs of a disk, in bytes.
    Measured(u64),
    /// The SHA-256 of the archive that the agent has sent or received for a move. The job has the id of the copy.
    Copied(String),
    Surveyed(StoreSurvey),
}

/// What the backups of states in a store say.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoreSurvey {
    /// Each with its id and epoch.
    pub clusters: BTreeSet<String>,
    pub apps: BTreeSet<AppId>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct VolumeProbe {
    pub has_restic: bool,
    /// On the disk of the volumes.
    pub free_bytes: u64,
    pub marker: Option<String>,
    /// Whether the directory is on the disk of the volumes.
    pub shares_disk: bool,
}
