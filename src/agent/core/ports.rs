//! The host ports of the live tasks.

use std::collections::BTreeSet;

use super::AgentCore;
use platformd_core::domain::PortRanges;

impl AgentCore {
    pub(crate) fn task_ports(&self) -> PortRanges {
        PortRanges::new(self.live_tasks().flat_map(|task| {
            let launch = &task.record.launch;
            let bound = launch.ports.iter().map(|port| (port.host, port.host));
            launch.resources.ports.ranges().iter().copied().chain(bound).collect::<Vec<_>>()
        }))
    }

    pub(crate) fn private_ports(&self) -> BTreeSet<u16> {
        self.live_tasks().flat_map(|task| task.record.launch.private_ports.iter().copied()).collect()
    }
}
