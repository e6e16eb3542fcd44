//! Encodes jobs, runs and their history.

use std::collections::VecDeque;
use std::sync::Arc;

use serde_json::{Map, Value, json};

use super::skipped::skipped_times;
use platformd_core::domain::StartedRun;
use platformd_core::domain::{JobId, RunCause, RunId, Schedule, TaskState, Timestamp};
use platformd_core::responses::jobs::waiting_for_agent;
use platformd_core::scheduler::{IneligibleAgents, explain};
use platformd_core::state::{ClusterState, EndedRun, JobHistory, JobRow, JobSummary, RunRow, RunTask};

/// Maximum number of waiting runs explained in one response. Each explanation takes a pass over all agents.
const EXPLAINED_MAX: usize = 20;

/// Maximum number of active runs in one response of [`run_list_json`].
const ACTIVE_LISTED_MAX: usize = 1_000;

/// Optional parts of a job.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Embeds {
    pub active_runs: bool,
    pub history: bool,
    /// Maximum number of successful runs, and of failed runs, in the history. 0 means all.
    pub history_limit: usize,
    pub history_summary: bool,
}

impl Embeds {
    /// Parses `embed` parameters; `None` if one is unknown.
    pub fn parse<'a>(values: impl Iterator<Item = &'a str>) -> Option<Self> {
        let mut embeds = Self::default();
        for name in values.flat_map(|value| value.split(',')).filter(|name| !name.is_empty()) {
            match name {
                "activeRuns" => embeds.active_runs = true,
                "history" => embeds.history = true,
                "historySummary" => embeds.history_summary = true,
                // Schedules are always included.
                "schedules" => {}
                _ => return None,
            }
        }
        Some(embeds)
    }
}

/// Metronome's format, which one client parses strictly: `2026-01-05T13:12:59.735+0000`.
fn time(at: Timestamp) -> String {
    at.to_string().replace('Z', "+0000")
}

/// With `in_list`, omits `activeRuns` for an idle job, because clients show any job with that field as running.
pub fn job_json(state: &ClusterState, row: &JobRow, embeds: Embeds, in_list: bool, now: Timestamp) -> Value {
    let mut map: Map<String, Value> = serde_json::from_str(&row.definition.document).unwrap_or_default();
    map.insert("id".to_owned(), json!(row.id.as_str()));
    let schedules = row.schedules.iter().map(|row| schedule_json(&row.schedule, now));
    map.insert("schedules".to_owned(), schedules.collect());
    if embeds.active_runs && !(in_list && row.summary.active == 0) {
        let runs = state.active_runs(&row.id).map(|run| run_json(state, run));
        map.insert("activeRuns".to_owned(), runs.collect());
    }
    if embeds.history_summary {
        map.insert("historySummary".to_owned(), Value::Object(summary_json(&row.summary)));
    }
    if embeds.history {
        let history = state.job_histories.get(&row.id).map(|history| JobHistory::clone(history));
        let history = history.unwrap_or_default();
        let limit = if embeds.history_limit == 0 { usize::MAX } else { embeds.history_limit };
        let list = |runs: &VecDeque<Arc<EndedRun>>| runs.iter().rev().take(limit).map(ended_json).collect();
        let mut fields = summary_json(&row.summary);
        fields.insert("successfulFinishedRuns".to_owned(), list(&history.succeeded));
        fields.insert("failedFinishedRuns".to_owned(), list(&history.failed));
        map.insert("history".to_owned(), Value::Object(fields));
    }
    Value::Object(map)
}

fn summary_json(summary: &JobSummary) -> Map<String, Value> {
    Map::from_iter([
        ("successCount".to_owned(), json!(summary.succeeded)),
        ("failureCount".to_owned(), json!(summary.failed)),
        ("lastSuccessAt".to_owned(), json!(summary.last_success_at.map(time))),
        ("lastFailureAt".to_owned(), json!(summary.last_failure_at.map(time))),
    ])
}

fn ended_json(run: &Arc<EndedRun>) -> Value {
    json!({
        "id": run.id.as_str(),
        "createdAt": time(run.created_at),
        "finishedAt": time(run.ended_at),
        "tasks": run.tasks.iter().map(|task| task.id.as_str()).collect::<Vec<_>>(),
    })
}

