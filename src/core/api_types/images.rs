//! `/v1/images`

use serde::{Deserialize, Serialize};

use crate::domain::Digest;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct ImageList {
    pub index: u64,
    pub images: Vec<VersionImage>,
    pub pulls: Vec<Pull>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct VersionImage {
    pub app: String,
    pub version: String,
    pub image: String,
    /// `None` until an instance has started.
    pub digest: Option<String>,
    pub is_pinned: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Pull {
    pub app: String,
    pub task: String,
    pub hostname: String,
    pub image: String,
    pub downloaded_bytes: u64,
    pub total_bytes: u64,
    pub extracted_bytes: u64,
}

/// `POST /v1/images`
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
pub struct PushRequest {
    pub app: String,
    /// The text of the image's configuration, byte for byte.
    pub config: String,
    /// The size of the layers that the client is about to upload. The request fails if they do not fit.
    pub upload_bytes: u64,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct PushResponse {
    pub name: String,
    /// If not, the client uploads the missing layers, if any, and repeats the request.
    pub is_stored: bool,
    pub missing_layers: Vec<Digest>,
}

/// `GET /v1/images/configs`
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct ImageConfigList {
    pub configs: Vec<String>,
}

/// `GET /v1/images/stored`
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct StoredImageList {
    pub index: u64,
    pub images: Vec<StoredImageInfo>,
    /// Of the listed images. A layer that several have counts once.
    pub bytes: u64,
    pub bytes_max: u64,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct StoredImageInfo {
    pub name: String,
    pub bytes: u64,
    pub pushed_at: String,
    pub pushed_by: Option<String>,
    /// The apps whose current versions name it, and the jobs.
    pub used_by: Vec<String>,
    /// The addresses of the masters that are known to lack a part of it.
    pub missing_on: Vec<String>,
}

/// The stored images that the cluster would lose with some masters.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct OnlyCopies {
    pub images: Vec<String>,
}

impl OnlyCopies {
    /// `None` if the masters can be removed.
    pub fn refusal(&self) -> Option<String> {
        let (first, count) = (self.images.first()?, super::count_of(self.images.len(), "stored image"));
        Some(format!(
            "the masters that stay have not copied {count} yet, such as {first}; check their disks and logs, and try again \
             when 'platformd images list' has no column MISSING ON"
        ))
    }
}
