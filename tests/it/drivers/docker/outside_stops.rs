//! Containers that an operator stops through Docker.

use std::sync::Arc;

use futures_util::StreamExt as _;
use platformd::agent::driver::{OutputRange, TaskDriver};
use platformd::domain::{AppId, JobId, RunId};
use platformd::testkit::image::{self, docker, is_podman};

use super::{DockerDriver, container, container_id, runtime};
use crate::docker_proxy::{EVENTS, Fault};
use crate::drivers::suite::{TestRuntime as _, start, wait_for_end, within};

#[tokio::test]
async fn job_that_docker_stops_is_no_success() {
    let Some(runtime) = runtime().await else { return };
    let mut settings = runtime.settings();
    settings.allow.parameters = true;
    let driver: Arc<dyn TaskDriver> =
        Arc::new(DockerDriver::connect(&image::socket(), settings).await.unwrap());
    let (proxy, watcher) = runtime.connect_through_proxy().await;
    let run = AppId::of_run(&JobId::parse("dump").unwrap(), &RunId::new("20270101000000Abcde"));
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
        let range = OutputRange { follow: true, ..OutputRange::default() };
        let mut output = within(driver.output(&handle, range)).await.unwrap();
        while within(output.next()).await.unwrap().unwrap().is_empty() {}

        docker(&[command[0], command[1], container_id(&handle)]).unwrap();
        proxy.inject(EVENTS, Fault::NotReceived);
        let exit = wait_for_end(&watcher, &handle).await.exit;
        // The events of Podman name no signal.
        let signal = signal.filter(|_| !is_podman());
        assert_eq!(
            (exit.code, exit.signal),
            (signal.is_none().then_some(0), signal),
            "{owner} after {command:?}"
        );
    }
}
