//! Containers that end while the engine is unavailable.

use std::fs::File;
use std::sync::{Arc, mpsc};
use std::time::{Duration, UNIX_EPOCH};

use platformd::agent::driver::{DriverError, Ended, TaskDriver, TaskHandle};
use platformd::domain::Timestamp;
use platformd::env::{Clock as _, SystemClock};
use platformd::testkit::image::{docker, is_podman};
use serde_json::json;
use tokio::sync::oneshot;
use tokio::time::timeout;

use super::{container_id, runtime};
use crate::docker_proxy::{DEFAULT_NETWORK, DockerProxy, EVENTS, Fault, INFO, WAIT};
use crate::drivers::suite::{TestRuntime as _, clean_up, start, wait_for_end, within};

/// Returns only when the engine shows the container as ended.
fn kill(handle: &TaskHandle) {
    docker(&["kill", container_id(handle)]).unwrap();
    docker(&["wait", container_id(handle)]).unwrap();
}

fn now() -> Timestamp {
    Timestamp::from_millis(SystemClock.now_millis())
}

fn has_live_restore() -> bool {
    docker(&["info", "--format", "{{.LiveRestoreEnabled}}"]).unwrap().trim() == "true"
}

fn has_create_event(handle: &TaskHandle) -> bool {
    let (until, container) =
        (format!("--until={}", now()), format!("--filter=container={}", container_id(handle)));
    !docker(&["events", "--since=1", &until, "--filter=event=create", &container]).unwrap().trim().is_empty()
}

fn assert_interrupted(ended: Result<Ended, DriverError>) {
    if has_live_restore() {
        assert_eq!(ended.unwrap().exit.code, Some(137));
    } else {
        assert!(
            matches!(ended, Err(DriverError::Interrupted(_))),
            "an engine ends its containers: {ended:?}"
        );
    }
}

/// The wait begins after the engine has stopped, and after `during_outage`.
async fn wait_across_outage(
    (proxy, driver): (DockerProxy, Arc<dyn TaskDriver>),
    handle: &TaskHandle,
    during_outage: impl FnOnce(),
) -> Result<Ended, DriverError> {
    let socket = proxy.path().to_owned();
    drop(proxy);
    during_outage();
    let mut waiting = driver.wait(handle);
    let early = timeout(Duration::from_millis(100), &mut waiting).await;
    assert!(early.is_err(), "the end cannot be seen yet: {early:?}");
    let _proxy = DockerProxy::start(socket);
    within(waiting).await
}

#[tokio::test]
async fn keeps_waiting_for_task_during_docker_outage() {
    let Some(runtime) = runtime().await else { return };
    let (proxy, driver) = runtime.connect_through_proxy().await;
    let handle = start(&driver, &runtime.launch("sleep 600")).await;
    // The engine stops with a call that it has accepted, but not begun.
    let (accept, accepted) = oneshot::channel();
    let (resume, held) = mpsc::channel::<()>();
    proxy.before(WAIT, move || {
        accept.send(()).unwrap();
        held.recv().unwrap_or_default();
    });
    let waiting = platformd::env::spawn({
        let (driver, handle) = (driver.clone(), handle.clone());
        async move { driver.wait(&handle).await }
    });
    within(accepted).await.unwrap();
    let socket = proxy.path().to_owned();
    drop(proxy);
    drop(resume);
    let unavailable = within(driver.list()).await;
    assert!(
        matches!(unavailable, Err(DriverError::Unavailable { driver_name: "docker", .. })),
        "{unavailable:?}"
    );
    kill(&handle);
    assert!(!waiting.is_finished(), "the end cannot be seen yet");
    let _proxy = DockerProxy::start(socket);
    assert_interrupted(within(waiting).await.unwrap());
    clean_up(&driver, &handle).await;
}

#[tokio::test]
async fn outage_right_after_the_start_interrupts_the_task() {
    let Some(runtime) = runtime().await else { return };
    let (proxy, driver) = runtime.connect_through_proxy().await;
    let handle = start(&driver, &runtime.launch("sleep 600")).await;
    assert_interrupted(wait_across_outage((proxy, driver), &handle, || kill(&handle)).await);
}

/// An interrupted job would run a second time.
#[tokio::test]
async fn task_that_finished_before_the_outage_stays_finished() {
    let Some(runtime) = runtime().await else { return };
    let (proxy, driver) = runtime.connect_through_proxy().await;
    let launch = runtime.launch("exit 0");
    let handle = start(&driver, &launch).await;
    wait_for_end(&driver, &handle).await;
    let ended = wait_across_outage((proxy, driver), &handle, || ()).await;
    assert_eq!(ended.unwrap().exit.code, Some(0));

    let (proxy, restarted) = runtime.connect_through_proxy().await;
    assert_eq!(start(&restarted, &launch).await, handle);
    let ended = wait_across_outage((proxy, restarted), &handle, || ()).await;
    assert_eq!(ended.unwrap().exit.code, Some(0), "after a restart of the agent");
}

