//! Runs commands in tasks for users of `platformd exec`. Masters forward the requests; agents accept them from nobody else.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures_util::{FutureExt as _, StreamExt as _};
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use tokio::io::AsyncWriteExt as _;
use tokio::sync::Semaphore;
use tokio::time::timeout;

use crate::driver::command::{CommandControl, RunningCommand};
use crate::driver::{DriverError, TaskDriver};
use crate::view::AgentView;
use platformd_base::transport::{Connection, ConnectionReceiver, ConnectionSender, Security};
use platformd_core::protocol::{ExecInput, ExecOutput, ExecRequest};

/// Concurrent commands.
const COMMANDS_MAX: usize = 64;
/// Longest wait for the request after the connection was upgraded.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// A client that has sent nothing for this long counts as disconnected. Clients send [`ExecInput::KeepAlive`] more
/// often.
const CLIENT_TIMEOUT: Duration = Duration::from_secs(90);
/// Longest wait for the client to close the connection after the end of the command.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);

static COMMANDS: Semaphore = Semaphore::const_new(COMMANDS_MAX);

#[derive(Clone)]
pub(crate) struct CommandRunner {
    pub(crate) view: Arc<AgentView>,
    pub(crate) driver: Arc<dyn TaskDriver>,
    pub(crate) security: Security,
}

impl CommandRunner {
    /// Serves one command over an upgraded HTTP connection.
    pub(crate) async fn serve(self, upgrade: OnUpgrade) {
        if let Err(error) = self.try_serve(upgrade).await {
            tracing::warn!(%error, "failed to handle exec request");
        }
    }

    async fn try_serve(&self, upgrade: OnUpgrade) -> io::Result<()> {
        let stream = upgrade.await.map_err(io::Error::other)?;
        let mut connection = self.security.authenticate_master(TokioIo::new(stream)).await?;
        let request = timeout(REQUEST_TIMEOUT, connection.receive::<ExecRequest>()).await??;
        let Some(request) = request else { return Ok(()) };
        let Ok(_permit) = COMMANDS.try_acquire() else {
            let reason = format!("this agent already runs {COMMANDS_MAX} commands of clients");
            return connection.send(&ExecOutput::Failed(reason)).await;
        };
        match self.start(&request).await {
            Ok(command) => relay(connection, command).await,
            Err(reason) => connection.send(&ExecOutput::Failed(reason)).await?,
        }
        Ok(())
    }

    async fn start(&self, request: &ExecRequest) -> Result<RunningCommand, String> {
        let task = &request.task;
        let found =
            self.view.task_or_executor(task).and_then(|record| Some((record.handle.clone()?, record)));
        let (handle, record) = found.ok_or_else(|| format!("task {task} does not run on this agent"))?;
        if let Some(port) = request.port {
            tracing::info!(%task, port, "connecting a client to a port of a task");
            return super::port_forward::connect(&*self.driver, &record, port).await;
        }
        if request.command.is_empty() && !record.launch.container.is_some_and(|it| it.has_console) {
            return Err("the command is empty".to_owned());
        }
        tracing::info!(%task, command = ?request.command, "running a command of a client in a task");
        self.driver.run_command(&handle, request).await.map_err(|error| match error {
            DriverError::Missing => format!("task {task} has ended"),
            error => error.to_string(),
        })
    }
}

/// Copies input and output until the command ends or the client disconnects.
async fn relay(connection: Connection, command: RunningCommand) {
    let (sender, receiver) = connection.split();
    let RunningCommand { input, output, control } = command;
    let sending = send_output(sender, output, &*control).fuse();
    let receiving = receive_input(receiver, input, &*control).fuse();
    futures_util::pin_mut!(sending, receiving);
    futures_util::select_biased! {
        result = sending => match result {
            // Closing the connection before the client does could discard output that it has not read yet.
            Ok(()) => drop(timeout(CLOSE_TIMEOUT, receiving).await),
            Err(error) => tracing::debug!(%error, "client of a command lost"),
        },
        () = receiving => {}
    }
    control.kill().await;
}

async fn send_output(
    mut sender: ConnectionSender,
    mut output: crate::driver::command::CommandOutput,
    control: &dyn CommandControl,
) -> io::Result<()> {
    while let Some(part) = output.next().await.transpose()? {
        sender.send(&part).await?;
    }
    let end = match control.wait().await {
        Ok(code) => ExecOutput::Exited(code),
        Err(error) => ExecOutput::Failed(error.to_string()),
    };
    sender.send(&end).await?;
    sender.close().await
}

/// Returns when the client disconnects or times out.
async fn receive_input(
    mut receiver: ConnectionReceiver,
    mut input: Option<Box<dyn tokio::io::AsyncWrite + Send + Unpin>>,
    control: &dyn CommandControl,
) {
    while let Ok(Ok(Some(message))) = timeout(CLIENT_TIMEOUT, receiver.receive::<ExecInput>()).await {
        match message {
            ExecInput::Data(data) => {
                // The command may have closed its stdin and still be running.
                if let Some(open) = &mut input
                    && open.write_all(&data).await.is_err()
                {
                    input = None;
                }
            }
            ExecInput::End => {
                if let Some(mut ended) = input.take() {
                    let _may_be_closed = ended.shutdown().await;
                }
            }
            ExecInput::Resize(size) => control.resize(size).await,
            ExecInput::KeepAlive => {}
        }
    }
}
