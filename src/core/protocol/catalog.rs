//! The service catalog: where clients find the instances of each app.
//!
//! The leader sends [`CatalogChanges`] to agents that answer DNS queries. They keep answering from their copy while no
//! master is running.

use std::net::IpAddr;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::{DatacenterChanges, Fence};
use crate::domain::{AgentId, AppId, NamedPort, TaskId};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CatalogChanges {
    /// `index` is the state index from which the catalog was computed.
    pub fence: Fence,
    /// Whether this replaces the whole catalog.
    pub full: bool,
    pub apps: Vec<Arc<AppEndpoints>>,
    #[serde(default)]
    pub removed_apps: Vec<AppId>,
    pub nodes: Vec<Node>,
    #[serde(default)]
    pub removed_nodes: Vec<AgentId>,
    /// All masters, the leader first. `None` if they did not change.
    #[serde(default)]
    pub masters: Option<Vec<MasterAddress>>,
    /// `None` if they did not change. In a full catalog, `None` means `dc1` without links.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub datacenters: Option<Box<DatacenterChanges>>,
}

impl CatalogChanges {
    pub fn new(fence: Fence, full: bool) -> Self {
        Self {
            fence,
            full,
            apps: Vec::new(),
            removed_apps: Vec::new(),
            nodes: Vec::new(),
            removed_nodes: Vec::new(),
            masters: None,
            datacenters: None,
        }
    }

    pub fn is_empty(&self) -> bool {
        *self == Self::new(self.fence.clone(), false)
    }
}

/// The running instances of an app.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AppEndpoints {
    pub app: AppId,
    /// Instances, grouped by the names and services of their ports.
    pub groups: Vec<EndpointGroup>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EndpointGroup {
    /// In the order of the app definition.
    pub ports: Vec<NamedPort>,
    /// Instances that receive requests.
    pub instances: Vec<InstanceEndpoint>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct InstanceEndpoint {
    pub task: TaskId,
    pub agent: AgentId,
    /// Address at which other machines reach the instance: its own, or else that of its agent.
    pub address: Option<IpAddr>,
    /// One per [`EndpointGroup::ports`]; 0 if clients cannot connect to the port.
    pub ports: Vec<u16>,
    #[serde(skip)]
    pub status: EndpointStatus,
}

/// Whether an instance receives requests, and if not, why.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum EndpointStatus {
    /// Receives requests.
    #[default]
    Passing,
    /// Ready, but receives no requests because of an upgrade.
    NoTraffic,
    /// Was ready when its agent became unreachable. DNS lists it only if no instance of the app is passing.
    Unreachable,
    /// Not ready, or stopping.
    Critical,
}

impl EndpointStatus {
    pub fn is_passing(self) -> bool {
        self == Self::Passing
    }

    /// The state of the instance's check in Consul's API. Never `warning`, since load balancers such as Traefik send
    /// requests to instances in that state.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Passing => "passing",
            Self::NoTraffic | Self::Unreachable | Self::Critical => "critical",
        }
    }
}

/// A machine with an agent.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Node {
    pub agent: AgentId,
    /// Host name of the agent.
    pub name: String,
    #[serde(default)]
    pub address: Option<IpAddr>,
    #[serde(default = "yes")]
    pub is_reachable: bool,
}

fn yes() -> bool {
    true
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MasterAddress {
    pub node: u64,
    /// Host name or IP address at which other masters and agents reach this master.
    pub host: String,
    /// Cluster port, to which other masters and agents connect.
    pub port: u16,
    /// Port of the API.
    pub http_port: u16,
    /// Whether it answers the master that has computed the catalog.
    #[serde(default = "yes")]
    pub is_reachable: bool,
}
