//! Tests of the Docker driver with a real engine. Without one, they are skipped, except on CI.

mod followers;
mod outages;
mod outside_stops;

use std::io::{Read, Write};
use std::net::{IpAddr, Ipv4Addr, TcpListener, TcpStream};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use platformd::agent::driver::combined::CombinedDriver;
use platformd::agent::driver::docker::{Allow, DockerDriver, DockerSettings};
use platformd::agent::driver::{DriverError, OutputRange, TaskDriver, TaskHandle};
use platformd::domain::{
    AgentId, LaunchContainer, PortBinding, PortProtocol, Process, Scalar, TaskId, TaskLaunch, Volume,
};
use platformd::testkit::image::{self, TestImage, docker};

use super::suite::{
    self, DEADLINE, TestRuntime, clean_up, driver_suite, eventually, start, wait_for_end, within,
};
use crate::docker_proxy::{DockerProxy, Fault, START, STOP};

/// Shorter than the timeout of the Docker engine for an unresponsive registry, which is 25 s.
const CANCEL_TIMEOUT: Duration = Duration::from_secs(20);

struct Containers {
    image: Arc<TestImage>,
    agent: AgentId,
    dir: tempfile::TempDir,
    driver: Arc<DockerDriver>,
    second: Arc<DockerDriver>,
    was_restarted: std::sync::atomic::AtomicBool,
}

impl Drop for Containers {
    fn drop(&mut self) {
        image::remove_containers_of(self.agent.as_str());
    }
}

impl Containers {
    fn settings(&self) -> DockerSettings {
        settings(&self.agent, self.dir.path().join("tasks"))
    }

    fn launch_process(&self, process: Process) -> TaskLaunch {
        TaskLaunch { process, ..self.launch("") }
    }

    async fn connect_through_proxy(&self) -> (DockerProxy, Arc<dyn TaskDriver>) {
        let proxy = DockerProxy::start(self.dir.path().join("engine.sock"));
        let socket = proxy.path().to_str().unwrap();
        let driver = Arc::new(DockerDriver::connect(socket, self.settings()).await.unwrap());
        (proxy, driver)
    }
}

fn settings(agent: &AgentId, tasks: PathBuf) -> DockerSettings {
    DockerSettings {
        publish_on: IpAddr::V4(Ipv4Addr::LOCALHOST),
        ..DockerSettings::with_defaults(agent.clone(), tasks)
    }
}

impl TestRuntime for Containers {
    fn driver(&self) -> Arc<dyn TaskDriver> {
        if self.was_restarted.swap(true, std::sync::atomic::Ordering::SeqCst) {
            self.second.clone()
        } else {
            self.driver.clone()
        }
    }

    fn launch(&self, shell_command: &str) -> TaskLaunch {
        let mut launch = suite::a_launch(shell_command);
        launch.container = Some(LaunchContainer {
            image: self.image.name().to_owned(),
            force_pull: false,
            resolves_tag: false,
            privileged: false,
            parameters: Vec::new(),
            host_network: true,
            network: None,
            volumes: Vec::new(),
            tty: false,
            pull_secret: None,
            project: None,
            has_console: false,
            has_default_weight: false,
        });
        launch
    }
}

async fn runtime() -> Option<Containers> {
    let image = TestImage::shared("v1")?;
    let agent = AgentId::new(platformd::env::random_uuid().to_string());
    let dir = tempfile::tempdir().unwrap();
    let connect = async || {
        let settings = settings(&agent, dir.path().join("tasks"));
        Arc::new(DockerDriver::connect(&image::socket(), settings).await.unwrap())
    };
    let (driver, second) = (connect().await, connect().await);
    Some(Containers { image, agent, dir, driver, second, was_restarted: false.into() })
}

driver_suite!(runtime());
driver_suite!(runtime(); returns_output_while_task_runs_and_afterwards, runs_commands_beside_task);

fn container(launch: &mut TaskLaunch) -> &mut LaunchContainer {
    launch.container.as_mut().unwrap()
}

fn container_id(handle: &TaskHandle) -> &str {
    handle.container.as_deref().unwrap()
}

fn logs(handle: &TaskHandle) -> Vec<String> {
    docker(&["logs", container_id(handle)]).unwrap().lines().map(str::to_owned).collect()
}

