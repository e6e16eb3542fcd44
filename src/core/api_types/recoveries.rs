//! `/v1/volume-recoveries` and `/v1/lost-volumes`

use serde::{Deserialize, Serialize};

use super::volume_backups::BackupInfo;
use super::volumes::VolumeInfo;
use crate::domain::{AgentId, AppId, InstanceId};

/// In place of the id of a backup.
pub const LATEST_BACKUP: &str = "latest";

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct RecoveryRequest {
    /// An app, a project, or one of their volumes.
    pub name: String,
    /// By default the newest one of the volume.
    pub backup: Option<String>,
    /// The app or project of which the backup was made.
    pub from: Option<String>,
    pub agent: Option<String>,
    pub replace: Option<String>,
    #[serde(default)]
    pub only: Vec<String>,
    /// Also takes a backup that was made without a pause.
    #[serde(default)]
    pub allow_unpaused: bool,
    /// The value from a dry run. The request is refused if the machine has come back since then.
    pub is_replaced_absent: Option<bool>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct RecoveryInfo {
    /// The new volume.
    pub volume: InstanceId,
    pub app: AppId,
    pub agent: AgentId,
    pub hostname: String,
    pub backup: Option<BackupInfo>,
    pub replaced: Option<VolumeInfo>,
    /// Whether the agent of `replaced` was unreachable at the start, or lacked its directory.
    pub is_replaced_absent: bool,
    /// Directories that are not restored, and are taken over from `replaced`.
    pub kept: Vec<String>,
    /// Directories of the volume or the host that are neither restored nor taken over.
    pub empty: Vec<String>,
    pub status: RecoveryStatus,
    /// The apps that do not serve yet, while it is `Starting`.
    pub starting: Vec<AppId>,
    pub failure: Option<String>,
    /// After a dry run: what the request would have to accept.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub hazards: Vec<super::error::HazardInfo>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum RecoveryStatus {
    /// A dry run has found no obstacle.
    Checked,
    Downloading,
    Stopping,
    Starting,
    /// The volume is in place, and its apps are stopped or not deployed.
    Attached,
    Done,
    Failed,
    #[serde(other)]
    Unknown,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct AcceptedLoss {
    pub volumes: Vec<InstanceId>,
}
