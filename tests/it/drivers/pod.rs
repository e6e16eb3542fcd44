//! Tests of pods, with plain processes and with a real Docker engine.

use std::collections::VecDeque;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio_util::sync::CancellationToken;

use platformd::agent::driver::artifacts::Fetcher;
use platformd::agent::driver::combined::CombinedDriver;
use platformd::agent::driver::docker::{DockerDriver, DockerSettings};
use platformd::agent::driver::pod::PodDriver;
use platformd::agent::driver::process::{ProcessDriver, ProcessSettings};
use platformd::agent::driver::task_inputs::TaskInputs;
use platformd::agent::driver::volumes::VolumeDirs;
use platformd::agent::driver::{DriverError, OutputRange, TaskDriver, TaskHandle};
use platformd::domain::{
    AgentId, LaunchVolume, PodContainer, PortBinding, PortProtocol, Process, TaskId, TaskLaunch, VolumeSource,
};
use platformd::testkit::a_container;
use platformd::testkit::image::{self, TestImage};

use super::docker::{free_port, get_body};
use super::suite::{self, TestRuntime, clean_up, driver_suite, read_output, start, wait_for_end, within};

struct Pods {
    /// `None` runs plain processes.
    image: Option<Arc<TestImage>>,
    agent: AgentId,
    dir: tempfile::TempDir,
    /// Later runs of the agent. The last one is used again.
    drivers: Mutex<VecDeque<Arc<dyn TaskDriver>>>,
    /// Containers in each pod of the common test suite.
    count: usize,
}

impl Drop for Pods {
    fn drop(&mut self) {
        if self.image.is_some() {
            image::remove_containers_of(self.agent.as_str());
        }
    }
}

impl TestRuntime for Pods {
    fn driver(&self) -> Arc<dyn TaskDriver> {
        let mut drivers = self.drivers.lock().unwrap();
        if drivers.len() > 1 { drivers.pop_front().unwrap() } else { drivers[0].clone() }
    }

    fn launch(&self, shell_command: &str) -> TaskLaunch {
        let names = ["web", "proxy"].into_iter().take(self.count);
        self.pod(&names.map(|name| (name, shell_command)).collect::<Vec<_>>())
    }
}

impl Pods {
    async fn new(image: Option<Arc<TestImage>>, count: usize) -> Self {
        let agent = AgentId::new(platformd::env::random_uuid().to_string());
        let dir = tempfile::tempdir().unwrap();
        let mut pods = Self { image, agent, dir, drivers: Mutex::default(), count };
        for _ in 0..2 {
            let driver = PodDriver::new(Arc::new(pods.combined().await), pods.tasks());
            pods.drivers.get_mut().unwrap().push_back(Arc::new(driver));
        }
        pods
    }

    fn tasks(&self) -> PathBuf {
        self.dir.path().join("tasks")
    }

    /// The driver that runs the single containers.
    async fn combined(&self) -> CombinedDriver {
        let mut settings = ProcessSettings::with_defaults(self.agent.clone(), self.tasks()).unwrap();
        settings.shim = PathBuf::from(env!("CARGO_BIN_EXE_platformd"));
        let processes: Arc<dyn TaskDriver> = Arc::new(ProcessDriver::new(settings).unwrap());
        let mut containers: Option<Arc<dyn TaskDriver>> = None;
        if self.image.is_some() {
            let settings = DockerSettings::with_defaults(self.agent.clone(), self.tasks());
            containers = Some(Arc::new(DockerDriver::connect(&image::socket(), settings).await.unwrap()));
        }
        CombinedDriver::new(containers, Some(processes)).with_inputs(TaskInputs {
            fetcher: Fetcher::new(self.tasks(), self.dir.path().join("artifacts"), Vec::new()),
            volumes: VolumeDirs { persistent: self.dir.path().join("volumes"), secrets: None },
        })
    }

    /// The containers share the directory `shared` in their sandboxes.
    fn pod(&self, containers: &[(&str, &str)]) -> TaskLaunch {
        let mut pod = TaskLaunch { process: Process::Image, ..suite::a_launch("") };
        for (name, command) in containers {
            let container = self.image.as_ref().map(|image| a_container(image.name()));
            let mut launch = TaskLaunch { task: pod.task.clone(), container, ..suite::a_launch(command) };
            let source = VolumeSource::Pod("scratch".to_owned());
            launch.agent_volumes.push(LaunchVolume {
                container_path: "shared".to_owned(),
                source,
                file_mode: None,
            });
            pod.containers.push(PodContainer {
                name: (*name).to_owned(),
                launch,
                is_init: name.starts_with("init"),
            });
        }
        pod
    }