fn inspect(handle: &TaskHandle, format: &str) -> String {
    docker(&["inspect", "--format", format, container_id(handle)]).unwrap().trim().to_owned()
}

pub(super) fn free_port() -> u16 {
    crate::spawned::free_addresses(1)[0].rsplit(':').next().unwrap().parse().unwrap()
}

/// Waits until an HTTP server on the port responds, and returns the body.
pub(super) async fn get_body(port: u16) -> String {
    eventually("the server responds", || {
        let mut stream = TcpStream::connect(("127.0.0.1", port)).ok()?;
        stream.set_read_timeout(Some(Duration::from_secs(1))).ok()?;
        stream.write_all(b"GET / HTTP/1.1\r\nHost: t\r\n\r\n").ok()?;
        let mut text = String::new();
        stream.read_to_string(&mut text).ok()?;
        text.split_once("\r\n\r\n")
            .filter(|(head, _)| head.contains("200 OK"))
            .map(|(_, body)| body.to_owned())
    })
    .await
}

async fn refused(driver: &Arc<dyn TaskDriver>, launch: &TaskLaunch) -> String {
    match within(driver.start(launch, CancellationToken::new())).await {
        Err(DriverError::Refused(text)) => text,
        other => panic!("not refused: {other:?}"),
    }
}

#[tokio::test]
async fn passes_only_task_environment_to_container() {
    let Some(runtime) = runtime().await else { return };
    let driver = runtime.driver();
    let handle = start(&driver, &runtime.launch("env")).await;
    wait_for_end(&driver, &handle).await;
    let lines = logs(&handle);
    let name = format!("MESOS_CONTAINER_NAME=pd-{}", handle.task);
    for wanted in ["GREETING=hello", "MESOS_SANDBOX=/mnt/mesos/sandbox", "PATH=/bin", name.as_str()] {
        assert!(lines.iter().any(|line| line == wanted), "{wanted} in {lines:?}");
    }
    let expected =
        ["GREETING", "HOME", "HOSTNAME", "MESOS_CONTAINER_NAME", "MESOS_SANDBOX", "PATH", "PWD", "_"];
    let unexpected = lines
        .iter()
        .filter(|line| *line != "container=podman")
        .find(|line| !expected.contains(&line.split('=').next().unwrap()));
    assert_eq!(unexpected, None);
    clean_up(&driver, &handle).await;
}

#[tokio::test]
async fn keeps_image_entrypoint_with_or_without_arguments() {
    let Some(runtime) = runtime().await else { return };
    let driver = runtime.driver();
    let args = ["echo", "$HOME is not expanded", "two"].map(str::to_owned).to_vec();
    let handle = start(&driver, &runtime.launch_process(Process::Args(args))).await;
    assert_eq!(wait_for_end(&driver, &handle).await.exit.code, Some(0));
    assert_eq!(logs(&handle), ["$HOME is not expanded", "two"]);
    clean_up(&driver, &handle).await;

    let mut launch = runtime.launch_process(Process::Image);
    container(&mut launch).host_network = false;
    let port = free_port();
    launch.ports = vec![PortBinding { host: port, container: image::PORT, transport: PortProtocol::Tcp }];
    let started = within(driver.start(&launch, CancellationToken::new())).await.unwrap();
    assert_eq!(get_body(port).await, "v1", "published on the host's loopback address");
    let bound = inspect(&started.handle, "{{json .HostConfig.PortBindings}}");
    assert!(bound.contains("\"HostIp\":\"127.0.0.1\""), "{bound}");
    let [address] = started.ip_addresses.try_into().unwrap();
    assert!(address.parse::<Ipv4Addr>().is_ok(), "{address}");
    clean_up(&driver, &started.handle).await;
}

/// A Docker network that is deleted when this value is dropped.
struct TestNetwork(String);

impl Drop for TestNetwork {
    fn drop(&mut self) {
        let _best_effort = docker(&["network", "rm", &self.0]);
    }
}

