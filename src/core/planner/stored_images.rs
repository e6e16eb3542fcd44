//! Decides which stored images are deleted.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::domain::stored_image::STORED_IMAGES_MAX;
use crate::domain::{Blob, Digest, Timestamp};
use crate::state::ClusterState;

/// How long an image stays that no version names.
pub const UNNAMED_RETENTION: Duration = Duration::from_secs(24 * 3600);
/// For this long, a new image is not deleted to make room, since its deployment may be yet to come.
const DEPLOY_TIME: Duration = Duration::from_secs(3600);

#[derive(Debug, Default, PartialEq, Eq)]
pub struct ImageRemovals {
    /// Each with the time of its latest push.
    pub images: Vec<(String, Timestamp)>,
    /// Of the images that stay, including the new one.
    pub bytes: u64,
    pub count: usize,
}

impl ImageRemovals {
    pub fn fits(&self, state: &ClusterState) -> bool {
        self.bytes <= state.image_store_bytes_max() && self.count <= STORED_IMAGES_MAX
    }
}

/// The images that have expired, and the oldest ones that must go to keep the limits. `new` has the name and the blobs of an
/// image that is added. If it does not fit, the result lists all that may be deleted.
pub fn images_to_remove(state: &ClusterState, new: Option<(&str, &[Blob])>, now: Timestamp) -> ImageRemovals {
    let (new_name, new_blobs) = new.unzip();
    let mut others: Vec<_> =
        state.stored_images.iter().filter(|(name, _)| Some(name.as_str()) != new_name).collect();
    others.sort_by_key(|(_, image)| image.pushed_at);
    // The size of each blob, and how often images have it.
    let mut blobs: BTreeMap<Digest, (u64, usize)> = BTreeMap::new();
    for blob in
        others.iter().flat_map(|(_, image)| image.blobs()).chain(new_blobs.into_iter().flatten().copied())
    {
        blobs.entry(blob.digest).or_insert((blob.bytes, 0)).1 += 1;
    }
    let mut removals = ImageRemovals {
        images: Vec::new(),
        bytes: blobs.values().map(|(bytes, _)| *bytes).fold(0, u64::saturating_add),
        count: others.len() + usize::from(new.is_some()),
    };
    let in_use = state.images_in_use();
    let named: BTreeSet<&str> = state.versions.values().flat_map(|it| it.spec.stored_images()).collect();
    others.retain(|(name, _)| !in_use.contains(*name));
    let is_unnamed_for = |name: &str, pushed_at, time| !named.contains(name) && now.since(pushed_at) >= time;
    let (expired, rest): (Vec<_>, Vec<_>) =
        others.into_iter().partition(|(name, it)| is_unnamed_for(name, it.pushed_at, UNNAMED_RETENTION));
    let expired_count = expired.len();
    let evictable = rest.into_iter().filter(|(name, it)| {
        named.contains(name.as_str()) || is_unnamed_for(name, it.pushed_at, DEPLOY_TIME)
    });
    for (position, (name, image)) in expired.into_iter().chain(evictable).enumerate() {
        if position >= expired_count && removals.fits(state) {
            break;
        }
        for blob in image.blobs() {
            let Some((bytes, uses)) = blobs.get_mut(&blob.digest) else { continue };
            *uses -= 1;
            if *uses == 0 {
                removals.bytes = removals.bytes.saturating_sub(*bytes);
            }
        }
        removals.count -= 1;
        removals.images.push((name.clone(), image.pushed_at));
    }
    removals
}
