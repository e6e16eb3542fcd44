//! `/v1/backup-target`, `/v1/volume-backups`, `/v1/volume-restores`, and the moves of volumes.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::volumes::VolumeInfo;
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
    #[serde(skip_serializing_if = "Option::is_none")]
    pub verify: Option<bool>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub read_only: Option<bool>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub adopt: bool,
}

/// All is `None` while backups are off.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct BackupTarget {
    pub url: Option<String>,
    pub schedule: Option<String>,
    pub timezone: Option<String>,
    pub keep: Option<String>,
    /// `None` if nobody has chosen, which means off.
    pub verify: Option<bool>,
    pub read_only: bool,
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
    /// When a backup was last read back whole.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub verified_at: Option<String>,
    /// Why the pause of `latest` included the upload.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub copy_failure: Option<String>,
    /// Damage, losses and shrinking that no admin has accepted.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub findings: Vec<String>,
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
    /// Tasks could write while it was made, so only a dump in it is consistent.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_unpaused: bool,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_verified: bool,
    /// It was made after the volume had suddenly shrunk.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_shrunk: bool,
    /// In a list, like the next one.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_damaged: bool,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_of_other_cluster: bool,
}

/// `/v1/backup-status`
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct BackupOverview {
    /// Whether the state, and all data whose apps have not opted out, have a recent backup without a problem.
    pub is_complete: bool,
    pub target: BackupTarget,
    /// Those that should have backups.
    pub volumes: Vec<VolumeInfo>,
    pub left_out: Vec<LeftOutData>,
    /// The number of entries that the two lists omit.
    pub omitted: usize,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct LeftOutData {
    /// The app has opted out, or no app has the data.
    pub is_intended: bool,
    pub app: AppId,
    pub description: String,
}

/// The apps and projects that clusters have backed up to the store.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct BackedUpApps {
    pub apps: Vec<AppId>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct AcceptedFindings {
    pub findings: Vec<String>,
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
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct BackupRestoreRequest {
    pub backup: String,
    pub app: String,
    /// The app or project of which the backup was made. By default `app`.
    pub from: Option<String>,
    pub agent: Option<String>,
    pub replace: Option<String>,
    #[serde(default)]
    pub add: bool,
    /// Also takes a backup that was made without a pause.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub allow_unpaused: bool,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct BackupRestore {
    /// The unclaimed volume that it creates.
    pub volume: InstanceId,
    pub agent: AgentId,
    pub hostname: String,
    /// Only in the response to the start.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backup: Option<BackupInfo>,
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
