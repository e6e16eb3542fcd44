//! Which port a check of a task goes to.

use super::record::TaskRecord;
use crate::driver_types::TaskHandle;
use platformd_core::domain::{LaunchCheck, LaunchReadinessCheck, PortBinding, TaskLaunch};

/// The ports of a running task.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct TaskNetwork {
    pub(crate) handle: TaskHandle,
    pub(crate) ports: Vec<PortBinding>,
    /// False if the task uses the network of the host.
    pub(crate) is_isolated: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CheckPort {
    /// A port of the host that is reserved for the task.
    Reserved(u16),
    /// Any other port of the host.
    Unreserved(u16),
    Published(PortBinding),
    /// A port of a container that has no host port.
    Unpublished(u16),
}

impl TaskNetwork {
    pub(crate) fn of(record: &TaskRecord) -> Box<Self> {
        let launch = &record.launch;
        let is_isolated = |launch: &TaskLaunch| launch.container.as_ref().is_some_and(|it| !it.host_network);
        Box::new(Self {
            handle: record.handle_or_id_only(),
            ports: launch.ports.clone(),
            is_isolated: is_isolated(launch) || launch.containers.iter().any(|it| is_isolated(&it.launch)),
        })
    }

    pub(crate) fn host_port(&self, port: u16) -> CheckPort {
        match (self.ports.iter().find(|binding| binding.host == port), self.is_isolated) {
            (Some(binding), true) => CheckPort::Published(*binding),
            (None, true) => CheckPort::Unpublished(port),
            (Some(_), false) => CheckPort::Reserved(port),
            (None, false) => CheckPort::Unreserved(port),
        }
    }

    pub(crate) fn readiness_check_port(&self, launch: &LaunchReadinessCheck) -> CheckPort {
        launch.container_port.map_or_else(|| self.host_port(launch.host_port), CheckPort::Unpublished)
    }

    /// `None` for a check without a port.
    pub(crate) fn health_check_port(&self, launch: &LaunchCheck) -> Option<CheckPort> {
        let Some(port) = launch.check.port.filter(|_| self.is_isolated) else {
            return launch.host_port.map(|port| self.host_port(port));
        };
        if launch.host_port.is_none() {
            return Some(CheckPort::Unpublished(port));
        }
        // The stored launch of a task from an earlier release may have `port` as the host port, whatever it is.
        let binding = PortBinding::find(&self.ports, port, launch.check.protocol.is_mesos());
        Some(binding.map_or(CheckPort::Unpublished(port), CheckPort::Published))
    }
}
