//! Removes what an agent has left running on its machine.

use std::net::Ipv4Addr;
use std::sync::Arc;

use tokio::time::timeout;

use super::runtimes::{self, RuntimeOptions};
use crate::agent::driver::{DriverError, TaskDriver, TaskHandle};
use crate::agent::{AgentDataDir, delete_firewall, stop_proxy};
use crate::cli::{ExitError, exit_code};
use crate::env::SystemClock;
use crate::exit::IntoExit;
use crate::settings::{AgentSettings, Runtime};

/// Longest wait for such a task to end.
const END_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(15);

/// Time between SIGTERM and SIGKILL for tasks that an earlier run left.
const KILL_GRACE: std::time::Duration = std::time::Duration::from_secs(3);

/// Stops the tasks and the proxy of an agent that is not running, and deletes its networks and its firewall table. Volumes stay.
pub(crate) async fn remove_leftovers(settings: &AgentSettings) -> Result<(), ExitError> {
    let dir = AgentDataDir::open(&settings.data_dir, &SystemClock).map_err(IntoExit::into_exit)?;
    let options = RuntimeOptions {
        agent: dir.agent_id(),
        data_dir: &settings.data_dir,
        // The agent may have had another runtime earlier.
        runtime: Runtime::Auto,
        docker_socket: settings.docker_socket.as_deref(),
        docker_config: None,
        image_gc_percent: settings.image_gc_percent,
        allow: &settings.allow,
        secrets_dir: None,
        publish_on: Ipv4Addr::LOCALHOST.into(),
        name_server: None,
        proxy: None,
        dev_dir: None,
        log_budget: 0,
    };
    stop_tasks(&runtimes::connect(&options).await?.driver).await?;
    stop_proxy(&settings.data_dir).await;
    delete_firewall(&settings.data_dir).await.map_err(|error| {
        ExitError::new(
            exit_code::FAILED,
            format!("cannot delete the firewall table: {error}; run this command as root"),
        )
    })
}

/// Stops and removes every task of the runtime.
pub(super) async fn stop_tasks(driver: &Arc<dyn TaskDriver>) -> Result<(), ExitError> {
    let failed = |action: String, error: &DriverError| {
        let text = format!("cannot {action}: {error}; stop it yourself, then try again");
        ExitError::new(exit_code::FAILED, text)
    };
    let tasks =
        driver.list().await.map_err(|error| failed("list tasks of an earlier run".to_owned(), &error))?;
    let stopping = tasks.iter().map(|handle| async move {
        stop_task(driver, handle).await.map_err(|error| failed(format!("stop task {}", handle.task), &error))
    });
    futures_util::future::try_join_all(stopping).await.map(drop)
}

async fn stop_task(driver: &Arc<dyn TaskDriver>, handle: &TaskHandle) -> Result<(), DriverError> {
    driver.stop(handle, KILL_GRACE).await?;
    match timeout(END_TIMEOUT, driver.wait(handle)).await {
        Ok(Ok(_) | Err(DriverError::Missing | DriverError::Interrupted(_))) => {}
        Ok(Err(error)) => return Err(error),
        Err(_) => return Err(DriverError::Failed("it did not end in time".to_owned())),
    }
    driver.remove(handle).await
}
