//! Rows of jobs and their runs.
//!
//! A run that has not ended owns one instance, which is placed and launched like that of an app. The owner's id is
//! [`AppId::of_run`].

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::{ClusterState, InstanceRow, LaunchDelay, StartedTimes, TaskRow};
use crate::domain::{
    AgentId, AppId, Exit, JobDefinition, JobId, RestartPolicy, RunCause, RunId, Schedule, SpecVersion,
    TaskId, TaskState, Timestamp,
};

/// Maximum number of active runs per job.
pub const ACTIVE_RUNS_MAX: u32 = 10_000;

/// How long the task of a run may be on an unreachable agent before it counts as failed. Longer than for apps, because it is
/// usually worse if a job runs twice than if it is late.
pub const RUN_LOST_AFTER: Duration = Duration::from_secs(5 * 60);

/// The [failure](EndedRun::failure) of a run that a user has stopped. It is stored, so it must not change.
pub const STOPPED_BY_REQUEST: &str = "stopped by request";

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobRow {
    pub id: JobId,
    /// Log index of the latest change by a user (`PutJob`).
    pub changed_at: u64,
    pub definition: Arc<JobDefinition>,
    #[serde(default)]
    pub schedules: Vec<ScheduleRow>,
    #[serde(default)]
    pub summary: JobSummary,
    /// For each dependency, when it was added. Earlier successes do not start the job.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub depends_since: BTreeMap<JobId, Timestamp>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScheduleRow {
    pub schedule: Arc<Schedule>,
    /// No run starts for scheduled times up to this one (`PutJob`, `StartRun`).
    pub settled_until: Timestamp,
    /// Times that start no run even after `CorrectTime` has lowered `settled_until` (`StartScheduledRun`).
    #[serde(default, skip_serializing_if = "StartedTimes::is_empty")]
    pub started: StartedTimes,
}

/// Counts of all runs, including those that are not kept.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct JobSummary {
    pub active: u32,
    pub succeeded: u64,
    pub failed: u64,
    pub last_success_at: Option<Timestamp>,
    pub last_failure_at: Option<Timestamp>,
    pub last_started_at: Option<Timestamp>,
}

/// A run that has not ended.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RunRow {
    pub id: RunId,
    pub job: JobId,
    /// Takes the place of the app id in the run's instance; see [`AppId::of_run`].
    pub owner: AppId,
    /// Key into the versions table.
    pub version: SpecVersion,
    pub created_at: Timestamp,
    pub cause: RunCause,
    /// The host to which the run is pinned, if the job runs on every agent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub host: Option<String>,
    /// The run fails if no task has started by then.
    #[serde(default)]
    pub start_by: Option<Timestamp>,
    #[serde(default)]
    pub restart: RestartPolicy,
    /// Number of failed tasks.
    #[serde(default)]
    pub failures: u32,
    /// Backoff before the next task.
    #[serde(default)]
    pub delay: Option<LaunchDelay>,
    /// The latest tasks that have ended, oldest first.
    #[serde(default)]
    pub tasks: VecDeque<RunTask>,
}

/// A task of a run, and how it ended.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RunTask {
    pub id: TaskId,
    pub agent: AgentId,
    pub hostname: String,
    pub started_at: Option<Timestamp>,
    pub state: TaskState,
    /// Time of the latest change of its state.
    pub at: Timestamp,
    pub exit: Option<Exit>,
    pub message: String,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EndedRun {
    pub id: RunId,
    pub created_at: Timestamp,
    pub ended_at: Timestamp,
    pub cause: RunCause,
    /// See [`RunRow::host`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub host: Option<String>,
    /// Why it failed; `None` if it succeeded.
    pub failure: Option<String>,
    /// Oldest first.
    pub tasks: VecDeque<RunTask>,
}

/// The latest runs that have ended, oldest first. Successful and failed runs have separate limits.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct JobHistory {
    pub succeeded: VecDeque<Arc<EndedRun>>,
    pub failed: VecDeque<Arc<EndedRun>>,
}

impl RunTask {
    pub fn of(task: &TaskRow) -> Self {
        Self {
            id: task.id.clone(),
            agent: task.agent.clone(),
            hostname: task.hostname.clone(),
            started_at: task.started_at,
            state: task.status.state,
            at: task.status.at,
            exit: task.status.exit,
            message: task.status.message.clone(),
        }
    }
}

