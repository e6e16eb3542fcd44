//! Clients that follow the output of a container while it ends.

use futures_util::{StreamExt as _, TryStreamExt as _};
use platformd::agent::driver::OutputRange;

use super::runtime;
use crate::drivers::suite::{TestRuntime as _, clean_up, start, wait_for_end, within};

const FOLLOW: OutputRange = OutputRange { follow: true, tail: None, since: None };

#[tokio::test]
async fn follower_gets_last_line_of_container_that_is_removed_at_once() {
    let Some(runtime) = runtime().await else { return };
    let driver = runtime.driver();
    // Podman polls the file of the output, so the last line comes at different times of its interval.
    for seconds in [0.55, 0.6, 0.65, 0.7, 0.75] {
        let handle =
            start(&driver, &runtime.launch(&format!("echo first; sleep {seconds}; echo last"))).await;
        let mut output = within(driver.output(&handle, FOLLOW)).await.unwrap();
        let mut lines = Vec::new();
        while lines.is_empty() {
            lines = within(output.next()).await.unwrap().unwrap();
        }
        let remove = async {
            wait_for_end(&driver, &handle).await;
            within(driver.remove(&handle)).await.unwrap();
        };
        lines.extend(tokio::join!(within(output.try_concat()), remove).0.unwrap());
        assert_eq!(lines.into_iter().map(|line| line.text).collect::<Vec<_>>(), ["first\n", "last\n"]);
    }
}

#[tokio::test]
async fn follower_that_does_not_read_keeps_no_container() {
    let Some(runtime) = runtime().await else { return };
    let driver = runtime.driver();
    let handle = start(&driver, &runtime.launch("echo line")).await;
    let _output = within(driver.output(&handle, FOLLOW)).await.unwrap();
    wait_for_end(&driver, &handle).await;
    clean_up(&driver, &handle).await;
    assert_eq!(within(driver.list()).await.unwrap(), []);
}
