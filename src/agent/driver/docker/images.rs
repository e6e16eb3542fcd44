//! Watches the engine's disk, and deletes unused images when it fills.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::DockerSettings;
use super::credentials::{CredentialFiles, Credentials};
use super::engine::{CallError, Engine};
use super::image_volumes::ImageVolumes;
use super::pull::{PullRequest, Puller};
use super::pulled_images::{PulledImage, PulledImages};
use crate::driver::DriverError;
use crate::driver::image_store::{ImageQuery, ImageSource, ImageStore, ImageVolumeStore, Logins};
use platformd_base::env;
use platformd_core::domain::image::{ImageDetails, UNUSED_IMAGES_MAX, is_image_digest};
use platformd_core::domain::stored_image::is_in_cluster_registry;
use platformd_core::domain::{ENGINE_FREE_BYTES_MIN, ImageName, PullProgress, TaskLaunch, UnusedImage};

/// Interval at which unused images are listed, unless a container was removed.
const LIST_INTERVAL: Duration = Duration::from_secs(60);
/// Time until the agent tries again to delete an image that it had to keep. Registries limit requests.
const RETRY_INTERVAL: Duration = Duration::from_secs(3_600);

pub(super) struct Images {
    pub(super) puller: Puller,
    pub(super) volumes: Arc<ImageVolumes>,
    engine: Engine,
    pulled: Arc<PulledImages>,
    docker_config: Option<PathBuf>,
    gc_percent: u8,
    root_dirs: OnceLock<Vec<PathBuf>>,
    listed_at: Mutex<Option<Instant>>,
    /// When the deletion of each image failed.
    failed_at: Mutex<BTreeMap<String, Instant>>,
    /// Lets one listing or deletion run at a time.
    collection: Semaphore,
}

struct Disk {
    root_dir: PathBuf,
    used_bytes: u64,
    free_bytes: u64,
}

impl Images {
    pub(super) fn new(engine: &Engine, settings: &DockerSettings) -> Self {
        let pulled = Arc::new(PulledImages::load(settings.pulled_images.clone()));
        Self {
            puller: Puller::new(engine.clone(), Arc::clone(&pulled), settings.docker_config.clone()),
            volumes: Arc::new(ImageVolumes::load(
                engine.clone(),
                settings.tasks.with_file_name("image-volumes.json"),
            )),
            engine: engine.clone(),
            pulled,
            docker_config: settings.docker_config.clone(),
            gc_percent: settings.image_gc_percent,
            root_dirs: OnceLock::new(),
            listed_at: Mutex::default(),
            failed_at: Mutex::default(),
            collection: Semaphore::new(1),
        }
    }

    pub(super) fn on_container_removed(&self) {
        *self.listed_at.lock() = None;
    }

    /// The one with the images comes last. Leaves out what is not visible, as when the engine runs in a virtual machine.
    async fn disks(&self) -> Vec<Disk> {
        let dirs = self.root_dirs().await;
        let disk = |root_dir: PathBuf| {
            let stat = rustix::fs::statvfs(&root_dir).ok().filter(|stat| stat.f_blocks > 0)?;
            let bytes = |blocks: u64| blocks.saturating_mul(stat.f_frsize);
            let used_bytes = bytes(stat.f_blocks.saturating_sub(stat.f_bfree));
            Some(Disk { root_dir, used_bytes, free_bytes: bytes(stat.f_bavail) })
        };
        env::blocking(move || dirs.into_iter().filter_map(disk).collect()).await
    }

    /// Computes the percentage like `df`. Disk pressure counts too, since it begins earlier on a small disk.
    async fn needs_space(&self) -> bool {
        let is_full = |disk: Disk| {
            let (used, free) = (u128::from(disk.used_bytes), u128::from(disk.free_bytes));
            used * 100 >= (used + free) * u128::from(self.gc_percent)
                || disk.free_bytes < ENGINE_FREE_BYTES_MIN
        };
        self.gc_percent < 100 && self.disks().await.pop().is_some_and(is_full)
    }

    async fn find_unused(&self) -> Result<Vec<UnusedImage>, CallError> {
        let Ok(_permit) = self.collection.try_acquire() else { return Ok(Vec::new()) };
        let is_due = self.listed_at.lock().is_none_or(|at| at.elapsed() >= LIST_INTERVAL);
        let mut ids = if is_due { self.pulled.ids().await } else { Vec::new() };
        {
            let mut failed_at = self.failed_at.lock();
            failed_at.retain(|_, at| at.elapsed() < RETRY_INTERVAL);
            ids.retain(|id| !failed_at.contains_key(id));
        }
        if ids.is_empty() || !self.needs_space().await {
            return Ok(Vec::new());
        }
        *self.listed_at.lock() = Some(Instant::now());
        let used = self.engine.used_image_ids().await?;
        let mut unused = Vec::new();
        for id in ids {
            if unused.len() < UNUSED_IMAGES_MAX && !used.contains(&id) {
                unused.extend(self.describe(id).await?);
            }
        }
        Ok(unused)
    }

