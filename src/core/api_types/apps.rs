//! `GET /v1/apps`: how each app and pod is doing.

use serde::{Deserialize, Serialize};

use super::status::ProblemCode;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct AppSummaries {
    pub index: u64,
    pub apps: Vec<AppSummary>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct AppSummary {
    pub id: String,
    /// Its name in its project, if it is on the project's network or comes from a Compose file.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub service: Option<String>,
    pub status: AppStatus,
    /// Instances of the current definition that have exited with 0, which its `completion` allows.
    pub finished: usize,
    /// The most urgent one.
    pub problem: Option<ProblemCode>,
    /// Tasks that run although a restored state does not know them.
    pub unknown_tasks: usize,
    /// Instances without checks that have not opened their ports.
    pub not_listening: usize,
    /// Their tasks, if the request names the app.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub not_listening_tasks: Vec<String>,
    /// If the request names the app: the names of the machines of its tasks by agent, where `host` is an address.
    #[serde(skip_serializing_if = "std::collections::BTreeMap::is_empty")]
    pub machines: std::collections::BTreeMap<String, String>,
    /// Service ports that accept only the cluster's own hosts and containers.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub private_ports: Vec<u16>,
}

/// The first variant that applies.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum AppStatus {
    /// Tasks run that a restored state does not know.
    Differs,
    /// The latest run of a migration has failed or was aborted, and none follows.
    Failed,
    Failing,
    Deploying,
    Stopped,
    Unhealthy,
    /// Fewer instances run than are desired.
    Pending,
    Running,
    /// All instances have exited with 0, which its `completion` allows.
    Finished,
    /// Sent by another release.
    #[default]
    #[serde(other)]
    Unknown,
}

impl AppStatus {
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Differs => "differs",
            Self::Failing => "failing",
            Self::Deploying => "deploying",
            Self::Stopped => "stopped",
            Self::Failed => "failed",
            Self::Unhealthy => "unhealthy",
            Self::Pending => "pending",
            Self::Running => "running",
            Self::Finished => "finished",
            Self::Unknown => "unknown",
        }
    }
}
