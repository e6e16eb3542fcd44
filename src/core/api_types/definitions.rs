//! `/v1/definitions` and `/v1/versions`.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::domain::{AppId, ProjectDirectories};

#[derive(Clone, Default, Deserialize, Serialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct DeployRequest {
    /// Apps, pods and groups, as `/v2` takes or returns them.
    pub definitions: Vec<Value>,
    #[serde(default)]
    pub dry_run: bool,
    #[serde(default)]
    pub prune: bool,
    /// Apps that `prune` leaves as they are.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub keep: BTreeSet<AppId>,
    /// By project. They are recorded only if the deployment starts.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub directories: BTreeMap<AppId, ProjectDirectories>,
    /// Values in base64 by the names of secrets. They are set only if the deployment starts.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub secrets: BTreeMap<String, String>,
    /// Jobs with their schedules, as `/v1/jobs` takes them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub jobs: Vec<Value>,
    /// Policies, each with its app in the field `autoscale`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub autoscaling: Vec<Value>,
    /// For the release, like `message`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub commit: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub message: Option<String>,
}

#[derive(Debug, Default, Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct DeployResponse {
    /// The apps and pods that the request defines.
    pub apps: Vec<AppId>,
    pub warnings: Vec<Warning>,
    /// `None` after a dry run, and if the request has only jobs and policies.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub started: Option<Started>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub preview: Option<Preview>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub extras: Vec<Extra>,
    /// After a dry run: what the request would have to accept.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub hazards: Vec<super::error::HazardInfo>,
    /// Those that the deployment has made.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub releases: Vec<super::projects::ReleaseInfo>,
    /// The migrations that a rollback waits for, but does not change. It succeeds even if they fail.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub awaited: Vec<AppId>,
    /// The version to which the rollback of one app goes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restores_version: Option<String>,
    /// That rollback changes nothing, because the unsuccessful upgrade to this version has been rolled back.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub already_undone: Option<String>,
}

/// A job or an autoscaling policy of the request.
#[derive(Debug, Deserialize, Serialize)]
pub struct Extra {
    pub kind: ExtraKind,
    pub id: String,
    /// `None` if it stays as it is.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub change: Option<PlannedChange>,
}

#[derive(Clone, Copy, Debug, Deserialize, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub enum ExtraKind {
    Job,
    Autoscaling,
}

#[derive(Debug, Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Started {
    pub deployment_id: String,
    pub version: String,
    /// The apps and pods that `prune` deletes.
    pub deleted: Vec<AppId>,
}

#[derive(Debug, Default, Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Preview {
    pub changes: Vec<PlannedChange>,
    /// Running deployments that the request would have to replace.
    pub locked_by: Vec<String>,
    /// The release to which a rollback goes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restores: Option<u32>,
}

#[derive(Debug, Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct PlannedChange {
    pub id: String,
    pub is_group: bool,
    pub action: PlannedAction,
    pub replaces_instances: bool,
    /// Whether the app's last run has failed, and is not repeated without a deployment.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_failed: bool,
    /// Empty unless the action is an update.
    pub fields: Vec<FieldChange>,
    /// The names of the secrets and files that get another value.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub secrets: Vec<String>,
    /// For a service of a Compose file: `fields` and `secrets` in the words of that file.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub summary: Vec<String>,
}

#[derive(Clone, Copy, Debug, Deserialize, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub enum PlannedAction {
    Create,
    Update,
    Delete,
}

/// Null stands for a field that is not set.
#[derive(Debug, Deserialize, PartialEq, Serialize)]
pub struct FieldChange {
    pub path: String,
    pub from: Value,
    pub to: Value,
}

#[derive(Clone, Debug, PartialEq, Deserialize, Serialize)]
pub struct Warning {
    /// The place in the request, as in the details of an error.
    pub path: String,
    pub message: String,
    /// What `/v1` says instead, if only Marathon's API lets the field pass.
    #[serde(skip)]
    pub refusal: Option<String>,
}

impl Warning {
    pub fn new(path: String, message: String) -> Self {
        Self { path, message, refusal: None }
    }

    /// For responses that have no place for the path, such as those with headers.
    pub fn messages(warnings: Vec<Self>) -> Vec<String> {
        warnings.into_iter().map(|warning| warning.message).collect()
    }
}

#[derive(Debug, Deserialize, Serialize)]
pub struct DefinitionList {
    pub definitions: Vec<Value>,
}

#[derive(Debug, Default, Deserialize, Serialize)]
pub struct VersionList {
    /// The latest first.
    pub versions: Vec<VersionOutcome>,
}

#[derive(Debug, Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct VersionOutcome {
    pub version: String,
    /// Whether its deployment is known to have failed or to have been cancelled, or it was replaced before its migration succeeded.
    pub is_unsuccessful: bool,
    /// Whether it is the last good version, or was when another one replaced it. Its deployment may have failed all the same.
    #[serde(default)]
    pub has_worked: bool,
    /// Whether its instances get other values of secrets than those of the current version.
    #[serde(default)]
    pub has_other_secrets: bool,
}
