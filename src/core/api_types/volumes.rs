//! `/v1/volumes`

use serde::{Deserialize, Serialize};

use crate::domain::{AgentId, AppId, InstanceId, ProjectDirectories, Retention, VolumeStatus, format_size};

pub const TAR: &str = "application/x-tar";

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct VolumeList {
    pub volumes: Vec<VolumeInfo>,
    pub volumes_omitted: usize,
    /// Only if the request names a project.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub directories: Option<ProjectDirectories>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct VolumeInfo {
    pub id: InstanceId,
    pub app: AppId,
    pub agent: AgentId,
    pub hostname: String,
    pub status: VolumeStatus,
    /// `None` without an instance.
    pub reserved_bytes: Option<u64>,
    /// `None` while a task uses the volume.
    pub used_bytes: Option<u64>,
    /// A recent size, also while a task uses the volume. Only the leader's list has it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub measured_bytes: Option<u64>,
    /// The names at its top. Empty while a task uses the volume.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub directories: Vec<String>,
    /// Only for a deleted volume.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub retention: Option<Retention>,
    /// About when its retention ends.
    pub expires_at: Option<String>,
    /// `None` if it is not backed up.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backup: Option<super::volume_backups::BackupStatus>,
    /// The host name of the agent to which it is being moved.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub moving_to: Option<String>,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PurgeRequest {
    pub volumes: Vec<String>,
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct RestoreRequest {
    /// By default, the app that had the volume.
    pub app: Option<String>,
    pub replace: Option<String>,
    pub add: bool,
    /// Adds the directories to the volume of a project, which need not exist.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub merge: bool,
}

impl VolumeInfo {
    /// Such as `1234abcd of /db on host1 (40 MiB)`.
    pub fn describe(&self) -> String {
        let reserved = self.reserved_bytes.map(|bytes| format!(" ({} reserved)", format_size(bytes)));
        let size = self.used_bytes.map(|bytes| format!(" ({})", format_size(bytes))).or(reserved);
        format!("{} of {} on {}{}", self.id.short(), self.app, self.hostname, size.unwrap_or_default())
    }

    /// A name that matches only this volume.
    pub fn full_name(&self) -> String {
        format!("{}@{}", self.id, self.agent)
    }
}

/// Maximum number of volumes that one request purges.
pub const PURGED_VOLUMES_MAX: usize = 1_000;

/// Minimum length of the abbreviated id of a volume.
const SHORT_ID_CHARS_MIN: usize = 4;

pub fn is_volume_name(name: &str, volume: &InstanceId, agent: &AgentId, hostname: &str) -> bool {
    let (id, host) = name.split_once('@').map_or((name, None), |(id, host)| (id, Some(host)));
    id.len() >= SHORT_ID_CHARS_MIN
        && volume.as_str().ends_with(id)
        && host.is_none_or(|host| host == agent.as_str() || host == hostname)
}
