//! Pulls images. Tasks that need the same image with the same credentials share one pull, which ends when the last of
//! them stops waiting.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use bollard::models::{ImageConfig, ImageInspect};
use futures_util::FutureExt as _;
use futures_util::future::{BoxFuture, Shared};
use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;

use super::credentials::{CredentialFiles, Credentials};
use super::engine::{CallError, Engine, unavailable};
use super::load::Load;
use super::pull_progress::{self, Progress};
use super::pulled_images::PulledImages;
use crate::driver::DriverError;
use crate::driver::image_store::ImageSource;
use platformd_base::env;
use platformd_core::domain::image::is_image_digest;
use platformd_core::domain::stored_image::is_in_cluster_registry;
use platformd_core::domain::{ImageName, LaunchContainer, PullProgress, RegistryLogin, TaskId};

/// Concurrent pulls of images that the engine does not have.
const PULLS_MAX: usize = 3;
/// A cached image is used if its registry does not resolve the tag within this time.
const RESOLVE_TIMEOUT: Duration = Duration::from_secs(15);
/// Between the attempts of one pull while the registry answers with 429 or 5xx.
const RETRY_PAUSES: [Duration; 4] =
    [Duration::from_secs(1), Duration::from_secs(2), Duration::from_secs(4), Duration::from_secs(8)];
/// How engines pass these on. containerd's image store keeps only the registry's message.
const RATE_LIMITS: [&str; 4] = ["toomanyrequests", "too many requests", "http 429", "rate limit"];
const SERVER_ERRORS: [&str; 7] = [
    "500 internal server error",
    "502 bad gateway",
    "503 service",
    "504 gateway",
    "status: 5",
    "status code 5",
    "service unavailable",
];

/// What a task needs for a pull.
pub(super) struct PullRequest<'a> {
    pub(super) task: &'a TaskId,
    pub(super) container: &'a LaunchContainer,
    pub(super) sandbox: &'a Path,
    pub(super) cancellation: &'a CancellationToken,
}

/// The image from which to create a container.
pub(super) struct ChosenImage {
    pub(super) name: String,
    /// Its settings, if the engine has just told them.
    pub(super) config: Option<ImageConfig>,
}

impl ChosenImage {
    pub(super) fn named(name: String) -> Self {
        Self { name, config: None }
    }
}

pub(super) struct Puller {
    shared: Arc<PullContext>,
    docker_config: Option<PathBuf>,
    pub(super) logins: Mutex<crate::driver::image_store::Logins>,
    /// The pull that each task waits for.
    waiting: Mutex<BTreeMap<TaskId, Weak<Pull>>>,
}

struct PullContext {
    engine: Engine,
    pulled: Arc<PulledImages>,
    permits: Semaphore,
    any_progress_at: Mutex<Instant>,
    source: OnceLock<ImageSource>,
}

struct Pull {
    image: String,
    credentials: Credentials,
    progress: Arc<Mutex<Progress>>,
    /// On success the digest, if the engine tells it.
    outcome: Shared<BoxFuture<'static, Result<Option<String>, PullError>>>,
}

#[derive(Clone)]
struct PullError {
    message: String,
    is_permanent: bool,
    /// Whether a layer had begun to download.
    has_begun: bool,
}

impl Puller {
    pub(super) fn new(engine: Engine, pulled: Arc<PulledImages>, docker_config: Option<PathBuf>) -> Self {
        let (permits, any_progress_at) = (Semaphore::new(PULLS_MAX), Mutex::new(Instant::now()));
        let shared =
            Arc::new(PullContext { engine, pulled, permits, any_progress_at, source: OnceLock::new() });
        Self { shared, docker_config, logins: Mutex::default(), waiting: Mutex::default() }
    }

    pub(super) fn set_source(&self, source: ImageSource) {
        let _already_set = self.shared.source.set(source);
    }

    /// `None` if the engine does not have the image. One from the masters is found only by its full name, which tells its
    /// scope; engines would also find it by a part of its id, or of its name.
    pub(super) async fn find_permitted(&self, image: &str) -> Result<Option<ImageInspect>, CallError> {
        let Some(found) = self.shared.engine.find_image(image).await? else { return Ok(None) };
        let mut names: Vec<String> =
            found.repo_tags.iter().chain(&found.repo_digests).flatten().cloned().collect();
        if names.is_empty() {
            let pulled = self.shared.pulled.get(found.id.as_deref().unwrap_or_default()).await;
            names.extend(pulled.into_iter().flat_map(|pulled| pulled.names));
        }
        let is_stored = !names.is_empty() && names.iter().all(|name| is_in_cluster_registry(name));
        Ok((!is_stored || found.repo_tags.iter().flatten().any(|name| name == image)).then_some(found))
    }

