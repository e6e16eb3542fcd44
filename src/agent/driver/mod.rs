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
use serde::{Deserialize, Serialize};
use tokio_util::sync::CancellationToken;

use self::command::RunningCommand;
use self::image_store::ImageStore;
use platformd_core::domain::{
    AgentId, CheckCommand, Exit, InstanceId, PodContainer, TaskId, TaskLaunch, Timestamp, VolumeContent,
};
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

/// Identifies a started task. Saved with the task's record.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TaskHandle {
    pub task: TaskId,
    /// `None` for a process. `Some("")` for a container whose id is not known yet; the driver finds it by task id.
    #[serde(default)]
    pub container: Option<String>,
    /// Process id of the task, if known.
    #[serde(default)]
    pub pid: Option<i32>,
    /// Start time of that process, to detect a reused process id. In clock ticks since boot.
    #[serde(default)]
    pub pid_started: Option<u64>,
    /// Id under which the agent started the task, if it has lost its data and got a new id since.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub previous_agent: Option<AgentId>,
    /// `None` for an app.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pod: Option<PodHandle>,
    /// The digest to which the registry resolved the tag, if the launch asked for that.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub image_digest: Option<String>,
}

/// The started containers of a pod.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PodHandle {
    pub containers: Vec<TaskHandle>,
    /// Time between TERM and KILL for the containers that still run when another container has failed.
    pub kill_grace: Duration,
}

impl TaskHandle {
    /// The handle of a process task of which only the task id is known.
    pub fn new(task: TaskId) -> Self {
        Self {
            task,
            container: None,
            pid: None,
            pid_started: None,
            previous_agent: None,
            pod: None,
            image_digest: None,
        }
    }

    /// The handle of a task that may have been started. Enough for drivers to find it.
    pub fn of_launch(launch: &TaskLaunch) -> Self {
        let containers: Vec<Self> = launch.containers.iter().map(Self::of_container).collect();
        let kill_grace = launch.kill_grace;
        Self {
            container: launch.container.as_ref().map(|_| String::new()),
            pod: (!containers.is_empty()).then_some(PodHandle { containers, kill_grace }),
            ..Self::new(launch.task.clone())
        }
    }

    pub fn of_container(container: &PodContainer) -> Self {
        Self { task: container.task(), ..Self::of_launch(&container.launch) }
    }

    /// Whether the task needs a container runtime.
    pub fn needs_runtime(&self) -> bool {
        let containers = self.pod.iter().flat_map(|pod| &pod.containers);
        self.container.is_some() || containers.into_iter().any(Self::needs_runtime)
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Started {
    pub handle: TaskHandle,
    /// Empty if the task uses the host's network.
    pub ip_addresses: Vec<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ended {
    pub exit: Exit,
    #[serde(default)]
    pub at: Option<Timestamp>,
    #[serde(default)]
    pub message: String,
}

/// How the command of a health check ended.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CheckExit {
    pub code: i32,
    /// The beginning of what it printed in a container.
    pub output: String,
}

#[derive(Debug, thiserror::Error)]
pub enum DriverError {
    /// Retries cannot succeed, for example because the image is missing or the agent does not allow an option. The
    /// message suggests a solution.
    #[error("{0}")]
    Refused(String),
    /// The runtime does not answer. Its tasks may still be running. Callers should retry.
    #[error("{driver_name} does not answer: {reason}")]
    Unavailable {
        driver_name: &'static str,
        reason: String,
        /// True if this call certainly created nothing, for example without a connection. An earlier call may
        /// still have created the task.
        had_no_effect: bool,
    },
    /// The disk or the engine hangs, and this call has started nothing. The task should move to another agent.
    #[error("{0}")]
    Stalled(String),
    /// The task, or its output, does not exist.
    #[error("task does not exist")]
    Missing,
    /// The task did not exit by itself; the runtime ended it. Contains the reason.
    #[error("task has ended: {0}")]
    Interrupted(&'static str),
    /// Any other error. It may be temporary, but a failed start is not retried.
    #[error("{0}")]
    Failed(String),
}

impl DriverError {
    /// Whether the runtime is at fault, rather than the definition of the task.
    pub fn is_runtime_fault(&self) -> bool {
        match self {
            Self::Refused(_) | Self::Missing => false,
            Self::Unavailable { .. } | Self::Stalled(_) | Self::Interrupted(_) | Self::Failed(_) => true,
        }
    }
}
