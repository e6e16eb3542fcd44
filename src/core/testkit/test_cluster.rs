//! A cluster in memory: the real state, planner and scheduler, with time and agents controlled by the test.

use std::time::Duration;

use super::{AppBuilder, an_agent, simulated_agent_updates};
use crate::domain::{
    AgentId, AppId, DeploymentId, HealthResult, InstanceId, JobId, Level, Resources, RunCause, SERVICE_PORTS,
    TaskId, TaskState, TaskStatus, Timestamp,
};
use crate::planner::{NewIds, Reconciler, advance_deployments, plan_start, reconcile};
use crate::requests::{Request, RequestContext, RequestError, StartedDeployment, plan_request};
use crate::scheduler::{CycleReport, PlacementIndex, SchedulingView, draining_agents, make_room, run_cycle};
use crate::state::invariants::broken_invariants;
use crate::state::{Applied, ClusterState, Command, InstanceRow, LogEntry, Placement, apply};

/// After this many rounds, [`TestCluster::settle`] panics instead of running forever.
const ROUNDS_MAX: usize = 1_000;

#[derive(Clone, Debug)]
pub struct TestCluster {
    pub state: ClusterState,
    ids_created: u128,
    now: Timestamp,
    /// What upgrades are judged by.
    pub error_rates: std::collections::BTreeMap<AppId, crate::domain::VersionErrorRates>,
    pub leading_since: Timestamp,
    placement_index: PlacementIndex,
    reconciler: Reconciler,
}

/// Counts created ids.
struct TestIds(u128);

impl NewIds for TestIds {
    fn instance(&mut self, app: &AppId) -> InstanceId {
        self.0 += 1;
        InstanceId::new_id(app, uuid::Uuid::from_u128(self.0))
    }

    fn deployment(&mut self) -> DeploymentId {
        self.0 += 1;
        DeploymentId::new(format!("d{}", self.0))
    }
}

impl Default for TestCluster {
    fn default() -> Self {
        Self::at_level(Level::LATEST)
    }
}

impl TestCluster {
    /// A lower level than [`Level::MIN`] is only for tests of `apply`, since nothing is planned on such a state.
    pub fn at_level(level: Level) -> Self {
        Self {
            state: ClusterState::at_level(level),
            ids_created: 0,
            now: Timestamp::default(),
            error_rates: Default::default(),
            leading_since: Timestamp::default(),
            placement_index: PlacementIndex::default(),
            reconciler: Reconciler::default(),
        }
    }

    /// Registers agents `a1` to `a<count>`.
    pub fn with_agents(count: usize) -> Self {
        let mut test_cluster = Self::default();
        (1..=count).for_each(|at| test_cluster.register(&format!("a{at}")));
        test_cluster
    }

    pub fn now(&self) -> Timestamp {
        self.now
    }

    pub fn advance_time(&mut self, by: Duration) {
        self.now = self.now.plus(by);
    }

    /// Applies commands as one log entry, 1 ms after the previous one.
    pub fn record(&mut self, commands: Vec<Command>) -> Applied {
        self.advance_time(Duration::from_millis(1));
        let index = self.state.index + 1;
        let applied = apply(&mut self.state, index, &LogEntry { at: self.now, commands });
        assert_eq!(broken_invariants(&self.state), Vec::<String>::new());
        applied
    }

    fn next_number(&mut self) -> u128 {
        self.ids_created += 1;
        self.ids_created
    }

    pub fn new_id(&mut self, app: &AppId) -> InstanceId {
        InstanceId::new_id(app, uuid::Uuid::from_u128(self.next_number()))
    }

    /// Registers an agent with the defaults of [`an_agent`].
    pub fn register(&mut self, id: &str) {
        self.record(vec![an_agent(id).register()]);
    }

    /// Plans a request as the leader does, and records its commands.
    ///
    /// # Errors
    /// Those of [`plan_request`]. The state is then unchanged.
    pub fn request(&mut self, request: impl Into<Request>) -> Result<StartedDeployment, RequestError> {
        let id = DeploymentId::new(format!("d{}", self.next_number()));
        let context = RequestContext {
            now: self.now,
            service_ports: SERVICE_PORTS,
            password_error: Box::new(|_, _| None),
        };
        let (commands, started) = plan_request(&mut self.state.clone(), &request.into(), &id, &context)?;
        let applied = self.record(commands);
        assert_eq!(applied.refusals, [], "commands for an unchanged state are accepted");
        Ok(StartedDeployment { index: applied.index, ..started })
    }

    /// Starts a deployment without the checks and rules of [`TestCluster::request`].
    pub fn deploy(&mut self, app: &AppBuilder) -> DeploymentId {
        self.deploy_together(std::slice::from_ref(app))
    }

    /// Starts one deployment of several apps.
    pub fn deploy_together(&mut self, apps: &[AppBuilder]) -> DeploymentId {
        let id = DeploymentId::new(format!("d{}", self.next_number()));
        let command = AppBuilder::put_together(&self.state, id.clone(), apps);
        assert_eq!(self.record(vec![command]).refusals, []);
        id
    }

