//! Runs single tasks: as Docker containers or as plain processes.
//!
//! A [`TaskDriver`] does not depend on masters or task states. It derives the names of containers and directories from
//! the task id, so that a repeated start finds the existing task. `tests/it/drivers/suite.rs` tests all drivers.

#[cfg(not(feature = "sim"))]
pub mod artifacts;
#[cfg(not(feature = "sim"))]
pub mod cgroup;
pub mod combined;
pub mod command;
#[cfg(not(feature = "sim"))]
pub mod docker;
#[cfg(not(feature = "sim"))]
mod download;
#[cfg(any(test, feature = "testkit", feature = "sim"))]
pub mod fake;
#[cfg(not(feature = "sim"))]
mod gzip;
pub mod image_store;
#[cfg(not(feature = "sim"))]
pub(crate) mod kept_output;
#[cfg(not(feature = "sim"))]
mod kill_deadlines;
pub mod limits;
#[cfg(not(feature = "sim"))]
mod output_lines;
#[cfg(not(feature = "sim"))]
pub mod pause;
#[cfg(not(feature = "sim"))]
pub mod pod;
#[cfg(not(feature = "sim"))]
mod pod_output;
#[cfg(not(feature = "sim"))]
pub mod process;
#[cfg(not(feature = "sim"))]
mod process_command;
#[cfg(not(feature = "sim"))]
mod process_output;
#[cfg(not(feature = "sim"))]
mod process_usage;
#[cfg(not(feature = "sim"))]
mod rotation;
#[cfg(not(feature = "sim"))]
mod secret_archive;
#[cfg(not(feature = "sim"))]
mod secrets;
#[cfg(not(feature = "sim"))]
mod tar_format;
#[cfg(not(feature = "sim"))]
pub(crate) mod task_dir;
#[cfg(not(feature = "sim"))]
pub mod task_inputs;
#[cfg(not(feature = "sim"))]
pub mod volume_archive;
#[cfg(not(feature = "sim"))]
mod volume_attributes;
#[cfg(not(feature = "sim"))]
pub mod volumes;

use std::io;
use std::net::IpAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use futures_util::stream::BoxStream;
use tokio_util::sync::CancellationToken;

use self::command::RunningCommand;
use self::image_store::ImageStore;
pub use crate::driver_types::{DriverError, Ended, PodHandle, Started, TaskHandle};
use platformd_core::domain::{CheckCommand, InstanceId, TaskLaunch, Timestamp, VolumeContent};
use platformd_core::protocol::ExecRequest;

/// Disk space for the output of all ended tasks, unless `--log-budget` overrides it.
pub const KEPT_OUTPUT_BYTES: u64 = 256 << 20;

/// In the data directory: the output of ended tasks.
pub const KEPT_OUTPUT_DIR: &str = "output";

/// Stands in for output that a limit has removed.
pub(crate) fn deletion_note(before: Timestamp) -> String {
    format!("[output from before {before} was deleted]\n")
}

/// Subdirectory of a task's directory that belongs to the task's user. The task can write only there.
pub(crate) const SANDBOX: &str = "sandbox";