impl JobHistory {
    /// The latest first.
    pub fn runs(&self) -> Vec<&Arc<EndedRun>> {
        let mut runs: Vec<&Arc<EndedRun>> = self.succeeded.iter().chain(&self.failed).collect();
        runs.sort_by_key(|run| std::cmp::Reverse((run.ended_at, &run.id)));
        runs
    }

    pub fn get(&self, run: &RunId) -> Option<&Arc<EndedRun>> {
        self.succeeded.iter().chain(&self.failed).find(|ended| ended.id == *run)
    }
}

impl ClusterState {
    /// Runs of a job that have not ended, oldest first.
    pub fn active_runs<'a>(&'a self, job: &'a JobId) -> impl Iterator<Item = &'a RunRow> {
        let prefix = AppId::run_prefix(job);
        let rows = self.runs.range_from(prefix.as_str());
        let rows = rows.take_while(move |(owner, _)| owner.as_str().starts_with(&prefix));
        rows.map(|(_, row)| &**row).filter(move |row| row.job == *job)
    }

    /// The instance of a run.
    pub fn instance_of_run<'a>(&'a self, run: &'a RunRow) -> Option<&'a InstanceRow> {
        // Expunged instances were replaced because their agents are unreachable.
        self.app_instances(&run.owner).find(|row| !row.expunged)
    }

    /// Tasks of a run that has not ended, oldest first.
    pub fn tasks_of_run(&self, run: &RunRow) -> Vec<RunTask> {
        let live = self.instance_of_run(run).and_then(|row| row.task.as_ref()).filter(|task| task.is_live());
        run.tasks.iter().cloned().chain(live.map(RunTask::of)).collect()
    }

    /// An ended task of a run.
    pub fn ended_run_task(&self, id: &TaskId) -> Option<&RunTask> {
        let owner = id.app()?;
        let (job, run) = owner.owner().job_and_run()?;
        let active = self.runs.get(&owner).map(|run| &run.tasks);
        let tasks = active.or_else(|| Some(&self.job_histories.get(&job)?.get(&run)?.tasks))?;
        tasks.iter().find(|task| task.id == *id)
    }

    /// The failed runs since the job's latest success, the latest first, without those that a user has stopped. If the job
    /// runs on every agent, a success does not hide the failures on other agents.
    pub fn latest_failed_runs<'a>(&'a self, job: &JobRow) -> impl Iterator<Item = &'a EndedRun> + use<'a> {
        let JobSummary { last_success_at, last_started_at, .. } = job.summary;
        let since = match job.definition.spec.is_on_every_agent() {
            true => last_success_at.min(last_started_at),
            false => last_success_at,
        };
        let failed =
            self.job_histories.get(&job.id).into_iter().flat_map(|history| history.failed.iter().rev());
        let failed = failed.map(|run| &**run).take_while(move |run| Some(run.ended_at) > since);
        failed.filter(|run| run.failure.as_deref() != Some(STOPPED_BY_REQUEST))
    }

    /// Whether a job is due to start because its dependencies have succeeded.
    pub fn has_finished_dependencies(&self, job: &JobRow) -> bool {
        let has_dependencies = !job.definition.dependencies.is_empty();
        has_dependencies && job.summary.active == 0 && self.unfinished_dependencies(job).next().is_none()
    }

    /// Dependencies that the job still waits for. A dependency is finished if its latest success is later than its
    /// latest failure, the time it was added, and the start of the job's latest run. A dependency that runs on every
    /// agent must have succeeded on all of them.
    pub fn unfinished_dependencies<'a>(&'a self, job: &'a JobRow) -> impl Iterator<Item = &'a JobId> {
        let has_succeeded = |id: &JobId| {
            self.jobs.get(id).is_some_and(|row| {
                let summary = &row.summary;
                let added_at = job.depends_since.get(id).copied();
                let since = [job.summary.last_started_at, summary.last_failure_at, added_at];
                let is_partial = row.definition.spec.is_on_every_agent()
                    && (summary.active > 0 || summary.last_failure_at > summary.last_started_at);
                !is_partial && summary.last_success_at > since.into_iter().max().flatten()
            })
        };
        job.definition.dependencies.iter().filter(move |id| !has_succeeded(id))
    }
}