pub fn schedule_json(schedule: &Schedule, now: Timestamp) -> Value {
    let mut map = Map::from_iter([
        ("id".to_owned(), json!(schedule.id)),
        ("cron".to_owned(), json!(schedule.cron)),
        ("timezone".to_owned(), json!(schedule.timezone)),
        ("startingDeadlineSeconds".to_owned(), json!(schedule.starting_deadline.as_secs())),
        ("concurrencyPolicy".to_owned(), json!(schedule.concurrency.as_str())),
        ("enabled".to_owned(), json!(schedule.enabled)),
    ]);
    map.extend(schedule.next_after(now).map(|next| ("nextRunAt".to_owned(), json!(time(next)))));
    Value::Object(map)
}

pub fn run_json(state: &ClusterState, run: &RunRow) -> Value {
    let tasks = state.tasks_of_run(run);
    let status = if tasks.is_empty() { "STARTING" } else { "ACTIVE" };
    run_fields((&run.id, &run.job, run.created_at), status, None, &tasks)
}

/// The response to a request that starts a run.
pub fn started_run_json(run: &StartedRun) -> Value {
    run_fields((&run.id, &run.job, run.created_at), "INITIAL", None, &[])
}

fn run_fields(
    (id, job, created_at): (&RunId, &JobId, Timestamp),
    status: &str,
    completed_at: Option<Timestamp>,
    tasks: &[RunTask],
) -> Value {
    json!({
        "id": id.as_str(),
        "jobId": job.as_str(),
        "status": status,
        "createdAt": time(created_at),
        "completedAt": completed_at.map(time),
        "tasks": tasks.iter().map(task_json).collect::<Vec<_>>(),
    })
}

/// The response to a request that stops a run: the final state of the run.
pub fn stopped_run_json(run: &RunRow, tasks: &[RunTask], now: Timestamp) -> Value {
    run_fields((&run.id, &run.job, run.created_at), "FAILED", Some(now), tasks)
}

fn task_json(task: &RunTask) -> Value {
    let status = match task.state {
        TaskState::Staging => "TASK_STAGING",
        TaskState::Starting => "TASK_STARTING",
        TaskState::Running | TaskState::Killing => "TASK_RUNNING",
        TaskState::Finished => "TASK_FINISHED",
        TaskState::Killed => "TASK_KILLED",
        _ => "TASK_FAILED",
    };
    let mut map = Map::from_iter([
        ("id".to_owned(), json!(task.id.as_str())),
        ("startedAt".to_owned(), json!(time(task.started_at.unwrap_or(task.at)))),
        ("status".to_owned(), json!(status)),
    ]);
    if task.state == TaskState::Finished {
        map.insert("completedAt".to_owned(), json!(time(task.at)));
    }
    Value::Object(map)
}

/// Runs that wait for placement, by job.
pub fn queue_json(state: &ClusterState) -> Value {
    let waiting = |run: &&RunRow| state.tasks_of_run(run).is_empty();
    let jobs = state.jobs.values().filter(|job| job.summary.active > 0).filter_map(|job| {
        let runs = state.active_runs(&job.id).filter(waiting).map(|run| json!({ "runId": run.id.as_str() }));
        let runs: Vec<Value> = runs.collect();
        (!runs.is_empty()).then(|| json!({ "jobId": job.id.as_str(), "runs": runs }))
    });
    jobs.collect()
}

/// What [`run_list_json`] needs to explain why runs wait.
pub struct ExplainContext<'a> {
    pub ineligible_agents: &'a IneligibleAgents,
    pub strategy: platformd_core::domain::Strategy,
    pub now: Timestamp,
}

