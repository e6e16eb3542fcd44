//! Applies commands about jobs, and ends runs.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use super::instances::{insert_pending, set_goal};
use super::{Recorder, is_repeated};
use crate::domain::{
    AppId, AppVersion, ConcurrencyPolicy, Goal, InstanceId, JobId, RestartPolicy, RunCause, RunId, Schedule,
    SpecVersion, TaskId, TaskState, TaskStatus, Timestamp,
};
use crate::state::event::{JobChange, JobEvent};
use crate::state::jobs::{
    ACTIVE_RUNS_MAX, EndedRun, JobHistory, JobRow, JobSummary, RunRow, RunTask, ScheduleRow,
};
use crate::state::{
    ClusterState, Event, InstanceRow, LaunchDelay, LikeRun, PutJob, Refusal, RequestKey, RequestResult,
    RequestRow, StartRun,
};

/// Maximum number of ended tasks kept per run.
const TASKS_PER_RUN_MAX: usize = 20;

/// Maximum number of ended runs kept per job. Successful and failed runs count separately.
const ENDED_RUNS_MAX: usize = 100;

/// How long ended runs are kept. Older ones are removed when another run of the job ends with the same result.
const ENDED_RUN_RETENTION: Duration = Duration::from_secs(90 * 24 * 3600);

/// Pause after the first failure of a run. Doubles each time.
const RETRY_DELAY_MIN: Duration = Duration::from_secs(1);
const RETRY_DELAY_MAX: Duration = Duration::from_secs(60);

impl Recorder {
    fn job_event(&mut self, job: &JobId, change: JobChange) {
        self.event(Event::Job(Arc::new(JobEvent { job: job.clone(), change, user: self.user.clone() })));
    }
}

pub(super) fn put(state: &mut ClusterState, put: &PutJob, record: &mut Recorder) {
    let known = state.jobs.get(&put.job).cloned();
    if known.as_ref().map(|row| row.changed_at) != put.expected {
        return record.refuse(Refusal::JobChanged(put.job.clone()));
    }
    let Some(content) = &put.content else {
        if known.is_some() {
            let owners: Vec<AppId> = state.active_runs(&put.job).map(|run| run.owner.clone()).collect();
            for owner in owners {
                end_run(state, &owner, Some("the job was deleted".to_owned()), record);
            }
            state.jobs.remove(&put.job);
            state.job_histories.remove(&put.job);
            record.job_event(&put.job, JobChange::Deleted);
        }
        return;
    };
    let now = state.now;
    let schedules = content.schedules.iter().map(|schedule| {
        let mut earlier = known.iter().flat_map(|row| &row.schedules);
        let earlier = earlier.find(|row| row.schedule == *schedule);
        // A new or changed schedule starts no runs for times in the past.
        let settled_until = earlier.map_or(now, |row| row.settled_until);
        let same_id = known.iter().flat_map(|row| &row.schedules).find(|row| row.schedule.id == schedule.id);
        let started = same_id.map(|row| row.started.clone()).unwrap_or_default();
        ScheduleRow { schedule: Arc::clone(schedule), settled_until, started }
    });
    let known_dependencies = known.as_ref().map_or(&[][..], |row| &row.definition.dependencies);
    let depends_since = content.definition.dependencies.iter().filter_map(|id| {
        let added_at = known.as_ref().and_then(|row| row.depends_since.get(id)).copied();
        // An existing dependency has no timestamp if it was added before `depends_since` existed.
        let at = if known_dependencies.contains(id) { added_at } else { Some(now) };
        Some((id.clone(), at?))
    });
    let depends_since = depends_since.collect();
    let row = JobRow {
        id: put.job.clone(),
        changed_at: state.index,
        definition: Arc::clone(&content.definition),
        schedules: schedules.collect(),
        summary: known.as_ref().map_or_else(JobSummary::default, |row| row.summary),
        depends_since,
    };
    state.jobs.insert(put.job.clone(), row);
    record.job_event(&put.job, if known.is_some() { JobChange::Updated } else { JobChange::Created });
}