#[tokio::test]
async fn joins_user_defined_network() {
    let network = TestNetwork(format!("pd-test-{}", platformd::env::random_uuid()));
    let Some(runtime) = runtime().await else { return };
    docker(&["network", "create", &network.0]).unwrap();
    let driver = runtime.driver();
    let mut launch = runtime.launch("exec sleep 1000");
    (container(&mut launch).host_network, container(&mut launch).network) = (false, Some(network.0.clone()));
    let started = driver.start(&launch, CancellationToken::new()).await.unwrap();
    let names = "{{range $name, $network := .NetworkSettings.Networks}}{{$name}}{{end}}";
    assert_eq!(inspect(&started.handle, names), network.0);
    assert_eq!(started.ip_addresses.len(), 1);
    clean_up(&driver, &started.handle).await;
}

#[tokio::test]
async fn exposes_ports_of_container_on_host_network() {
    let Some(runtime) = runtime().await else { return };
    let driver = runtime.driver();
    let port = free_port();
    let launch = runtime.launch(&format!("exec /probe serve {port}"));
    let started = within(driver.start(&launch, CancellationToken::new())).await.unwrap();
    assert_eq!(started.ip_addresses, Vec::<String>::new());
    assert_eq!(get_body(port).await, "v1");
    clean_up(&driver, &started.handle).await;
}

#[tokio::test]
async fn sets_container_name_labels_and_limits() {
    let Some(runtime) = runtime().await else { return };
    let driver = runtime.driver();
    let handle = start(&driver, &runtime.launch("sleep 600")).await;
    let format = "{{.Name}} {{.HostConfig.CpuShares}} {{.HostConfig.Memory}} {{.HostConfig.AutoRemove}} \
                  {{index .Config.Labels \"MESOS_TASK_ID\"}} {{index .Config.Labels \"platformd.app\"}}";
    let wanted =
        format!("/pd-{task} 102 {memory} false {task} /suite", task = handle.task, memory = 64 << 20);
    assert_eq!(inspect(&handle, format), wanted);
    // Podman does not show the options.
    if docker(&["info", "--format", "{{.LoggingDriver}}"]).unwrap().trim() == "json-file" {
        assert_eq!(inspect(&handle, "{{index .HostConfig.LogConfig.Config \"max-size\"}}"), "10m");
    }
    clean_up(&driver, &handle).await;
}

#[tokio::test]
async fn names_missing_image_or_command_in_error() {
    let Some(runtime) = runtime().await else { return };
    let driver = runtime.driver();
    let mut launch = runtime.launch("exit 0");
    // A registry on a closed port fails at once.
    let image = format!("127.0.0.1:{}/no-such-image:7", free_port());
    container(&mut launch).image.clone_from(&image);
    assert!(refused(&driver, &launch).await.contains(&image));

    // With an init process, the container starts, and its init exits with 127. Without, it cannot start.
    let mut launch = runtime.launch_process(Process::Image);
    container(&mut launch).parameters.push(("entrypoint".to_owned(), "/no/such/program".to_owned()));
    let mut settings = runtime.settings();
    settings.allow.parameters = true;
    let allowing: Arc<dyn TaskDriver> =
        Arc::new(DockerDriver::connect(&image::socket(), settings).await.unwrap());
    let handle = start(&allowing, &launch).await;
    let ended = wait_for_end(&allowing, &handle).await;
    let (code, cause) = if image::is_podman() { (1, "No such file") } else { (127, "/no/such/program") };
    assert!(ended.exit.code == Some(code) && ended.message.contains(cause), "{ended:?}");
    assert!(!ended.message.contains("process 1"), "{ended:?}");
    clean_up(&allowing, &handle).await;
    container(&mut launch).parameters.push(("init".to_owned(), "false".to_owned()));
    assert!(refused(&allowing, &launch).await.contains("/no/such/program"));
    assert_eq!(within(driver.list()).await.unwrap(), [], "both are removed");

    let handle = start(&driver, &runtime.launch("no-such-program-here --flag")).await;
    let ended = wait_for_end(&driver, &handle).await;
    assert_eq!(ended.exit.code, Some(127));
    assert!(ended.message.contains("no-such-program-here"), "{}", ended.message);
    clean_up(&driver, &handle).await;
}

