//! Containers that an operator stops through Docker.

use futures_util::StreamExt as _;
use platformd::agent::driver::OutputRange;
use platformd::domain::{AppId, JobId, RunId};
use platformd::testkit::image::{docker, is_podman};

use super::{container_id, runtime};
use crate::drivers::suite::{TestRuntime as _, start, wait_for_end, within};

#[tokio::test]
async fn job_that_docker_stops_is_no_success() {
    let Some(runtime) = runtime().await else { return };
    let driver = runtime.driver();
    let run = AppId::of_run(&JobId::parse("dump").unwrap(), &RunId::new("20270101000000Abcde"));
    // The events of Podman name no signal.
    let stopped = if is_podman() { (Some(0), None) } else { (None, Some(15)) };
    // An app is replaced in any case, and keeps the state that Marathon reports.
    for (owner, command, expected) in [
        (run.as_str(), ["stop", "-t=60"], stopped),
        (run.as_str(), ["kill", "--signal=HUP"], (Some(0), None)),
        ("/web", ["stop", "-t=60"], (Some(0), None)),
    ] {
        let mut launch = runtime.launch("trap 'exit 0' TERM HUP; echo ready; sleep 600 & wait");
        launch.app = owner.to_owned();
        let handle = start(&driver, &launch).await;
        let id = container_id(&handle);
        let range = OutputRange { follow: true, ..OutputRange::default() };
        let mut output = within(driver.output(&handle, range)).await.unwrap();
        while within(output.next()).await.unwrap().unwrap().is_empty() {}
        docker(&[command[0], command[1], id]).unwrap();
        let exit = wait_for_end(&driver, &handle).await.exit;
        assert_eq!((exit.code, exit.signal), expected, "{owner} after {command:?}");
    }
}
