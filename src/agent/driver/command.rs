//! An `exec` command that runs in the container or sandbox of a task.

use std::io;

use futures_util::future::BoxFuture;
use futures_util::stream::BoxStream;
use tokio::io::AsyncWrite;

use super::DriverError;
use platformd_core::protocol::{ExecOutput, TerminalSize};

/// Chunks of output: [`ExecOutput::Stdout`] and [`ExecOutput::Stderr`].
pub type CommandOutput = BoxStream<'static, io::Result<ExecOutput>>;

pub struct RunningCommand {
    /// The command's stdin, if attached. Dropping it closes stdin.
    pub input: Option<Box<dyn AsyncWrite + Send + Unpin>>,
    /// Ends with the command.
    pub output: CommandOutput,
    pub control: Box<dyn CommandControl>,
}

pub trait CommandControl: Send + Sync {
    /// Changes the size of the command's terminal, if it has one.
    fn resize(&self, size: TerminalSize) -> BoxFuture<'_, ()>;

    /// Waits for the exit code. Call this after the output has ended.
    fn wait(&self) -> BoxFuture<'_, Result<i32, DriverError>>;

    /// Kills the command with its child processes, unless it has ended.
    fn kill(&self) -> BoxFuture<'_, ()>;
}
