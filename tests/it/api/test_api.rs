//! The API of one master over an in-memory store, without sockets.

use std::sync::{Arc, Mutex};

use axum::Router;
use axum::body::Body;
use axum::http::{HeaderMap, Request, StatusCode};
use futures_util::future::{BoxFuture, FutureExt};
use http_body_util::BodyExt;
use platformd::api::{
    AccessControl, ApiState, AvailabilitySource, Credentials, Member, Members, Readiness, ReplaceError,
    ReplaceOutcome, StepDown, problem_metrics, router,
};
use platformd::domain::{
    AgentId, AgentInfo, AppId, Incarnation, InstanceId, Level, PortRanges, Resources, Scalar, TaskId,
    TaskState, TaskStatus, Timestamp,
};
use platformd::endpoints::ClosedPort;
use platformd::env::{Clock, ManualClock};
use platformd::frameworks::Frameworks;
use platformd::scheduler::{IneligibleAgents, draining_agents};
use platformd::service::ClusterService;
use platformd::state::{Applied, ClusterState, Command, LogEntry, Placement, apply};
use platformd::store::in_memory::InMemoryStore;
use platformd::store::{Leadership, Master, ProposeError, ReadError, StateStore, View};
use platformd::telemetry::Registry;
use platformd::transport::Security;
use serde_json::{Value, json};
use tokio::sync::watch;
use tower::ServiceExt;

use super::openapi;

/// 2020-09-13T12:26:40.000Z
pub const START_MILLIS: i64 = 1_600_000_000_000;

/// A master that cannot be reached.
pub const UNREACHABLE: u64 = 404;

/// Replacing this master panics.
pub const PANICS: u64 = 666;

#[derive(Clone)]
pub struct TestApi {
    pub router: Router,
    pub store: Arc<TestStore>,
    pub clock: Arc<ManualClock>,
    pub fakes: Arc<Fakes>,
    pub frameworks: Arc<Frameworks>,
}

/// A store whose leadership is set by tests.
pub struct TestStore {
    inner: InMemoryStore,
    pub leadership: watch::Sender<Leadership>,
    pub quorum_is_lost: Mutex<bool>,
    /// Stores new migrations without a limit, as 0.4.0 did.
    pub drops_default_attempts: Mutex<bool>,
    /// Another master was elected, but this one still acts as the leader.
    pub is_deposed: Mutex<bool>,
}

/// Controls everything besides the store that the API depends on.
#[derive(Default)]
pub struct Fakes {
    pub not_ready: Mutex<Option<String>>,
    pub non_member_reason: Mutex<Option<String>>,
    pub no_leader_reason: Mutex<Option<String>>,
    pub clocks: Mutex<Vec<(String, Timestamp)>>,
    pub step_downs: Mutex<u32>,
    pub replaced: Mutex<Vec<(u64, u64)>>,
    pub ineligible_agents: Mutex<IneligibleAgents>,
    pub ingresses: Mutex<platformd::endpoints::Ingresses>,
    pub closed_ports: Mutex<Vec<(AgentId, ClosedPort)>>,
    pub data_dir: DataDir,
}

pub struct DataDir(pub tempfile::TempDir);

impl Default for DataDir {
    fn default() -> Self {
        Self(tempfile::tempdir().unwrap())
    }
}

impl StateStore for TestStore {
    fn snapshot(&self) -> View {
        self.inner.snapshot()
    }

    fn consistent_snapshot(&self) -> BoxFuture<'_, Result<View, ReadError>> {
        if *self.quorum_is_lost.lock().unwrap() {
            return std::future::ready(Err(ReadError::NoQuorum)).boxed();
        }
        if *self.is_deposed.lock().unwrap() {
            return std::future::ready(Err(ReadError::NotLeader)).boxed();
        }
        self.inner.consistent_snapshot()
    }

    fn propose(
        &self,
        mut commands: Vec<Command>,
        term: Option<u64>,
    ) -> BoxFuture<'_, Result<Applied, ProposeError>> {
        if *self.quorum_is_lost.lock().unwrap() {
            let lost = ProposeError::OutcomeUnknown("no majority answered".into());
            return std::future::ready(Err(lost)).boxed();
        }
        if *self.drops_default_attempts.lock().unwrap() {
            commands.iter_mut().for_each(drop_default_attempts);
        }
        self.inner.propose(commands, term)
    }

    fn applied_index(&self) -> watch::Receiver<u64> {
        self.inner.applied_index()
    }

    fn leadership(&self) -> watch::Receiver<Leadership> {
        self.leadership.subscribe()
    }
}

