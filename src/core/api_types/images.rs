//! `GET /v1/images`

use serde::{Deserialize, Serialize};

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