#[tokio::test]
async fn cancels_start_without_waiting_for_pull() {
    let Some(runtime) = runtime().await else { return };
    let driver = runtime.driver();
    // A registry that accepts connections and never responds.
    let registry = TcpListener::bind("127.0.0.1:0").unwrap();
    let mut launch = runtime.launch("exit 0");
    container(&mut launch).image = format!("{}/slow:1", registry.local_addr().unwrap());
    let cancellation = CancellationToken::new();
    let cancel = cancellation.clone();
    let listener = registry.try_clone().unwrap();
    let canceller = std::thread::spawn(move || {
        let connection = listener.accept().unwrap();
        cancel.cancel();
        (connection, Instant::now())
    });
    let outcome = within(driver.start(&launch, cancellation)).await;
    assert!(matches!(outcome, Err(DriverError::Unavailable { .. })), "{outcome:?}");
    let (connection, cancelled_at) = canceller.join().unwrap();
    assert!(cancelled_at.elapsed() < CANCEL_TIMEOUT, "{:?}", cancelled_at.elapsed());
    drop(connection);
    assert_eq!(within(driver.list()).await.unwrap(), []);
}

#[tokio::test]
async fn reports_container_out_of_memory_kill() {
    let Some(runtime) = runtime().await else { return };
    let driver = runtime.driver();
    let mut launch = runtime.launch_process(Process::Args(vec!["alloc".to_owned(), "256".to_owned()]));
    launch.resources.mem = Scalar::from_thousandths(32_000);
    let handle = start(&driver, &launch).await;
    let ended = wait_for_end(&driver, &handle).await;
    assert!(ended.exit.out_of_memory, "{ended:?}");
    assert!(ended.message.contains("memory"), "{}", ended.message);
    clean_up(&driver, &handle).await;
}

#[tokio::test]
async fn names_required_allow_flag_in_error() {
    let Some(runtime) = runtime().await else { return };
    let driver = runtime.driver();
    let volume = Volume {
        container_path: "/data".to_owned(),
        host_path: "/etc".to_owned(),
        read_only: true,
        ..Volume::default()
    };
    let mut launch = runtime.launch("exit 0");
    container(&mut launch).volumes.push(volume);
    assert!(refused(&driver, &launch).await.contains("--allow host-volumes"));
    launch = runtime.launch("exit 0");
    container(&mut launch).privileged = true;
    assert!(refused(&driver, &launch).await.contains("--allow privileged"));
    assert_eq!(within(driver.list()).await.unwrap(), []);
}

#[tokio::test]
async fn mounts_allowed_volumes_and_sandbox() {
    let Some(runtime) = runtime().await else { return };
    let shared = runtime.dir.path().canonicalize().unwrap().join("shared");
    std::fs::create_dir(&shared).unwrap();
    std::fs::write(shared.join("given"), "from outside").unwrap();
    let allow = Allow { host_volumes: vec![shared.clone()], ..Allow::default() };
    let driver: Arc<dyn TaskDriver> = Arc::new(
        DockerDriver::connect(&image::socket(), DockerSettings { allow, ..runtime.settings() })
            .await
            .unwrap(),
    );
    let mut launch = runtime.launch("cat /data/given; echo kept > $MESOS_SANDBOX/mine; echo no > /data/mine");
    container(&mut launch).volumes.push(Volume {
        container_path: "/data".to_owned(),
        host_path: shared.display().to_string(),
        read_only: true,
        ..Volume::default()
    });
    let handle = start(&driver, &launch).await;
    assert_ne!(wait_for_end(&driver, &handle).await.exit.code, Some(0), "the volume is read-only");
    assert_eq!(logs(&handle)[0], "from outside");
    let sandbox = runtime.dir.path().join("tasks").join(handle.task.as_str()).join("sandbox");
    assert_eq!(std::fs::read_to_string(sandbox.join("mine")).unwrap(), "kept\n");
    clean_up(&driver, &handle).await;
    assert!(!sandbox.exists() && shared.join("given").exists());
}

#[tokio::test]
async fn returns_check_exit_code_and_enforces_timeout() {
    let Some(runtime) = runtime().await else { return };
    let driver = runtime.driver();
    let handle = start(&driver, &runtime.launch("sleep 600")).await;
    let code = within(driver.run_check(
        &handle,
        platformd::domain::CheckCommand::Shell("test \"$GREETING\" = hello && exit 3"),
        DEADLINE,
    ))
    .await
    .unwrap()
    .code;
    assert_eq!(code, 3);
    let late = within(driver.run_check(
        &handle,
        platformd::domain::CheckCommand::Shell("sleep 777"),
        Duration::from_millis(500),
    ))
    .await;
    assert!(matches!(&late, Err(DriverError::Failed(text)) if text.contains("500ms")), "{late:?}");
    eventually("the processes of the check are gone", || {
        let processes = docker(&["top", container_id(&handle)]).unwrap();
        (!processes.contains("sleep 777")).then_some(())
    })
    .await;
    clean_up(&driver, &handle).await;
}