/// Takes the single attempt from new migrations that have no other option.
fn drop_default_attempts(command: &mut Command) {
    let Command::StartDeployment(start) = command else { return };
    let created = start.changes.iter_mut().filter(|change| change.expected.is_none());
    for version in created.filter_map(|change| change.content.as_mut()) {
        let options = &mut version.spec.upgrade.options;
        if options.wait_for_data_work.is_none() {
            options.max_attempts.take_if(|attempts| *attempts == 1);
        }
    }
}

impl Readiness for Fakes {
    fn not_ready_reason(&self) -> Option<String> {
        self.not_ready.lock().unwrap().clone()
    }
}

impl platformd::api::Backups for Fakes {
    fn encode(&self, view: View) -> BoxFuture<'_, std::io::Result<Vec<u8>>> {
        std::future::ready(platformd::raft::backup::encode(&view, view.now)).boxed()
    }

    fn problem(&self) -> Option<String> {
        None
    }
}

impl Members for Fakes {
    fn add(&self, _: Vec<u64>) -> BoxFuture<'_, Result<(), ReplaceError>> {
        std::future::ready(Ok(())).boxed()
    }

    fn remove(&self, _: Vec<u64>) -> BoxFuture<'_, Result<(), ReplaceError>> {
        std::future::ready(Ok(())).boxed()
    }

    fn list(&self) -> BoxFuture<'_, Vec<Member>> {
        let member = Member {
            master: master(1, "127.0.0.1:8080"),
            is_voter: true,
            is_reachable: true,
            entries_behind: Some(0),
            health: Default::default(),
            release: Some((env!("CARGO_PKG_VERSION").to_owned(), Level::LATEST)),
        };
        std::future::ready(vec![member]).boxed()
    }

    fn replace(&self, old: u64, new: u64) -> BoxFuture<'_, Result<ReplaceOutcome, ReplaceError>> {
        assert_ne!(old, PANICS, "deliberate panic");
        let answer = match old {
            1 if new == UNREACHABLE => Err(ReplaceError::Conflict(format!("Master {new} is unreachable."))),
            1 => {
                self.replaced.lock().unwrap().push((old, new));
                Ok(ReplaceOutcome::Replaced)
            }
            _ if new == 1 => Ok(ReplaceOutcome::AlreadyReplaced),
            _ => Err(ReplaceError::NotAMember(format!("Master {old} is not a member."))),
        };
        std::future::ready(answer).boxed()
    }

    fn non_member_reason(&self) -> Option<String> {
        self.non_member_reason.lock().unwrap().clone()
    }

    fn clocks(&self) -> Vec<(String, Timestamp)> {
        self.clocks.lock().unwrap().clone()
    }

    fn no_leader_reason(&self) -> Option<String> {
        self.no_leader_reason.lock().unwrap().clone()
    }
}

impl AvailabilitySource for Fakes {
    fn ineligible_agents(&self, state: &ClusterState) -> IneligibleAgents {
        let mut found = self.ineligible_agents.lock().unwrap().clone();
        for (agent, reason) in draining_agents(state) {
            found.entry(agent).or_insert(reason);
        }
        found
    }

    fn closed_ports(&self) -> Vec<(AgentId, ClosedPort)> {
        self.closed_ports.lock().unwrap().clone()
    }

    fn ingresses(&self, _: &ClusterState) -> platformd::endpoints::Ingresses {
        self.ingresses.lock().unwrap().clone()
    }

    fn revoked_keys_in_use(&self) -> Vec<String> {
        Vec::new()
    }

    fn pulls(&self) -> Vec<platformd::domain::PullProgress> {
        Vec::new()
    }

    /// The proxies of all agents.
    fn agents_with_stale_routes(&self, state: &ClusterState, _: u64) -> Vec<AgentId> {
        state.agents.values().filter(|row| row.info.has_proxy).map(|row| row.info.id.clone()).collect()
    }
}

impl StepDown for Fakes {
    fn step_down(&self) {
        *self.step_downs.lock().unwrap() += 1;
    }
}

/// Has the latest level, and the index 0.
fn empty_state() -> ClusterState {
    let mut state = ClusterState::default();
    let entry = LogEntry { at: state.now, commands: vec![Command::RaiseLevel { level: Level::LATEST }] };
    apply(&mut state, 1, &entry);
    state.index = 0;
    state
}

pub fn master(node: u64, http: &str) -> Master {
    Master { node, http: http.to_owned(), https: None, cluster: "127.0.0.1:5050".to_owned() }
}

#[derive(Debug)]
pub struct Response {
    pub status: StatusCode,
    pub headers: HeaderMap,
    pub text: String,
}

impl Response {
    pub fn json(&self) -> Value {
        serde_json::from_str(&self.text).unwrap_or_else(|_| panic!("no JSON: {:?}", self.text))
    }

    pub fn header(&self, name: &str) -> &str {
        self.headers.get(name).map_or("", |value| value.to_str().unwrap())
    }

