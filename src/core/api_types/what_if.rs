//! The responses of `/v1/what-if` and `/v1/rebalance`.

use serde::{Deserialize, Serialize};

use super::definitions::Warning;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Outcome {
    pub index: u64,
    pub is_complete: bool,
    pub all_placed: bool,
    pub apps: Vec<AppOutcome>,
    pub changes: Vec<InstanceChange>,
    pub changes_omitted: usize,
    pub running_deployments: Vec<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub preemptions: Vec<Preemption>,
    pub free_before: FreeResources,
    pub free_after: FreeResources,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<Warning>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct AppOutcome {
    pub app: String,
    pub desired: usize,
    pub running_before: usize,
    pub running_after: usize,
    pub pending_before: usize,
    pub pending_after: usize,
    pub not_relocated: usize,
    pub not_updated: usize,
    pub lost: usize,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub data_warning: Option<String>,
    /// `None` from masters that do not compare with the present.
    pub newly_unplaced: Option<usize>,
    pub reason: Option<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct InstanceChange {
    pub app: String,
    pub from: Option<AgentName>,
    pub to: Option<AgentName>,
    pub instances: usize,
}

/// Instances that would be stopped for an app or a run of a higher priority.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Preemption {
    pub app: String,
    pub stopped_for: String,
    pub instances: usize,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct AgentName {
    pub id: String,
    pub hostname: String,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct FreeResources {
    pub agents: usize,
    pub cpus: f64,
    pub mem: f64,
    pub disk: f64,
    pub gpus: f64,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct MovePlan {
    pub index: u64,
    pub is_complete: bool,
    pub moves: Vec<Move>,
    pub ongoing: Vec<Move>,
    pub blocked: Vec<Move>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Move {
    pub app: String,
    pub instance: String,
    pub from: AgentName,
    pub to: Option<AgentName>,
    pub reason: String,
    pub blocked_by: Option<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct CancelledMoves {
    pub cancelled: usize,
}