#[tokio::test]
async fn never_touches_foreign_containers() {
    let Some(runtime) = runtime().await else { return };
    let driver = runtime.driver();
    let launch = runtime.launch("sleep 600");
    let name = format!("pd-{}", launch.task);
    let foreign =
        docker(&["run", "--detach", "--name", &name, runtime.image.name()]).unwrap().trim().to_owned();
    let answer = within(driver.start(&launch, CancellationToken::new())).await;
    let listed = within(driver.list()).await.unwrap();
    let handle = TaskHandle { container: Some(foreign.clone()), ..TaskHandle::new(launch.task.clone()) };
    within(driver.stop(&handle, Duration::ZERO)).await.unwrap();
    within(driver.remove(&handle)).await.unwrap();
    let running = docker(&["inspect", "--format", "{{.State.Running}}", &foreign]);
    docker(&["rm", "--force", &foreign]).unwrap();
    assert!(matches!(&answer, Err(DriverError::Failed(text)) if text.contains(&name)), "{answer:?}");
    assert_eq!(listed, []);
    assert_eq!(running.unwrap().trim(), "true");
}

#[tokio::test]
async fn starts_container_created_by_crashed_agent() {
    let Some(runtime) = runtime().await else { return };
    let driver = runtime.driver();
    let launch = runtime.launch("exit 5");
    let (name, task) = (format!("pd-{}", launch.task), launch.task.as_str());
    let labels = [format!("platformd.agent={}", runtime.agent), format!("platformd.task={task}")];
    let create =
        ["create", "--name", &name, "--label", &labels[0], "--label", &labels[1], "--entrypoint", "/bin/sh"];
    docker(&[&create[..], &[runtime.image.name(), "-c", "exit 5"]].concat()).unwrap();
    let handle = start(&driver, &launch).await;
    assert_eq!(wait_for_end(&driver, &handle).await.exit.code, Some(5));
    assert_eq!(start(&driver, &launch).await, handle, "an ended container is not started again");
    assert_eq!(inspect(&handle, "{{.State.Running}}"), "false");
    clean_up(&driver, &handle).await;
}

#[tokio::test]
async fn concurrent_starts_ask_once_for_the_settings_of_the_engine() {
    let Some(runtime) = runtime().await else { return };
    let (proxy, driver) = runtime.connect_through_proxy().await;
    let info = ("GET", "/info");
    let earlier = proxy.count(info);
    // So that all starts need the answer before it comes.
    proxy.before(info, || std::thread::sleep(Duration::from_millis(500)));
    let launches = [(); 4].map(|()| runtime.launch("sleep 600"));
    futures_util::future::join_all(launches.iter().map(|launch| start(&driver, launch))).await;
    assert_eq!(proxy.count(info) - earlier, 1);
}

#[tokio::test]
async fn repeats_stop_until_container_has_ended() {
    let Some(runtime) = runtime().await else { return };
    let (proxy, driver) = runtime.connect_through_proxy().await;
    let handle = start(&driver, &runtime.launch("sleep 600")).await;
    proxy.inject(STOP, Fault::NotReceived);
    proxy.inject(STOP, Fault::NotReceived);
    within(driver.stop(&handle, Duration::from_secs(1))).await.unwrap();
    assert_eq!(wait_for_end(&driver, &handle).await.exit.code, Some(143));
    assert_eq!(proxy.pending_faults(), []);
    clean_up(&driver, &handle).await;
}

