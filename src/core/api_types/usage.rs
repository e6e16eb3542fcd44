//! `GET /v1/usage`

use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Usage {
    pub agents: Vec<UsageRow>,
    pub apps: Vec<UsageRow>,
    /// Only for one app.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub instances: Option<Vec<UsageRow>>,
    pub unavailable: Vec<UnavailableAgent>,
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
