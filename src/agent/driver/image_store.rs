//! What the agent needs from a container runtime that stores images.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio_util::sync::CancellationToken;

use super::DriverError;
use platformd_base::env;
use platformd_base::transport::Security;
use platformd_core::domain::image::ImageDetails;
use platformd_core::domain::image_volume::{ImageVolume, ImageVolumeStatus};
use platformd_core::domain::{AgentId, PullProgress, TaskLaunch, UnusedImage};
use platformd_core::protocol::IdentityToken;

/// Percentage of the runtime's disk above which unused images are deleted, unless `--image-gc-threshold` overrides it.
/// Source: `imageGCHighThresholdPercent` of Kubernetes.
pub const IMAGE_GC_PERCENT: u8 = 85;

/// The logins of the cluster, by registry.
pub type Logins = std::collections::BTreeMap<String, platformd_core::domain::RegistryLogin>;

/// File in a task's directory with the credentials for its pull.
pub const PULL_CONFIG: &str = "pull-config";

pub struct ImageQuery {
    /// As in the definition.
    pub name: String,
    /// What the app runs.
    pub digest: Option<String>,
    /// A file with credentials, which may not exist.
    pub pull_secret: Option<PathBuf>,
    /// Whether to ask the registry.
    pub resolve: bool,
}

/// How the agent gets the images that the masters store.
pub struct ImageSource {
    pub agent: AgentId,
    pub identity_token: IdentityToken,
    /// Cluster addresses from the agent's settings.
    pub configured_masters: Vec<String>,
    pub security: Security,
}

impl ImageSource {
    /// Starts at a random one, so that the masters share the work.
    pub fn masters(&self) -> Vec<String> {
        let mut masters = self.security.learned_masters();
        masters.retain(|address| !self.configured_masters.contains(address));
        masters.extend(self.configured_masters.iter().cloned());
        let first = usize::try_from(env::random_u64() % masters.len().max(1) as u64).unwrap_or(0);
        masters.rotate_left(first);
        masters
    }
}

/// The volumes that the runtime has created for the `VOLUME` paths of images.
pub trait ImageVolumeStore: Send + Sync + 'static {
    /// Names a task of an earlier run, whose volumes an older agent has not recorded. Call it before any task starts or
    /// is removed.
    fn adopt(&self, launch: &TaskLaunch);

    fn report(&self) -> Vec<ImageVolume>;

    /// Notices the volumes that have got their first file, or have vanished.
    fn inspect(&self) -> BoxFuture<'_, ()>;

    /// Deletes the volumes without data that leaders have named as unneeded for `retention`.
    fn expire(
        &self,
        epoch: u64,
        statuses: Vec<(String, ImageVolumeStatus)>,
        retention: Duration,
    ) -> BoxFuture<'_, ()>;
}

pub trait ImageStore: Send + Sync + 'static {
    fn volumes(&self) -> Arc<dyn ImageVolumeStore>;

    /// Replaces all earlier ones.
    fn set_logins(&self, logins: Logins);

    /// Only the first call counts.
    fn set_source(&self, source: ImageSource);

    /// See [`super::TaskDriver::pull`]. The inputs of `launch` must be prepared.
    fn pull<'a>(
        &'a self,
        launch: &'a TaskLaunch,
        sandbox: &'a Path,
        cancellation: &'a CancellationToken,
    ) -> BoxFuture<'a, Result<Option<String>, DriverError>>;

    /// Writes the only layer of a stored image to `file`.
    fn download<'a>(&'a self, image: &'a str, file: &'a Path) -> BoxFuture<'a, Result<(), String>>;

    /// The pulls that tasks wait for now.
    fn pulls(&self) -> Vec<PullProgress>;

    /// Pulls nothing. An image that the runtime does not have declares nothing.
    fn inspect(&self, query: ImageQuery) -> BoxFuture<'_, Result<ImageDetails, String>>;

    /// Where the runtime stores images and containers.
    fn root_dirs(&self) -> BoxFuture<'_, Vec<PathBuf>>;

    /// The reason for disk pressure on the runtime's disk, if any.
    fn check_disk(&self) -> BoxFuture<'_, Option<String>>;

    /// Images that could be deleted, oldest first. Empty while the disk has enough space, and if an earlier call has
    /// returned the same images a short time ago.
    fn list_unused(&self) -> BoxFuture<'_, Vec<UnusedImage>>;

    /// Deletes images in this order until the disk has enough space. Skips those that were not pulled by this agent,
    /// have other names by now, are in use, or are no longer in their registry.
    fn remove(&self, images: Vec<UnusedImage>) -> BoxFuture<'_, ()>;
}
