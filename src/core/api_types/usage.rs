//! `GET /v1/usage`

use serde::{Deserialize, Serialize};

use crate::domain::machine_usage::Capacity;
use crate::domain::{AgentId, AppId, InstanceId};

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Usage {
    pub agents: Vec<UsageRow>,
    pub apps: Vec<UsageRow>,
    /// Only for one app.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub instances: Option<Vec<UsageRow>>,
    pub unavailable: Vec<UnavailableAgent>,
    /// Not for one app.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub machines: Vec<MachineInfo>,
}

/// `GET /v1/usage/machines`
#[derive(Debug, Serialize)]
pub struct MachineList {
    pub machines: Vec<MachineInfo>,
}

/// What all programs of a machine use, not only tasks.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct MachineInfo {
    /// The host name of its agent, or else the address of its master.
    pub name: String,
    pub agents: Vec<AgentId>,
    pub memory_bytes: Capacity,
    pub disks: Vec<DiskInfo>,
    pub volumes: Vec<VolumeSize>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct DiskInfo {
    /// A directory on it.
    pub path: String,
    pub bytes: Capacity,
    pub inodes: Capacity,
    pub is_filling: bool,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct VolumeSize {
    pub id: InstanceId,
    pub app: AppId,
    pub bytes: u64,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct UsageRow {
    pub name: String,
    /// Only for instances.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub host: Option<String>,
    pub tasks: usize,
    pub used: CpusAndMemory,
    /// The resources of an agent, or what the measured tasks of an app request.
    pub totals: CpusAndMemory,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub traffic: Option<Traffic>,
    /// Only for services of Compose files and their instances, whose `totals` are usually placeholders.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub limits: Option<UsageLimits>,
}

/// Of the measured tasks together. `None` means no limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct UsageLimits {
    pub cpus: Option<f64>,
    /// In MiB.
    pub mem: Option<f64>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct CpusAndMemory {
    pub cpus: f64,
    /// In MiB.
    pub mem: f64,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Traffic {
    pub requests_per_second: f64,
    pub errors_per_second: f64,
    pub abandoned_per_second: f64,
    pub connections_per_second: f64,
    pub p50_millis: Option<f64>,
    pub p99_millis: Option<f64>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct UnavailableAgent {
    pub name: String,
    pub reason: String,
}