/// Creates a run, or one per host. Ensures that each scheduled time is handled at most once.
pub(super) fn start_run(state: &mut ClusterState, start: &StartRun, record: &mut Recorder) {
    if is_repeated(state, start.request.as_ref(), record) {
        return;
    }
    let Some(job) = state.jobs.get(&start.job).cloned() else {
        return record.refuse(Refusal::UnknownJob(start.job.clone()));
    };
    let owner = AppId::of_run(&start.job, &start.run);
    if state.app_instances(&owner).next().is_some() {
        return; // A repeated proposal.
    }
    // The job may have changed since the proposal.
    let pinned = if job.definition.spec.is_on_every_agent() { start.pinned.as_slice() } else { &[] };
    let count = u32::try_from(pinned.len().max(1)).unwrap_or(u32::MAX);
    let mut start_by = None;
    match &start.cause {
        RunCause::Request => {}
        RunCause::Dependencies if state.has_finished_dependencies(&job) => {}
        RunCause::Dependencies => return record.refuse(Refusal::NotDue(start.job.clone())),
        RunCause::Schedule { schedule: id, due } => {
            let is_due = |row: &&ScheduleRow| {
                row.schedule.id == *id
                    && row.schedule.enabled
                    && row.settled_until < *due
                    && row.started.range_of(*due).is_none()
                    && *due <= state.now
            };
            let Some(schedule) = job.schedules.iter().find(is_due).map(|row| Arc::clone(&row.schedule))
            else {
                return record.refuse(Refusal::NotDue(start.job.clone()));
            };
            mark_time_handled(state, &start.job, id, *due);
            if let Some(reason) = skip_reason(&job, &schedule, *due, state.now, count) {
                let reason = reason.to_owned();
                return record.job_event(&start.job, JobChange::RunSkipped { due: *due, reason });
            }
            if schedule.concurrency == ConcurrencyPolicy::Replace {
                stop_runs(state, &start.job, "a later run replaced it", record);
            }
            start_by = Some(due.plus(schedule.starting_deadline));
        }
    }
    if state
        .jobs
        .get(&start.job)
        .is_some_and(|row| row.summary.active.saturating_add(count) > ACTIVE_RUNS_MAX)
    {
        return record.refuse(Refusal::TooManyRuns(start.job.clone()));
    }
    if pinned.is_empty() {
        create_run(state, (&start.run, &start.instance, None), start, &job, start_by, record);
    }
    for run in pinned {
        create_run(state, (&run.run, &run.instance, Some(run.host.as_str())), start, &job, start_by, record);
    }
    if let Some(RequestKey { key, digest }) = start.request.clone() {
        let result = RequestResult::Run(start.run.clone());
        state.requests.insert(key, RequestRow { digest, result, index: state.index, at: state.now });
    }
}

pub(super) fn start_scheduled_run(
    state: &mut ClusterState,
    start: &StartRun,
    first_missed: Option<Timestamp>,
    record: &mut Recorder,
) {
    let RunCause::Schedule { schedule, due } = &start.cause else { return start_run(state, start, record) };
    let rows = state.jobs.get(&start.job).map_or(&[][..], |job| &job.schedules);
    let previous = rows.iter().find(|row| row.schedule.id == *schedule).map(|row| row.settled_until);
    let Some(previous) = previous.filter(|previous| previous < due) else {
        return record.refuse(Refusal::NotDue(start.job.clone()));
    };
    if let Some(first) = first_missed.filter(|first| *first > previous) {
        let reason = format!("no master was the leader, or its clock jumped, until {due}");
        record.job_event(&start.job, JobChange::RunSkipped { due: first, reason });
    }
    start_run(state, start, record);
    if !state.runs.contains(&AppId::of_run(&start.job, &start.run)) {
        return;
    }
    let rows = state.jobs.get_mut(&start.job).into_iter().flat_map(|job| &mut job.schedules);
    for row in rows.filter(|row| row.schedule.id == *schedule) {
        let is_consecutive = first_missed.is_none() && row.started.range_of(previous).is_some();
        row.started.insert(if is_consecutive { previous } else { *due }, *due);
    }
}

/// Why no run starts at a scheduled time.
fn skip_reason(
    job: &JobRow,
    schedule: &Schedule,
    due: Timestamp,
    now: Timestamp,
    new_runs: u32,
) -> Option<&'static str> {
    let active = job.summary.active;
    if now.since(due) > schedule.starting_deadline {
        Some("startingDeadlineSeconds have passed, because no master was the leader")
    } else if schedule.concurrency == ConcurrencyPolicy::Forbid && active > 0 {
        Some("an earlier run has not ended")
    } else if schedule.concurrency != ConcurrencyPolicy::Replace
        && active.saturating_add(new_runs) > ACTIVE_RUNS_MAX
    {
        Some("too many earlier runs have not ended")
    } else {
        None
    }
}

fn mark_time_handled(state: &mut ClusterState, job: &JobId, schedule: &str, due: Timestamp) {
    let row = state.jobs.get_mut(job);
    for row in row.into_iter().flat_map(|row| &mut row.schedules).filter(|row| row.schedule.id == schedule) {
        row.settled_until = due;
    }
}

