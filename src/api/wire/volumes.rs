//! JSON of `/v1/volumes`, for the server and the command line.

use serde::{Deserialize, Serialize};

use crate::domain::{AgentId, AppId, InstanceId, VolumeStatus, format_size};
use crate::state::{ClusterState, PersistentVolume};

pub const TAR: &str = "application/x-tar";

/// Maximum number of volumes in a list. The rest are only counted.
const LISTED_MAX: usize = 20_000;

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct VolumeList {
    pub volumes: Vec<VolumeInfo>,
    pub volumes_omitted: usize,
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
    /// About when its retention ends.
    pub expires_at: Option<String>,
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
}

impl VolumeList {
    pub fn of(state: &ClusterState, volumes: &[PersistentVolume]) -> Self {
        Self {
            volumes: volumes.iter().take(LISTED_MAX).map(|volume| VolumeInfo::of(state, volume)).collect(),
            volumes_omitted: volumes.len().saturating_sub(LISTED_MAX),
        }
    }
}

impl VolumeInfo {
    pub fn of(state: &ClusterState, volume: &PersistentVolume) -> Self {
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
            expires_at: volume.expires_at.map(|at| at.to_string()),
        }
    }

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
