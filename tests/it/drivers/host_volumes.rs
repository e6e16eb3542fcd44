//! A host volume below a directory to which another container can write.

use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use platformd::agent::driver::docker::{Allow, DockerDriver, DockerSettings};
use platformd::agent::driver::{TaskDriver, TaskHandle};
use platformd::domain::{AgentId, LaunchContainer, TaskLaunch, Volume};
use platformd::testkit::a_container;
use platformd::testkit::image::{self, TestImage, docker};
use tokio_util::sync::CancellationToken;

use super::suite::{a_launch, start, wait_for_end, within};
use crate::docker_proxy::{CREATE, Call, DockerProxy, Fault, START};

const UNPAUSE: Call = ("POST", "/unpause");

struct Host {
    image: Arc<TestImage>,
    agent: AgentId,
    shared: PathBuf,
    proxy: DockerProxy,
    dir: tempfile::TempDir,
}

impl Drop for Host {
    fn drop(&mut self) {
        image::remove_containers_of(self.agent.as_str());
    }
}

impl Host {
    fn new() -> Option<Self> {
        let (image, dir) = (TestImage::shared("v1")?, tempfile::tempdir().unwrap());
        let shared = dir.path().canonicalize().unwrap().join("shared");
        std::fs::create_dir(&shared).unwrap();
        let agent = AgentId::new(platformd::env::random_uuid().to_string());
        Some(Self { image, agent, shared, proxy: DockerProxy::start(dir.path().join("engine.sock")), dir })
    }

    async fn driver(&self) -> Arc<dyn TaskDriver> {
        let allow = Allow { host_volumes: vec![self.shared.clone()], ..Allow::default() };
        let settings = DockerSettings::with_defaults(self.agent.clone(), self.dir.path().join("tasks"));
        let socket = self.proxy.path().to_str().unwrap();
        Arc::new(DockerDriver::connect(socket, DockerSettings { allow, ..settings }).await.unwrap())
    }

    fn launch(&self, command: &str, host_path: &Path, read_only: bool) -> TaskLaunch {
        let host_path = host_path.display().to_string();
        let volumes =
            vec![Volume { container_path: "/data".to_owned(), host_path, read_only, ..Volume::default() }];
        let container = LaunchContainer { volumes, host_network: true, ..a_container(self.image.name()) };
        TaskLaunch { container: Some(container), ..a_launch(command) }
    }
}

fn is_paused(handle: &TaskHandle) -> bool {
    let id = handle.container.as_deref().unwrap();
    docker(&["inspect", "--format", "{{.State.Paused}}", id]).unwrap().trim() == "true"
}

#[tokio::test]
async fn pauses_writers_above_the_volume_and_resumes_them_after_a_restart() {
    let Some(host) = Host::new() else { return };
    let driver = host.driver().await;
    let writer = start(&driver, &host.launch("exec sleep 600", &host.shared, false)).await;
    let reader = start(&driver, &host.launch("exec sleep 600", &host.shared, true)).await;
    let nested = || host.launch("echo x > /data/file", &host.shared.join("a/b"), false);
    let first = start(&driver, &nested()).await;
    assert_eq!(wait_for_end(&driver, &first).await.exit.code, Some(0));
    assert!(host.shared.join("a/b/file").exists() && !is_paused(&writer));

    (0..2).for_each(|_| host.proxy.inject(UNPAUSE, Fault::NotReceived));
    start(&driver, &nested()).await;
    assert_eq!((is_paused(&writer), is_paused(&reader)), (true, false));
    let restarted = host.driver().await;
    restarted.list().await.unwrap();
    assert!(is_paused(&writer), "the engine has failed again");
    restarted.list().await.unwrap();
    assert!(!is_paused(&writer));
}

#[tokio::test]
async fn refuses_link_that_appears_after_the_container_was_created() {
    let Some(host) = Host::new() else { return };
    let (volume, outside) = (host.shared.join("a"), host.dir.path().join("outside"));
    std::fs::create_dir(&outside).unwrap();
    let (link, target) = (volume.clone(), outside.clone());
    host.proxy.before(CREATE, move || {
        std::fs::remove_dir(&link).unwrap();
        symlink(&target, &link).unwrap();
    });
    // Still pending at the end, unless the driver asks the engine to start the container.
    host.proxy.inject(START, Fault::NoResponse);
    let (driver, launch) = (host.driver().await, host.launch("echo x > /data/file", &volume, false));
    let error = within(driver.start(&launch, CancellationToken::new())).await.unwrap_err();
    assert!(error.to_string().contains("is a link to"), "{error}");
    assert_eq!((host.proxy.pending_faults().len(), outside.join("file").exists()), (1, false));
}
