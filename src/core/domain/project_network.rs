//! The addresses of apps in the network of their project, and whether an agent can provide that network.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;

use ipnet::Ipv4Net;
use serde::{Deserialize, Serialize};

use super::{AppId, InstanceId, PortProtocol, RunSpec, fingerprint};

/// A part of the reserved range 240.0.0.0/4, which no network uses.
pub const PROJECT_ADDRESSES: Ipv4Net = Ipv4Net::new_assert(Ipv4Addr::new(244, 0, 0, 0), 6);

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ProjectSupport {
    /// Where other proxies reach the containers of projects on this host. `None` if all agents share one proxy.
    pub peer_port: Option<u16>,
    /// Why the agent cannot run containers on the network of a project.
    pub problem: Option<String>,
}

impl ProjectSupport {
    pub fn is_default(&self) -> bool {
        *self == Self::default()
    }
}

impl AppId {
    /// The address at which the containers of its project reach the app. Clients keep it, so it must never change.
    pub fn project_address(&self) -> Ipv4Addr {
        hashed_address(self.as_str(), PROJECT_ADDRESSES)
    }
}

impl InstanceId {
    /// The address at which the containers of its project on other hosts reach the instance.
    pub fn project_address(&self) -> Ipv4Addr {
        hashed_address(self.as_str(), PROJECT_ADDRESSES)
    }
}

pub(super) fn hashed_address(id: &str, range: Ipv4Net) -> Ipv4Addr {
    let [a, b, c, d, e, f, g, h] = fingerprint(id).to_be_bytes();
    range.network() | (Ipv4Addr::new(a ^ e, b ^ f, c ^ g, d ^ h) & range.hostmask())
}

impl RunSpec {
    /// Has the UDP ports in `expose` of a Compose file, separated by commas.
    pub const UDP_PORTS_LABEL: &str = "compose.udp-ports";

    /// The ports of the container that the app declares for UDP.
    pub fn udp_ports(&self) -> BTreeSet<u16> {
        let mapped =
            self.ports().filter(|it| it.transport != PortProtocol::Tcp).filter_map(|it| it.container_port);
        let exposed = self.labels.get(Self::UDP_PORTS_LABEL).into_iter().flat_map(|ports| ports.split(','));
        mapped.chain(exposed.filter_map(|port| port.parse().ok())).filter(|port| *port != 0).collect()
    }

    /// Whether the app is placed with the rest of its project if possible.
    pub fn prefers_project_host(&self) -> bool {
        self.is_on_project_network()
            && self.instances == 1
            && !self.is_resident()
            && !self.is_on_every_agent()
            && self.placement.as_ref().is_none_or(|it| !it.has_any() && it.strategy.is_none())
    }
}
