//! `/v1/app-data`

use serde::{Deserialize, Serialize};

use super::volumes::VolumeInfo;
use crate::domain::{AppId, DataKind};

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct AppDataList {
    pub apps: Vec<AppDataInfo>,
    pub apps_omitted: usize,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct AppDataInfo {
    pub app: AppId,
    pub kind: DataKind,
    /// Empty until the app has run.
    pub volumes: Vec<VolumeInfo>,
    pub host_paths: Vec<String>,
    /// Instances that have a task.
    pub running: usize,
    pub warnings: DataWarnings,
    /// A migration that needs this app, and may fail halfway if the app goes down now.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub running_migration: Option<AppId>,
}

impl AppDataInfo {
    pub const LACKS_RUN: &str = "it has not run since a service that it needs got another directory";

    pub fn describe_abort(migration: &AppId) -> String {
        format!("{migration} is running, and is stopped before it has finished")
    }

    pub fn describe_unrepeated(migration: &AppId) -> String {
        format!(
            "{migration} has failed, and does not run again; 'platformd explain {migration}' says what to do"
        )
    }

    pub fn describe_interruption(app: &AppId, migration: &AppId) -> String {
        format!("{app} goes down while the migration {migration} is running, which may then fail halfway")
    }
}

/// What a user should know before an operation.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct DataWarnings {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub on_move: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub on_restart: Option<String>,
    /// `None` if the app has several instances already.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub on_scale_up: Option<String>,
}