    #[track_caller]
    pub fn expect(self, status: u16, body: Value) -> Self {
        assert_eq!((self.status.as_u16(), self.json()), (status, body));
        self
    }

    #[track_caller]
    pub fn expect_status(self, status: u16) -> Self {
        assert_eq!(self.status.as_u16(), status, "{}", self.text);
        self
    }
}

impl Default for TestApi {
    fn default() -> Self {
        Self::with_access(AccessControl::default())
    }
}

impl TestApi {
    /// A leader with these lines of a credentials file.
    pub fn with_credentials(users: &str) -> Self {
        Self::with_access(AccessControl::new(Some(Arc::new(Credentials::parse(users).unwrap())), None))
    }

    pub fn with_access(access: AccessControl) -> Self {
        let local_master = master(1, "127.0.0.1:8080");
        let is_leader = Leadership { term: 1, is_leader: true, leader: Some(local_master.clone()) };
        Self::new(local_master, is_leader, access)
    }

    /// The API of `local_master` with this leadership.
    pub fn with(local_master: Master, leadership: Leadership) -> Self {
        Self::new(local_master, leadership, AccessControl::default())
    }

    pub fn with_state(state: ClusterState) -> Self {
        let leadership = Self::default().store.leadership.borrow().clone();
        Self::starting_at(state, leadership.leader.clone().unwrap(), leadership, AccessControl::default())
    }

    fn new(local_master: Master, leadership: Leadership, access: AccessControl) -> Self {
        Self::starting_at(empty_state(), local_master, leadership, access)
    }

    fn starting_at(
        state: ClusterState,
        local_master: Master,
        leadership: Leadership,
        access: AccessControl,
    ) -> Self {
        let clock = Arc::new(ManualClock::at(START_MILLIS));
        let store = Arc::new(TestStore {
            inner: InMemoryStore::new(clock.clone() as Arc<dyn Clock>).with_initial_state(state),
            leadership: watch::channel(leadership).0,
            quorum_is_lost: Mutex::default(),
            drops_default_attempts: Mutex::default(),
            is_deposed: Mutex::default(),
        });
        let fakes = Arc::new(Fakes::default());
        let service = Arc::new(ClusterService::new(store.clone(), clock.clone(), Default::default()));
        let (dir, address) = (fakes.data_dir.0.path(), local_master.http.clone());
        let images =
            platformd::image_store::ImageStore::new(dir, address, service.clone(), Security::off(), Vec::new);
        let state = ApiState {
            images: Arc::new(images),
            frameworks: Arc::new(Frameworks::new(store.clone(), clock.clone())),
            web: Arc::new(platformd::web::Embedded),
            service,
            clock: clock.clone(),
            access,
            local_master,
            strategy: Default::default(),
            ready: fakes.clone(),
            metrics: Arc::new(Registry::master()),
            members: fakes.clone(),
            backups: fakes.clone(),
            unreached_agents: Default::default(),
            deliveries: Default::default(),
            step_down: fakes.clone(),
            availability: fakes.clone(),
            catalog: Arc::default(),
            measurements: Arc::default(),
            app_lists: Arc::default(),
            encoded_apps: Arc::default(),
            events: Arc::default(),
            blocking_queries: Arc::default(),
            links: Arc::default(),
            security: Security::off(),
        };
        let frameworks = Arc::clone(&state.frameworks);
        let context = Arc::new(state);
        context.metrics.add_source(problem_metrics(&context));
        Self { router: router(context), frameworks, store, clock, fakes }
    }

    pub fn state(&self) -> View {
        self.store.snapshot()
    }

    /// Also compares the response with the API's documentation.
    pub async fn send(&self, request: Request<Body>) -> Response {
        let (method, path) = (request.method().clone(), request.uri().path().to_owned());
        let response = self.router.clone().oneshot(request).await.unwrap();
        let (parts, body) = response.into_parts();
        let bytes = body.collect().await.unwrap().to_bytes();
        let text = match parts.headers.get("content-type") {
            Some(kind) if kind == "application/octet-stream" => String::from_utf8_lossy(&bytes).into_owned(),
            _ => String::from_utf8(bytes.to_vec()).unwrap(),
        };
        let response = Response { status: parts.status, headers: parts.headers, text };
        openapi::check(&method, &path, &response);
        response
    }

    /// Sends a request without a body.
    pub async fn ask(&self, method: &str, uri: &str, headers: &[(&str, &str)]) -> Response {
        self.send_text(method, uri, headers, "").await
    }

    pub async fn send_text(&self, method: &str, uri: &str, headers: &[(&str, &str)], body: &str) -> Response {
        let mut request = Request::builder().method(method).uri(uri);
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        self.send(request.body(Body::from(body.to_owned())).unwrap()).await
    }

    pub async fn get(&self, uri: &str) -> Response {
        self.ask("GET", uri, &[]).await
    }

