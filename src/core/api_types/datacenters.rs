//! `/v1/datacenters`.

use serde::{Deserialize, Serialize};

pub const DATACENTERS_PATH: &str = "/v1/datacenters";

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct DatacenterList {
    /// The own one first, then the linked ones by name.
    pub datacenters: Vec<DatacenterInfo>,
}

/// A datacenter as the master that answers sees it.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct DatacenterInfo {
    pub name: String,
    pub is_local: bool,
    pub status: DatacenterStatus,
    pub urls: Vec<String>,
    /// Only while it is reachable.
    pub round_trip_millis: Option<f64>,
    pub last_contact_at: Option<String>,
    /// Why it is not reachable.
    pub problem: Option<String>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum DatacenterStatus {
    Reachable,
    /// The first request over the link has not ended yet.
    Connecting,
    Unreachable,
    /// By an admin of this datacenter.
    Disconnected,
    /// Sent by another release.
    #[default]
    #[serde(other)]
    Unknown,
}

impl DatacenterStatus {
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Reachable => "reachable",
            Self::Connecting => "connecting",
            Self::Unreachable => "unreachable",
            Self::Disconnected => "disconnected",
            Self::Unknown => "unknown",
        }
    }
}

/// It has no `Debug`, so that the token cannot be logged.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct LinkRequest {
    pub urls: Vec<String>,
    #[serde(default)]
    pub token: Option<String>,
    /// PEM. `None` means those of the masters' systems.
    #[serde(default)]
    pub certificates: Option<String>,
}

/// The response to the removal of a link.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct RemovedLink {
    pub name: String,
}
