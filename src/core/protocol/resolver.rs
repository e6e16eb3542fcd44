//! Messages to the resolver for containers, which runs in the process of the traffic proxy.
//!
//! They use a socket of their own, which a proxy without a resolver does not have. Each request gets one response.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::CatalogChanges;
use crate::domain::TaskId;

/// The only port that `resolv.conf` can refer to.
pub const RESOLVER_PORT: u16 = 53;

/// Path of the resolver's socket, given the one for routing tables.
pub fn resolver_socket(proxy_socket: &Path) -> PathBuf {
    proxy_socket.with_extension("dns")
}

/// A bridge network of containers on this host, or its loopback network for containers that share it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ContainerNetwork {
    /// The host's address in the network.
    pub gateway: Ipv4Addr,
    pub prefix_length: u8,
}

impl ContainerNetwork {
    pub fn is_loopback(&self) -> bool {
        self.gateway.is_loopback()
    }

    pub fn contains(&self, address: IpAddr) -> bool {
        let IpAddr::V4(address) = address.to_canonical() else { return false };
        (address.to_bits() ^ self.gateway.to_bits()).leading_zeros() >= u32::from(self.prefix_length)
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[expect(clippy::large_enum_variant, reason = "one request exists at a time")]
pub enum ResolverRequest {
    /// From the agent.
    Apply(ResolverState),
    /// From the proxy that is about to take over.
    Export,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[expect(clippy::large_enum_variant, reason = "one response exists at a time")]
pub enum ResolverResponse {
    /// Contains the networks that are not served.
    Applied(BTreeMap<ContainerNetwork, ResolverFailure>),
    Exported(ResolverState),
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ResolverState {
    /// All networks whose containers get answers and reach the service ports.
    pub networks: BTreeSet<ContainerNetwork>,
    /// `None` keeps the catalog that the resolver has.
    pub catalog: Option<CatalogChanges>,
    /// How long clients may cache answers from the catalog.
    pub ttl: Duration,
    /// Those of `networks` that belong to projects, by the id of the project.
    #[serde(default)]
    pub projects: BTreeMap<String, ContainerNetwork>,
    /// The addresses of this host's containers in those networks. `None` keeps the ones that the proxy has.
    #[serde(default)]
    pub project_tasks: Option<BTreeMap<TaskId, Ipv4Addr>>,
    /// Where the proxy listens for other proxies while it has `projects`.
    #[serde(default)]
    pub peer_address: Option<SocketAddr>,
}

/// Why the containers of a network cannot use the resolver.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum ResolverFailure {
    NotPermitted,
    PortInUse,
    /// The gateway is not an address of this host, for example with rootless Docker, or because the network was removed.
    NoSuchAddress,
    /// The bridge is connected to a network with other machines.
    NotPrivate,
    /// The resolver listens, but packets of containers do not arrive.
    Blocked,
    Other(String),
}
