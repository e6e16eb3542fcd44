//! Deletes the stored images that have expired, and finds out which layers each master lacks.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::sync::watch;
use tokio::time::Instant;

use super::interval::Interval;
use super::{Controller, ControllerError};
use crate::image_store::ImageStore;
use crate::service::ClusterService;

const EXPIRY_INTERVAL: Duration = Duration::from_secs(30);
const SURVEY_INTERVAL: Duration = Duration::from_secs(5);

pub(super) struct StoredImages {
    service: Arc<ClusterService>,
    images: Arc<ImageStore>,
    pushes: watch::Receiver<u64>,
    expiries: Interval,
    surveys: Interval,
}

impl StoredImages {
    pub(super) fn new(service: Arc<ClusterService>, images: Arc<ImageStore>) -> Self {
        Self {
            service,
            pushes: images.pushes(),
            images,
            expiries: Interval::due_later(EXPIRY_INTERVAL),
            surveys: Interval::due_now(SURVEY_INTERVAL),
        }
    }

    async fn pass(&mut self) -> Instant {
        if self.surveys.is_due() || self.pushes.has_changed().unwrap_or(false) {
            self.pushes.mark_unchanged();
            self.images.survey_masters().await;
            self.surveys.restart();
        }
        if self.expiries.is_due() {
            if let Err(error) = self.service.remove_unused_images().await {
                tracing::debug!(%error, "failed to delete unused images");
            }
            self.expiries.restart();
        }
        self.surveys.due_at().min(self.expiries.due_at())
    }
}

impl Drop for StoredImages {
    fn drop(&mut self) {
        self.images.clear_survey();
    }
}

impl Controller for StoredImages {
    fn name(&self) -> &'static str {
        "stored_images"
    }

    /// It has intervals of its own, and waits for other masters.
    fn scans_everything(&self) -> bool {
        false
    }

    /// The user needs to know which layers are missing. `remove_unused_images` deletes nothing then.
    fn runs_after_restore(&self) -> bool {
        true
    }

    fn reconcile(&mut self) -> BoxFuture<'_, Result<Option<Instant>, ControllerError>> {
        Box::pin(async { Ok(Some(self.pass().await)) })
    }
}
