//! Records and deletes stored images.

use std::sync::Arc;

use tokio::sync::MutexGuard;

use super::{Caller, ClusterService, ServiceError};
use platformd_base::store::{ProposeError, StateStore};
use platformd_core::domain::stored_image::STORED_IMAGES_MAX;
use platformd_core::domain::{Blob, RunSpec, Timestamp, format_size};
use platformd_core::planner::stored_images::{ImageRemovals, images_to_remove};
use platformd_core::requests::check_stored_images;
use platformd_core::state::{ClusterState, Command};

/// Whether the log may hold a removal of images that the state does not show yet. An entry can still be committed after its
/// proposal has timed out, or its client has left.
#[derive(Default)]
pub(super) struct PendingRemoval(bool);

impl PendingRemoval {
    /// Afterwards, the stored images stay for as long as the caller holds the planning lock.
    pub(super) async fn settle(&mut self, store: &dyn StateStore) -> Result<(), ServiceError> {
        if self.0 {
            wait_for_earlier_entries(store).await?;
            self.0 = false;
        }
        Ok(())
    }

    async fn propose(&mut self, store: &dyn StateStore, commands: Vec<Command>) -> Result<(), ServiceError> {
        self.0 = true;
        store.propose(commands, None).await?;
        self.0 = false;
        Ok(())
    }
}

/// Records an entry without effect, which is applied after all others.
async fn wait_for_earlier_entries(store: &dyn StateStore) -> Result<(), ServiceError> {
    match store.propose(vec![Command::RemoveImages { images: Vec::new() }], None).await {
        Ok(_) => Ok(()),
        // The request itself has had no effect.
        Err(ProposeError::OutcomeUnknown(reason)) => Err(ServiceError::Unavailable(reason)),
        Err(error) => Err(error.into()),
    }
}

impl ClusterService {
    /// Until the result is dropped, the state shows every definition that names a stored image.
    async fn lock_for_removal(&self) -> Result<MutexGuard<'_, PendingRemoval>, ServiceError> {
        let removal = self.changes.planning_lock.lock().await;
        wait_for_earlier_entries(&*self.store).await?;
        Ok(removal)
    }

    /// Keeps the images of `spec` until the result is dropped. For definitions that do not pass the queue of changes.
    pub(super) async fn hold_images(
        &self,
        current: Option<&RunSpec>,
        spec: &RunSpec,
    ) -> Result<Option<MutexGuard<'_, PendingRemoval>>, ServiceError> {
        if spec.stored_images().next().is_none() {
            return Ok(None);
        }
        let mut removal = self.changes.planning_lock.lock().await;
        removal.settle(&*self.store).await?;
        check_stored_images(&self.store.snapshot(), current, spec)?;
        Ok(Some(removal))
    }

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
        let mut removal = self.lock_for_removal().await?;
        let blobs = [layers.as_slice(), &[config]].concat();
        let ImageRemovals { images, .. } = self.check_image_fits(&self.store.snapshot(), &name, &blobs)?;
        let commands = vec![Command::RemoveImages { images }, Command::StoreImage { name, config, layers }];
        removal.propose(&*self.store, caller.attribute(commands)).await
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
        let mut removal = self.lock_for_removal().await?;
        let images = find(self.store.snapshot(), now);
        tracing::info!(count = images.len(), "deleting unused images");
        removal.propose(&*self.store, vec![Command::RemoveImages { images }]).await
    }
}
