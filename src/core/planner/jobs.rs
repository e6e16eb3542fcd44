//! Decides which runs of jobs start, and which runs have timed out.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::domain::{AppId, InstanceId, JobId, Owner, RunCause, RunId, Timestamp};
use crate::scheduler::every_agent_targets;
use crate::state::{ClusterState, InstanceRow, JobRow, PinnedRun, RunRow, ScheduleRow, StartRun, Table};

const LOST_AFTER: Duration = crate::state::jobs::RUN_LOST_AFTER;

const BRAKE_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// How long a pinned run waits for its host, which may never return.
const HOST_WAIT_MAX: Duration = Duration::from_secs(15 * 60);

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum JobIntent {
    Start {
        job: JobId,
        cause: RunCause,
    },
    /// End a run if none of its tasks has started by its starting deadline.
    Expire {
        run: AppId,
    },
    /// End a pinned run that has waited too long for its host.
    ExpirePinned {
        run: AppId,
    },
    /// Replace an instance whose agent has been unreachable for too long.
    ReplaceLost {
        run: AppId,
        instance: InstanceId,
    },
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct JobPlan {
    pub intents: Vec<JobIntent>,
    /// Jobs with several overdue scheduled times, as (job, first time, last time). Only the last time can start a run.
    pub missed: Vec<(JobId, Timestamp, Timestamp)>,
    /// When to plan again if nothing changes.
    pub next_check_at: Option<Timestamp>,
}

/// Checks only jobs and runs that changed since the last pass, or whose timer has expired.
#[derive(Clone, Debug, Default)]
pub struct JobPlanner {
    jobs: Table<JobId, JobRow>,
    runs: Table<AppId, RunRow>,
    instances: Table<InstanceId, InstanceRow>,
    /// For each job, the jobs that depend on it.
    dependents: BTreeMap<JobId, BTreeSet<JobId>>,
    due: Timers<JobId>,
    timeouts: Timers<AppId>,
}

/// At most one expiry time per key.
#[derive(Clone, Debug)]
struct Timers<K> {
    by_key: BTreeMap<K, Timestamp>,
    by_time: BTreeSet<(Timestamp, K)>,
}

impl<K> Default for Timers<K> {
    fn default() -> Self {
        Self { by_key: BTreeMap::new(), by_time: BTreeSet::new() }
    }
}

impl<K: Ord + Clone> Timers<K> {
    fn set(&mut self, key: &K, at: Option<Timestamp>) {
        let before = match at {
            Some(at) => self.by_key.insert(key.clone(), at),
            None => self.by_key.remove(key),
        };
        if let Some(before) = before {
            self.by_time.remove(&(before, key.clone()));
        }
        if let Some(at) = at {
            self.by_time.insert((at, key.clone()));
        }
    }

    fn next(&self) -> Option<Timestamp> {
        self.by_time.first().map(|(at, _)| *at)
    }

    fn passed(&self, now: Timestamp) -> Vec<K> {
        self.by_time.iter().take_while(|(at, _)| *at <= now).map(|(_, key)| key.clone()).collect()
    }
}

impl JobPlanner {
    /// The caller must record the intents, or else drop this value and start with a new one.
    pub fn plan(&mut self, state: &ClusterState, now: Timestamp) -> JobPlan {
        let mut plan = JobPlan::default();
        let mut jobs: BTreeSet<JobId> = self.due.passed(now).into_iter().collect();
        jobs.extend(state.jobs.keys_changed_since(&self.jobs));
        for id in &jobs {
            self.check_job(state, id, now, &mut plan);
        }
        let dependents = jobs.iter().filter_map(|id| self.dependents.get(id)).flatten();
        let changed: BTreeSet<&JobId> = jobs.iter().chain(dependents).collect();
        let is_ready =
            |id: &&JobId| state.jobs.get(*id).is_some_and(|row| state.has_finished_dependencies(row));
        let start = |job: &JobId| JobIntent::Start { job: job.clone(), cause: RunCause::Dependencies };
        plan.intents.extend(changed.into_iter().filter(is_ready).map(start));
        let mut runs: BTreeSet<AppId> = self.timeouts.passed(now).into_iter().collect();
        runs.extend(state.runs.keys_changed_since(&self.runs));
        let instances = state.instances.changes_since(&self.instances);
        let owners = instances.iter().filter_map(|change| Some(&change.after.or(change.before)?.app));
        runs.extend(owners.filter(|id| matches!(id.owner(), Owner::Run(_))).cloned());
        for owner in runs {
            let timeout =
                state.runs.get(&owner).and_then(|run| check_run(state, run, now, &mut plan.intents));
            self.timeouts.set(&owner, timeout);
        }
        plan.next_check_at = self.due.next().into_iter().chain(self.timeouts.next()).min();
        self.jobs = state.jobs.clone();
        self.runs = state.runs.clone();
        self.instances = state.instances.clone();
        plan
    }

    /// Starts a run if one is due, and sets the job's timer for the next check.
    fn check_job(&mut self, state: &ClusterState, id: &JobId, now: Timestamp, plan: &mut JobPlan) {
        self.index_dependencies(state, id);
        let Some(row) = state.jobs.get(id) else { return self.due.set(id, None) };
        let enabled = row.schedules.iter().filter(|row| row.schedule.enabled);
        let next = enabled.filter_map(|schedule| check_schedule(id, schedule, now, plan)).min();
        self.due.set(id, next);
    }

    /// Updates `dependents` to the current dependencies of a job.
    fn index_dependencies(&mut self, state: &ClusterState, id: &JobId) {
        let dependencies = |jobs: &Table<JobId, JobRow>| {
            jobs.get(id).map_or_else(Vec::new, |row| row.definition.dependencies.clone())
        };
        let (old, new) = (dependencies(&self.jobs), dependencies(&state.jobs));
        for removed in old.iter().filter(|it| !new.contains(it)) {
            let Some(dependents) = self.dependents.get_mut(removed) else { continue };
            dependents.remove(id);
            if dependents.is_empty() {
                self.dependents.remove(removed);
            }
        }
        for added in new.iter().filter(|it| !old.contains(it)) {
            self.dependents.entry(added.clone()).or_default().insert(id.clone());
        }
    }
}

/// The command that starts a job. A job that runs on every agent gets one run per eligible host; if there is none, it gets
/// one run that waits for any eligible host.
pub fn plan_start(
    state: &ClusterState,
    job: JobId,
    cause: RunCause,
    now: Timestamp,
    random: u128,
    new_id: &mut dyn FnMut(&AppId) -> InstanceId,
) -> StartRun {
    let spec = state.jobs.get(&job).map(|row| &row.definition.spec).filter(|spec| spec.is_on_every_agent());
    let agents = spec.into_iter().flat_map(|spec| every_agent_targets(state, spec));
    let hosts: BTreeSet<&str> =
        agents.filter_map(|id| Some(state.agents.get(id)?.info.hostname.as_str())).collect();
    // Consecutive numbers, because random ids of thousands of runs could collide.
    let mut ids = |offset: u128| {
        let run = RunId::at(now, random.wrapping_add(offset));
        let instance = new_id(&AppId::of_run(&job, &run));
        (run, instance)
    };
    let pinned = hosts.into_iter().zip(0..).map(|(host, offset)| {
        let (run, instance) = ids(offset);
        PinnedRun { run, instance, host: host.to_owned() }
    });
    let pinned: Vec<PinnedRun> = pinned.collect();
    let (run, instance) = pinned.first().map_or_else(|| ids(0), |it| (it.run.clone(), it.instance.clone()));
    let spec = state.jobs.get(&job).map(|row| &row.definition.spec);
    let like = spec.and_then(|spec| Some(super::like::plan_like_run(state, spec, spec.like.as_ref()?)));
    StartRun { job, run, instance, cause, request: None, pinned, like }
}

/// Starts a run for the latest scheduled time that has passed, and skips earlier times. Returns when to check again;
/// that time stays in the past until the run is recorded.
fn check_schedule(job: &JobId, row: &ScheduleRow, now: Timestamp, plan: &mut JobPlan) -> Option<Timestamp> {
    let parse_schedule = row.schedule.parse_schedule().ok()?;
    let mut first = parse_schedule.next_after(row.settled_until)?;
    // After the clock was set back, some times pass again.
    while let Some((_, last_started)) = row.started.range_of(first) {
        first = parse_schedule.next_after(last_started)?;
    }
    if first <= now {
        let latest = |until: Timestamp| parse_schedule.latest(row.settled_until, until).unwrap_or(first);
        let mut due = latest(now);
        while let Some((first_started, _)) = row.started.range_of(due) {
            due = latest(first_started.minus(Duration::from_millis(1)));
        }
        if first < due {
            plan.missed.push((job.clone(), first, due));
        }
        let cause = RunCause::Schedule { schedule: row.schedule.id.clone(), due };
        plan.intents.push(JobIntent::Start { job: job.clone(), cause });
    }
    Some(first)
}

/// Checks the deadlines of a run. Returns the next one.
fn check_run(
    state: &ClusterState,
    run: &RunRow,
    now: Timestamp,
    intents: &mut Vec<JobIntent>,
) -> Option<Timestamp> {
    let instance = state.instance_of_run(run)?;
    let task = instance.task.as_ref().filter(|task| task.is_live());
    if let Some(since) = task.and_then(|task| task.unreachable_since) {
        let lost_at = since.plus(LOST_AFTER);
        // The brake may be released at any time.
        let lost_at =
            if state.brake().is_some() { lost_at.max(now.plus(BRAKE_CHECK_INTERVAL)) } else { lost_at };
        if lost_at <= now {
            intents.push(JobIntent::ReplaceLost { run: run.owner.clone(), instance: instance.id.clone() });
        }
        return Some(lost_at);
    }
    let has_started = || state.tasks_of_run(run).iter().any(|task| task.started_at.is_some());
    let (deadline, intent) = match run.start_by.filter(|_| !has_started()) {
        Some(start_by) => (start_by, JobIntent::Expire { run: run.owner.clone() }),
        None if run.host.is_some() && task.is_none() => {
            let since = run.delay.map_or(run.created_at, |delay| delay.until());
            (since.plus(HOST_WAIT_MAX), JobIntent::ExpirePinned { run: run.owner.clone() })
        }
        None => return None,
    };
    if deadline <= now {
        intents.push(intent);
    }
    Some(deadline)
}

#[cfg(test)]
mod tests;
