//! A host volume below a directory to which another container can write, and the pause of containers.

use std::io::{BufRead as _, BufReader, Write as _};
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

use platformd::agent::driver::docker::{Allow, DockerDriver, DockerSettings};
use platformd::agent::driver::{TaskDriver, TaskHandle};
use platformd::domain::{AgentId, LaunchContainer, TaskLaunch, Volume};
use platformd::testkit::image::{self, TestImage, docker};
use platformd::testkit::{a_container, has_root};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::json;
use tokio_util::sync::CancellationToken;

use super::suite::{a_launch, start, wait_for_end, within};
use crate::docker_proxy::{CREATE, Call, DockerProxy, Fault, START};
use crate::spawned::{eventually, platformd};

const PAUSE: Call = ("POST", "/pause");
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

/// Starts a command in the container, and stops runc halfway. `None` if the start was faster than this.
fn catch_start_of_command(id: &str) -> Option<Pid> {
    let container = id.to_owned();
    let command = std::thread::spawn(move || docker(&["exec", &container, "sh", "-c", ":"]));
    while !command.is_finished() {
        for process in std::fs::read_dir("/proc").unwrap().flatten() {
            let read = |file: &str| std::fs::read_to_string(process.path().join(file)).unwrap_or_default();
            if read("comm").starts_with("runc:[2") && read("cgroup").contains(id) {
                let pid = Pid::from_raw(process.file_name().to_str()?.parse().ok()?)?;
                return kill_process(pid, Signal::STOP).ok().map(|()| pid);
            }
        }
    }
    None
}

/// Returns once the file has not grown for a while, or after 3 s, since the pause may fail.
fn wait_until_still(file: &Path) {
    for _ in 0..15 {
        let before = std::fs::read(file).ok();
        std::thread::sleep(Duration::from_millis(200));
        if std::fs::read(file).ok() == before {
            return;
        }
    }
}

#[tokio::test]
async fn pause_holds_and_ends_although_it_catches_the_start_of_commands() {
    let Some(host) = Host::new().filter(|_| has_root()) else { return };
    let writer = host.launch("while :; do echo >> /data/ticks; sleep 0.01; done", &host.shared, false);
    let writer = start(&host.driver().await, &writer).await;
    let id = writer.container.clone().unwrap();
    let proxy = DockerProxy::start(host.dir.path().join("pause.sock"));
    let ticks = || std::fs::read(host.shared.join("ticks")).unwrap_or_default().len();
    let file = host.dir.path().join("pause");
    let target = json!({ "Container": { "socket": proxy.path(), "id": id } });
    let plan = json!({ "targets": [target], "limit": Duration::from_secs(40) });
    let mut held = 0;
    for _ in 0..5 {
        let (id, ticks_file) = (id.clone(), host.shared.join("ticks"));
        proxy.before(PAUSE, move || {
            if let Some(runc) = (0..3).find_map(|_| catch_start_of_command(&id)) {
                std::thread::spawn(move || {
                    wait_until_still(&ticks_file);
                    kill_process(runc, Signal::CONT)
                });
            }
        });
        std::fs::write(&file, plan.to_string()).unwrap();
        let mut command = platformd(&["pause-tasks", file.to_str().unwrap()]);
        let mut holder = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        let mut reports = BufReader::new(holder.stdout.take().unwrap()).lines();
        // The kernel may refuse to freeze a container that forks.
        if reports.next().unwrap().unwrap().contains("Paused") {
            let before = ticks();
            std::thread::sleep(Duration::from_millis(50));
            assert_eq!(ticks(), before, "it writes during the pause");
            held += 1;
        }
        let _may_have_ended = holder.stdin.take().unwrap().write_all(b"\n");
        eventually("the pause ends", || holder.try_wait().unwrap());
        let before = ticks();
        eventually("the container runs", || (ticks() > before).then_some(()));
        assert!(!is_paused(&writer));
    }
    assert!(held >= 4, "{held}");
}