fn stop_runs(state: &mut ClusterState, job: &JobId, reason: &str, record: &mut Recorder) {
    let owners: Vec<AppId> = state.active_runs(job).map(|run| run.owner.clone()).collect();
    owners.iter().for_each(|owner| end_run(state, owner, Some(reason.to_owned()), record));
}

fn create_run(
    state: &mut ClusterState,
    (id, instance, host): (&RunId, &InstanceId, Option<&str>),
    start: &StartRun,
    job: &JobRow,
    start_by: Option<Timestamp>,
    record: &mut Recorder,
) {
    let (now, owner) = (state.now, AppId::of_run(&start.job, id));
    let version = SpecVersion(now);
    let (mut spec, refusal) = match (&job.definition.spec.like, &start.like) {
        (None, _) => (job.definition.spec.clone(), None),
        (Some(_), Some(LikeRun::Starts(spec))) => (*spec.clone(), None),
        (Some(_), Some(LikeRun::Refused(reason))) => (job.definition.spec.clone(), Some(reason.as_str())),
        (Some(_), None) => (job.definition.spec.clone(), Some("the job was changed while the run started")),
    };
    // Empty below `Level::ACCESS`, so earlier logs give the same state as before.
    spec.secret_revisions = state.current_secrets(&spec);
    if let Some(host) = host {
        spec.pin_to_host(host);
    }
    let content = AppVersion {
        app: owner.clone(),
        spec,
        last_scaling: version,
        last_config_change: version,
        keys_index: 0,
    };
    state.versions.insert((owner.clone(), version), content);
    let run = RunRow {
        id: id.clone(),
        job: job.id.clone(),
        owner: owner.clone(),
        version,
        created_at: now,
        cause: start.cause.clone(),
        host: host.map(str::to_owned),
        start_by,
        restart: job.definition.restart,
        failures: 0,
        delay: None,
        tasks: VecDeque::new(),
    };
    state.runs.insert(owner.clone(), run);
    if let Some(row) = state.jobs.get_mut(&start.job) {
        row.summary.active = row.summary.active.saturating_add(1);
        row.summary.last_started_at = Some(now);
    }
    record.job_event(&start.job, JobChange::RunStarted { run: id.clone() });
    insert_pending(state, &owner, version, instance, record);
    if let Some(reason) = refusal {
        end_run(state, &owner, Some(reason.to_owned()), record);
    }
}

/// Ends a run on request. With `unless_started`, only if none of its tasks has started.
pub(super) fn stop_run(
    state: &mut ClusterState,
    owner: &AppId,
    reason: &str,
    unless_started: bool,
    record: &mut Recorder,
) {
    let Some(run) = state.runs.get(owner) else { return record.refuse(Refusal::UnknownRun(owner.clone())) };
    let has_started = || state.tasks_of_run(run).iter().any(|task| task.started_at.is_some());
    if unless_started && has_started() {
        return;
    }
    end_run(state, owner, Some(reason.to_owned()), record);
}

/// Records the end of a run and stops its task. `failure` is `None` if the run succeeded.
fn end_run(state: &mut ClusterState, owner: &AppId, failure: Option<String>, record: &mut Recorder) {
    let Some(run) = state.runs.get(owner).cloned() else { return };
    let tasks = state.tasks_of_run(&run).into();
    state.runs.remove(owner);
    let now = state.now;
    if let Some(row) = state.jobs.get_mut(&run.job) {
        let summary = &mut row.summary;
        summary.active = summary.active.saturating_sub(1);
        let (count, last) = match &failure {
            None => (&mut summary.succeeded, &mut summary.last_success_at),
            Some(_) => (&mut summary.failed, &mut summary.last_failure_at),
        };
        *count = count.saturating_add(1);
        *last = Some(now);
    }
    record.job_event(&run.job, JobChange::RunEnded { run: run.id.clone(), failure: failure.clone() });
    let reason = failure.clone().unwrap_or_default();
    let (id, created_at, cause) = (run.id.clone(), run.created_at, run.cause.clone());
    let host = run.host.clone();
    keep_ended_run(state, &run.job, EndedRun { id, created_at, ended_at: now, cause, host, failure, tasks });
    let instances: Vec<InstanceId> = state.app_instances(owner).map(|row| row.id.clone()).collect();
    set_goal(state, &instances, Goal::Decommissioned, &reason, true, record);
}

