//! Inputs and effects of the agent's core.
//!
//! `event_loop` feeds inputs to the core and carries out the effects that it returns.

use std::time::Duration;

use super::executors::ExecutorCall;
use super::health_evaluation::ProbeResult;
use super::record::TaskRecord;
use super::release_check::Obstacle;
use super::task_network::TaskNetwork;
use crate::driver_types::{DriverError, Ended, Started, TaskHandle};
use platformd_core::domain::image_volume::ImageVolumeStatus;
use platformd_core::domain::{
    Evidence, FailedResponse, InstanceId, LaunchCheck, LaunchReadinessCheck, PortRanges, ReadinessResult,
    StoredVolume, TaskId, TaskLaunch, UnusedImage, VolumeAction,
};
use platformd_core::mesos::executor::Event;
use platformd_core::protocol::{
    CatalogChanges, Fence, FromAgent, FromMaster, ImageReport, Routes, RoutesApplied,
};

#[derive(Debug)]
pub(crate) enum Input {
    /// The agent started. Its task records are already loaded.
    AgentStarted,
    /// A leader has confirmed that this agent was removed. Repeats until the agent joins again.
    AgentRemoved(Fence),
    /// Connected to a master, which expects a registration.
    Connected,
    Disconnected,
    MessageReceived(FromMaster),
    TaskStarted {
        task: TaskId,
        result: Result<Started, DriverError>,
    },
    /// The task was not started because other programs use its host ports.
    PortConflict {
        task: TaskId,
        ports: Vec<PortInUse>,
    },
    TaskEnded {
        task: TaskId,
        result: Result<Ended, DriverError>,
    },
    StopSent {
        task: TaskId,
        result: Result<(), DriverError>,
    },
    TaskReloaded {
        task: TaskId,
        /// [`TaskLaunch::reload_index`] of the configuration.
        index: u64,
        result: Result<(), DriverError>,
    },
    TaskRemoved {
        task: TaskId,
        result: Result<(), DriverError>,
    },
    ExecutorCalled {
        executor: TaskId,
        call: ExecutorCall,
    },
    TasksListed(Result<Vec<TaskHandle>, DriverError>),
    VolumesListed(Vec<StoredVolume>),
    /// A volume was created, released, renamed or deleted.
    VolumesChanged,
    ProbeFinished {
        task: TaskId,
        result: ProbeResult,
    },
    ReadinessChecked {
        task: TaskId,
        result: ReadinessResult,
    },
    /// Whether all TCP ports of the task accept connections.
    PortsChecked {
        task: TaskId,
        is_listening: bool,
    },
    ReleaseChecked {
        task: TaskId,
        /// `None` if it has passed.
        obstacle: Option<Obstacle>,
    },
    /// The task has ended without changing its data. [`Input::TaskEnded`] follows.
    DataUnchanged(TaskId),
    /// [`Effect::WithdrawTask`] has not killed the task.
    TaskKept(TaskId),
    EvidenceCollected {
        task: TaskId,
        evidence: Evidence,
    },
    /// Ports of the agent's ranges that other programs use.
    PortsScanned(PortRanges),
    /// The reason if the container runtime is unavailable.
    RuntimeChecked(Option<String>),
    /// The reason for disk pressure, if any.
    DiskChecked(Option<String>),
    ImagesChecked(ImageReport),
    TimerFired(Timer),
    /// The state of this host's proxy, which this agent reports to the leader.
    ProxyReported(RoutesApplied),
    /// The agent is shutting down and must stop its tasks.
    StopAllTasks,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct PortInUse {
    pub(crate) port: u16,
    /// Name and id of the process that uses the port, if known.
    pub(crate) process: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Timer {
    ResendStatuses,
    ListTasks,
    ReportSlowStart(TaskId),
    RetryStart(TaskId),
    RetryWait(TaskId),
    RetryStop(TaskId),
    RetryReload(TaskId),
    RetryRemove(TaskId),
    /// Stops an executor unless it has subscribed.
    CheckSubscription(TaskId),
    /// The time that an executor has to shut down by itself is over.
    SignalExecutor(TaskId),
    CheckReadiness(TaskId),
    CheckRelease(TaskId),
    EndTrial(TaskId),
}

#[allow(
    clippy::large_enum_variant,
    reason = "created one at a time and moved immediately; never stored in collections"
)]
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Effect {
    SaveFence(Fence),
    SaveRecord(Box<TaskRecord>),
    DeleteRecord(TaskId),
    /// Sends a message to the master, if connected.
    Send(FromAgent),
    /// Disconnects from this master, with a reason. The agent then connects to another one.
    Disconnect(String),
    /// Does nothing if the executor is not connected.
    SendToExecutor {
        executor: TaskId,
        event: Box<Event>,
    },
    StartTask {
        launch: Box<TaskLaunch>,
        /// Whether to fail if other programs use the task's host ports.
        check_ports: bool,
    },
    /// Cancels a start that has not created anything yet, for example while an image is pulled.
    CancelStart(TaskId),
    WaitForTask(TaskHandle),
    StopTask {
        handle: TaskHandle,
        /// Time from TERM to KILL.
        grace: Duration,
    },
    /// Pauses the task, and kills it if it has changed no data.
    WithdrawTask(TaskHandle),
    /// Rewrites the task's files from the key-value store and sends SIGHUP, so that the task reads its configuration
    /// again.
    ReloadTask {
        handle: TaskHandle,
        launch: Box<TaskLaunch>,
    },
    /// Reads the last output of an ended task.
    CollectEvidence {
        handle: TaskHandle,
        responses: Vec<FailedResponse>,
        /// The task may be removed before its output has been read.
        secrets: crate::secret_mask::TaskSecrets,
    },
    /// Removes the files or the container of an ended task.
    RemoveTask(TaskHandle),
    /// Lists tasks and volumes.
    ListTasks,
    ListVolumes,
    ChangeVolumes(Vec<(InstanceId, VolumeAction)>),
    /// Deletes unused images while their disk needs space.
    RemoveImages(Vec<UnusedImage>),
    PullImages(platformd_core::protocol::ImagePull),
    StartHealthChecks {
        task: TaskId,
        /// Each check with its target: the task, or a container of a pod.
        checks: Vec<(TaskHandle, LaunchCheck)>,
        /// `None` if the task has none, or has passed it.
        readiness_check: Option<LaunchReadinessCheck>,
        network: Box<TaskNetwork>,
        /// False if the task was already running when the agent started.
        is_new_task: bool,
    },
    StopHealthChecks(TaskId),
    /// Checks whether a task without health checks accepts connections.
    CheckPorts {
        task: TaskId,
        ports: Vec<u16>,
        network: Box<TaskNetwork>,
        /// Otherwise one open port suffices.
        needs_all: bool,
    },
    CheckRelease {
        /// On the host. One of them must be open, unless there are none.
        ports: Vec<u16>,
        network: Box<TaskNetwork>,
        runs_image_check: bool,
    },
    /// Passes routes on to the proxy, if this host has one.
    UpdateRoutes(Routes),
    /// Empties the routing table and the catalog, also on disk.
    ClearRoutes,
    ExpireImageVolumes {
        epoch: u64,
        statuses: Vec<(String, ImageVolumeStatus)>,
    },
    ApplySettings(platformd_core::protocol::SharedSettings),
    /// Passes changes of the service catalog on to the DNS server.
    UpdateCatalog(CatalogChanges),
    /// Sends the catalog of the DNS server to the leader.
    SendCatalog,
    StartTimer {
        delay: Duration,
        timer: Timer,
    },
    Warn(String),
}