    /// Checks that no container, process or file is left.
    async fn assert_nothing_left(&self) {
        assert_eq!(within(self.driver().list()).await.unwrap(), []);
        let files: Vec<_> = std::fs::read_dir(self.tasks()).unwrap().map(|it| it.unwrap().path()).collect();
        assert_eq!(files, Vec::<PathBuf>::new());
    }
}

async fn processes(count: usize) -> Option<Pods> {
    Some(Pods::new(None, count).await)
}

async fn containers(count: usize) -> Option<Pods> {
    Some(Pods::new(Some(TestImage::shared("v1")?), count).await)
}

mod pods_of_processes {
    use super::*;
    driver_suite!(processes(2));
    driver_suite!(processes(1); returns_output_while_task_runs_and_afterwards, runs_commands_beside_task);
}

mod pods_of_containers {
    use super::*;
    driver_suite!(containers(2));
    driver_suite!(containers(1); returns_output_while_task_runs_and_afterwards, runs_commands_beside_task);
}

async fn both() -> Vec<Pods> {
    [processes(2).await, containers(2).await].into_iter().flatten().collect()
}

async fn output(driver: &Arc<dyn TaskDriver>, handle: &TaskHandle) -> String {
    let lines = read_output(driver, handle, OutputRange::default()).await;
    lines.iter().map(|line| String::from_utf8_lossy(&line.text)).collect()
}

