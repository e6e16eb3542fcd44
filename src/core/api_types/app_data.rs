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
}

impl AppDataInfo {
    pub fn describe_unrepeated(migration: &AppId) -> String {
        format!(
            "{migration} has failed, and does not run again; 'platformd explain {migration}' says what to do"
        )
    }
}
