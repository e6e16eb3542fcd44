//! `/v1/backup-target`, `/v1/volume-backups`, `/v1/volume-restores`, and the moves of volumes.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::domain::{AgentId, AppId, InstanceId};

/// Omitted fields keep their values. It has no `Debug`, because it has passwords.
#[derive(Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
pub struct BackupTargetRequest {
    pub url: Option<String>,
    pub password: Option<String>,
    pub env: Option<BTreeMap<String, String>>,
    pub schedule: Option<String>,
    pub timezone: Option<String>,
    pub keep: Option<String>,
}

/// All is `None` while backups are off.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct BackupTarget {
    pub url: Option<String>,
    pub schedule: Option<String>,
    pub timezone: Option<String>,
    pub keep: Option<String>,
    pub next_at: Option<String>,
    /// Of the state of the cluster.
    pub cluster: Option<BackupStatus>,
    /// What the check of a new target has found.
    pub warnings: Vec<String>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct BackupStatus {
    /// The latest complete one.
    pub latest: Option<BackupInfo>,
    /// For how long tasks were paused for `latest`.
    pub pause_millis: u64,
    /// Whether a backup runs, or a user has asked for one.
    pub is_in_progress: bool,
    pub is_overdue: bool,
    /// Why the latest attempt has failed.
    pub failure: Option<String>,
    pub warning: Option<String>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct BackupInfo {
    pub id: String,
    pub at: String,
    pub volume: InstanceId,
    pub bytes: u64,
    /// In a list: its volume was given up, so later backups may be of an empty one.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_of_lost_volume: bool,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct BackupList {
    /// Oldest first.
    pub backups: Vec<BackupInfo>,
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct BackupRequest {
    /// An app, a project or a volume. By default all volumes.
    pub name: Option<String>,
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct BackupRestoreRequest {
    pub backup: String,
    pub app: String,
    /// The app or project of which the backup was made. By default `app`.
    pub from: Option<String>,
    pub agent: Option<String>,
    pub replace: Option<String>,
    #[serde(default)]
    pub add: bool,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct BackupRestore {
    /// The unclaimed volume that it creates.
    pub volume: InstanceId,
    pub agent: AgentId,
    pub hostname: String,
    pub is_done: bool,
    pub failure: Option<String>,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct MoveRequest {
    pub to: String,
    #[serde(default)]
    pub force: bool,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct MoveInfo {
    pub volume: InstanceId,
    pub app: AppId,
    /// Host names.
    pub from: String,
    pub to: String,
    pub bytes: u64,
    pub phase: MovePhase,
    /// The id of the volume on the target.
    pub copy: Option<InstanceId>,
    pub failure: Option<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum MovePhase {
    /// A dry run has found no obstacle.
    Checked,
    Stopping,
    Copying,
    /// The volume has moved, and instances do not serve yet.
    Starting,
    Done,
    /// The volume stays on its source.
    Failed,
    #[serde(other)]
    Unknown,
}