    /// Creates or updates an app and cancels the deployment.
    pub fn put(&mut self, app: &AppBuilder) {
        let deployment = self.deploy(app);
        self.record(vec![Command::CancelDeployment { deployment }]);
    }

    /// Starts a deployment that removes the app.
    pub fn remove(&mut self, app: &AppBuilder) -> DeploymentId {
        let id = DeploymentId::new(format!("d{}", self.next_number()));
        let command = app.remove(&self.state, id.clone());
        assert_eq!(self.record(vec![command]).refusals, []);
        id
    }

    /// Creates pending instances.
    pub fn create(&mut self, app: &str, count: usize) -> Vec<InstanceId> {
        let app = AppId::parse(app).unwrap();
        let ids: Vec<InstanceId> = (0..count).map(|_| self.new_id(&app)).collect();
        let version = self.state.apps.get(&app).unwrap().version;
        self.record(vec![Command::CreateInstances { app, version, ids: ids.clone() }]);
        ids
    }

    /// Runs a scheduling cycle and applies its placements. Checks that an incrementally updated index and a fresh index make
    /// the same decisions.
    pub fn place(&mut self) -> CycleReport {
        let view = SchedulingView::without(&self.state, &draining_agents(&self.state));
        let report = run_cycle(&view, self.now);
        let mut without_rejections = report.clone();
        without_rejections.pending.values_mut().for_each(|pending| pending.rejections.clear());
        assert_eq!(self.placement_index.cycle(&self.state, &view.excluded, self.now), without_rejections);
        if !report.placements.is_empty() {
            let placements = report.placements.clone();
            let applied = self.record(vec![Command::LaunchTasks { placements, seen_at: self.state.index }]);
            assert_eq!(applied.refusals, [], "placements on an unchanged state are accepted");
        }
        report
    }

    /// Runs a scheduling cycle, and makes room for what it has left. Returns the number of placements and commands.
    pub fn schedule(&mut self) -> usize {
        let report = self.place();
        let claimants = self.placement_index.claimants(&self.state, &report.blocked, self.now);
        let changes = make_room(&self.state, &claimants, &Default::default(), self.now);
        let count = changes.len();
        if count > 0 {
            let applied =
                self.record(changes.into_iter().map(|it| Command::MakeRoom(Box::new(it))).collect());
            assert_eq!(applied.refusals, [], "decisions on an unchanged state are accepted");
        }
        report.placements.len() + count
    }

    /// Places pending instances on an agent without the scheduler.
    pub fn place_on(&mut self, agent: &str, ids: &[InstanceId]) {
        let placement = |id: &InstanceId| {
            let spec = &self.state.app_version_of(self.row(id)).unwrap().spec;
            let resources = Resources { cpus: spec.cpus, mem: spec.mem, ..Resources::default() };
            Placement {
                instance: id.clone(),
                attempt: 1,
                agent: AgentId::new(agent),
                ports: Vec::new(),
                resources,
                reserved_part: Default::default(),
            }
        };
        let placements = ids.iter().map(placement).collect();
        let applied = self.record(vec![Command::LaunchTasks { placements, seen_at: self.state.index }]);
        assert_eq!(applied.refusals, [], "agent has too few resources");
    }

    /// Creates an instance and places all pending ones.
    pub fn stage_one(&mut self, app: &str) -> InstanceId {
        let id = self.create(app, 1).remove(0);
        self.place();
        assert!(self.row(&id).is_live(), "{id} could not be placed");
        id
    }

    /// Creates an instance, places it and reports it as running.
    pub fn run_one(&mut self, app: &str) -> InstanceId {
        let id = self.stage_one(app);
        self.report_state(&id, TaskState::Running);
        id
    }

    pub fn start_run(&mut self, job: JobId) -> Applied {
        let random = self.next_number();
        let mut instance = |owner: &AppId| InstanceId::new_id(owner, uuid::Uuid::from_u128(random));
        let start = plan_start(&self.state, job, RunCause::Request, self.now, random, &mut instance);
        self.record(vec![Command::StartRun(Box::new(start))])
    }

    pub fn row(&self, id: &InstanceId) -> &InstanceRow {
        self.state.instances.get(id).unwrap()
    }

    fn task(&self, id: &InstanceId) -> (AgentId, TaskId, TaskStatus) {
        let task = self.row(id).task.as_ref().unwrap();
        (task.agent.clone(), task.id.clone(), task.status.clone())
    }

    /// Reports the state of an instance's task. Running tasks are ready for traffic.
    pub fn report_state(&mut self, id: &InstanceId, state: TaskState) -> Applied {
        let (agent, task, _) = self.task(id);
        let ready = state == TaskState::Running;
        let status = TaskStatus { ready, ..TaskStatus::new(state, self.now, "") };
        self.record(vec![Command::RecordStatuses { agent, statuses: vec![(task, status)] }])
    }

