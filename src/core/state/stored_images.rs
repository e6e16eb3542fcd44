//! The images whose blobs the masters keep as files.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::ClusterState;
use crate::domain::stored_image::{IMAGE_STORE_BYTES, parse_store_size};
use crate::domain::{Blob, Digest, Setting, Timestamp};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredImage {
    pub config: Blob,
    /// The lowest first.
    pub layers: Vec<Blob>,
    /// The latest push.
    pub pushed_at: Timestamp,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pushed_by: Option<Arc<str>>,
}

impl StoredImage {
    pub fn blobs(&self) -> impl Iterator<Item = Blob> {
        self.layers.iter().copied().chain([self.config])
    }
}

/// Counts a blob that several images have once.
pub fn stored_bytes<'a>(images: impl IntoIterator<Item = &'a StoredImage>) -> u64 {
    let blobs = images.into_iter().flat_map(StoredImage::blobs);
    let sizes: BTreeMap<Digest, u64> = blobs.map(|blob| (blob.digest, blob.bytes)).collect();
    sizes.into_values().fold(0, u64::saturating_add)
}

impl ClusterState {
    pub fn image_store_bytes_max(&self) -> u64 {
        self.setting(Setting::ImageStoreSize).and_then(parse_store_size).unwrap_or(IMAGE_STORE_BYTES)
    }

    pub fn stored_blobs(&self) -> BTreeSet<Digest> {
        self.stored_images.values().flat_map(|image| image.blobs()).map(|blob| blob.digest).collect()
    }

    /// As [`Self::needed_images`], and those that instances run. Reads every instance.
    pub fn images_in_use(&self) -> BTreeSet<String> {
        let versions = self.instances.values().filter_map(|row| self.app_version_of(row));
        let mut names = self.needed_images();
        names.extend(versions.flat_map(|version| version.spec.stored_images()).map(str::to_owned));
        names
    }

    pub(super) fn remove_images(&mut self, images: &[(String, Timestamp)]) {
        for (name, pushed_at) in images {
            if self.stored_images.get(name).is_some_and(|image| image.pushed_at == *pushed_at) {
                self.stored_images.remove(name);
            }
        }
    }
}