    pub(super) fn login(&self, registry: &str) -> Option<RegistryLogin> {
        self.logins.lock().get(&registry.to_ascii_lowercase()).cloned()
    }

    pub(super) fn pulls(&self) -> Vec<PullProgress> {
        let mut waiting = self.waiting.lock();
        waiting.retain(|_, pull| pull.strong_count() > 0);
        let describe = |(task, pull): (&TaskId, &Weak<Pull>)| {
            let pull = pull.upgrade()?;
            let (downloaded_bytes, total_bytes, extracted_bytes) = pull.progress.lock().bytes();
            let (task, image) = (task.without_container(), pull.image.clone());
            Some(PullProgress { task, image, downloaded_bytes, total_bytes, extracted_bytes })
        };
        waiting.iter().filter_map(describe).collect()
    }

    /// Pulls an image that the engine does not have.
    pub(super) async fn pull(&self, image: &str, request: &PullRequest<'_>) -> Result<(), DriverError> {
        let pull = async { Ok(self.wait_for_pull(image, request, false).await.map(drop)?) };
        unless_cancelled(request, pull).await
    }

    /// Writes the only layer of a stored image to `file`.
    pub(super) async fn download(&self, image: &str, file: &Path) -> Result<(), String> {
        let source = self.shared.source.get().ok_or("this agent knows no masters")?;
        Load { engine: &self.shared.engine, source, image, progress: &Mutex::default() }.run(Some(file)).await
    }

    /// Pulls what a start would pull. Returns the digest if it has resolved the tag.
    pub(super) async fn pull_ahead(&self, request: &PullRequest<'_>) -> Result<Option<String>, DriverError> {
        let LaunchContainer { image, force_pull, resolves_tag, .. } = request.container;
        if (*force_pull || *resolves_tag) && !is_in_cluster_registry(image) {
            let chosen = self.resolve(request).await?;
            let digest = ImageName::parse(&chosen.name).and_then(|name| name.digest);
            return Ok(digest.filter(|_| *resolves_tag).map(str::to_owned));
        }
        let is_cached = matches!(self.find_permitted(image).await, Ok(Some(_)));
        if !is_cached && self.find_by_digest(image).await.is_none() {
            self.pull(image, request).await?;
        }
        Ok(None)
    }

    /// Pulls what the tag names now, and returns the name from which to create the container. That name has a digest only
    /// if the registry has just confirmed it. Without `force_pull`, an image that was built or loaded on this host is not pulled,
    /// and a cached one is used if its registry fails.
    pub(super) async fn resolve(&self, request: &PullRequest<'_>) -> Result<ChosenImage, DriverError> {
        let LaunchContainer { image, force_pull, .. } = request.container;
        let unresolved = || ChosenImage::named(image.clone());
        let Some(name) = ImageName::parse(image) else { return Ok(unresolved()) };
        let resolve = async {
            let cached = self.find_permitted(image).await.map_err(|error| match error {
                CallError::NoResponse(reason) => unavailable(reason, true),
                error => error.into_driver_error(format!("cannot inspect image '{image}'")),
            })?;
            if !force_pull
                && let Some(found) = &cached
                && !self.was_pulled(found, name).await
            {
                return Ok(ChosenImage { config: cached.and_then(|cached| cached.config), ..unresolved() });
            }
            match self.wait_for_pull(image, request, cached.is_some()).await {
                Ok(digest) => {
                    Ok(digest.map_or_else(unresolved, |digest| ChosenImage::named(name.with_digest(&digest))))
                }
                Err(error) if !force_pull && cached.is_some() && !error.has_begun => {
                    tracing::warn!(
                        image,
                        error = error.message,
                        "failed to resolve tag; using the cached image"
                    );
                    Ok(unresolved())
                }
                Err(error) => Err(error.into()),
            }
        };
        unless_cancelled(request, resolve).await
    }

    /// With containerd's image store, built and loaded images have digests, too. Engines from API 1.53 on tell where an
    /// image came from; with earlier ones, only the agent's own list does.
    async fn was_pulled(&self, image: &ImageInspect, name: ImageName<'_>) -> bool {
        let Some(id) = image.id.as_deref().filter(|_| registry_digests(image, name).next().is_some()) else {
            return false;
        };
        let is_in_containerd = registry_digests(image, name).any(|digest| digest == id);
        !is_in_containerd
            || image.identity.as_ref().is_some_and(|identity| identity.pull.iter().flatten().next().is_some())
            || self.shared.pulled.get(id).await.is_some()
    }

