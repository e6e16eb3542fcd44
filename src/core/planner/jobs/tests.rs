//! Jobs with the real state and scheduler, and time controlled by the test.

use std::sync::Arc;
use std::time::Duration;

use super::*;
use crate::domain::{ConcurrencyPolicy, JobDefinition, RestartPolicy, Schedule, TaskState};
use crate::state::{Command, JobContent, PutJob};
use crate::testkit::{TestCluster, an_app};

const MINUTE: Duration = Duration::from_secs(60);
/// The job with this id runs on every agent.
const EVERYWHERE: &str = "everywhere";

struct Jobs {
    cluster: TestCluster,
    planner: JobPlanner,
    created: u128,
}

fn job_id(id: &str) -> JobId {
    JobId::parse(id).unwrap()
}

fn schedule(cron: &str, concurrency: ConcurrencyPolicy) -> Schedule {
    Schedule {
        id: "s".into(),
        cron: cron.into(),
        timezone: "UTC".into(),
        starting_deadline: 15 * MINUTE,
        concurrency,
        enabled: true,
    }
}

impl Jobs {
    /// Creates a cluster with one agent and sets the time to midnight.
    fn new() -> Self {
        let mut cluster = TestCluster::with_agents(1);
        let midnight = Timestamp::parse("2026-01-05T00:00:00Z").unwrap();
        cluster.advance_time(midnight.since(cluster.now()));
        Self { cluster, planner: JobPlanner::default(), created: 0 }
    }

    fn put(&mut self, id: &str, restart: RestartPolicy, dependencies: &[&str], schedules: &[Schedule]) {
        let definition = JobDefinition {
            document: "{}".into(),
            spec: if id == EVERYWHERE { an_app("/x").every_agent().spec() } else { an_app("/x").spec() },
            restart,
            dependencies: dependencies.iter().map(|id| job_id(id)).collect(),
        };
        let schedules = schedules.iter().cloned().map(Arc::new).collect();
        let content = JobContent { definition: Arc::new(definition), schedules };
        let expected = self.cluster.state.jobs.get(&job_id(id)).map(|row| row.changed_at);
        let put = PutJob { job: job_id(id), expected, content: Some(content) };
        assert_eq!(self.cluster.record(vec![Command::PutJob(Box::new(put))]).refusals, []);
    }

    fn command(&mut self, intent: JobIntent) -> Command {
        self.created += 100;
        let random = self.created;
        let mut instance = |owner: &AppId| InstanceId::new_id(owner, uuid::Uuid::from_u128(random));
        match intent {
            JobIntent::Start { job, cause } => {
                let (state, now) = (&self.cluster.state, self.cluster.now());
                Command::StartRun(Box::new(plan_start(state, job, cause, now, random, &mut instance)))
            }
            JobIntent::ExpirePinned { run } => {
                Command::StopRun { run, reason: "late".into(), unless_started: false }
            }
            JobIntent::Expire { run } => {
                Command::StopRun { run, reason: "late".into(), unless_started: true }
            }
            JobIntent::ReplaceLost { run, instance: lost } => {
                Command::ReplaceLostRunTask { replacement: instance(&run), instance: lost }
            }
        }
    }

    fn start(&mut self, job: &str) {
        let command = self.command(JobIntent::Start { job: job_id(job), cause: RunCause::Request });
        assert_eq!(self.cluster.record(vec![command]).refusals, []);
    }

    /// One pass of the planner, the scheduler and the agents. Returns the number of intents.
    fn pass(&mut self) -> usize {
        let plan = self.planner.plan(&self.cluster.state, self.cluster.now());
        let commands: Vec<Command> = plan.intents.into_iter().map(|intent| self.command(intent)).collect();
        let count = commands.len();
        if count > 0 {
            self.cluster.record(commands);
        }
        self.cluster.plan();
        self.cluster.place();
        self.cluster.apply_agent_updates();
        count
    }

    /// Lets time pass in steps, with a pass after each.
    fn advance(&mut self, steps: u32, step: Duration) {
        for _ in 0..steps {
            self.cluster.advance_time(step);
            self.pass();
        }
    }

