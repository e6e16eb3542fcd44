//! Bodies of `/v1/frameworks`.

use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct FrameworkList {
    pub frameworks: Vec<Framework>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Framework {
    pub id: String,
    pub name: String,
    pub status: FrameworkStatus,
    /// The app of its tasks in `/v1/instances` and `/v1/usage`.
    pub owner: String,
    pub user: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub principal: Option<String>,
    pub roles: Vec<String>,
    pub suppressed_roles: Vec<String>,
    pub capabilities: Vec<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub hostname: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub webui_url: Option<String>,
    /// What the framework has asked for, or the leader's minimum.
    pub failover_seconds: u64,
    pub subscribed_at: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub disconnected_at: Option<String>,
    /// When it is removed, unless it subscribes again.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub failover_at: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub removed_at: Option<String>,
    /// `teardown` or `timeout`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub removed_by: Option<String>,
    pub active_tasks: usize,
    pub executors: usize,
    pub offers: usize,
    pub used: Amounts,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum FrameworkStatus {
    Connected,
    #[default]
    Disconnected,
    Removed,
}

impl FrameworkStatus {
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Connected => "connected",
            Self::Disconnected => "disconnected",
            Self::Removed => "removed",
        }
    }
}

/// Memory and disk are in MiB.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Amounts {
    pub cpus: f64,
    pub mem: f64,
    pub disk: f64,
    pub gpus: f64,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct FrameworkDetails {
    pub framework: Framework,
    /// Those that are not over, oldest first.
    pub tasks: Vec<FrameworkTask>,
    pub tasks_left_out: usize,
    /// The latest ones, oldest first.
    pub ended_tasks: Vec<FrameworkTask>,
    pub executors: Vec<Executor>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct FrameworkTask {
    /// The framework's id of the task.
    pub id: String,
    pub name: String,
    /// The id for `/v1/tasks`.
    pub task: String,
    /// Such as `TASK_RUNNING`.
    pub state: String,
    pub role: String,
    pub agent_id: String,
    /// Empty if the agent was removed.
    pub host: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub executor_id: Option<String>,
    pub resources: Amounts,
    pub launched_at: String,
    pub updated_at: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub healthy: Option<bool>,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub message: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// Number of updates that the framework has not acknowledged.
    pub unacknowledged: usize,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Executor {
    pub id: String,
    /// The id for `/v1/tasks`.
    pub task: String,
    pub agent_id: String,
    pub host: String,
    pub resources: Amounts,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct FrameworkExplanation {
    pub id: String,
    pub name: String,
    pub roles: Vec<RoleExplanation>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct RoleExplanation {
    pub role: String,
    /// The largest part of the cluster's CPUs, memory or disk that the role uses, divided by its weight.
    pub share: f64,
    pub weight: f64,
    /// Among the roles that want offers. 1 gets them first.
    pub place: usize,
    /// By resource.
    pub limits: std::collections::BTreeMap<String, f64>,
    /// Each agent counts for one reason.
    pub reasons: Vec<OfferReason>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct OfferReason {
    pub code: OfferReasonCode,
    pub agents: usize,
    /// Of the first ten agents.
    pub hosts: Vec<String>,
    /// About the first agent.
    pub message: String,
    pub suggestion: String,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum OfferReasonCode {
    NotSubscribed,
    Suppressed,
    Filtered,
    Quota,
    AgentUnavailable,
    Gpus,
    Reserved,
    TooLittleFree,
    OfferedToOther,
    Offered,
    /// Nothing prevents an offer. Also stands for the codes of later releases.
    #[default]
    #[serde(other)]
    Pending,
}
