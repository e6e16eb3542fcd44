//! Failed tasks.

use serde::{Deserialize, Serialize};

/// Marathon's `lastTaskFailure`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct TaskFailure {
    pub app_id: String,
    pub task_id: String,
    pub version: String,
    pub host: String,
    pub slave_id: String,
    pub state: String,
    pub message: String,
    pub timestamp: String,
}

impl TaskFailure {
    /// Whether the task ended without an error.
    pub fn has_finished(&self) -> bool {
        self.state == crate::domain::TaskState::Finished.as_str()
    }
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct FailedTask {
    #[serde(flatten)]
    pub task: TaskFailure,
    pub exit_code: Option<i32>,
    pub signal: Option<i32>,
    pub out_of_memory: bool,
    pub health_checks: Vec<CheckResult>,
    pub hint: Option<String>,
    /// The last lines. `None` if they were not received.
    pub output: Option<Vec<String>>,
}

impl From<TaskFailure> for FailedTask {
    fn from(task: TaskFailure) -> Self {
        Self { task, ..Self::default() }
    }
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct CheckResult {
    /// The position in `healthChecks` of the app.
    pub check: u32,
    pub alive: bool,
    pub consecutive_failures: u32,
    pub last_success: Option<String>,
    pub last_failure: Option<String>,
    pub last_failure_cause: Option<String>,
    pub last_failure_body: Option<String>,
}
