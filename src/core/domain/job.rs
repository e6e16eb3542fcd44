//! Jobs: commands that run to completion, once or on a schedule.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::{JobId, RunId, RunSpec, Timestamp};

/// What a job runs. A run keeps the definition with which it was created.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobDefinition {
    /// The JSON object that the API returns, without `id` and `schedules`.
    pub document: String,
    /// What each run starts. `spec.instances` is always 1.
    pub spec: RunSpec,
    #[serde(default)]
    pub restart: RestartPolicy,
    /// Jobs that must succeed before this one starts.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub dependencies: Vec<JobId>,
}

/// What happens when a task of a run fails.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum RestartPolicy {
    /// The run fails.
    #[default]
    Never,
    /// Another task starts, unless this much time has passed since the run was created.
    OnFailure { deadline: Option<Duration> },
}

/// What happens at a scheduled time if an earlier run of the job has not ended.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum ConcurrencyPolicy {
    /// Another run starts.
    #[default]
    Allow,
    /// No run starts.
    Forbid,
    /// Earlier runs are stopped, and a new one starts.
    Replace,
}

impl ConcurrencyPolicy {
    pub const ALL: [Self; 3] = [Self::Allow, Self::Forbid, Self::Replace];

    pub fn as_str(self) -> &'static str {
        match self {
            Self::Allow => "ALLOW",
            Self::Forbid => "FORBID",
            Self::Replace => "REPLACE",
        }
    }
}

/// Why a run starts.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RunCause {
    /// A client asked for it.
    Request,
    /// A scheduled time has come.
    Schedule { schedule: String, due: Timestamp },
    /// All dependencies have succeeded.
    Dependencies,
}

impl RunCause {
    /// The schedule and the time for which a run was started.
    pub fn scheduled_time(&self) -> Option<(&str, Timestamp)> {
        match self {
            Self::Schedule { schedule, due } => Some((schedule, *due)),
            Self::Request | Self::Dependencies => None,
        }
    }
}

/// A run that a client has started.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StartedRun {
    pub id: RunId,
    pub job: JobId,
    pub created_at: Timestamp,
}