    /// With containerd's image store, an image loses its digest as a name when its tag moves, but keeps it as its id.
    pub(super) async fn find_by_digest(&self, image: &str) -> Option<String> {
        let digest = ImageName::parse(image)?.digest.filter(|digest| is_image_digest(digest))?;
        self.shared.engine.find_image(digest).await.ok()??.id.filter(|id| id == digest)
    }

    async fn wait_for_pull(
        &self,
        image: &str,
        request: &PullRequest<'_>,
        is_cached: bool,
    ) -> Result<Option<String>, PullError> {
        let failed = |message| PullError { message, is_permanent: false, has_begun: false };
        let Some(name) = ImageName::parse(image) else {
            let message = format!("cannot pull image {image:?}: expected [REGISTRY/]NAME[:TAG][@DIGEST]");
            return Err(PullError { is_permanent: true, ..failed(message) });
        };
        let files = CredentialFiles {
            pull_secret: request.container.pull_secret.as_ref().map(PathBuf::from),
            sandbox: Some(request.sandbox.to_owned()),
            docker_config: self.docker_config.clone(),
            of_cluster: self.login(name.registry()),
        };
        let (registry, read_files) = (name.registry().to_owned(), files.clone());
        let credentials = env::blocking(move || read_files.read(&registry)).await;
        let credentials = credentials.map_err(|error| failed(format!("cannot {error}")))?;
        let may_use_cache = is_cached && !request.container.force_pull;
        let join =
            |is_cached| self.join(request.task, image, &credentials, &files, (is_cached, may_use_cache));
        let mut pull = join(is_cached);
        let needs_current = (request.container.force_pull || request.container.resolves_tag)
            && !is_in_cluster_registry(image);
        let is_late = pull.progress.lock().has_begun;
        if is_late && needs_current && name.digest.is_none() {
            // The tag may have moved since that pull resolved it. If not, the second pull downloads nothing.
            pull.outcome.clone().await?;
            pull = join(true);
        }
        if may_use_cache {
            let is_slow = timeout(RESOLVE_TIMEOUT, pull.outcome.clone()).await.is_err();
            if is_slow && !pull.progress.lock().has_begun {
                return Err(failed(format!("no response from the registry within {RESOLVE_TIMEOUT:?}")));
            }
        }
        pull.outcome.clone().await
    }

    fn join(
        &self,
        task: &TaskId,
        image: &str,
        credentials: &Credentials,
        files: &CredentialFiles,
        cache: (bool, bool),
    ) -> Arc<Pull> {
        let mut waiting = self.waiting.lock();
        waiting.retain(|_, pull| pull.strong_count() > 0);
        let is_same = |pull: &Arc<Pull>| {
            pull.image == image && pull.credentials == *credentials && pull.outcome.peek().is_none()
        };
        let pull = waiting.values().filter_map(Weak::upgrade).find(is_same).unwrap_or_else(|| {
            let (image, credentials, progress) = (image.to_owned(), credentials.clone(), Arc::default());
            let source = (credentials.clone(), files.pull_secret.clone());
            let outcome = Arc::clone(&self.shared).run(image.clone(), source, Arc::clone(&progress), cache);
            Arc::new(Pull { image, credentials, progress, outcome: outcome.boxed().shared() })
        });
        waiting.insert(task.clone(), Arc::downgrade(&pull));
        pull
    }
}

impl PullContext {
    async fn load(&self, image: &str, progress: &Mutex<Progress>) -> Result<(), PullError> {
        let loaded = match self.source.get() {
            Some(source) => Load { engine: &self.engine, source, image, progress }.run(None).await,
            None => Err("this agent knows no masters".to_owned()),
        };
        let message = |reason| format!("cannot load image '{image}': {reason}");
        loaded.map_err(|reason| PullError { message: message(reason), is_permanent: false, has_begun: false })
    }

    async fn pull_once(
        &self,
        image: &str,
        credentials: Option<bollard::auth::DockerCredentials>,
        progress: &Mutex<Progress>,
    ) -> Result<(), CallError> {
        pull_progress::follow(self.engine.pull(image, credentials)?, progress, &self.any_progress_at).await
    }

