//! What the command line reads of the responses of `/v1/jobs`.

use serde::Deserialize;
use serde::de::IgnoredAny;

use platformd_wire::job::SkippedTime;

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct Job {
    pub(crate) id: String,
    pub(crate) schedules: Vec<Schedule>,
    pub(crate) active_runs: Vec<IgnoredAny>,
    pub(crate) history_summary: HistorySummary,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct Schedule {
    pub(crate) id: String,
    pub(crate) cron: String,
    pub(crate) timezone: String,
    pub(crate) enabled: bool,
    pub(crate) next_run_at: Option<String>,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct HistorySummary {
    pub(crate) success_count: u64,
    pub(crate) failure_count: u64,
    pub(crate) last_success_at: Option<String>,
    pub(crate) last_failure_at: Option<String>,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct History {
    /// The latest first.
    pub(crate) runs: Vec<Run>,
    pub(crate) skipped: Vec<SkippedTime>,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct Run {
    pub(crate) id: String,
    pub(crate) status: RunStatus,
    pub(crate) created_at: String,
    pub(crate) ended_at: Option<String>,
    pub(crate) exit_code: Option<i32>,
    /// Whether it has failed only because its command exited with an error.
    pub(crate) has_exited: bool,
    /// Why it waits, or has failed.
    pub(crate) reason: Option<String>,
    /// Only if the job runs on every agent.
    pub(crate) host: Option<String>,
    /// Oldest first.
    pub(crate) tasks: Vec<RunTask>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "UPPERCASE")]
pub(crate) enum RunStatus {
    Starting,
    Success,
    Failed,
    #[default]
    #[serde(other)]
    Active,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct RunTask {
    pub(crate) id: String,
    pub(crate) host: String,
    pub(crate) started_at: Option<String>,
}

impl Run {
    pub(crate) fn reason(&self) -> &str {
        self.reason.as_deref().unwrap_or_default()
    }

    pub(crate) fn started_tasks(&self) -> impl Iterator<Item = &str> {
        self.tasks.iter().filter(|task| task.started_at.is_some()).map(|task| task.id.as_str())
    }
}