/// systemd holds the connections to `docker.socket` until the next engine answers them.
#[tokio::test]
async fn restart_that_fails_no_call_interrupts_the_task() {
    let Some(runtime) = runtime().await else { return };
    let (proxy, driver) = runtime.connect_through_proxy().await;
    let proxy = Arc::new(proxy);
    let handle = start(&driver, &runtime.launch("sleep 600")).await;
    proxy.before(WAIT, {
        let (proxy, handle) = (Arc::clone(&proxy), handle.clone());
        move || {
            kill(&handle);
            proxy.report_engine_start(now());
        }
    });
    assert_interrupted(within(driver.wait(&handle)).await);
}

/// Many programs exit with 0 when the engine stops them.
#[tokio::test]
async fn unseen_end_before_a_restart_is_no_success() {
    let Some(runtime) = runtime().await else { return };
    let first = runtime.driver();
    let finished = start(&first, &runtime.launch("exit 0")).await;
    let failed = start(&first, &runtime.launch("exit 3")).await;
    docker(&["wait", container_id(&finished), container_id(&failed)]).unwrap();

    let (proxy, restarted) = runtime.connect_through_proxy().await;
    proxy.report_engine_start(now());
    assert_eq!(wait_for_end(&restarted, &finished).await.exit.code, has_live_restore().then_some(0));
    assert_eq!(wait_for_end(&restarted, &failed).await.exit.code, Some(3));

    for call in [DEFAULT_NETWORK, INFO] {
        proxy.inject(call, Fault::NotReceived);
        let ended = wait_for_end(&restarted, &finished).await;
        assert_eq!(ended.exit.code, has_live_restore().then_some(0), "after a failure of {call:?}");
        assert_eq!(proxy.pending_faults(), []);
    }
}

#[tokio::test]
async fn clock_that_was_set_back_is_no_restart() {
    let Some(runtime) = runtime().await else { return };
    let (proxy, driver) = runtime.connect_through_proxy().await;
    proxy.report_engine_start(now().plus(Duration::from_hours(1)));
    let handle = start(&driver, &runtime.launch("exit 0")).await;
    assert_eq!(wait_for_end(&driver, &handle).await.exit.code, Some(0));
}

#[tokio::test]
async fn restart_without_a_default_network_is_no_success() {
    let Some(runtime) = runtime().await else { return };
    let handle = start(&runtime.driver(), &runtime.launch("exit 0")).await;
    docker(&["wait", container_id(&handle)]).unwrap();
    let (proxy, restarted) = runtime.connect_through_proxy().await;
    let code = async || wait_for_end(&restarted, &handle).await.exit.code;
    proxy.hide_default_network();
    let pid_file = proxy.path().with_extension("pid");
    let ended = wait_for_end(&restarted, &handle).await;
    if !is_podman() && !has_create_event(&handle) {
        // Other tests have displaced the events, so only the pid file can tell.
        File::create(&pid_file).unwrap().set_modified(UNIX_EPOCH).unwrap();
        assert_eq!(code().await, Some(0), "the busy engine has not restarted");
    } else {
        assert_eq!(ended.exit.code, Some(0), "the engine has not restarted");
    }

    let ended_at = ended.at.unwrap();
    let (earlier, later) = (ended_at.minus(Duration::from_hours(1)), now());
    let just_before = ended_at.minus(Duration::from_secs(10));
    let events = |count, at: Timestamp| {
        vec![
            json!({"Type": "container", "Action": "exec_die", "timeNano": at.as_millis() * 1_000_000});
            count
        ]
    };
    let after_restart = (is_podman() || has_live_restore()).then_some(0);
    for (events, started_at, expected, case) in [
        (vec![], None, after_restart, "a new engine"),
        (events(2, later), None, after_restart, "later events"),
        (events(256, later), Some(later), after_restart, "a busy new engine"),
        (events(256, later), Some(just_before), after_restart, "a new engine stops what a crash has left"),
        (events(256, later), None, after_restart, "nothing tells when the engine started"),
        (events(256, later), Some(earlier), Some(0), "a busy old engine"),
        (events(1, just_before), None, Some(0), "the end is not logged yet"),
        (events(1, just_before), Some(just_before), Some(0), "a task of the new engine"),
    ] {
        let file = File::create(&pid_file).unwrap();
        match started_at {
            Some(at) => file.set_modified(UNIX_EPOCH + at.since(Timestamp::from_millis(0))).unwrap(),
            None => std::fs::remove_file(&pid_file).unwrap(),
        }
        proxy.report_events(events);
        proxy.inject(EVENTS, Fault::NotReceived);
        assert_eq!(code().await, expected, "{case}");
    }
}

#[tokio::test]
async fn error_for_a_stopped_engine_names_its_socket() {
    let Some(runtime) = runtime().await else { return };
    let (proxy, driver) = runtime.connect_through_proxy().await;
    let socket = proxy.path().display().to_string();
    drop(proxy);
    assert_eq!(
        within(driver.check_available()).await.unwrap_err().to_string(),
        format!("docker does not answer: cannot connect to {socket}: No such file or directory (os error 2)")
    );
}