    /// `None` if the image is gone, or has a name that somebody else gave it.
    async fn describe(&self, id: String) -> Result<Option<UnusedImage>, CallError> {
        let Some(pulled) = self.pulled.get(&id).await else { return Ok(None) };
        let Some(image) = self.engine.find_image(&id).await? else {
            self.pulled.forget(&id).await;
            return Ok(None);
        };
        let names = image.repo_tags.iter().chain(&image.repo_digests).flatten();
        let mut names: Vec<String> =
            names.filter_map(|name| Some(ImageName::parse(name)?.canonical())).collect();
        if names.is_empty() {
            // With containerd's image store, an image whose tag has moved has no name left.
            let has_digest =
                |name: &&String| ImageName::parse(name).is_some_and(|name| name.digest.is_some());
            names.extend(pulled.names.iter().filter(has_digest).cloned());
        }
        let is_own = !names.is_empty() && names.iter().all(|name| pulled.names.contains(name));
        Ok(is_own.then_some(UnusedImage { id, names }))
    }

    async fn remove_image(&self, image: &UnusedImage) -> Result<(), String> {
        let Some(pulled) = self.pulled.get(&image.id).await else { return Ok(()) };
        self.check_can_pull(image, pulled).await?;
        let remove = async {
            let is_unchanged = self.describe(image.id.clone()).await?.as_ref() == Some(image);
            if !is_unchanged || self.engine.used_image_ids().await?.contains(&image.id) {
                return Ok(());
            }
            for name in &image.names {
                // A pull may have moved the tag to another image.
                let id = self.engine.find_image(name).await?.and_then(|found| found.id);
                if id.as_ref() == Some(&image.id) {
                    self.engine.remove_image_name(name).await?;
                }
            }
            let left = self.engine.find_image(&image.id).await?;
            if left.is_some_and(|it| it.repo_tags.iter().chain(&it.repo_digests).all(Vec::is_empty)) {
                self.engine.remove_image_name(&image.id).await?;
            }
            self.pulled.forget(&image.id).await;
            tracing::info!(id = image.id, names = ?image.names, "deleted unused image");
            Ok::<(), CallError>(())
        };
        remove.await.map_err(|error| error.into_driver_error("cannot delete it").to_string())
    }

    /// Asks the registries whether they still have the image under each of its digests. For an image from the masters, the
    /// leader's word is enough.
    async fn check_can_pull(&self, image: &UnusedImage, pulled: PulledImage) -> Result<(), String> {
        if image.names.iter().all(|name| is_in_cluster_registry(name)) {
            return Ok(());
        }
        let names = image.names.iter().filter_map(|text| Some((text, ImageName::parse(text)?)));
        let digests: Vec<_> =
            names.filter(|(text, name)| name.digest.is_some() && !is_in_cluster_registry(text)).collect();
        let registries: BTreeSet<&str> = digests.iter().map(|(_, name)| name.registry()).collect();
        // The credentials of one registry must not be sent to another one.
        let (Some(registry), 1) = (registries.first(), registries.len()) else {
            return Err("it is not from exactly one registry".to_owned());
        };
        let mut outcome = Ok(());
        for credentials in self.credentials(registry, pulled).await {
            let login = credentials.login().await.credentials;
            outcome = Ok(());
            for (name, _) in &digests {
                outcome = outcome.and(self.engine.find_in_registry(name, login.clone()).await.map(drop));
            }
            if outcome.is_ok() {
                break;
            }
        }
        outcome.map_err(|error| error.into_driver_error("cannot pull it again").to_string())
    }

    /// The credentials to try for an image: the current ones, then those of its latest pull.
    async fn credentials(&self, registry: &str, pulled: PulledImage) -> Vec<Credentials> {
        let docker_config = self.docker_config.clone();
        let of_cluster = self.puller.login(registry);
        let files =
            CredentialFiles { pull_secret: pulled.pull_secret, sandbox: None, docker_config, of_cluster };
        let name = registry.to_owned();
        let current = env::blocking(move || files.read(&name)).await.unwrap_or_default();
        let is_same_registry =
            |name: &String| ImageName::parse(name).is_some_and(|name| name.registry() == registry);
        let earlier =
            pulled.credentials.filter(|it| *it != current && pulled.names.iter().all(is_same_registry));
        [Some(current), earlier].into_iter().flatten().collect()
    }

