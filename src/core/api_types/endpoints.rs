//! `GET /v1/endpoints`

use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct EndpointList {
    pub index: u64,
    pub has_proxies: bool,
    /// Where service ports answer, if not on `localhost`: in the further datacenters of `dev`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub proxy_host: Option<String>,
    pub services: Vec<Service>,
    pub conflicts: Vec<PortConflict>,
    /// TCP ports that platformd or sshd needs on a machine with a proxy.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub reserved_ports: Vec<u16>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Service {
    pub service_port: u16,
    pub app: String,
    pub mode: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub port_name: Option<String>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_private: bool,
    /// `tcp` and `udp`, for a public port of a project, or one whose number a definition has chosen.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub published: Vec<String>,
    pub endpoints: Vec<Endpoint>,
    /// `None` where it is unknown: only the leader has the proxies' reports.
    pub not_listening: Option<Vec<ClosedPort>>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Endpoint {
    pub task: String,
    pub host: String,
    pub port: u16,
    pub weight: u32,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct ClosedPort {
    pub agent: String,
    pub hostname: String,
    pub reason: String,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct PortConflict {
    pub service_port: u16,
    pub app: String,
    pub used_by: String,
}
