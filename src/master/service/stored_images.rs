//! Records and deletes stored images, and refuses definitions that name one which does not exist.

use std::sync::Arc;

use super::{Caller, ClusterService, ServiceError};
use platformd_core::domain::stored_image::STORED_IMAGES_MAX;
use platformd_core::domain::{Blob, RunSpec, Timestamp, format_size};
use platformd_core::planner::stored_images::{ImageRemovals, images_to_remove};
use platformd_core::state::{ClusterState, Command};

/// A definition may keep the images of the `current` one, so that it can still be scaled.
pub(super) fn check(
    state: &ClusterState,
    current: Option<&RunSpec>,
    spec: &RunSpec,
) -> Result<(), ServiceError> {
    let is_kept = |image: &str| current.is_some_and(|it| it.stored_images().any(|own| own == image));
    match spec.stored_images().find(|image| !state.stored_images.contains(*image) && !is_kept(image)) {
        Some(image) => Err(ServiceError::Invalid(format!(
            "The masters do not have the image {image}: it was never pushed, or was deleted for its age or to make room. \
             Push it with 'platformd images push', or deploy its source again."
        ))),
        None => Ok(()),
    }
}

impl ClusterService {
    /// The images that must go for this one.
    pub(crate) fn check_image_fits(
        &self,
        state: &ClusterState,
        name: &str,
        blobs: &[Blob],
    ) -> Result<ImageRemovals, ServiceError> {
        let removals =
            images_to_remove(state, Some((name, blobs)), Timestamp::from_millis(self.clock.now_millis()));
        if removals.fits(state) {
            return Ok(removals);
        }
        let (needed, max) = (format_size(removals.bytes), format_size(state.image_store_bytes_max()));
        Err(ServiceError::Invalid(if removals.count > STORED_IMAGES_MAX {
            format!(
                "The image store is full: {STORED_IMAGES_MAX} images are in use or new. Delete apps, or use a registry."
            )
        } else {
            format!(
                "The image store is full: this image and those that are in use or new need {needed}, but it has {max}. \
                 An admin can raise that with 'platformd settings set image-store-size SIZE'."
            )
        }))
    }

    pub(crate) async fn store_image(
        &self,
        caller: &Caller,
        name: String,
        config: Blob,
        layers: Vec<Blob>,
    ) -> Result<(), ServiceError> {
        // No deployment is planned meanwhile that could name an image which is deleted.
        let _planning = Arc::clone(&self.changes.planning_lock).lock_owned().await;
        let blobs = [layers.as_slice(), &[config]].concat();
        let ImageRemovals { images, .. } = self.check_image_fits(&self.store.snapshot(), &name, &blobs)?;
        let commands = vec![Command::RemoveImages { images }, Command::StoreImage { name, config, layers }];
        self.store.propose(caller.attribute(commands), None).await?;
        Ok(())
    }

    pub(crate) async fn remove_unused_images(&self) -> Result<(), ServiceError> {
        let find = |state: Arc<ClusterState>, now| images_to_remove(&state, None, now).images;
        let (state, now) = (self.store.snapshot(), Timestamp::from_millis(self.clock.now_millis()));
        let is_braked = state.is_braked_after_restore();
        if is_braked
            || state.stored_images.is_empty()
            || platformd_base::env::blocking(move || find(state, now)).await.is_empty()
        {
            return Ok(());
        }
        let _planning = Arc::clone(&self.changes.planning_lock).lock_owned().await;
        let images = find(self.store.snapshot(), now);
        tracing::info!(count = images.len(), "deleting unused images");
        self.store.propose(vec![Command::RemoveImages { images }], None).await?;
        Ok(())
    }
}