#[tokio::test]
async fn adopts_container_that_runs_despite_failed_start() {
    let Some(runtime) = runtime().await else { return };
    let (proxy, driver) = runtime.connect_through_proxy().await;
    proxy.inject(START, Fault::FalseError);
    let handle = start(&driver, &runtime.launch("sleep 600")).await;
    assert_eq!(inspect(&handle, "{{.State.Running}}"), "true");
    clean_up(&driver, &handle).await;

    proxy.inject(START, Fault::NoResponse);
    let launch = runtime.launch("sleep 600");
    let unanswered = within(driver.start(&launch, CancellationToken::new())).await;
    assert!(
        matches!(unanswered, Err(DriverError::Unavailable { had_no_effect: false, .. })),
        "{unanswered:?}"
    );
    let handle = start(&driver, &launch).await;
    assert_eq!(inspect(&handle, "{{.State.Running}}"), "true");
    clean_up(&driver, &handle).await;
}

#[tokio::test(start_paused = true)]
async fn reports_hanging_or_absent_docker_as_unavailable() {
    let dir = tempfile::tempdir().unwrap();
    let agent = AgentId::new("agent");
    let socket = dir.path().join("engine.sock");
    let path = socket.display().to_string();
    let absent = DockerDriver::connect(&path, settings(&agent, dir.path().join("tasks"))).await;
    assert!(
        matches!(&absent, Err(DriverError::Unavailable { reason, .. }) if reason.contains(&path)),
        "{absent:?}"
    );
    let _never_answers = std::os::unix::net::UnixListener::bind(&socket).unwrap();
    let started_at = tokio::time::Instant::now();
    let hanging = DockerDriver::connect(&path, settings(&agent, dir.path().join("tasks"))).await;
    assert!(matches!(hanging, Err(DriverError::Unavailable { .. })), "{hanging:?}");
    assert!(started_at.elapsed() < Duration::from_secs(5), "{:?}", started_at.elapsed());
}

#[tokio::test]
async fn does_not_list_tasks_of_other_agents() {
    let Some(runtime) = runtime().await else { return };
    let driver = runtime.driver();
    let handle = start(&driver, &runtime.launch("sleep 600")).await;
    let dir = tempfile::tempdir().unwrap();
    let other = settings(&AgentId::new("another"), dir.path().join("tasks"));
    let other = DockerDriver::connect(&image::socket(), other).await.unwrap();
    assert_eq!(within(other.list()).await.unwrap(), []);
    assert!(matches!(within(other.wait(&handle)).await, Err(DriverError::Missing)));
    let other_task = TaskHandle { task: TaskId::new("t"), ..handle.clone() };
    assert!(
        matches!(within(driver.wait(&other_task)).await, Err(DriverError::Missing)),
        "the container belongs to another task"
    );
    clean_up(&driver, &handle).await;
}

#[tokio::test]
async fn finds_containers_of_agent_that_lost_its_data_directory() {
    let Some(runtime) = runtime().await else { return };
    let lost = start(&runtime.driver(), &runtime.launch("sleep 600")).await;
    std::fs::remove_dir_all(runtime.dir.path().join("tasks")).unwrap();
    let settings = DockerSettings { agent: AgentId::new("new"), ..runtime.settings() };
    let driver: Arc<dyn TaskDriver> =
        Arc::new(DockerDriver::connect(&image::socket(), settings).await.unwrap());
    let found = TaskHandle { previous_agent: Some(runtime.agent.clone()), ..lost };
    assert_eq!(within(driver.list()).await.unwrap(), std::slice::from_ref(&found));
    clean_up(&driver, &found).await;
    assert_eq!(within(driver.list()).await.unwrap(), []);
}

#[tokio::test]
async fn keeps_output_of_removed_container() {
    let Some(runtime) = runtime().await else { return };
    let driver = CombinedDriver::new(Some(runtime.driver()), None);
    let driver: Arc<dyn TaskDriver> =
        Arc::new(driver.keep_output_in(runtime.dir.path().join("output"), 1 << 20));
    let handle = start(&driver, &runtime.launch("echo started; sleep 0.3; echo why >&2; exit 1")).await;
    wait_for_end(&driver, &handle).await;
    within(driver.remove(&handle)).await.unwrap();
    assert!(docker(&["inspect", container_id(&handle)]).is_err(), "the container was not removed");
    let lines = suite::read_output(&driver, &handle, OutputRange::default()).await;
    let texts: Vec<_> = lines.iter().map(|line| (line.is_stderr, &line.text[..])).collect();
    assert_eq!(texts, [(false, &b"started\n"[..]), (true, &b"why\n"[..])]);
}
