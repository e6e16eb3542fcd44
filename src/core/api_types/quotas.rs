//! `/v1/quotas`. Memory and disk space are in MiB.

use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct QuotaList {
    pub index: u64,
    /// Of all reachable agents.
    pub capacity: Amounts,
    pub quotas: Vec<RoleQuota>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct RoleQuota {
    pub role: String,
    pub limits: Limits,
    pub weight: f64,
    /// The highest priority that a deployer may give.
    pub max_priority: i32,
    /// Includes nested roles.
    pub used: Amounts,
    /// The largest used part of the cluster's CPUs, memory and disk space, divided by `weight`.
    pub share: f64,
}

/// Replaces a quota.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
pub struct QuotaRequest {
    /// By `cpus`, `mem`, `disk` or `gpus`.
    pub limits: Limits,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub weight: Option<f64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_priority: Option<i32>,
}

/// By resource. One that is missing has no limit.
pub type Limits = std::collections::BTreeMap<String, f64>;

#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Amounts {
    pub cpus: f64,
    pub mem: f64,
    pub disk: f64,
    pub gpus: f64,
}

impl From<&crate::domain::Resources> for Amounts {
    fn from(it: &crate::domain::Resources) -> Self {
        Self { cpus: it.cpus.to_f64(), mem: it.mem.to_f64(), disk: it.disk.to_f64(), gpus: it.gpus.to_f64() }
    }
}
