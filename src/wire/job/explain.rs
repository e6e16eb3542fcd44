//! Explains why runs of a job are waiting, and when its next run starts.

use serde_json::{Value, json};

use super::ExplainContext;
use platformd_core::api_types::explain::{Explanation, JobExplanation};
use platformd_core::domain::{JobId, RunId};
use platformd_core::scheduler::explain;
use platformd_core::state::{ClusterState, JobRow, RunRow};

/// `GET /v1/jobs/{id}/explain`. Explains the run `only` if it is given, or else the run that has waited longest.
pub fn job_explanation_json(
    state: &ClusterState,
    job: &JobRow,
    only: Option<&RunId>,
    explain_context: &ExplainContext<'_>,
) -> Value {
    let ExplainContext { ineligible_agents, strategy, now } = explain_context;
    let is_waiting = |run: &&RunRow| state.instance_of_run(run).is_some_and(|row| !row.is_live());
    let waiting: Vec<&RunRow> = state.active_runs(&job.id).filter(is_waiting).collect();
    let run = waiting.iter().find(|run| only.is_none_or(|only| run.id == *only));
    let explanation = run.and_then(|run| {
        let mut explanation = explain(state, &run.owner, ineligible_agents, *now, *strategy)?;
        (explanation.instances.desired, explanation.instances.pending) = (1, 1);
        Some(Explanation::of(&explanation))
    });
    json!(JobExplanation {
        job: job.id.to_string(),
        index: state.index,
        active_runs: job.summary.active,
        waiting_runs: waiting.len(),
        run: run.map(|run| run.id.to_string()),
        explanation,
        next_start: next_start(state, job, explain_context),
    })
}

/// Describes when, or on which condition, the next run starts.
fn next_start(state: &ClusterState, job: &JobRow, explain_context: &ExplainContext<'_>) -> String {
    if let Some(schedule) = job.schedules.first().map(|row| &row.schedule) {
        return match schedule.next_after(explain_context.now).filter(|_| schedule.enabled) {
            Some(next) => format!("at {next}, by its schedule {:?}", schedule.cron),
            None => "on request only, because its schedule is disabled".to_owned(),
        };
    }
    if job.definition.dependencies.is_empty() {
        return "on request only".to_owned();
    }
    let missing: Vec<&str> = state.unfinished_dependencies(job).map(JobId::as_str).collect();
    if missing.is_empty() {
        return "after the current run, when all dependencies have succeeded again".to_owned();
    }
    format!("after the next success of {}", missing.join(", "))
}