    pub async fn delete(&self, uri: &str) -> Response {
        self.ask("DELETE", uri, &[]).await
    }

    pub async fn post(&self, uri: &str, body: Value) -> Response {
        self.send_text("POST", uri, &[("content-type", "application/json")], &body.to_string()).await
    }

    pub async fn put(&self, uri: &str, body: Value) -> Response {
        self.send_text("PUT", uri, &[("content-type", "application/json")], &body.to_string()).await
    }

    pub async fn patch(&self, uri: &str, body: Value) -> Response {
        self.send_text("PATCH", uri, &[("content-type", "application/json")], &body.to_string()).await
    }

    /// Creates an app and finishes its deployment.
    pub async fn app(&self, id: &str, instances: u32) {
        let body = json!({"id": id, "cmd": "sleep 100", "instances": instances});
        self.post("/v2/apps", body).await.expect_status(201);
        self.settle();
    }

    /// Finishes all deployments.
    pub fn settle(&self) {
        for row in self.state().deployments.values() {
            for step in row.steps_done..u32::try_from(row.plan.steps.len()).unwrap() {
                self.record(Command::FinishStep { deployment: row.id.clone(), step });
            }
        }
        assert!(self.state().deployments.is_empty());
    }

    #[track_caller]
    pub fn record(&self, command: Command) {
        let applied = self.store.inner.record(vec![command]);
        assert_eq!(applied.refusals, []);
    }

    /// Runs all instances of an app on the agent `host`.
    pub fn run(&self, app: &str, host: &str) -> Vec<TaskId> {
        let tasks = self.launch(app, host);
        let at = self.state().now;
        let statuses =
            tasks.iter().map(|id| (id.clone(), TaskStatus::new(TaskState::Running, at, ""))).collect();
        self.record(Command::RecordStatuses { agent: AgentId::new(host), statuses });
        tasks
    }

    /// Launches all instances of an app on the agent `host`; they stay in TASK_STAGING.
    pub fn launch(&self, app: &str, host: &str) -> Vec<TaskId> {
        self.agent(host);
        let ids = self.create_pending(app);
        let state = self.state();
        let content = state.current(&AppId::parse(app).unwrap()).unwrap();
        let ports_each = content.spec.port_demands().len();
        let placement = |(at, instance): (usize, &InstanceId)| {
            let first = 31_000 + at * ports_each;
            let ports: Vec<u16> =
                (first..first + ports_each).map(|port| u16::try_from(port).unwrap()).collect();
            Placement {
                instance: instance.clone(),
                attempt: 1,
                agent: AgentId::new(host),
                resources: Resources { ports: PortRanges::of(ports.clone()), ..Resources::default() },
                reserved_part: Default::default(),
                ports,
            }
        };
        let placements = ids.iter().enumerate().map(placement).collect();
        self.record(Command::LaunchTasks { placements, seen_at: self.state().index });
        ids.iter().map(|id| TaskId::of(id, 1)).collect()
    }

    /// Creates all instances of an app. They stay pending.
    pub fn create_pending(&self, app: &str) -> Vec<InstanceId> {
        let app = AppId::parse(app).unwrap();
        let state = self.state();
        let version = state.apps.get(&app).unwrap().version;
        let count = state.current(&app).unwrap().spec.instances;
        let known = state.app_instances(&app).count() as u128;
        let new_id = |at| InstanceId::new_id(&app, uuid::Uuid::from_u128(known + u128::from(at) + 1));
        let ids: Vec<InstanceId> = (0..count).map(new_id).collect();
        self.record(Command::CreateInstances { app, version, ids: ids.clone() });
        ids
    }

    pub fn agent(&self, host: &str) {
        let totals = Resources {
            cpus: Scalar::from_thousandths(4_000),
            mem: Scalar::from_thousandths(4_096_000),
            ports: PortRanges::new([(31_000, 32_000)]),
            ..Resources::default()
        };
        let info = AgentInfo {
            id: AgentId::new(host),
            hostname: host.to_owned(),
            http: format!("{host}:5051"),
            ip_address: host.parse::<std::net::IpAddr>().is_ok().then(|| host.to_owned()),
            totals,
            reserved: Default::default(),
            attributes: [("rack".to_owned(), platformd::domain::AttributeValue::parse("r1"))].into(),
            incarnation: Incarnation {
                boot_id: "boot".into(),
                started: Timestamp::from_millis(START_MILLIS),
                run: 1,
                data_dir_id: String::new(),
            },
            has_docker: false,
            has_proxy: false,
            version: "0.1.0".into(),
            level: Level::LATEST,
            refuses_processes: false,
            firewall_problem: None,
            projects: Default::default(),
            architecture: None,
        };
        self.record(Command::RegisterAgent {
            info: Box::new(info),
            held_ports: PortRanges::default(),
            identity_token: None,
        });
    }
}
