//! The ports that the setting `assigned-ports` closes to other machines.

use serde::{Deserialize, Serialize};

use super::routed_port::OWN_PREFIX;
use super::{Port, PortDemand, RunSpec, SERVICE_PORTS};

/// Who has chosen the number of a service port.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum PortOrigin {
    Assigned,
    Definition,
}

impl PortOrigin {
    fn usual(service_port: u16) -> Self {
        let (first, last) = SERVICE_PORTS;
        if (first..=last).contains(&service_port) { Self::Assigned } else { Self::Definition }
    }
}

impl RunSpec {
    /// `None` if this definition does not have the port.
    pub fn port_origin(&self, service_port: u16) -> Option<PortOrigin> {
        let origin =
            || self.port_origins.get(&service_port).copied().unwrap_or(PortOrigin::usual(service_port));
        self.ports().any(|port| port.service_port == service_port).then(origin)
    }

    /// Sets the origin of each service port that has a number.
    pub fn set_port_origins(&mut self, origin: impl Fn(u16) -> PortOrigin) {
        let origins =
            self.service_ports().into_iter().filter(|port| *port != 0).map(|port| (port, origin(port)));
        self.port_origins = origins.filter(|(port, origin)| *origin != PortOrigin::usual(*port)).collect();
    }

    fn is_marked_open(&self, port: &Port<'_>) -> bool {
        self.port_label(OWN_PREFIX, port.index, "PRIVATE").is_some_and(|it| it.eq_ignore_ascii_case("false"))
    }

    /// Those of a task's `host_ports` that the definition neither fixes nor marks as open.
    pub fn guarded_host_ports(&self, host_ports: &[u16]) -> Vec<u16> {
        let demands = self.port_demands();
        let is_assigned = |port: &Port<'_>| {
            port.host_port.is_some_and(|it| demands.get(it.index) == Some(&PortDemand::Any))
        };
        let is_open = |port: &Port<'_>| self.is_marked_open(port) && !self.is_protected_port(port.index);
        let guarded = self.ports().filter(|port| is_assigned(port) && !is_open(port));
        guarded.filter_map(|port| port.bound(host_ports)).collect()
    }

    /// Whether the service port at `index` is an assigned one of an app with a host name, and not marked as open.
    pub fn is_guarded_service_port(&self, index: usize) -> bool {
        self.ports().nth(index).is_some_and(|port| {
            self.port_origin(port.service_port) == Some(PortOrigin::Assigned)
                && !self.is_marked_open(&port)
                && !self.port_hosts().is_empty()
        })
    }
}