/// `GET /v1/jobs/{id}/history`: all runs that are kept, the latest first, with exit codes and reasons. With `only`, one run.
pub fn run_list_json(
    state: &ClusterState,
    job: &JobId,
    only: Option<&RunId>,
    explain_context: &ExplainContext<'_>,
) -> Value {
    let is_wanted = |id: &RunId| only.is_none_or(|only| only == id);
    let active: Vec<&RunRow> = state.active_runs(job).filter(|run| is_wanted(&run.id)).collect();
    let listed = active.iter().rev().take(ACTIVE_LISTED_MAX).enumerate();
    let active =
        listed.map(|(at, run)| active_json(state, run, (at < EXPLAINED_MAX).then_some(explain_context)));
    let history = state.job_histories.get(job);
    let ended = history.iter().flat_map(|history| history.runs()).filter(|run| is_wanted(&run.id));
    let ended = ended.map(|run| {
        let status = if run.failure.is_none() { "SUCCESS" } else { "FAILED" };
        let mut map = details(&run.id, status, run.created_at, &run.cause, run.tasks.iter());
        map.extend(run.host.as_ref().map(|host| ("host".to_owned(), json!(host))));
        map.insert("endedAt".to_owned(), json!(run.ended_at.to_string()));
        map.insert("reason".to_owned(), json!(run.failure));
        map.insert("hasExited".to_owned(), json!(has_exited(run)));
        Value::Object(map)
    });
    let runs: Vec<Value> = active.chain(ended).collect();
    let skipped = if only.is_none() { skipped_times(state, job) } else { Vec::new() };
    json!({ "job": job.as_str(), "index": state.index, "runs": runs, "skipped": skipped })
}

/// Whether a run has failed only because its command exited with an error.
fn has_exited(run: &EndedRun) -> bool {
    /// What a shell or a container reports if the kernel has killed the command.
    const KILLED: i32 = 128 + 9;
    run.tasks.back().is_some_and(|task| {
        let is_own =
            task.exit.is_some_and(|exit| !exit.out_of_memory && exit.code.is_some_and(|code| code != KILLED));
        is_own && task.state == TaskState::Failed && run.failure.as_ref() == Some(&task.message)
    })
}

fn active_json(state: &ClusterState, run: &RunRow, explain_context: Option<&ExplainContext<'_>>) -> Value {
    let tasks = state.tasks_of_run(run);
    let is_waiting = state.instance_of_run(run).is_some_and(|row| !row.is_live());
    let status = if tasks.is_empty() { "STARTING" } else { "ACTIVE" };
    let mut map = details(&run.id, status, run.created_at, &run.cause, tasks.iter());
    let reason = explain_context.filter(|_| is_waiting).and_then(|explain_context| {
        let ExplainContext { ineligible_agents, strategy, now } = explain_context;
        let retry = run.delay.map(|delay| delay.until()).filter(|until| until > now);
        let last = || run.tasks.back().map(|task| task.message.clone()).unwrap_or_default();
        let retry = retry.map(|until| format!("next attempt at {until}, after: {}", last()));
        retry.or_else(|| explain(state, &run.owner, ineligible_agents, *now, *strategy)?.why_no_agent_fits())
    });
    map.extend(run.host.as_ref().map(|host| ("host".to_owned(), json!(host))));
    map.insert("endedAt".to_owned(), Value::Null);
    map.insert("reason".to_owned(), json!(reason.or_else(|| waiting_for_agent(state, run))));
    Value::Object(map)
}

fn details<'a>(
    id: &RunId,
    status: &str,
    created_at: Timestamp,
    cause: &RunCause,
    tasks: impl DoubleEndedIterator<Item = &'a RunTask> + Clone,
) -> Map<String, Value> {
    let scheduled_for = cause.scheduled_time().map(|(_, due)| due.to_string());
    let last = tasks.clone().next_back();
    let exit = |task: &RunTask| task.exit.and_then(|exit| exit.code.or_else(|| Some(128 + exit.signal?)));
    let task = |task: &RunTask| {
        json!({
            "id": task.id.as_str(),
            "host": task.hostname,
            "state": task.state.as_str(),
            "startedAt": task.started_at.map(|at| at.to_string()),
            "exitCode": exit(task),
            "message": task.message,
        })
    };
    Map::from_iter([
        ("id".to_owned(), json!(id.as_str())),
        ("status".to_owned(), json!(status)),
        ("createdAt".to_owned(), json!(created_at.to_string())),
        ("scheduledFor".to_owned(), json!(scheduled_for)),
        ("exitCode".to_owned(), json!(last.and_then(exit))),
        ("tasks".to_owned(), tasks.map(task).collect()),
    ])
}