pub trait TaskDriver: Send + Sync + 'static {
    /// Name in logs and metrics, such as `docker` or `process`.
    fn name(&self) -> &'static str;

    /// Fails while the container runtime does not answer. Drivers without a container runtime are always available.
    fn check_available(&self) -> BoxFuture<'_, Result<(), DriverError>> {
        std::future::ready(Ok(())).boxed()
    }

    /// Where the container runtime listens.
    fn engine_socket(&self) -> Option<&str> {
        None
    }

    /// `None` without a container runtime.
    fn images(&self) -> Option<Arc<dyn ImageStore>> {
        None
    }

    /// Gets the image of a task without starting it. Returns the digest if it has resolved a tag.
    fn pull<'a>(
        &'a self,
        _launch: &'a TaskLaunch,
        _cancellation: &'a CancellationToken,
    ) -> BoxFuture<'a, Result<Option<String>, DriverError>> {
        std::future::ready(Ok(None)).boxed()
    }

    /// Starts the task, unless an earlier call has already started it. Once `cancellation` is cancelled, may return
    /// [`DriverError::Unavailable`], whose `had_no_effect` is true if nothing was created.
    fn start<'a>(
        &'a self,
        launch: &'a TaskLaunch,
        cancellation: CancellationToken,
    ) -> BoxFuture<'a, Result<Started, DriverError>>;

    /// Waits until the task has ended. Also works for tasks that an earlier run of the agent started.
    fn wait<'a>(&'a self, handle: &'a TaskHandle) -> BoxFuture<'a, Result<Ended, DriverError>>;

    /// Sends TERM to the task, and KILL after `grace`. Returns before the task ends. Succeeds if it has already ended.
    fn stop<'a>(&'a self, handle: &'a TaskHandle, grace: Duration) -> BoxFuture<'a, Result<(), DriverError>>;

    /// Whether the task has certainly created, changed and deleted no file of its data. Only for a launch with a trial.
    fn has_unchanged_data<'a>(&'a self, _handle: &'a TaskHandle) -> BoxFuture<'a, bool> {
        std::future::ready(false).boxed()
    }

    /// Pauses the task, and kills it if it [has unchanged data](Self::has_unchanged_data). Otherwise it runs on. Returns
    /// whether it was killed.
    fn withdraw<'a>(&'a self, _handle: &'a TaskHandle) -> BoxFuture<'a, bool> {
        std::future::ready(false).boxed()
    }

    /// Rewrites the task's files that come from the key-value store with the values in `launch`, and sends HUP to its
    /// main process.
    fn reload<'a>(
        &'a self,
        _handle: &'a TaskHandle,
        _launch: &'a TaskLaunch,
    ) -> BoxFuture<'a, Result<(), DriverError>> {
        std::future::ready(Err(DriverError::Missing)).boxed()
    }

    /// Runs the command of a health check in the environment of the task.
    fn run_check<'a>(
        &'a self,
        handle: &'a TaskHandle,
        command: CheckCommand<'a>,
        timeout: Duration,
    ) -> BoxFuture<'a, Result<CheckExit, DriverError>>;

    /// Addresses of the task's own network to which the agent can connect. Empty if the task uses the host's network, or
    /// if only its published ports can be reached.
    fn addresses<'a>(&'a self, _handle: &'a TaskHandle) -> BoxFuture<'a, Result<Vec<IpAddr>, DriverError>> {
        std::future::ready(Ok(Vec::new())).boxed()
    }

    /// Returns what the task has written to stdout and stderr.
    fn output<'a>(
        &'a self,
        _handle: &'a TaskHandle,
        _range: OutputRange,
    ) -> BoxFuture<'a, Result<OutputStream, DriverError>> {
        std::future::ready(Err(DriverError::Missing)).boxed()
    }

    /// The time from which [`Self::output`] is complete, if earlier output is known to be deleted.
    fn output_kept_since<'a>(&'a self, _handle: &'a TaskHandle) -> BoxFuture<'a, Option<Timestamp>> {
        std::future::ready(None).boxed()
    }

    /// Measures the resource usage of a running task. `None` if that is not possible.
    fn usage<'a>(&'a self, _handle: &'a TaskHandle) -> BoxFuture<'a, Option<Usage>> {
        std::future::ready(None).boxed()
    }

    /// Starts a client's `exec` command in the container or the sandbox of the running task.
    fn run_command<'a>(
        &'a self,
        _handle: &'a TaskHandle,
        _request: &'a ExecRequest,
    ) -> BoxFuture<'a, Result<RunningCommand, DriverError>> {
        std::future::ready(Err(DriverError::Missing)).boxed()
    }

    /// Removes the files or the container of an ended task.
    fn remove<'a>(&'a self, handle: &'a TaskHandle) -> BoxFuture<'a, Result<(), DriverError>>;

    /// Deletes what users of containers have created below `dir`, so that an agent that is not root can delete the rest.
    fn delete_container_files<'a>(&'a self, _dir: &'a Path) -> BoxFuture<'a, Result<(), DriverError>> {
        std::future::ready(Ok(())).boxed()
    }

    /// Lists all tasks of this agent, running or ended, whether or not the agent has a record of them. Includes
    /// tasks that this agent started under an earlier id, before it lost its data.
    fn list(&self) -> BoxFuture<'_, Result<Vec<TaskHandle>, DriverError>>;

    /// The parent of all persistent volumes, if they are on a disk.
    fn volumes_dir(&self) -> Option<&Path> {
        None
    }

    /// Instances that have persistent volumes here, whether or not they still exist.
    fn list_volumes(&self) -> BoxFuture<'_, Vec<InstanceId>> {
        std::future::ready(Vec::new()).boxed()
    }

    /// Reads the metadata of all files in the persistent volumes of an instance.
    fn measure_volumes<'a>(&'a self, _instance: &'a InstanceId) -> BoxFuture<'a, VolumeContent> {
        std::future::ready(VolumeContent::default()).boxed()
    }

    /// Gives the persistent volumes of an instance to another one, which has none.
    fn rename_volumes<'a>(
        &'a self,
        _from: &'a InstanceId,
        _to: &'a InstanceId,
    ) -> BoxFuture<'a, Result<(), DriverError>> {
        std::future::ready(Err(DriverError::Missing)).boxed()
    }

    /// Deletes the persistent volumes of an instance.
    fn remove_volumes<'a>(&'a self, _instance: &'a InstanceId) -> BoxFuture<'a, Result<(), DriverError>> {
        std::future::ready(Ok(())).boxed()
    }
}

/// Resource usage of a task.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Usage {
    /// Since the start of the task.
    pub cpu_time: Duration,
    /// Time for which its CPU limit has kept it from running.
    pub throttled: Duration,
    pub memory_bytes: u64,
}

/// Selects a part of a task's output. By default, all that is still stored.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct OutputRange {
    /// Continue with new output until the task ends.
    pub follow: bool,
    /// Start this many lines before the end.
    pub tail: Option<u32>,
    pub since: Option<Timestamp>,
}

/// Lines in the order in which they were written, in groups of any size.
pub type OutputStream = BoxStream<'static, io::Result<Vec<OutputLine>>>;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OutputLine {
    /// When it was written, if known.
    pub at: Option<Timestamp>,
    pub is_stderr: bool,
    /// Ends with a line break, unless it is the last line or was cut at the limit of 128 KiB.
    pub text: Bytes,
}

/// How the command of a health check ended.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CheckExit {
    pub code: i32,
    /// The beginning of what it printed in a container.
    pub output: String,
}