    async fn inspect_image(&self, query: ImageQuery) -> Result<ImageDetails, String> {
        let name = ImageName::parse(&query.name).ok_or("the image has an invalid name")?;
        let exact =
            query.digest.as_deref().filter(|it| is_image_digest(it)).map(|digest| name.with_digest(digest));
        let found = self.puller.find_permitted(exact.as_deref().unwrap_or(&query.name)).await;
        let image = found
            .map_err(|error| error.into_driver_error("cannot inspect the image").to_string())?
            .unwrap_or_default();
        let config = image.config.unwrap_or_default();
        let test = config.healthcheck.and_then(|check| check.test).unwrap_or_default();
        let mut details = ImageDetails {
            volumes: BTreeSet::from_iter(config.volumes.unwrap_or_default()).into_iter().collect(),
            has_health_check: test.first().is_some_and(|kind| kind != "NONE"),
            registry_digest: None,
        };
        if query.resolve {
            let pulled = self.pulled.get(&image.id.unwrap_or_default()).await;
            let (was_pulled, mut pulled) = (pulled.is_some(), pulled.unwrap_or_default());
            pulled.pull_secret =
                query.pull_secret.into_iter().chain(pulled.pull_secret).find(|file| file.exists());
            let mut outcome = Ok(None);
            for credentials in self.credentials(name.registry(), pulled).await {
                let login = credentials.login().await.credentials;
                let unchanged = if was_pulled {
                    self.engine.digest_if_cached(&query.name, login.clone()).await
                } else {
                    None
                };
                outcome = match unchanged {
                    None => self.engine.find_in_registry(&query.name, login).await,
                    digest => Ok(digest),
                };
                if outcome.is_ok() {
                    break;
                }
            }
            let digest =
                outcome.map_err(|error| error.into_driver_error("cannot ask the registry").to_string())?;
            details.registry_digest =
                Some(digest.filter(|it| is_image_digest(it)).ok_or("the registry has named no digest")?);
        }
        Ok(details)
    }
}

impl ImageStore for Images {
    fn root_dirs(&self) -> BoxFuture<'_, Vec<PathBuf>> {
        Box::pin(async {
            if self.root_dirs.get().is_none()
                && let Some(dirs) = self.engine.root_dirs().await
            {
                let _set_by_other_call = self.root_dirs.set(dirs);
            }
            self.root_dirs.get().cloned().unwrap_or_default()
        })
    }

    fn volumes(&self) -> Arc<dyn ImageVolumeStore> {
        self.volumes.clone()
    }

    fn set_logins(&self, logins: Logins) {
        *self.puller.logins.lock() = logins;
    }

    fn set_source(&self, source: ImageSource) {
        self.puller.set_source(source);
    }

    fn inspect(&self, query: ImageQuery) -> BoxFuture<'_, Result<ImageDetails, String>> {
        self.inspect_image(query).boxed()
    }

    fn pull<'a>(
        &'a self,
        launch: &'a TaskLaunch,
        sandbox: &'a Path,
        cancellation: &'a CancellationToken,
    ) -> BoxFuture<'a, Result<Option<String>, DriverError>> {
        async move {
            let Some(container) = &launch.container else { return Ok(None) };
            self.puller
                .pull_ahead(&PullRequest { task: &launch.task, container, sandbox, cancellation })
                .await
        }
        .boxed()
    }

    fn download<'a>(&'a self, image: &'a str, file: &'a Path) -> BoxFuture<'a, Result<(), String>> {
        self.puller.download(image, file).boxed()
    }

    fn pulls(&self) -> Vec<PullProgress> {
        self.puller.pulls()
    }

    fn check_disk(&self) -> BoxFuture<'_, Option<String>> {
        async move {
            let disk = self.disks().await.into_iter().find(|disk| disk.free_bytes < ENGINE_FREE_BYTES_MIN)?;
            // Omits the exact amount, since every change of this text is recorded in the cluster state.
            let (mib, path) = (ENGINE_FREE_BYTES_MIN >> 20, disk.root_dir.display());
            Some(format!("disk pressure: less than {mib} MiB free on Docker's disk at {path}"))
        }
        .boxed()
    }

    fn list_unused(&self) -> BoxFuture<'_, Vec<UnusedImage>> {
        async move {
            let unused = self.find_unused().await;
            unused
                .inspect_err(|error| tracing::warn!(?error, "failed to list unused images"))
                .unwrap_or_default()
        }
        .boxed()
    }

    fn remove(&self, images: Vec<UnusedImage>) -> BoxFuture<'_, ()> {
        async move {
            let _permit = self.collection.acquire().await;
            for image in images {
                if !self.needs_space().await {
                    return;
                }
                if let Err(reason) = self.remove_image(&image).await {
                    tracing::warn!(names = ?image.names, reason, "kept unused image");
                    self.failed_at.lock().insert(image.id, Instant::now());
                }
            }
        }
        .boxed()
    }
}

/// Omits the fields, which contain credentials.
impl fmt::Debug for Images {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Images")
    }
}