#[tokio::test]
async fn shares_network_between_containers_of_pod() {
    let Some(image) = TestImage::with_program("pod", Path::new("/bin/bash")) else { return };
    let pods = Pods::new(Some(Arc::new(image)), 2).await;
    let driver = pods.driver();
    // The server reads once. It would reset the connection if more arrived after that, and bash sends each line by itself.
    let client = "exec bash -c 'until (exec 3<>/dev/tcp/127.0.0.1/8080) 2>/dev/null; do sleep 0.1; done
                  exec 3<>/dev/tcp/127.0.0.1/8080; printf GET >&3; cat <&3; echo; sleep 600'";
    let mut launch = pods.pod(&[("client", client), ("server", "exec /probe serve 8080")]);
    let host = free_port();
    launch.ports = vec![PortBinding { host, container: image::PORT, transport: PortProtocol::Tcp }];
    let started = within(driver.start(&launch, CancellationToken::new())).await.unwrap();
    assert_eq!(started.ip_addresses.len(), 1, "{:?}", started.ip_addresses);
    assert_eq!(get_body(host).await, "pod");
    within(async {
        while !output(&driver, &started.handle).await.ends_with("\r\n\r\npod\n") {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    })
    .await;
    clean_up(&driver, &started.handle).await;
    pods.assert_nothing_left().await;
}

#[tokio::test]
async fn network_outlives_the_first_container_and_its_loss_ends_the_pod() {
    let Some(pods) = containers(2).await else { return };
    let (driver, host) = (pods.driver(), free_port());
    let mut launch = pods.pod(&[("init", "true"), ("server", "exec /probe serve 8080")]);
    launch.ports = vec![PortBinding { host, container: image::PORT, transport: PortProtocol::Tcp }];
    let handle = start(&driver, &launch).await;
    assert_eq!(get_body(host).await, "v1");
    let [found] = within(driver.list()).await.unwrap().try_into().unwrap();
    let network = found.pod.unwrap().network.unwrap();
    within(pods.combined().await.stop(&network, Duration::ZERO)).await.unwrap();
    assert!(wait_for_end(&driver, &handle).await.message.starts_with("container 'server': "));
    within(driver.remove(&handle)).await.unwrap();
    pods.assert_nothing_left().await;
}

#[tokio::test]
async fn starts_the_next_container_only_after_an_init_step_has_succeeded() {
    for pods in both().await {
        let driver = pods.driver();
        for (code, expected) in [(0, "step\nprepared\n"), (3, "step\n")] {
            let step = format!("cd $MESOS_SANDBOX/shared; sleep 1; echo step; echo > file; exit {code}");
            let main = "test -e $MESOS_SANDBOX/shared/file && echo prepared || echo early";
            let handle = start(&driver, &pods.pod(&[("init", &step), ("main", main)])).await;
            assert_eq!(wait_for_end(&driver, &handle).await.exit.code, Some(code));
            assert_eq!(output(&driver, &handle).await, expected);
            within(driver.remove(&handle)).await.unwrap();
        }
        pods.assert_nothing_left().await;
    }
}

#[tokio::test]
async fn stops_other_containers_when_one_fails() {
    for pods in both().await {
        let driver = pods.driver();
        let launch = pods.pod(&[
            (
                "other",
                "cd $MESOS_SANDBOX/shared; exec 2>/dev/null; trap 'echo stopped; exit 0' TERM; echo > ready; while true; do sleep 0.1; done",
            ),
            ("fails", "cd $MESOS_SANDBOX/shared; until test -e ready; do sleep 0.1; done; echo why >&2; exit 3"),
        ]);
        let handle = start(&driver, &launch).await;
        let ended = wait_for_end(&driver, &handle).await;
        assert_eq!(ended.exit.code, Some(3), "{ended:?}");
        assert!(ended.message.starts_with("container 'fails': "), "{ended:?}");
        assert_eq!(output(&driver, &handle).await, "why\nstopped\n");
        assert_eq!(wait_for_end(&pods.driver(), &handle).await, ended, "after a restart of the agent");
        within(driver.remove(&handle)).await.unwrap();
        pods.assert_nothing_left().await;
    }
}

#[tokio::test]
async fn runs_until_all_containers_have_ended_with_0() {
    for pods in both().await {
        let driver = pods.driver();
        let launch = pods.pod(&[
            ("last", "cd $MESOS_SANDBOX/shared; until test -e done; do sleep 0.1; done; sleep 1; echo last"),
            ("first", "cd $MESOS_SANDBOX/shared; echo first; echo > done"),
        ]);
        let handle = start(&driver, &launch).await;
        let ended = wait_for_end(&driver, &handle).await;
        assert_eq!(ended.exit.code, Some(0), "{ended:?}");
        assert_eq!(output(&driver, &handle).await, "first\nlast\n");
        assert_eq!(wait_for_end(&pods.driver(), &handle).await, ended, "after a restart of the agent");
        within(driver.remove(&handle)).await.unwrap();
        pods.assert_nothing_left().await;
    }
}

#[tokio::test]
async fn removes_started_containers_if_another_cannot_start() {
    for pods in both().await {
        let mut launch = pods.pod(&[("web", "exec sleep 600"), ("broken", "")]);
        let broken = &mut launch.containers[1].launch;
        match &mut broken.container {
            Some(container) => container.image = format!("127.0.0.1:{}/no-such-image", free_port()),
            None => broken.process = Process::Args(vec!["/no/such/program".to_owned()]),
        }
        let result = within(pods.driver().start(&launch, CancellationToken::new())).await;
        let Err(DriverError::Refused(text)) = result else { panic!("{result:?}") };
        assert!(text.starts_with("container 'broken': "), "{text}");
        pods.assert_nothing_left().await;
    }
}

#[tokio::test]
async fn completes_or_removes_half_started_pod_after_agent_restart() {
    for pods in both().await {
        for is_assigned in [true, false] {
            let launch = pods.pod(&[("first", "exec sleep 600"), ("second", "exec sleep 600")]);
            let first = &launch.containers[0];
            let first = TaskLaunch { task: first.task(), ..first.launch.clone() };
            within(pods.combined().await.start(&first, CancellationToken::new())).await.unwrap();

            let driver = pods.driver();
            let [found] = within(driver.list()).await.unwrap().try_into().unwrap();
            assert_eq!((&found.task, found.pod.as_ref().unwrap().containers.len()), (&launch.task, 1));
            let handle = if is_assigned { start(&driver, &launch).await } else { found };
            let containers = &handle.pod.as_ref().unwrap().containers;
            assert_eq!(containers.len(), if is_assigned { 2 } else { 1 });
            clean_up(&driver, &handle).await;
            pods.assert_nothing_left().await;
        }
    }
}

#[tokio::test]
async fn keeps_output_of_removed_pod() {
    let pods = processes(2).await.unwrap();
    let combined = pods.combined().await.keep_output_in(pods.dir.path().join("output"), 1 << 20);
    let driver: Arc<dyn TaskDriver> = Arc::new(PodDriver::new(Arc::new(combined), pods.tasks()));
    let launch = pods.pod(&[
        ("a", "echo one; echo > shared/1; until test -e shared/2; do sleep 0.2; done; echo three; exit 1"),
        ("b", "until test -e shared/1; do sleep 0.2; done; echo two; echo > shared/2; exec sleep 600"),
    ]);
    let handle = start(&driver, &launch).await;
    wait_for_end(&driver, &handle).await;
    within(driver.remove(&handle)).await.unwrap();
    assert_eq!(output(&driver, &TaskHandle::new(launch.task)).await, "one\ntwo\nthree\n");
    let other = TaskHandle::new(TaskId::new("suite.instance-never._app.1"));
    assert!(matches!(driver.output(&other, OutputRange::default()).await, Err(DriverError::Missing)));
}
