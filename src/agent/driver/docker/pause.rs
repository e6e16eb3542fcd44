//! Pauses and resumes a container for a backup.

use std::time::Duration;

use tokio::time::{sleep, timeout};

use super::engine::{CallError, Engine};
use super::{container_name, has_ended};
use crate::driver::TaskHandle;

/// A command that was created and never started must not prevent backups.
const COMMAND_START_TIMEOUT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The id of the container, or else its name.
pub(crate) fn reference(handle: &TaskHandle) -> String {
    handle.container.clone().filter(|id| !id.is_empty()).unwrap_or_else(|| container_name(&handle.task))
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Activity {
    Running,
    Paused,
    Ended,
    Missing,
}

pub(crate) struct Container<'a> {
    engine: Engine,
    id: &'a str,
}

impl<'a> Container<'a> {
    pub(crate) async fn connect(socket: &str, id: &'a str) -> Result<Self, String> {
        let engine = Engine::connect(socket).await.map_err(|error| describe(error, "find", id))?;
        Ok(Self { engine, id })
    }

    pub(crate) async fn activity(&self) -> Result<Activity, String> {
        match self.engine.inspect(self.id).await {
            Ok(found) if found.inspect.state.as_ref().is_some_and(|it| it.paused == Some(true)) => {
                Ok(Activity::Paused)
            }
            Ok(found) if has_ended(&found.inspect) => Ok(Activity::Ended),
            Ok(_) => Ok(Activity::Running),
            Err(CallError::NotFound(_)) => Ok(Activity::Missing),
            Err(error) => Err(describe(error, "inspect", self.id)),
        }
    }

    /// `None` if the engine does not say.
    async fn is_starting_command(&self) -> Option<bool> {
        for id in self.engine.inspect(self.id).await.ok()?.inspect.exec_ids? {
            if let Ok(exec) = self.engine.docker().ok()?.inspect_exec(&id).await
                && exec.exit_code.is_none()
                && exec.pid.is_none_or(|pid| pid == 0)
            {
                return Some(true);
            }
        }
        Some(false)
    }

    /// Docker never resumes a container that it has frozen in the middle of starting a command, such as a health check.
    pub(crate) async fn pause(&self) -> Result<(), String> {
        let started = async {
            while self.is_starting_command().await == Some(true) {
                sleep(POLL_INTERVAL).await;
            }
        };
        let _may_never_start = timeout(COMMAND_START_TIMEOUT, started).await;
        self.engine.pause(self.id).await.map_err(|error| describe(error, "pause", self.id))
    }

    /// Succeeds if the container is not paused afterwards.
    pub(crate) async fn resume(&self) -> Result<(), String> {
        match self.engine.unpause(self.id).await {
            Err(error) if self.activity().await? == Activity::Paused => {
                Err(describe(error, "resume", self.id))
            }
            _ => Ok(()),
        }
    }
}

fn describe(error: CallError, verb: &str, id: &str) -> String {
    error.into_driver_error(format!("cannot {verb} container {id:.12}")).to_string()
}
