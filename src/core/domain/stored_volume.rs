//! Persistent volumes as they exist on an agent's disk. The volumes of one instance are handled together, under its id.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::InstanceId;

/// How long agents keep a volume that expires, unless `--volume-retention` overrides it.
pub const VOLUME_RETENTION: Duration = Duration::from_secs(7 * 24 * 3600);

/// Maximum number of volumes that an agent reports. It keeps any others.
pub const AGENT_VOLUMES_MAX: usize = 4096;

/// Maximum number of directories that are reported for one volume.
pub const VOLUME_PATHS_MAX: usize = 32;

/// With less free space on Docker's disk, an agent takes no new tasks.
pub const ENGINE_FREE_BYTES_MIN: u64 = 256 << 20;

/// What a restored, imported or moved volume leaves free. Docker usually shares the disk, and the apps must still start.
pub const VOLUME_RESERVE_BYTES: u64 = ENGINE_FREE_BYTES_MIN + (64 << 20);

/// Source: `NAME_MAX` of Linux.
const FILE_NAME_BYTES_MAX: usize = 255;

/// Each directory of a project's volume, with the `name` of the Compose volume that it holds.
pub type ProjectDirectories = BTreeMap<String, Option<String>>;

/// What an agent reports about a volume.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredVolume {
    pub instance: InstanceId,
    /// Whether a task of the instance is on the agent.
    #[serde(default)]
    pub has_task: bool,
    /// Not measured while a task uses the volume.
    #[serde(default)]
    pub content: Option<VolumeContent>,
    /// Set once the leader has released the volume.
    #[serde(default)]
    pub retention_left: Option<Duration>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct VolumeContent {
    /// The `containerPath` of each directory, sorted.
    pub paths: Vec<String>,
    /// Disk space in use. 0 only if all directories are known to be empty.
    pub bytes: u64,
}

/// What the leader asks an agent to do with a volume.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum VolumeAction {
    /// Cancel its retention.
    Keep,
    /// Start its retention, or delete it if that has passed.
    Release,
    /// Delete it now.
    Purge,
    /// Give it to another instance.
    Rename(InstanceId),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum VolumeStatus {
    /// Its instance has a task.
    InUse,
    /// It belongs to an app, and waits for a task or a scale-up.
    Stopped,
    /// Its app was deleted, or has another volume. See [`Retention`].
    Deleted,
    /// The cluster has no record of who used it. It stays until a user decides.
    Unclaimed,
    /// The agent deletes it as soon as it can.
    Purging,
}

/// Whether the agent deletes a deleted volume after its retention time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Retention {
    /// It may be the only copy, so it stays until it is purged or taken back.
    Unlimited,
    /// It expires, unless it is taken back before.
    BackedUp,
    /// It was replaced or given up, or is empty. It expires, and is not taken back.
    Discarded,
}

impl VolumeStatus {
    pub fn as_str(self) -> &'static str {
        match self {
            Self::InUse => "in use",
            Self::Stopped => "stopped",
            Self::Deleted => "deleted",
            Self::Unclaimed => "unclaimed",
            Self::Purging => "purging",
        }
    }

    /// Whether no app has the volume, and one can still get it.
    pub fn is_restorable(self) -> bool {
        matches!(self, Self::Deleted | Self::Unclaimed)
    }
}

impl StoredVolume {
    /// A volume of which only the id is known.
    pub fn new(instance: InstanceId) -> Self {
        Self { instance, has_task: false, content: None, retention_left: None }
    }

    pub fn is_within_limits(&self) -> bool {
        let is_name = |name: &str| name.len() <= FILE_NAME_BYTES_MAX;
        let paths = self.content.as_ref().map_or(&[][..], |content| &content.paths);
        is_name(self.instance.as_str())
            && self.instance.parse_app().is_some()
            && paths.len() <= VOLUME_PATHS_MAX
            && paths.iter().all(|path| is_name(path))
    }
}

/// A size for people, such as `40 MiB` or `1.5 GiB`. Rounds up, so that only 0 bytes look empty.
pub fn format_size(bytes: u64) -> String {
    match bytes {
        0 => "0 B".to_owned(),
        1..0x10_0000 => format!("{} KiB", bytes.div_ceil(1 << 10)),
        0x10_0000..0x4000_0000 => format!("{} MiB", bytes.div_ceil(1 << 20)),
        _ => {
            let tenths = bytes.saturating_mul(10).div_ceil(1 << 30);
            format!("{}.{} GiB", tenths / 10, tenths % 10)
        }
    }
}
