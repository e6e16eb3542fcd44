//! The TCP ports of a machine that are not free for apps.

use std::collections::BTreeMap;
use std::fmt;
use std::net::{IpAddr, SocketAddr};

use serde::{Deserialize, Serialize};

/// Of each list in [`MachinePorts`].
pub const MACHINE_PORTS_MAX: usize = 256;

/// A program that must get its port back when it restarts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum PortOwner {
    Master,
    Agent,
    Sshd,
}

impl fmt::Display for PortOwner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Master => "the master",
            Self::Agent => "the agent",
            Self::Sshd => "sshd",
        })
    }
}

pub type ReservedAddresses = BTreeMap<SocketAddr, PortOwner>;

/// What keeps the proxy of a machine from opening service ports.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct MachinePorts {
    /// The proxy never opens these.
    pub reserved: Vec<(u16, PortOwner)>,
    /// Other programs listen on these. The proxy opens one as soon as it is free.
    pub held: Vec<u16>,
}

impl MachinePorts {
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    pub fn is_within_limits(&self) -> bool {
        self.reserved.len().max(self.held.len()) <= MACHINE_PORTS_MAX
    }
}

/// Whether two listeners on these addresses cannot have the same port.
pub fn is_overlapping(a: IpAddr, b: IpAddr) -> bool {
    let covers = |wide: IpAddr, other: IpAddr| wide.is_unspecified() && (wide.is_ipv6() || other.is_ipv4());
    a == b || covers(a, b) || covers(b, a)
}

/// A port that a project publishes, although platformd usually listens on it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum SharedPort {
    /// The default route: it gets the plain requests to the ingress that no host name matches.
    Http,
    /// It gets the TLS connections to the ingress that name no known host, still encrypted.
    Https,
    /// Loopback is left to the API of a master.
    Api,
}

impl SharedPort {
    pub fn of(service_port: u16, is_private: bool) -> Option<Self> {
        match service_port {
            80 if !is_private => Some(Self::Http),
            443 if !is_private => Some(Self::Https),
            8080 => Some(Self::Api),
            _ => None,
        }
    }
}
