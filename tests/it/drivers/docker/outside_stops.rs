//! Containers that an operator stops through Docker or Podman.

use std::path::Path;
use std::sync::Arc;

use futures_util::StreamExt as _;
use platformd::agent::driver::{OutputRange, TaskDriver, TaskHandle};
use platformd::domain::{AppId, JobId, RunId};
use platformd::testkit::image::{self, docker, is_podman};
use serde_json::json;

use super::{DockerDriver, container, container_id, runtime};
use crate::docker_proxy::{EVENTS, Fault, PODMAN_INSPECT};
use crate::drivers::suite::{TestRuntime as _, start, wait_for_end, within};

fn run_of_job() -> AppId {
    AppId::of_run(&JobId::parse("dump").unwrap(), &RunId::new("20270101000000Abcde"))
}

fn engine_version() -> Vec<u32> {
    let version = docker(&["version", "--format", "{{.Server.Version}}"]).unwrap();
    version.split('.').take(2).map(|number| number.parse().unwrap()).collect()
}

/// Usually only as root.
fn can_read_files_of_docker() -> bool {
    let root = docker(&["info", "--format", "{{.DockerRootDir}}"]).unwrap();
    Path::new(root.trim()).join("containers").read_dir().is_ok()
}

async fn wait_for_output(driver: &Arc<dyn TaskDriver>, handle: &TaskHandle) {
    let range = OutputRange { follow: true, ..OutputRange::default() };
    let mut output = within(driver.output(handle, range)).await.unwrap();
    while within(output.next()).await.unwrap().unwrap().is_empty() {}
}

#[tokio::test]
async fn job_that_docker_stops_is_no_success() {
    let Some(runtime) = runtime().await else { return };
    let mut settings = runtime.settings();
    settings.allow.parameters = true;
    let driver: Arc<dyn TaskDriver> =
        Arc::new(DockerDriver::connect(&image::socket(), settings).await.unwrap());
    let (proxy, watcher) = runtime.connect_through_proxy().await;
    let run = run_of_job();
    for (owner, stop_signal, command, signal) in [
        (run.as_str(), "SIGTERM", ["stop", "-t=60"], Some(15)),
        (run.as_str(), "SIGUSR1", ["stop", "-t=60"], Some(10)),
        (run.as_str(), "SIGUSR1", ["kill", "--signal=TERM"], Some(15)),
        (run.as_str(), "SIGUSR1", ["kill", "--signal=WINCH"], None),
        // An app is replaced in any case, and keeps the state that Marathon reports.
        ("/web", "SIGTERM", ["stop", "-t=60"], None),
    ] {
        let mut launch =
            runtime.launch("trap 'exit 0' TERM USR1 WINCH; echo ready; while :; do sleep 0.1; done");
        launch.app = owner.to_owned();
        container(&mut launch).parameters.push(("stop-signal".to_owned(), stop_signal.to_owned()));
        let handle = start(&driver, &launch).await;
        wait_for_output(&driver, &handle).await;

        docker(&[command[0], command[1], container_id(&handle)]).unwrap();
        proxy.inject(if is_podman() { PODMAN_INSPECT } else { EVENTS }, Fault::NotReceived);
        let exit = wait_for_end(&watcher, &handle).await.exit;
        let expected = if is_podman() {
            // Podman records no signal, and before 4.7 no stop either.
            let is_recorded = owner == run.as_str() && engine_version() >= vec![4, 7];
            ((!is_recorded).then_some(0), None)
        } else {
            (signal.is_none().then_some(0), signal)
        };
        assert_eq!((exit.code, exit.signal), expected, "{owner} after {command:?}");
    }
}

#[tokio::test]
async fn job_that_nobody_stops_is_a_success() {
    let Some(runtime) = runtime().await else { return };
    let driver = runtime.driver();
    let mut launch = runtime.launch("exit 0");
    launch.app = run_of_job().as_str().to_owned();
    let handle = start(&driver, &launch).await;
    assert_eq!(wait_for_end(&driver, &handle).await.exit.code, Some(0));
}

#[tokio::test]
async fn job_that_works_on_after_a_signal_is_a_success() {
    let Some(runtime) = runtime().await else { return };
    let driver = runtime.driver();
    // With Podman, only the time tells that the signal was harmless.
    let seconds = if is_podman() { 15 } else { 0 };
    let script = format!("trap 'sleep {seconds}; exit 0' HUP; echo ready; while :; do sleep 0.1; done");
    let mut launch = runtime.launch(&script);
    launch.app = run_of_job().as_str().to_owned();
    let handle = start(&driver, &launch).await;
    wait_for_output(&driver, &handle).await;
    docker(&["kill", "--signal=HUP", container_id(&handle)]).unwrap();
    docker(&["wait", container_id(&handle)]).unwrap();
    assert_eq!(wait_for_end(&driver, &handle).await.exit.code, Some(0));
}

/// Docker keeps 256 events, and each run of a command in any container logs three.
#[tokio::test]
async fn stop_is_no_success_after_docker_has_dropped_its_events() {
    let Some(runtime) = runtime().await.filter(|_| !is_podman()) else { return };
    let driver = runtime.driver();
    let (proxy, watcher) = runtime.connect_through_proxy().await;
    let success = (Some(0), None);
    let in_doubt = if can_read_files_of_docker() { (None, None) } else { success };
    for (command, kept_events, expected) in [
        (["stop", "-t=60"], vec![], in_doubt),
        (["kill", "--signal=TERM"], vec![], in_doubt),
        (["stop", "-t=60"], vec!["die", "stop"], (None, Some(15))),
        (["kill", "--signal=HUP"], vec!["die"], success),
    ] {
        let mut launch = runtime.launch("trap 'exit 0' TERM HUP; echo ready; while :; do sleep 0.1; done");
        launch.app = run_of_job().as_str().to_owned();
        let handle = start(&driver, &launch).await;
        wait_for_output(&driver, &handle).await;
        docker(&[command[0], command[1], container_id(&handle)]).unwrap();
        docker(&["wait", container_id(&handle)]).unwrap();

        proxy.report_events(kept_events.iter().map(|action| json!({"Action": action})).collect());
        let exit = wait_for_end(&watcher, &handle).await.exit;
        assert_eq!((exit.code, exit.signal), expected, "{command:?} with {kept_events:?}");
    }
}

#[tokio::test]
async fn finished_job_stays_a_success_after_a_late_stop_and_without_events() {
    let Some(runtime) = runtime().await.filter(|_| !is_podman()) else { return };
    let mut launch = runtime.launch("exit 0");
    launch.app = run_of_job().as_str().to_owned();
    let handle = start(&runtime.driver(), &launch).await;
    docker(&["wait", container_id(&handle)]).unwrap();
    docker(&["stop", container_id(&handle)]).unwrap();

    let (proxy, watcher) = runtime.connect_through_proxy().await;
    assert_eq!(wait_for_end(&watcher, &handle).await.exit.code, Some(0));
    proxy.report_events(vec![]);
    assert_eq!(wait_for_end(&watcher, &handle).await.exit.code, Some(0));
}