fn keep_ended_run(state: &mut ClusterState, job: &JobId, run: EndedRun) {
    if !state.job_histories.contains(job) {
        state.job_histories.insert(job.clone(), JobHistory::default());
    }
    let now = state.now;
    let Some(history) = state.job_histories.get_mut(job) else { return };
    let runs = if run.failure.is_none() { &mut history.succeeded } else { &mut history.failed };
    runs.push_back(Arc::new(run));
    let is_old = |run: &Arc<EndedRun>| now.since(run.ended_at) > ENDED_RUN_RETENTION;
    while runs.len() > ENDED_RUNS_MAX || runs.front().is_some_and(is_old) {
        runs.pop_front();
    }
}

/// Handles the end of a run's task: ends the run, or allows another attempt. Returns whether the instance is still
/// needed.
pub(super) fn record_task_end(state: &mut ClusterState, row: &InstanceRow, record: &mut Recorder) -> bool {
    let (Some(task), now) = (&row.task, state.now) else { return false };
    let Some(run) = state.runs.get_mut(&row.app) else { return false };
    keep_task(run, RunTask::of(task));
    match task.status.state {
        TaskState::Finished => {
            end_run(state, &row.app, None, record);
            return false;
        }
        // The task was not started, so this is not a failure of the run.
        TaskState::Dropped => return true,
        _ => {}
    }
    let reason = match (&task.stop, task.status.message.as_str()) {
        (Some(reason), _) => reason.clone(),
        (None, "") => task.status.state.as_str().to_owned(),
        (None, message) => message.to_owned(),
    };
    retry(state, &row.app, now, reason, record)
}

fn keep_task(run: &mut RunRow, task: RunTask) {
    run.tasks.push_back(task);
    if run.tasks.len() > TASKS_PER_RUN_MAX {
        run.tasks.pop_front();
    }
}

/// Delays the next task of a run after a failure. If no retry is allowed, ends the run and returns `false`.
fn retry(
    state: &mut ClusterState,
    owner: &AppId,
    now: Timestamp,
    reason: String,
    record: &mut Recorder,
) -> bool {
    let Some(run) = state.runs.get_mut(owner) else { return false };
    let left = match run.restart {
        RestartPolicy::Never => Duration::ZERO,
        RestartPolicy::OnFailure { deadline: None } => Duration::MAX,
        RestartPolicy::OnFailure { deadline: Some(deadline) } => {
            deadline.saturating_sub(now.since(run.created_at))
        }
    };
    if left.is_zero() {
        end_run(state, owner, Some(reason), record);
        return false;
    }
    let pause = RETRY_DELAY_MIN.saturating_mul(1 << run.failures.min(16)).min(RETRY_DELAY_MAX).min(left);
    run.failures = run.failures.saturating_add(1);
    run.delay = Some(LaunchDelay { pause, reference: now });
    true
}

/// Counts a run's task as failed because its agent is unreachable. If the agent returns, it stops the task.
pub(super) fn replace_lost(
    state: &mut ClusterState,
    lost: &InstanceId,
    replacement: &InstanceId,
    record: &mut Recorder,
) {
    let Some(row) = state.instances.get(lost).cloned() else { return };
    let task = row.task.as_ref().filter(|task| task.is_live() && task.unreachable_since.is_some());
    let (Some(task), Some(run)) = (task, state.runs.get_mut(&row.app)) else { return };
    if row.goal != Goal::Running || state.instances.contains(replacement) {
        return;
    }
    let reason = format!("agent {} is unreachable", task.hostname);
    let now = state.now;
    keep_task(run, RunTask { state: TaskState::Lost, at: now, message: reason.clone(), ..RunTask::of(task) });
    set_goal(state, std::slice::from_ref(lost), Goal::Decommissioned, &reason, true, record);
    if retry(state, &row.app, now, reason, record) {
        insert_pending(state, &row.app, row.version, replacement, record);
    }
}

pub(super) fn requeue_unsent(state: &mut ClusterState, id: &TaskId, record: &mut Recorder) {
    let Some((_, task)) = state.task(id) else { return };
    if task.status.state == TaskState::Staging && task.unreachable_since.is_some() {
        let status =
            TaskStatus::new(TaskState::Dropped, state.now, "its agent was lost before the launch was sent");
        let agent = task.agent.clone();
        super::tasks::record_statuses(state, &agent, &[(id.clone(), status)], record);
    }
}

/// Ends a run and deletes its version if `row`, which was just removed, was its last instance.
pub(super) fn clean_up(state: &mut ClusterState, row: &InstanceRow, record: &mut Recorder) {
    if state.app_instances(&row.app).next().is_some() {
        return;
    }
    end_run(state, &row.app, Some("its instance was removed".to_owned()), record);
    state.versions.remove(&(row.app.clone(), row.version));
}
