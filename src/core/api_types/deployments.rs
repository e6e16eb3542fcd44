//! `/v1/deployments`

use serde::{Deserialize, Serialize};

use super::failure::FailedTask;
use crate::domain::{ErrorRate, VersionErrorRates};

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct DeploymentList {
    pub index: u64,
    pub deployments: Vec<Deployment>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Deployment {
    pub id: String,
    pub version: String,
    pub status: DeploymentStatus,
    /// `None` for [`DeploymentStatus::Ended`].
    #[serde(flatten)]
    pub plan: Option<DeploymentPlan>,
    pub rolls_back_to: Option<String>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub has_running_migration: bool,
    /// Those of the current step.
    pub apps: Vec<AppDeployment>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ended_at: Option<String>,
    /// Why it has failed.
    pub reason: Option<String>,
    pub replaced_by: Option<String>,
    /// `None` in lists, as is `failures`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub failure_count: Option<u32>,
    /// The first and the latest ones, oldest first.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub failures: Option<Vec<FailedTask>>,
}

impl Deployment {
    pub fn is_rollback(&self) -> bool {
        self.plan.as_ref().is_some_and(|plan| plan.is_rollback)
    }

    pub fn changed_apps(&self) -> impl Iterator<Item = &str> {
        self.plan.iter().flat_map(|plan| &plan.changes).map(|change| change.app.as_str())
    }

    pub fn app(&self, id: &str) -> Option<&AppDeployment> {
        self.apps.iter().find(|it| it.app == id)
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum DeploymentStatus {
    Running,
    Succeeded,
    Cancelled,
    Failed,
    /// So long ago that only its failed tasks are known.
    #[default]
    #[serde(other)]
    Ended,
}

impl DeploymentStatus {
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Running => "running",
            Self::Succeeded => "succeeded",
            Self::Cancelled => "cancelled",
            Self::Failed => "failed",
            Self::Ended => "ended",
        }
    }
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct DeploymentPlan {
    pub started_at: String,
    pub is_rollback: bool,
    pub current_step: usize,
    pub total_steps: usize,
    pub changes: Vec<VersionChange>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct VersionChange {
    pub app: String,
    pub from: Option<String>,
    pub to: Option<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct AppDeployment {
    pub app: String,
    pub action: String,
    pub old: DeployedVersion,
    pub new: DeployedVersion,
    /// `None` for other actions.
    #[serde(flatten)]
    pub upgrade: Option<Upgrade>,
}

impl AppDeployment {
    /// `None` unless the upgrade is being judged by its requests.
    pub fn error_rates(&self) -> Option<VersionErrorRates> {
        let rate = |it: &DeployedVersion| {
            let (requests, errors, abandoned) = (it.requests?, it.errors?, it.abandoned.unwrap_or(0));
            Some(ErrorRate { requests, errors, abandoned, ..ErrorRate::default() })
        };
        Some(VersionErrorRates { old: rate(&self.old)?, new: rate(&self.new)? })
    }
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct DeployedVersion {
    pub version: Option<String>,
    pub image: Option<String>,
    pub desired: Option<u32>,
    pub running: usize,
    pub ready: usize,
    /// Of the requests, from 0 to 1.
    pub share: f64,
    /// Those by which the upgrade is being judged, if it is.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub requests: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub errors: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub abandoned: Option<u64>,
    pub instances: Vec<DeployedInstance>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct DeployedInstance {
    pub id: String,
    pub state: String,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Upgrade {
    pub phase: String,
    #[serde(default)]
    pub is_blue_green: bool,
    /// Why the upgrade does not run as configured.
    pub note: Option<String>,
    pub paused_since: Option<String>,
    pub paused_by: Option<String>,
    /// Completes the sentence "The upgrade waits for ...".
    #[serde(default)]
    pub waits_for: String,
    pub phase_ends_in_seconds: Option<u64>,
    pub fails_in_seconds: Option<u64>,
    /// Why it has failed or new instances are not ready, or else `note`.
    pub problem: Option<String>,
    #[serde(default)]
    pub failure_count: u32,
    /// Only while the upgrade is being judged by its requests.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_error_percent: Option<f64>,
    /// The upgrade stays in its phase for its errors, because it is not rolled back automatically.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_too_many_errors: bool,
    /// How many more requests the canary waits for.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub missing_requests: Option<u64>,
}

impl Upgrade {
    pub fn is_waiting_for_promotion(&self) -> bool {
        self.phase == crate::domain::RolloutPhase::Canary.as_str() && self.phase_ends_in_seconds.is_none()
    }
}
