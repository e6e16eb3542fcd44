//! `/v1/projects`, and the rollback of one app.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::domain::AppId;
pub use crate::domain::release::{RollbackRequest, SecretChoice};

pub const MESSAGE_BYTES_MAX: usize = 1_000;
pub const COMMIT_BYTES_MAX: usize = 80;

#[derive(Debug, Default, Deserialize, Serialize)]
#[serde(default, rename_all = "camelCase")]
pub struct ProjectInfo {
    pub id: String,
    pub apps: Vec<ProjectApp>,
    /// Those whose ids start with the project's name, or that run like one of its apps.
    pub jobs: Vec<String>,
    /// Those that `deploy` has made.
    pub secrets: Vec<String>,
    pub volume: Option<String>,
    /// The latest first.
    pub releases: Vec<ReleaseInfo>,
    /// Those of the release that the request names. Leaves out apps whose versions are no longer stored.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub changes: Option<Vec<super::definitions::PlannedChange>>,
}

#[derive(Debug, Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct ProjectApp {
    pub id: AppId,
    pub service: Option<String>,
    pub version: String,
    pub instances: u32,
    /// Only while it is stopped.
    pub instances_before_stop: Option<u32>,
    pub is_writer: bool,
}

#[derive(Debug, Default, Deserialize, Serialize)]
#[serde(default, rename_all = "camelCase")]
pub struct ReleaseInfo {
    pub project: String,
    pub number: u32,
    pub at: String,
    pub author: Option<String>,
    pub commit: Option<String>,
    pub message: Option<String>,
    pub restores: Option<u32>,
    pub deployment_id: Option<String>,
    pub result: ReleaseResult,
    pub changed: Vec<AppId>,
    /// For the current release: its apps that have failed and are not restarted.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub failed: Vec<AppId>,
    pub versions: BTreeMap<AppId, String>,
    /// Why it cannot be restored. `None` if it can.
    pub obstacle: Option<String>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
pub enum ReleaseResult {
    Deploying,
    Current,
    /// It has worked until a later release.
    Superseded,
    /// By a user.
    RolledBack,
    Failed,
    Cancelled,
    #[default]
    #[serde(other)]
    Unknown,
}

#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct AppRollbackRequest {
    /// By default, the last other one that worked.
    pub version: Option<String>,
    #[serde(default)]
    pub dry_run: bool,
}