    /// Ends all tasks of a job.
    fn end_tasks(&mut self, job: &str, state: TaskState) {
        let job = job_id(job);
        let cluster = &mut self.cluster;
        let rows = cluster.state.active_runs(&job).filter_map(|run| cluster.state.instance_of_run(run));
        let live: Vec<InstanceId> = rows.filter(|row| row.is_live()).map(|row| row.id.clone()).collect();
        live.iter().for_each(|instance| drop(cluster.report_state(instance, state)));
    }

    /// Runs a job until its tasks end in the state `end`, then lets dependent jobs start.
    fn run(&mut self, job: &str, end: TaskState) {
        self.start(job);
        self.advance(2, MINUTE);
        self.end_tasks(job, end);
        self.advance(2, MINUTE);
    }

    /// Instances of the active runs of [`EVERYWHERE`], by the host of their tasks.
    fn instances_by_host(&self) -> BTreeMap<String, InstanceId> {
        let (state, job) = (&self.cluster.state, job_id(EVERYWHERE));
        let placed = state.active_runs(&job).map(|run| {
            let row = state.instance_of_run(run).unwrap();
            let host = row.task.as_ref().unwrap().hostname.clone();
            assert_eq!(run.host.as_ref(), Some(&host));
            (host, row.id.clone())
        });
        placed.collect()
    }

    /// Active, succeeded and failed runs.
    fn counts(&self, job: &str) -> (u32, u64, u64) {
        let summary = self.cluster.state.jobs.get(&job_id(job)).unwrap().summary;
        (summary.active, summary.succeeded, summary.failed)
    }
}

#[test]
fn finished_run_is_final() {
    let mut jobs = Jobs::new();
    jobs.put("once", RestartPolicy::Never, &[], &[]);
    jobs.start("once");
    jobs.pass();
    jobs.pass();
    assert_eq!(jobs.counts("once"), (1, 0, 0));
    jobs.end_tasks("once", TaskState::Finished);
    jobs.advance(3, MINUTE);
    assert_eq!(jobs.counts("once"), (0, 1, 0));
    let state = &jobs.cluster.state;
    assert!(state.instances.is_empty() && state.versions.is_empty() && state.runs.is_empty());
    let run = Arc::clone(state.job_histories.get(&job_id("once")).unwrap().runs()[0]);
    assert_eq!((run.failure.as_ref(), run.tasks.len()), (None, 1));
}

#[test]
fn retries_with_backoff_until_deadline() {
    let mut jobs = Jobs::new();
    jobs.put("never", RestartPolicy::Never, &[], &[]);
    jobs.put("often", RestartPolicy::OnFailure { deadline: Some(10 * MINUTE) }, &[], &[]);
    jobs.start("never");
    jobs.start("often");
    let mut attempts = 0;
    for _ in 0..3_000 {
        jobs.advance(1, Duration::from_millis(500));
        let state = &jobs.cluster.state;
        let is_live = |run: &RunRow| state.instance_of_run(run).unwrap().is_live();
        attempts += usize::from(state.active_runs(&job_id("often")).any(is_live));
        jobs.end_tasks("often", TaskState::Failed);
        jobs.end_tasks("never", TaskState::Failed);
    }
    assert_eq!(jobs.counts("never"), (0, 0, 1));
    assert_eq!(jobs.counts("often"), (0, 0, 1), "one failed run, whatever its tasks");
    // After 1, 2, 4, 8, 16, 32 seconds, and then each minute.
    assert!((14..=17).contains(&attempts), "{attempts}");
}

#[test]
fn starts_one_run_for_each_scheduled_time() {
    let mut jobs = Jobs::new();
    jobs.put("often", RestartPolicy::Never, &[], &[schedule("*/5 * * * *", ConcurrencyPolicy::Allow)]);
    for _ in 0..60 {
        jobs.advance(1, MINUTE);
        jobs.end_tasks("often", TaskState::Finished);
        // A new leader knows only the state.
        jobs.planner = JobPlanner::default();
        jobs.pass();
    }
    assert_eq!(jobs.counts("often").1 + u64::from(jobs.counts("often").0), 12);
}

#[test]
fn starts_run_only_for_latest_missed_time() {
    let mut jobs = Jobs::new();
    jobs.put("often", RestartPolicy::Never, &[], &[schedule("* * * * *", ConcurrencyPolicy::Allow)]);
    jobs.put("daily", RestartPolicy::Never, &[], &[schedule("0 3 * * *", ConcurrencyPolicy::Allow)]);
    jobs.pass();
    // No leader for ten days and four hours.
    jobs.cluster.advance_time(MINUTE * 60 * 244);
    jobs.advance(1, Duration::ZERO);
    assert_eq!(jobs.counts("often"), (1, 0, 0));
    assert_eq!(jobs.counts("daily"), (0, 0, 0), "its time was an hour ago");
    jobs.advance(23 * 60, MINUTE);
    assert_eq!(jobs.counts("daily"), (1, 0, 0));
}

