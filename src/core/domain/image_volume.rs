//! Volumes that a container engine creates for the `VOLUME` paths of an image, and that agents pass on between tasks.

use serde::{Deserialize, Serialize};

use super::app_data::is_lasting;
use super::{AppId, TaskLaunch};

/// Maximum number of such volumes that an agent reports.
pub const IMAGE_VOLUMES_MAX: usize = 1_024;

const TEXT_BYTES_MAX: usize = 1_024;

/// From the label that every service of a Compose file has, also one on the network of its host.
const COMPOSE_VARIABLE: &str = "MARATHON_APP_LABEL_COMPOSE_SERVICE";

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ImageVolume {
    /// The engine's name for it.
    pub name: String,
    pub app: AppId,
    /// In the container.
    pub path: String,
    pub usage: ImageVolumeUsage,
    /// The latest epoch in which a leader knew the app.
    pub epoch: Option<u64>,
    #[serde(default, skip_serializing_if = "ImageVolumeContent::is_default")]
    pub content: ImageVolumeContent,
}

/// Only [`Self::Files`] exists below [`Level::V0_5`](super::Level::V0_5).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum ImageVolumeContent {
    /// Also if the agent cannot look into it.
    #[default]
    Files,
    /// It has at most directories.
    Empty,
    /// The app has run without these files since it wrote them.
    EarlierFiles,
    /// It had files that the app needs, and something else has deleted it.
    Vanished,
}

impl ImageVolumeContent {
    pub fn is_default(&self) -> bool {
        *self == Self::default()
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum ImageVolumeUsage {
    Mounted,
    Unused,
    /// Its files are now in a mount of the app.
    Copied,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ImageVolumeStatus {
    /// An instance has it, or may get it.
    Needed,
    /// All instances run without it. It expires unless it [has data](ImageVolume::has_data).
    LeftBehind,
    /// Its app was deleted, or its files were copied. It expires under the same condition.
    Obsolete,
    /// The state lacks its app, but may be older than the volume. It stays.
    Unclaimed,
}

impl ImageVolume {
    /// Whether it is the only copy of files that may matter.
    pub fn has_data(&self) -> bool {
        matches!(self.content, ImageVolumeContent::Files | ImageVolumeContent::EarlierFiles)
            && self.usage != ImageVolumeUsage::Copied
            && is_lasting(&self.path)
    }

    pub fn is_within_limits(&self) -> bool {
        [&self.name, self.app.as_str(), &self.path].iter().all(|text| text.len() <= TEXT_BYTES_MAX)
    }
}

impl TaskLaunch {
    /// Other containers start with the files of their image, as in Marathon.
    pub fn keeps_image_volumes(&self) -> bool {
        let Some(container) = self.container.as_ref().filter(|_| self.task.pod().is_none()) else {
            return false;
        };
        container.project.is_some()
            || self.has_persistent_volumes()
            || self.env.contains_key(COMPOSE_VARIABLE)
    }
}
