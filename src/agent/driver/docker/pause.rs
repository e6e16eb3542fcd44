//! Pauses and resumes containers.
//!
//! If Docker freezes a container in the middle of starting a command, such as a health check, it waits for that start
//! for ever, and neither inspects nor resumes the container. Only thawing its cgroup ends this.

mod freezer;

use std::pin::pin;
use std::time::Duration;

use tokio::time::{sleep, timeout};

use self::freezer::Freezer;
use super::engine::{CHANGE_TIMEOUT, CallError, ContainerInfo, Engine, within};
use super::{container_name, has_ended};
use crate::driver::TaskHandle;

/// A command that was created and never started must not prevent backups.
const COMMAND_START_TIMEOUT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// An engine that takes longer may be waiting for a frozen command. Thawing does no harm if it is only slow.
const ANSWER_TIME: Duration = Duration::from_millis(500);

fn is_paused(found: &ContainerInfo) -> bool {
    found.inspect.state.as_ref().is_some_and(|state| state.paused == Some(true))
}

/// Thaws the container if `call` takes long, and then also returns its freezer.
async fn thaw_if_stuck<T>(id: &str, call: impl Future<Output = T>) -> (T, Option<Freezer>) {
    let mut call = pin!(call);
    if let Ok(result) = timeout(ANSWER_TIME, &mut call).await {
        return (result, None);
    }
    let thawed = Freezer::find(id).await.filter(|freezer| freezer.thaw().is_ok());
    (call.await, thawed)
}

impl Engine {
    /// After an error, the container may still need [`Self::unpause`].
    pub(super) async fn pause(&self, id: &str) -> Result<(), CallError> {
        within(CHANGE_TIMEOUT, self.docker()?.pause_container(id)).await?;
        // The engine refuses new commands by now, so a caught one can finish its start.
        let (found, Some(freezer)) = thaw_if_stuck(id, self.inspect(id)).await else { return Ok(()) };
        if !is_paused(&found?) {
            return Err(CallError::Conflict("it was resumed at once".to_owned()));
        }
        freezer.freeze().await.map_err(|error| CallError::NoResponse(format!("it does not freeze: {error}")))
    }

    pub(super) async fn unpause(&self, id: &str) -> Result<(), CallError> {
        let docker = self.docker()?;
        let unpause = || within(CHANGE_TIMEOUT, docker.unpause_container(id));
        let (result, _) = thaw_if_stuck(id, unpause()).await;
        // The engine refuses to resume what is thawed already, and would list it as paused for ever.
        if matches!(result, Err(CallError::Refused(_)))
            && is_paused(&self.inspect(id).await?)
            && let Some(freezer) = Freezer::find(id).await
        {
            let _engine_checks_it = freezer.freeze().await;
            let result = unpause().await;
            let _usually_thawed = freezer.thaw();
            return result;
        }
        result
    }
}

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
            Ok(found) if is_paused(&found) => Ok(Activity::Paused),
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

    /// For agents that are not root, and so cannot thaw a container.
    pub(crate) async fn wait_for_starting_commands(&self) {
        let started = async {
            while self.is_starting_command().await == Some(true) {
                sleep(POLL_INTERVAL).await;
            }
        };
        let _may_never_start = timeout(COMMAND_START_TIMEOUT, started).await;
    }

    pub(crate) async fn pause(&self) -> Result<(), String> {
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