    async fn run(
        self: Arc<Self>,
        image: String,
        (credentials, pull_secret): (Credentials, Option<PathBuf>),
        progress: Arc<Mutex<Progress>>,
        (is_cached, may_use_cache): (bool, bool),
    ) -> Result<Option<String>, PullError> {
        // The pull of a cached image usually downloads nothing, so it does not wait for those that do.
        let _permit = if is_cached { None } else { Some(self.permits.acquire().await) };
        let earlier_ids = self.engine.image_ids().await;
        tracing::info!(image, "pulling image");
        if is_in_cluster_registry(&image) {
            self.load(&image, &progress).await?;
        } else {
            let login = credentials.login().await;
            let has_begun = || progress.lock().bytes().0 > 0;
            let pull = || self.pull_once(&image, login.credentials.clone(), &progress);
            let mut pulled = pull().await;
            for pause in RETRY_PAUSES {
                // The caller starts the cached image instead.
                if !pulled.as_ref().is_err_and(is_passing) || (may_use_cache && !has_begun()) {
                    break;
                }
                tracing::info!(image, ?pause, "the registry is busy or failing; pulling again after a pause");
                tokio::time::sleep(pause).await;
                pulled = pull().await;
            }
            pulled.map_err(|error| pull_error(&image, error, login.helper_error.clone(), has_begun()))?;
        }
        let digest = progress.lock().digest.clone();
        let Some(name) = ImageName::parse(&image) else { return Ok(digest) };
        let exact = digest.as_deref().map_or_else(|| image.clone(), |digest| name.with_digest(digest));
        let Ok(Some(found)) = self.engine.find_image(&exact).await else { return Ok(None) };
        let digest = digest.or_else(|| registry_digests(&found, name).min().map(str::to_owned));
        if let Some(id) = &found.id {
            let is_new = earlier_ids.is_ok_and(|ids| !ids.contains(id));
            let digests = registry_digests(&found, name).map(|it| ImageName { digest: Some(it), ..name });
            let names = digests.chain([name]).map(|name| name.canonical()).collect();
            self.pulled.record(id, is_new, names, credentials, pull_secret).await;
        }
        tracing::info!(image, digest, "pulled image");
        Ok(digest)
    }
}

/// Cancelling is safe, since nothing was created yet.
async fn unless_cancelled<T>(
    request: &PullRequest<'_>,
    work: impl Future<Output = Result<T, DriverError>>,
) -> Result<T, DriverError> {
    let cancelled =
        || unavailable(format!("the pull of image '{}' was cancelled", request.container.image), true);
    tokio::select! {
        biased;
        () = request.cancellation.cancelled() => Err(cancelled()),
        result = work => result,
    }
}

/// Digests under which the repository of `name` has the image.
fn registry_digests<'a>(
    image: &'a ImageInspect,
    name: ImageName<'_>,
) -> impl Iterator<Item = &'a str> + use<'a> {
    let repository = name.canonical_repository();
    let names = image.repo_digests.iter().flatten().filter_map(|text| ImageName::parse(text));
    let own = names.filter(move |other| other.canonical_repository() == repository);
    own.filter_map(|name| name.digest).filter(|digest| is_image_digest(digest))
}

fn is_passing(error: &CallError) -> bool {
    let (CallError::NotFound(reason) | CallError::Refused(reason)) = error else { return false };
    RATE_LIMITS.iter().chain(&SERVER_ERRORS).any(|text| reason.to_lowercase().contains(text))
}

/// The engine passes on the registry's error as text only.
fn pull_error(image: &str, error: CallError, helper_error: Option<String>, has_begun: bool) -> PullError {
    let (reason, is_permanent) = match error {
        CallError::NotFound(reason) | CallError::Conflict(reason) | CallError::Refused(reason) => {
            (reason, true)
        }
        CallError::NoResponse(reason) | CallError::NotConnected(reason) => (reason, false),
        CallError::Stalled => ("no response".to_owned(), false),
    };
    let mentions = |texts: &[&str]| texts.iter().any(|text| reason.to_lowercase().contains(text));
    let advice = if !is_permanent {
        "check the agent's connection to the registry".to_owned()
    } else if mentions(&RATE_LIMITS) {
        "the registry limits the rate of pulls; log in with 'platformd registry login', or use a mirror"
            .to_owned()
    } else if mentions(&SERVER_ERRORS) {
        "the registry is failing; try again later".to_owned()
    } else if mentions(&["x509:", "tls:"]) {
        "the agent's Docker does not trust the registry; check its certificate".to_owned()
    } else if mentions(&["no space left"]) {
        "free space on Docker's disk".to_owned()
    } else if image.contains('@') && mentions(&["manifest unknown"]) {
        "the registry no longer has this digest; a restart of the app resolves its tag again, or with keepImage \
         'deploy --pull'".to_owned()
    } else {
        helper_error
            .unwrap_or_else(|| "check its name; a private image needs 'platformd registry login'".to_owned())
    };
    PullError { message: format!("cannot pull image '{image}': {reason}; {advice}"), is_permanent, has_begun }
}

impl From<PullError> for DriverError {
    fn from(error: PullError) -> Self {
        if error.is_permanent { Self::Refused(error.message) } else { Self::Failed(error.message) }
    }
}
