//! What drivers return about tasks. The core decides on these values without depending on a driver.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::secret_mask::TaskSecrets;
use platformd_core::domain::{AgentId, Exit, PodContainer, TaskId, TaskLaunch, Timestamp};

/// The container that holds the network of a pod, and its image. No container of a definition can have this name.
pub(crate) const NETWORK_CONTAINER: &str = "_network";
#[cfg_attr(feature = "sim", allow(dead_code, reason = "the simulator has no drivers"))]
pub(crate) const NETWORK_IMAGE: &str = "platformd.invalid/pod-network:1";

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
    /// Set for the removal, so that the output that is kept can be masked.
    #[serde(skip)]
    pub secrets: Option<TaskSecrets>,
}

/// The started containers of a pod.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PodHandle {
    pub containers: Vec<TaskHandle>,
    /// Time between TERM and KILL for the containers that still run when another container has failed.
    pub kill_grace: Duration,
    /// See [`TaskLaunch::shared_network`]. An earlier release has left the network to the first container.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub network: Option<Box<TaskHandle>>,
    /// The position of the first container that is no init step.
    #[serde(default)]
    pub main: usize,
}

impl PodHandle {
    pub(crate) fn new(containers: Vec<TaskHandle>, network: Option<TaskHandle>, pod: &TaskLaunch) -> Self {
        let main = pod.containers.iter().position(|container| !container.is_init).unwrap_or(0);
        Self { containers, kill_grace: pod.kill_grace, network: network.map(Box::new), main }
    }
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
            secrets: None,
        }
    }

    #[must_use]
    pub(crate) fn with_secrets(mut self, secrets: Option<&TaskSecrets>) -> Self {
        for container in
            self.pod.iter_mut().flat_map(|pod| pod.containers.iter_mut().chain(pod.network.as_deref_mut()))
        {
            container.secrets = secrets.cloned();
        }
        Self { secrets: secrets.cloned(), ..self }
    }

    /// The handle of a task that may have been started. Enough for drivers to find it.
    pub fn of_launch(launch: &TaskLaunch) -> Self {
        let containers: Vec<Self> = launch.containers.iter().map(Self::of_container).collect();
        let network = launch.shared_network().map(|_| Self {
            container: Some(String::new()),
            ..Self::new(launch.task.of_container(NETWORK_CONTAINER))
        });
        Self {
            container: launch.container.as_ref().map(|_| String::new()),
            pod: (!containers.is_empty()).then(|| PodHandle::new(containers, network, launch)),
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

impl DriverError {
    /// The message, if it may quote the task's command.
    pub(crate) fn message_mut(&mut self) -> Option<&mut String> {
        if let Self::Refused(text) | Self::Failed(text) = self { Some(text) } else { None }
    }
}
