//! Runs `exec` commands in containers, and sends the reload signal to containers.

use std::io;
use std::time::Duration;

use bollard::container::LogOutput;
use futures_util::future::BoxFuture;
use futures_util::{FutureExt as _, StreamExt as _};
use tokio::time::{Instant, sleep};

use super::DockerDriver;
use super::engine::{CallError, Engine, LogStream};
use crate::driver::command::{CommandControl, CommandOutput, RunningCommand};
use crate::driver::{DriverError, TaskHandle};
use crate::host::task_processes::is_in_container;
use platformd_base::env::process_identity::ProcessIdentity;
use platformd_core::domain::TaskId;
use platformd_core::protocol::{ExecOutput, ExecRequest, TerminalSize};

/// Maximum wait for the exit code, which the engine reports shortly after the output ends.
const EXIT_CODE_TIMEOUT: Duration = Duration::from_secs(10);
/// Longest wait for the engine to start the process of a command that is to be killed.
pub(super) const START_TIMEOUT: Duration = Duration::from_secs(10);
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(20);

impl DockerDriver {
    /// Sends HUP to the main process of a task.
    pub(super) async fn reload_task(&self, handle: &TaskHandle) -> Result<(), DriverError> {
        match self.engine.reload(&self.find(handle).await?.id).await {
            Err(CallError::Conflict(_)) => Err(DriverError::Missing), // It has ended.
            reloaded => reloaded.map_err(|error| error.into_driver_error("cannot signal the container")),
        }
    }
}

/// Kills a command of `task` with its children, since the engine has no API for it. The engine may run in another
/// namespace or machine, so here `pid` may belong to an unrelated process, which is left alone. Returns
/// whether the command was found.
pub(super) fn kill_command(pid: Option<i32>, task: &TaskId) -> bool {
    let process = pid.and_then(ProcessIdentity::find).filter(|process| is_in_container(process.pid, task));
    process.inspect(ProcessIdentity::kill_session).is_some()
}

pub(super) async fn start(
    engine: Engine,
    (task, container): (&TaskId, &str),
    request: &ExecRequest,
) -> Result<RunningCommand, DriverError> {
    let (exec, input, output) = match engine.start_command(container, request).await {
        Err(CallError::Conflict(_)) => return Err(DriverError::Missing),
        result => result.map_err(|error| error.into_driver_error("cannot run a command in the container"))?,
    };
    Ok(RunningCommand {
        input: request.has_input.then(|| Box::new(input) as Box<_>),
        output: command_output(output),
        control: Box::new(Control { engine, exec, task: task.clone() }),
    })
}

pub(super) fn command_output(output: LogStream) -> CommandOutput {
    let output = output.map(|part| match part {
        Ok(LogOutput::StdErr { message }) => Ok(ExecOutput::Stderr(message.to_vec())),
        Ok(part) => Ok(ExecOutput::Stdout(part.into_bytes().to_vec())),
        Err(error) => Err(io::Error::other(error)),
    });
    output.boxed()
}

struct Control {
    engine: Engine,
    exec: String,
    task: TaskId,
}

impl CommandControl for Control {
    fn resize(&self, size: TerminalSize) -> BoxFuture<'_, ()> {
        async move {
            if let Err(error) = self.engine.resize_command(&self.exec, size).await {
                tracing::debug!(?error, "failed to resize the terminal of a command");
            }
        }
        .boxed()
    }

    fn wait(&self) -> BoxFuture<'_, Result<i32, DriverError>> {
        async {
            let until = Instant::now() + EXIT_CODE_TIMEOUT;
            loop {
                match self.engine.inspect_command(&self.exec).await {
                    Ok((Some(code), _)) => return Ok(code),
                    Ok(_) if Instant::now() < until => sleep(POLL_INTERVAL).await,
                    Ok(_) => return Err(DriverError::Failed("the engine reports no exit code".to_owned())),
                    Err(error) => return Err(error.into_driver_error("cannot read the exit code")),
                }
            }
        }
        .boxed()
    }

    /// Waits if the command is still starting.
    fn kill(&self) -> BoxFuture<'_, ()> {
        async {
            let until = Instant::now() + START_TIMEOUT;
            while let Ok((None, pid)) = self.engine.inspect_command(&self.exec).await {
                if kill_command(pid, &self.task) {
                    return;
                }
                if Instant::now() >= until {
                    return tracing::warn!(
                        exec = self.exec,
                        "failed to find the process of a command to kill"
                    );
                }
                sleep(POLL_INTERVAL).await;
            }
        }
        .boxed()
    }
}
