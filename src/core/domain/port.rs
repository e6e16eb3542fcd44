//! The ports of an app, whichever of Marathon's two lists defines them.

use std::collections::BTreeMap;

use super::{PortProtocol, RunSpec};

/// A view of one port definition or port mapping.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Port<'a> {
    /// Position among all ports of the app: the `n` of `$PORTn` and of labels.
    pub index: usize,
    pub name: Option<&'a str>,
    pub transport: PortProtocol,
    pub labels: &'a BTreeMap<String, String>,
    /// 0 until one is assigned.
    pub service_port: u16,
    /// `None` on the host's network. 0 means the same number as the host port.
    pub container_port: Option<u16>,
    /// `None` if the port of a container is not published.
    pub host_port: Option<HostPort>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HostPort {
    /// Position in the host ports of a task.
    pub index: usize,
    pub demand: PortDemand,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PortDemand {
    Any,
    Exactly(u16),
}

impl Port<'_> {
    /// The number in `$PORT_{number}` and `SERVICE_{number}_NAME`.
    pub fn declared(&self) -> u16 {
        self.container_port.unwrap_or(self.service_port)
    }

    /// The one of a task's `host_ports` that belongs to this port.
    pub fn bound(&self, host_ports: &[u16]) -> Option<u16> {
        host_ports.get(self.host_port?.index).copied()
    }
}

impl RunSpec {
    /// In the order of the definition. A pod has the endpoints of all its containers.
    pub fn ports(&self) -> impl Iterator<Item = Port<'_>> {
        let demand = |port| if port == 0 { PortDemand::Any } else { PortDemand::Exactly(port) };
        let (definitions, mappings) = match (self.is_host_network(), &self.container) {
            (true, _) => (self.port_definitions.as_slice(), [].as_slice()),
            (false, Some(container)) => ([].as_slice(), container.port_mappings.as_slice()),
            (false, None) => ([].as_slice(), [].as_slice()),
        };
        let on_host = definitions.iter().enumerate().map(move |(index, port)| Port {
            index,
            name: port.name.as_deref(),
            transport: port.transport,
            labels: &port.labels,
            service_port: port.port,
            container_port: None,
            host_port: Some(HostPort {
                index,
                demand: demand(if self.require_ports { port.port } else { 0 }),
            }),
        });
        let mut published = 0..;
        let mapped = mappings.iter().enumerate().map(move |(index, port)| Port {
            index,
            name: port.name.as_deref(),
            transport: port.transport,
            labels: &port.labels,
            service_port: port.service_port,
            container_port: Some(port.container_port),
            host_port: port
                .host_port
                .and_then(|number| Some(HostPort { index: published.next()?, demand: demand(number) })),
        });
        on_host.chain(mapped)
    }

    /// One entry per host port of a task.
    pub fn port_demands(&self) -> Vec<PortDemand> {
        match &self.pod {
            Some(pod) => pod.containers.iter().flat_map(|container| container.spec.port_demands()).collect(),
            None => self.ports().filter_map(|port| Some(port.host_port?.demand)).collect(),
        }
    }

    /// In the order of [`RunSpec::ports`].
    pub fn service_ports(&self) -> Vec<u16> {
        self.ports().map(|port| port.service_port).collect()
    }

    /// In the order of [`RunSpec::ports`].
    pub fn service_ports_mut(&mut self) -> Vec<&mut u16> {
        if self.is_host_network() {
            return self.port_definitions.iter_mut().map(|definition| &mut definition.port).collect();
        }
        let mappings = self.container.iter_mut().flat_map(|container| &mut container.port_mappings);
        mappings.map(|mapping| &mut mapping.service_port).collect()
    }
}

/// First and last service port that is assigned automatically, unless `--service-ports` says otherwise.
pub const SERVICE_PORTS: (u16, u16) = (10_000, 20_000);
