//! `GET /v2/apps/{id}/explain` and `GET /v1/jobs/{id}/explain`.

use serde::{Deserialize, Serialize};
use serde_json::Number;

use super::failure::{FailedTask, TaskFailure};
use super::progress::{Note, NoteCode};

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Explanation {
    pub index: u64,
    pub app: String,
    #[serde(flatten)]
    pub instances: InstanceCounts,
    pub pending_since: Option<String>,
    pub backoff_until: Option<String>,
    pub last_task_failure: Option<TaskFailure>,
    /// Also covers tasks that ended with exit code 0.
    pub last_failure: Option<FailedTask>,
    pub requested: Requested,
    pub agents: usize,
    /// Agents on which a further instance fits.
    pub eligible: usize,
    pub reasons: Vec<Reason>,
    pub closest_agent: Option<IneligibleAgent>,
    pub suggestions: Vec<String>,
    pub notes: Vec<String>,
    /// The one of `notes` that says that the app waits for the brake.
    pub brake: Option<String>,
    /// Whether a key of the app has changed and its deployment has not started yet.
    pub has_pending_keys: bool,
    pub placed: Vec<Score>,
    pub placed_left_out: usize,
    pub next_agent: Option<Score>,
    pub ineligible_agents: Vec<IneligibleAgent>,
    pub ineligible_agents_left_out: usize,
}

impl Explanation {
    /// Why pending instances fit on no agent, with suggestions.
    pub fn no_agent_fits(&self) -> Option<Note> {
        if self.instances.pending + self.instances.pending_replacements == 0 || self.eligible > 0 {
            return None;
        }
        let reasons: Vec<&str> = self.reasons.iter().map(|reason| reason.message.as_str()).collect();
        let reasons = if reasons.is_empty() { "there are no agents".to_owned() } else { reasons.join("; ") };
        let message = format!("no agent fits {}: {reasons}", self.app);
        Some(Note { code: NoteCode::NoAgentFits, message, suggestions: self.suggestions.clone() })
    }
}

/// The scheduler's type of this name describes the fields.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct InstanceCounts {
    pub desired: usize,
    pub pending: usize,
    pub pending_replacements: usize,
    pub running: usize,
    pub starting: usize,
    pub unreachable: usize,
    pub outdated: usize,
    pub unhealthy: usize,
    pub stopping: usize,
    pub below_min_ready: usize,
    pub unknown: usize,
    pub finished: usize,
}

/// By one instance.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Requested {
    pub cpus: f64,
    pub mem: f64,
    pub disk: f64,
    pub gpus: f64,
    pub ports: usize,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Reason {
    pub reason: String,
    pub agents: usize,
    pub message: String,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct IneligibleAgent {
    pub agent: String,
    pub hostname: String,
    pub reasons: Vec<UnmetRequirement>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct UnmetRequirement {
    pub reason: String,
    pub message: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub requested: Option<Number>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub free: Option<Number>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Score {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub task: Option<String>,
    pub agent: String,
    pub hostname: String,
    pub instances_on_agent: u32,
    /// From 0 to 1.
    pub load: f64,
    /// `None` if the app has no preferences, as is `components`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub score: Option<f64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub components: Option<Vec<ScoreComponent>>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct ScoreComponent {
    pub preference: String,
    pub reason: String,
    pub points: f64,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct JobExplanation {
    pub job: String,
    pub index: u64,
    pub active_runs: u32,
    pub waiting_runs: usize,
    /// The run that `explanation` is about.
    pub run: Option<String>,
    pub explanation: Option<Explanation>,
    pub next_start: String,
}
