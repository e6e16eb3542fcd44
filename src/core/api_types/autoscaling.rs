//! `/v1/autoscaling` and `/v1/apps/{app}/autoscaling`

use serde::{Deserialize, Serialize};

use crate::domain::{AutoscalePolicy, AutoscaleState, COOLDOWN_SECONDS};

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct AutoscaledApps {
    pub apps: Vec<AutoscaledApp>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct AutoscaledApp {
    pub app: String,
    pub policy: Policy,
    pub instances: u32,
    /// Measured, per instance.
    pub cpu_percent: Option<u32>,
    pub requests_per_second: Option<u32>,
    pub state: AutoscaleState,
    /// `state` in words.
    pub message: String,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Policy {
    pub min: u32,
    pub max: u32,
    pub cpu_percent: Option<u32>,
    pub requests_per_second: Option<u32>,
    pub cooldown_seconds: u32,
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct PolicyRequest {
    pub min: u32,
    pub max: u32,
    pub cpu_percent: Option<u32>,
    pub requests_per_second: Option<u32>,
    pub cooldown_seconds: Option<u32>,
}

impl From<PolicyRequest> for AutoscalePolicy {
    fn from(request: PolicyRequest) -> Self {
        let PolicyRequest { min, max, cpu_percent, requests_per_second, cooldown_seconds } = request;
        let cooldown_seconds = cooldown_seconds.unwrap_or(COOLDOWN_SECONDS);
        Self { min, max, cpu_percent, requests_per_second, cooldown_seconds, ignores_placeholder: false }
    }
}

impl From<Policy> for AutoscalePolicy {
    fn from(policy: Policy) -> Self {
        let Policy { min, max, cpu_percent, requests_per_second, cooldown_seconds } = policy;
        Self { min, max, cpu_percent, requests_per_second, cooldown_seconds, ignores_placeholder: false }
    }
}

impl From<AutoscalePolicy> for Policy {
    fn from(policy: AutoscalePolicy) -> Self {
        let AutoscalePolicy { min, max, cpu_percent, requests_per_second, cooldown_seconds, .. } = policy;
        Self { min, max, cpu_percent, requests_per_second, cooldown_seconds }
    }
}
