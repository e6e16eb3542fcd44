//! The addresses of apps in the network of their project, and whether an agent can provide that network.

use std::net::Ipv4Addr;

use ipnet::Ipv4Net;
use serde::{Deserialize, Serialize};

use super::{AppId, fingerprint};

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
        let [a, b, c, d, e, f, g, h] = fingerprint(self.as_str()).to_be_bytes();
        PROJECT_ADDRESSES.network()
            | (Ipv4Addr::new(a ^ e, b ^ f, c ^ g, d ^ h) & PROJECT_ADDRESSES.hostmask())
    }
}