#[test]
fn follows_concurrency_policy() {
    let mut jobs = Jobs::new();
    for (id, policy) in
        [("a", ConcurrencyPolicy::Allow), ("f", ConcurrencyPolicy::Forbid), ("r", ConcurrencyPolicy::Replace)]
    {
        jobs.put(id, RestartPolicy::Never, &[], &[schedule("*/10 * * * *", policy)]);
    }
    jobs.advance(35, MINUTE);
    assert_eq!(jobs.counts("a"), (3, 0, 0));
    assert_eq!(jobs.counts("f"), (1, 0, 0));
    assert_eq!(jobs.counts("r"), (1, 0, 2));
    jobs.start("f");
    assert_eq!(jobs.counts("f").0, 2, "clients may always start a run");
}

#[test]
fn fails_run_that_found_no_agent_in_time() {
    let mut jobs = Jobs::new();
    jobs.cluster
        .record(vec![Command::DrainAgent { agent: crate::domain::AgentId::new("a1"), deadline: None }]);
    jobs.put("late", RestartPolicy::Never, &[], &[schedule("0 1 * * *", ConcurrencyPolicy::Allow)]);
    jobs.put("by-hand", RestartPolicy::Never, &[], &[]);
    jobs.start("by-hand");
    jobs.advance(74, MINUTE);
    assert_eq!(jobs.counts("late"), (1, 0, 0));
    jobs.advance(2, MINUTE);
    assert_eq!(jobs.counts("late"), (0, 0, 1));
    assert_eq!(jobs.counts("by-hand"), (1, 0, 0));
}

#[test]
fn ignores_scheduled_times_before_schedule_change() {
    let mut jobs = Jobs::new();
    let mut nightly = schedule("0 1 * * *", ConcurrencyPolicy::Allow);
    nightly.enabled = false;
    jobs.put("x", RestartPolicy::Never, &[], std::slice::from_ref(&nightly));
    jobs.advance(65, MINUTE);
    nightly.enabled = true;
    jobs.put("x", RestartPolicy::Never, &[], &[nightly]);
    jobs.advance(60, MINUTE);
    assert_eq!(jobs.counts("x"), (0, 0, 0));
}

#[test]
fn starts_job_when_all_dependencies_have_succeeded() {
    let mut jobs = Jobs::new();
    jobs.put("a", RestartPolicy::Never, &[], &[]);
    jobs.put("b", RestartPolicy::Never, &[], &[]);
    jobs.put("child", RestartPolicy::Never, &["a", "b"], &[]);
    jobs.run("a", TaskState::Finished);
    jobs.run("b", TaskState::Failed);
    assert_eq!(jobs.counts("child"), (0, 0, 0));
    jobs.run("b", TaskState::Finished);
    assert_eq!(jobs.counts("child"), (1, 0, 0));
    jobs.end_tasks("child", TaskState::Failed);
    jobs.advance(2, MINUTE);
    assert_eq!(jobs.counts("child"), (0, 0, 1), "it waits for new successes");
    jobs.run("a", TaskState::Finished);
    jobs.run("b", TaskState::Finished);
    assert_eq!(jobs.counts("child"), (1, 0, 1));
}

#[test]
fn waits_for_success_after_dependency_was_added() {
    let mut jobs = Jobs::new();
    for id in ["a", "b"] {
        jobs.put(id, RestartPolicy::Never, &[], &[]);
        jobs.run(id, TaskState::Finished);
    }
    jobs.put("child", RestartPolicy::Never, &["a"], &[]);
    jobs.advance(2, MINUTE);
    assert_eq!(jobs.counts("child"), (0, 0, 0), "the earlier success does not count");
    jobs.run("a", TaskState::Finished);
    jobs.end_tasks("child", TaskState::Finished);
    assert_eq!(jobs.counts("child"), (0, 1, 0));
    jobs.run("b", TaskState::Finished);
    jobs.put("child", RestartPolicy::Never, &["a", "b"], &[]);
    jobs.run("a", TaskState::Finished);
    assert_eq!(jobs.counts("child"), (0, 1, 0), "b has not succeeded since it was added");
    jobs.run("b", TaskState::Finished);
    assert_eq!(jobs.counts("child"), (1, 1, 0));
    jobs.end_tasks("child", TaskState::Finished);
    jobs.put("child", RestartPolicy::Never, &["b"], &[]);
    jobs.run("a", TaskState::Finished);
    assert_eq!(jobs.counts("child"), (0, 2, 0), "a is no longer a dependency");
}

