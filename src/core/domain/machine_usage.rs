//! How much of a machine's memory and disks is really in use. None of it enters the log.

use serde::{Deserialize, Serialize};

use super::agent_limits::NAME_BYTES_MAX;
use super::{AGENT_VOLUMES_MAX, InstanceId};

/// Unless `--disk-warning` sets another percentage.
pub const DISK_WARNING_PERCENT: u8 = 85;

const DIRECTORIES_MAX: usize = 8;
const PATH_BYTES_MAX: usize = 4096;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct MachineUsage {
    /// The same for all masters and agents of a machine.
    pub machine: String,
    /// In bytes. Caches that the kernel can drop count as free.
    pub memory: Capacity,
    pub directories: Vec<DirectoryUsage>,
    pub volumes: Vec<(InstanceId, TreeSize)>,
}

/// A directory that platformd depends on, and its file system.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DirectoryUsage {
    pub kind: DirectoryKind,
    pub path: String,
    /// Tells the file systems of a machine apart.
    pub device: u64,
    pub bytes: Capacity,
    pub inodes: Capacity,
    pub is_filling: bool,
    /// Of the directory itself, without volumes. Measured only while `is_filling`.
    pub size: Option<TreeSize>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum DirectoryKind {
    Master,
    Agent,
    Volumes,
    Docker,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Capacity {
    pub used: u64,
    pub free: u64,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TreeSize {
    pub bytes: u64,
    pub files: u64,
}

impl DirectoryKind {
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Master => "master",
            Self::Agent => "agent",
            Self::Volumes => "volumes",
            Self::Docker => "docker",
        }
    }
}

impl Capacity {
    pub fn total(self) -> u64 {
        self.used.saturating_add(self.free)
    }

    /// Rounded up, as by `df`. 0 for a file system without a number of inodes.
    pub fn percent(self) -> u64 {
        self.used.saturating_mul(100).div_ceil(self.total().max(1))
    }
}

impl MachineUsage {
    pub fn is_within_limits(&self) -> bool {
        self.machine.len() <= NAME_BYTES_MAX
            && self.directories.len() <= DIRECTORIES_MAX
            && self.directories.iter().all(|it| it.path.len() <= PATH_BYTES_MAX)
            && self.volumes.len() <= AGENT_VOLUMES_MAX
            && self.volumes.iter().all(|(id, _)| id.as_str().len() <= PATH_BYTES_MAX)
    }

    pub fn volume_bytes(&self, volume: &InstanceId) -> Option<u64> {
        self.volumes.iter().find(|(id, _)| id == volume).map(|(_, size)| size.bytes)
    }
}