    /// Reports that an instance's task runs, but is not ready for traffic.
    pub fn start_unready(&mut self, id: &InstanceId) {
        let (agent, task, _) = self.task(id);
        let statuses = vec![(task, TaskStatus::new(TaskState::Running, self.now, ""))];
        self.record(vec![Command::RecordStatuses { agent, statuses }]);
    }

    /// Reports the result of an instance's first health check.
    pub fn report_health(&mut self, id: &InstanceId, alive: bool) {
        let (agent, task, mut status) = self.task(id);
        status.health = vec![HealthResult { alive, ..HealthResult::default() }];
        status.ready = alive;
        self.record(vec![Command::RecordStatuses { agent, statuses: vec![(task, status)] }]);
    }

    /// Reports a new message of an instance's task.
    pub fn report_message(&mut self, id: &InstanceId, message: &str) {
        let (agent, task, status) = self.task(id);
        let status = TaskStatus { message: message.to_owned(), ..status };
        self.record(vec![Command::RecordStatuses { agent, statuses: vec![(task, status)] }]);
    }

    /// Reports one failure of an instance's first health check.
    pub fn fail_check_once(&mut self, id: &InstanceId, cause: &str) {
        let (agent, task, mut status) = self.task(id);
        status.ready = false;
        let cause = Some(cause.to_owned());
        let last_failure = Some(self.now);
        status.health =
            vec![HealthResult { last_failure, last_failure_cause: cause, ..HealthResult::default() }];
        self.record(vec![Command::RecordStatuses { agent, statuses: vec![(task, status)] }]);
    }

    /// Reports that an instance has failed its first health check so often that it must be replaced.
    pub fn exceed_check_failures(&mut self, id: &InstanceId, cause: &str) {
        let (agent, task, mut status) = self.task(id);
        status.ready = false;
        let last_failure_cause = Some(cause.to_owned());
        status.health =
            vec![HealthResult { must_replace: true, last_failure_cause, ..HealthResult::default() }];
        self.record(vec![Command::RecordStatuses { agent, statuses: vec![(task, status)] }]);
    }

    /// Marks an agent as unreachable.
    pub fn mark_unreachable(&mut self, id: &str) {
        let agent = AgentId::new(id);
        let run = self.state.agents.get(&agent).unwrap().info.incarnation.run;
        self.record(vec![Command::MarkAgentUnreachable { agent, run, since: self.now }]);
    }

    /// Instances that count towards the app's target, ordered by id.
    pub fn counted_instances(&self, app: &str) -> Vec<InstanceId> {
        let app = AppId::parse(app).unwrap();
        self.state.app_instances(&app).filter(|row| row.is_counted()).map(|row| row.id.clone()).collect()
    }

    /// Runs the planner for all deployments and all other apps. Returns the number of commands. Checks that a
    /// pass over changed apps and one over all apps make the same decisions.
    pub fn plan(&mut self) -> usize {
        let mut ids = TestIds(self.ids_created);
        let (mut commands, _) =
            advance_deployments(&self.state, &self.error_rates, self.now, self.leading_since, &mut ids);
        let ids_before = ids.0;
        let of_all = reconcile(&self.state, self.now, &mut |app| ids.instance(app));
        ids.0 = ids_before;
        let reconciliation = self.reconciler.reconcile(&self.state, self.now, &mut |app| ids.instance(app));
        assert_eq!(reconciliation, of_all);
        commands.extend(reconciliation.intents.into_iter().map(Command::from));
        self.ids_created = ids.0;
        let planned = commands.len();
        if planned > 0 {
            self.record(commands);
        }
        planned
    }

    /// Applies what reachable agents would report. Returns the number of commands.
    pub fn apply_agent_updates(&mut self) -> usize {
        let updates = simulated_agent_updates(&self.state, self.now, |_| true);
        let count = updates.len();
        if count > 0 {
            self.record(updates);
        }
        count
    }

    /// Runs planner, scheduler and agents until nothing changes.
    pub fn settle(&mut self) {
        self.settle_with(|_| {});
    }

    /// Settles the cluster now, and after each second of `time`.
    pub fn run_for(&mut self, time: Duration) {
        self.settle();
        for _ in 0..time.as_secs() {
            self.advance_time(Duration::from_secs(1));
            self.settle();
        }
    }

    /// Like [`TestCluster::settle`], but calls `watch` after every round.
    pub fn settle_with(&mut self, mut watch: impl FnMut(&ClusterState)) {
        let mut rounds = 0;
        loop {
            let changes = self.plan() + self.schedule() + self.apply_agent_updates();
            watch(&self.state);
            if changes == 0 {
                return;
            }
            rounds += 1;
            assert!(rounds < ROUNDS_MAX, "still changing after {ROUNDS_MAX} rounds");
        }
    }
}