#[test]
fn replaces_task_on_lost_agent_after_some_minutes() {
    let mut jobs = Jobs::new();
    jobs.put("once", RestartPolicy::Never, &[], &[]);
    jobs.put("again", RestartPolicy::OnFailure { deadline: None }, &[], &[]);
    jobs.start("once");
    jobs.start("again");
    jobs.advance(2, MINUTE);
    jobs.cluster.mark_unreachable("a1");
    jobs.cluster.register("a2");
    jobs.advance(4, MINUTE);
    assert_eq!((jobs.counts("once"), jobs.counts("again")), ((1, 0, 0), (1, 0, 0)));
    jobs.advance(3, MINUTE);
    assert_eq!((jobs.counts("once"), jobs.counts("again")), ((0, 0, 1), (1, 0, 0)));
    let run = jobs.cluster.state.active_runs(&job_id("again")).next().unwrap().clone();
    let task = jobs.cluster.state.instance_of_run(&run).unwrap().task.as_ref().unwrap();
    assert_eq!(task.agent.as_str(), "a2");
    jobs.cluster.register("a1");
    jobs.advance(2, MINUTE);
    assert_eq!(jobs.cluster.state.instances.len(), 1, "the returned agent stops its tasks");
}

#[test]
fn starts_one_run_per_agent_and_scheduled_time() {
    let mut jobs = Jobs::new();
    jobs.cluster.register("second");
    jobs.put(EVERYWHERE, RestartPolicy::Never, &[], &[schedule("0 * * * *", ConcurrencyPolicy::Allow)]);
    jobs.cluster.advance_time(60 * MINUTE);
    let repeated = JobPlanner::default().plan(&jobs.cluster.state, jobs.cluster.now()).intents.remove(0);
    jobs.advance(2, MINUTE);
    jobs.cluster.register("third");
    let repeated = jobs.command(repeated);
    assert_eq!(jobs.cluster.record(vec![repeated]).refusals.len(), 1);
    assert_eq!((jobs.counts(EVERYWHERE), jobs.instances_by_host().len()), ((2, 0, 0), 2));
    jobs.end_tasks(EVERYWHERE, TaskState::Finished);
    jobs.advance(60, MINUTE);
    assert_eq!((jobs.counts(EVERYWHERE), jobs.instances_by_host().len()), ((3, 2, 0), 3));
}

#[test]
fn dependency_must_succeed_on_every_agent() {
    let mut jobs = Jobs::new();
    jobs.cluster.register("second");
    jobs.put(EVERYWHERE, RestartPolicy::Never, &[], &[]);
    jobs.put("report", RestartPolicy::Never, &[EVERYWHERE], &[]);
    for first in [TaskState::Failed, TaskState::Finished] {
        jobs.start(EVERYWHERE);
        jobs.advance(2, MINUTE);
        for (instance, end) in jobs.instances_by_host().values().zip([first, TaskState::Finished]) {
            assert_eq!(jobs.counts("report"), (0, 0, 0));
            jobs.cluster.report_state(instance, end);
            jobs.advance(2, MINUTE);
        }
    }
    assert_eq!(jobs.counts("report"), (1, 0, 0));
}

#[test]
fn pinned_run_fails_when_its_host_does_not_return() {
    let mut jobs = Jobs::new();
    jobs.cluster.register("second");
    jobs.put(EVERYWHERE, RestartPolicy::OnFailure { deadline: None }, &[], &[]);
    jobs.start(EVERYWHERE);
    jobs.advance(2, MINUTE);
    jobs.cluster.mark_unreachable("second");
    jobs.advance(15, MINUTE);
    assert_eq!(jobs.counts(EVERYWHERE), (2, 0, 0));
    jobs.advance(10, MINUTE);
    assert_eq!(jobs.counts(EVERYWHERE), (1, 0, 1));
}
