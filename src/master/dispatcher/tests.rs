//! Tests of the dispatcher with an in-memory store and hand-written agent messages.

mod old_agents;
mod routes;
mod unneeded_tasks;

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use super::{ConnectionStatus, Dispatcher, Sessions};
use platformd_base::env::ManualClock;
use platformd_base::store::in_memory::InMemoryStore;
use platformd_base::store::{Leadership, ProposeError, ReadError, StateStore, View};
use platformd_base::transport::{Connection, Purpose, Security};
use platformd_core::domain::{
    AgentConditions, AgentId, AgentInfo, AppId, ClusterId, DeploymentId, Goal, Incarnation, InstanceId,
    Level, Plan, PortRanges, Resources, RunSpec, Scalar, SpecVersion, TaskId, TaskState, TaskStatus,
    Timestamp, UpdateId,
};
use platformd_core::planner::{SpecSource, change_app};
use platformd_core::protocol::{
    Assignment, Fence, FromAgent, FromMaster, IdentityToken, Register, StatusUpdate, TaskReport,
    protocol_version,
};
use platformd_core::state::{Applied, Command, GroupChanges, Placement, StartDeployment};

const DEADLINE: Duration = Duration::from_secs(5);

struct TestDispatcher {
    store: Arc<InMemoryStore>,
    dispatcher: Arc<Dispatcher>,
    address: String,
    shutdown: CancellationToken,
}

impl Drop for TestDispatcher {
    fn drop(&mut self) {
        self.shutdown.cancel();
    }
}

fn app() -> AppId {
    AppId::parse("/web").unwrap()
}

fn instance(n: u128) -> InstanceId {
    InstanceId::new_id(&app(), uuid::Uuid::from_u128(n))
}

fn task(n: u128) -> TaskId {
    TaskId::of(&instance(n), 1)
}

/// A store that records the agent's connection status at each proposal.
struct StatusRecorder {
    store: Arc<InMemoryStore>,
    sessions: OnceLock<Arc<Sessions>>,
    statuses: Mutex<Vec<ConnectionStatus>>,
}

impl StateStore for StatusRecorder {
    fn snapshot(&self) -> View {
        self.store.snapshot()
    }

    fn consistent_snapshot(&self) -> BoxFuture<'_, Result<View, ReadError>> {
        self.store.consistent_snapshot()
    }

    fn propose(
        &self,
        commands: Vec<Command>,
        term: Option<u64>,
    ) -> BoxFuture<'_, Result<Applied, ProposeError>> {
        let status = self.sessions.get().unwrap().connection_status(&AgentId::new("a1"));
        self.statuses.lock().push(status);
        self.store.propose(commands, term)
    }

    fn applied_index(&self) -> watch::Receiver<u64> {
        self.store.applied_index()
    }

    fn leadership(&self) -> watch::Receiver<Leadership> {
        self.store.leadership()
    }
}

fn initialize(store: &InMemoryStore) {
    let identity = Command::InitializeCluster { cluster: ClusterId::new("c"), epoch: 1 };
    store.record(vec![identity, Command::RaiseLevel { level: Level::LATEST }]);
}

async fn rig() -> TestDispatcher {
    let store = Arc::new(InMemoryStore::new(Arc::new(ManualClock::at(1_000))));
    initialize(&store);
    let dispatcher = Dispatcher::new(Arc::clone(&store) as Arc<dyn StateStore>, Arc::new(Vec::new));
    rig_with(store, dispatcher).await
}

async fn rig_with(store: Arc<InMemoryStore>, dispatcher: Arc<Dispatcher>) -> TestDispatcher {
    let shutdown = CancellationToken::new();
    dispatcher.start(shutdown.clone());
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let (serving, token) = (Arc::clone(&dispatcher), shutdown.clone());
    platformd_base::env::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let (serving, token) = (Arc::clone(&serving), token.clone());
            platformd_base::env::spawn(async move {
                let (connection, purpose) = Security::off().accept(stream).await.unwrap();
                assert_eq!(purpose, Purpose::Agent);
                serving.serve(connection, token).await;
            });
        }
    });
    TestDispatcher { store, dispatcher, address, shutdown }
}

fn info(boot: &str, run: u64) -> AgentInfo {
    let totals = Resources {
        cpus: Scalar::from_thousandths(4_000),
        mem: Scalar::from_thousandths(4_000_000),
        ports: PortRanges::new([(31_000, 31_010)]),
        ..Resources::default()
    };
    AgentInfo {
        id: AgentId::new("a1"),
        hostname: "host-1".into(),
        http: String::new(),
        ip_address: None,
        totals,
        reserved: Default::default(),
        attributes: Default::default(),
        incarnation: Incarnation {
            boot_id: boot.into(),
            started: Timestamp::from_millis(1),
            run,
            data_dir_id: "1:1".into(),
        },
        has_docker: false,
        has_proxy: false,
        version: String::new(),
        level: Level::LATEST,
        refuses_processes: false,
        firewall_problem: None,
        projects: Default::default(),
        architecture: None,
    }
}

fn register(info: AgentInfo, tasks: Vec<TaskReport>) -> FromAgent {
    FromAgent::Register(Register {
        protocol: protocol_version(info.level),
        cluster: None,
        seen: None,
        agent: info,
        machine: String::new(),
        identity_token: IdentityToken::default(),
        was_refused: false,
        held_ports: PortRanges::default(),
        has_dns: false,
        tasks,
    })
}

impl TestDispatcher {
    async fn connect(&self, info: AgentInfo, tasks: Vec<TaskReport>) -> Connection {
        let mut connection = Security::off().dial(&self.address, Purpose::Agent).await.unwrap();
        connection.send(&register(info, tasks)).await.unwrap();
        connection
    }

    /// Places instance `n` on the agent.
    fn place(&self, n: u128) {
        self.place_on(n, &AgentId::new("a1"));
    }

    fn place_on(&self, n: u128, agent: &AgentId) {
        let version = SpecVersion(Timestamp::from_millis(5));
        if self.store.snapshot().apps.is_empty() {
            let spec = RunSpec { cmd: Some("run".into()), ..RunSpec::default() };
            let change = change_app(&Default::default(), &app(), spec, version, SpecSource::Edited).unwrap();
            self.store.record(vec![Command::StartDeployment(Box::new(StartDeployment {
                id: DeploymentId::new("d"),
                version,
                plan: Plan::default(),
                changes: vec![change],
                groups: GroupChanges::new(),
                assigned_ports: Vec::new(),
                force: false,
                secrets: Vec::new(),
                request: None,
                is_rollback: false,
                failed: None,
                origin: None,
            }))]);
        }
        let placement = Placement {
            instance: instance(n),
            attempt: 1,
            agent: agent.clone(),
            ports: Vec::new(),
            resources: Resources::default(),
            reserved_part: Default::default(),
        };
        let applied = self.store.record(vec![
            Command::CreateInstances { app: app(), version, ids: vec![instance(n)] },
            Command::LaunchTasks { placements: vec![placement], seen_at: 0 },
        ]);
        assert_eq!(applied.refusals, []);
    }

    fn state_of(&self, n: u128) -> Option<TaskState> {
        let view = self.store.snapshot();
        view.task(&task(n)).map(|(_, task)| task.status.state)
    }
}

async fn receive_any(connection: &mut Connection) -> FromMaster {
    timeout(DEADLINE, connection.receive()).await.expect("in time").expect("readable").expect("open")
}

async fn receive(connection: &mut Connection) -> FromMaster {
    loop {
        match receive_any(connection).await {
            FromMaster::Settings { .. } | FromMaster::Measure(_) => {}
            message => return message,
        }
    }
}

async fn welcomed(connection: &mut Connection) -> Fence {
    match receive(connection).await {
        FromMaster::Welcome { fence, .. } => fence,
        other => panic!("not a welcome: {other:?}"),
    }
}

async fn assigned(connection: &mut Connection) -> (Vec<Assignment>, bool) {
    match receive(connection).await {
        FromMaster::Assign { tasks, full, .. } => (tasks, full),
        other => panic!("not an assignment: {other:?}"),
    }
}

fn report(n: u128, state: TaskState) -> TaskReport {
    TaskReport { task: task(n), status: TaskStatus::new(state, Timestamp::from_millis(9), "") }
}

fn names(tasks: &[Assignment]) -> Vec<(TaskId, bool)> {
    tasks.iter().map(|a| (a.task().clone(), matches!(a, Assignment::Run(_)))).collect()
}

#[tokio::test]
async fn sends_full_assignments_then_only_changes() {
    let rig = rig().await;
    let mut connection = rig.connect(info("boot", 1), Vec::new()).await;
    assert_eq!(welcomed(&mut connection).await.term, 1);
    assert_eq!(assigned(&mut connection).await, (Vec::new(), true));
    rig.place(1);
    let (tasks, full) = assigned(&mut connection).await;
    assert_eq!((names(&tasks), full), (vec![(task(1), true)], false));
    rig.place(2);
    assert_eq!(names(&assigned(&mut connection).await.0), [(task(2), true)]);
    let instances = vec![instance(1)];
    rig.store.record(vec![Command::SetGoal { instances, goal: Goal::Decommissioned, reason: "x".into() }]);
    assert_eq!(names(&assigned(&mut connection).await.0), [(task(1), false)]);
}

#[tokio::test]
async fn knows_which_tasks_a_disconnected_agent_may_have() {
    let (rig, agent) = (rig().await, AgentId::new("a1"));
    let mut connection = rig.connect(info("boot", 1), Vec::new()).await;
    welcomed(&mut connection).await;
    assigned(&mut connection).await;
    rig.place(1);
    assigned(&mut connection).await;
    let (sessions, sent) = (rig.dispatcher.sessions(), rig.store.snapshot().index);
    assert_eq!(sessions.assigned_until(&agent), None);
    let mut changes = sessions.changes();
    drop(connection);
    timeout(DEADLINE, changes.changed()).await.unwrap().unwrap();
    rig.place(2);
    assert_eq!(sessions.assigned_until(&agent), Some(sent));
    // A later connection that ends before its first assignment.
    sessions.close(&agent, sessions.open(&agent).generation, true);
    assert_eq!(sessions.assigned_until(&agent), Some(sent));
}

#[tokio::test]
async fn acknowledges_recorded_and_repeated_status_updates() {
    let rig = rig().await;
    let mut connection = rig.connect(info("boot", 1), Vec::new()).await;
    welcomed(&mut connection).await;
    assigned(&mut connection).await;
    rig.place(1);
    assigned(&mut connection).await;
    let id = UpdateId { task: task(1), seq: 1 };
    for _ in 0..2 {
        let status = TaskStatus::new(TaskState::Running, Timestamp::from_millis(9), "");
        let updates = vec![StatusUpdate { id: id.clone(), status }];
        connection.send(&FromAgent::Status { updates }).await.unwrap();
        match receive(&mut connection).await {
            FromMaster::Acknowledge { updates, .. } => assert_eq!(updates, std::slice::from_ref(&id)),
            other => panic!("{other:?}"),
        }
        assert_eq!(rig.state_of(1), Some(TaskState::Running));
    }
}

#[tokio::test]
async fn marks_forgotten_tasks_lost_and_resends_new_ones() {
    let rig = rig().await;
    let mut connection = rig.connect(info("boot", 1), Vec::new()).await;
    welcomed(&mut connection).await;
    assigned(&mut connection).await;
    drop(connection);
    rig.place(1);
    rig.place(2);
    let agent = AgentId::new("a1");
    let running = TaskStatus::new(TaskState::Running, Timestamp::from_millis(9), "");
    rig.store.record(vec![Command::RecordStatuses { agent, statuses: vec![(task(1), running)] }]);
    let mut connection = rig.connect(info("boot", 1), Vec::new()).await;
    welcomed(&mut connection).await;
    assert_eq!(names(&assigned(&mut connection).await.0), [(task(2), true)]);
    assert_eq!(rig.state_of(1), Some(TaskState::Lost));
}

#[tokio::test]
async fn rejects_duplicate_agent_id_while_first_is_connected() {
    let rig = rig().await;
    let mut first = rig.connect(info("boot", 1), Vec::new()).await;
    welcomed(&mut first).await;
    let mut second = rig.connect(info("another boot", 1), Vec::new()).await;
    assert!(matches!(receive(&mut second).await, FromMaster::Refuse { .. }));
    drop(first);
    let agent = AgentId::new("a1");
    let mut changes = rig.dispatcher.sessions().changes();
    let closed = changes.wait_for(|_| {
        matches!(rig.dispatcher.sessions().connection_status(&agent), ConnectionStatus::Closed { .. })
    });
    timeout(DEADLINE, closed).await.unwrap().unwrap();
    let mut third = rig.connect(info("another boot", 1), Vec::new()).await;
    welcomed(&mut third).await;
}

/// The same agent, started later from a copy of its data directory.
fn copy() -> AgentInfo {
    let mut info = info("boot", 2);
    info.incarnation.started = Timestamp::from_millis(2);
    info.incarnation.data_dir_id = "1:2".into();
    info
}

#[tokio::test]
async fn rejects_copied_agent_but_admits_restarted_one() {
    let rig = rig().await;
    let mut first = rig.connect(info("boot", 1), Vec::new()).await;
    welcomed(&mut first).await;
    assigned(&mut first).await;
    let mut second = rig.connect(copy(), Vec::new()).await;
    let refused = receive(&mut second).await;
    assert!(
        matches!(&refused, FromMaster::Refuse { reason } if reason.contains("already runs on host-1")),
        "{refused:?}"
    );
    first.send(&FromAgent::Heartbeat { seq: 1, quiet: false }).await.unwrap();
    assert!(
        matches!(receive(&mut first).await, FromMaster::HeartbeatAck { seq: 1, .. }),
        "the original stays connected"
    );
    // Restarted before the old connection was closed.
    let mut again = rig.connect(info("boot", 2), Vec::new()).await;
    welcomed(&mut again).await;
}

#[tokio::test]
async fn accepts_original_agent_after_copy_disconnects() {
    let rig = rig().await;
    let agent = AgentId::new("a1");
    rig.store.record(vec![Command::RegisterAgent {
        info: Box::new(info("boot", 1)),
        held_ports: PortRanges::default(),
        identity_token: None,
    }]);
    let mut second = rig.connect(copy(), Vec::new()).await;
    welcomed(&mut second).await;
    assigned(&mut second).await;
    let mut first = rig.connect(info("boot", 1), Vec::new()).await;
    assert!(matches!(receive(&mut first).await, FromMaster::Refuse { .. }));
    let mut changes = rig.dispatcher.sessions().changes();
    drop(second);
    let closed = changes.wait_for(|_| {
        matches!(rig.dispatcher.sessions().connection_status(&agent), ConnectionStatus::Closed { .. })
    });
    timeout(DEADLINE, closed).await.unwrap().unwrap();
    let mut first = rig.connect(info("boot", 1), Vec::new()).await;
    welcomed(&mut first).await;
    assigned(&mut first).await;
    // Once the copy is recorded, the original must not receive its tasks.
    rig.store.record(vec![Command::RegisterAgent {
        info: Box::new(copy()),
        held_ports: PortRanges::default(),
        identity_token: None,
    }]);
    rig.place(1);
    let message = timeout(DEADLINE, first.receive::<FromMaster>()).await.unwrap();
    assert!(!matches!(message, Ok(Some(_))), "{message:?}");
}

#[tokio::test]
async fn writes_nothing_on_unchanged_registration() {
    let rig = rig().await;
    welcomed(&mut rig.connect(info("boot", 1), Vec::new()).await).await;
    let before = rig.store.snapshot().index;
    welcomed(&mut rig.connect(info("boot", 1), Vec::new()).await).await;
    assert_eq!(rig.store.snapshot().index, before);
}

#[tokio::test]
async fn records_the_name_of_the_machine_with_the_registration() {
    let rig = rig().await;
    let mut connection = Security::off().dial(&rig.address, Purpose::Agent).await.unwrap();
    let FromAgent::Register(register) = register(info("boot", 1), Vec::new()) else { unreachable!() };
    connection.send(&FromAgent::Register(Register { machine: "web-1".into(), ..register })).await.unwrap();
    welcomed(&mut connection).await;
    assert_eq!(rig.store.snapshot().agents.get(&AgentId::new("a1")).unwrap().machine_name(), Some("web-1"));
}

#[tokio::test]
async fn requires_identity_token_to_reuse_agent_id() {
    let rig = rig().await;
    let connect_with = async |identity_token: &str| {
        let mut connection = Security::off().dial(&rig.address, Purpose::Agent).await.unwrap();
        let FromAgent::Register(mut register) = register(info("boot", 1), Vec::new()) else { unreachable!() };
        register.identity_token = IdentityToken::new(identity_token.to_owned());
        connection.send(&FromAgent::Register(register)).await.unwrap();
        connection
    };
    welcomed(&mut connect_with("secret").await).await;
    let recorded = rig.store.snapshot();
    let row = recorded.agents.get(&AgentId::new("a1")).unwrap();
    assert!(row.identity_token.as_ref().is_some_and(|digest| digest.len() == 64), "stored as a digest");
    for other in ["a guess", ""] {
        let mut connection = connect_with(other).await;
        let refused = receive(&mut connection).await;
        assert!(matches!(refused, FromMaster::Refuse { reason } if reason.contains("identity token")));
    }
    welcomed(&mut connect_with("secret").await).await;
    assert_eq!(rig.store.snapshot().index, recorded.index, "nothing was written");
}

#[tokio::test]
async fn rejects_agent_of_another_cluster() {
    let rig = rig().await;
    let mut connection = Security::off().dial(&rig.address, Purpose::Agent).await.unwrap();
    let FromAgent::Register(mut register) = register(info("boot", 1), Vec::new()) else { unreachable!() };
    register.cluster = Some(ClusterId::new("another"));
    connection.send(&FromAgent::Register(register)).await.unwrap();
    assert!(
        matches!(receive(&mut connection).await, FromMaster::Refuse { reason } if reason.contains("another"))
    );
    assert!(rig.store.snapshot().agents.is_empty());
}

/// Ranges that [`PortRanges::new`] would not create.
fn raw_ports(ranges: &[(u16, u16)]) -> PortRanges {
    rmp_serde::from_slice(&rmp_serde::to_vec(ranges).unwrap()).unwrap()
}

#[tokio::test]
async fn rejects_registration_with_invalid_agent_info() {
    let rig = rig().await;
    let refused = async |change: &dyn Fn(&mut Register), part: &str| {
        let mut connection = Security::off().dial(&rig.address, Purpose::Agent).await.unwrap();
        let FromAgent::Register(mut register) = register(info("boot", 1), Vec::new()) else { unreachable!() };
        change(&mut register);
        connection.send(&FromAgent::Register(register)).await.unwrap();
        let FromMaster::Refuse { reason } = receive(&mut connection).await else {
            panic!("{part}: admitted")
        };
        assert!(reason.contains(part) && reason.len() < 400, "{part:?} is missing in {reason:?}");
    };
    let attribute = |name: &str| (name.to_owned(), platformd_core::domain::AttributeValue::parse("x"));
    refused(&|it| it.agent.hostname.clear(), "empty hostname").await;
    refused(&|it| it.agent.hostname = "x".repeat(60_000), "60000 bytes in its hostname").await;
    refused(&|it| it.agent.totals.cpus = Scalar::from_thousandths(u64::MAX), "cpus, at most").await;
    refused(&|it| it.agent.totals.ports = raw_ports(&[(0, 65_535); 9]), "overlap").await;
    refused(&|it| it.agent.totals.ports = raw_ports(&[(9, 3)]), "end before they begin").await;
    refused(&|it| it.held_ports = raw_ports(&[(0, 65_535); 40_000]), "40000 ranges").await;
    refused(&|it| it.held_ports = raw_ports(&[(5, 9), (7, 8)]), "5-9 and 7-8").await;
    refused(
        &|it| it.agent.attributes = (0..3_000).map(|at| attribute(&format!("a{at}"))).collect(),
        "3000 attributes",
    )
    .await;
    let more = Resources { cpus: Scalar::from_thousandths(4_001), ..Resources::default() };
    refused(&|it| it.agent.reserved = [("db".to_owned(), more.clone())].into(), "role db").await;
    assert!(rig.store.snapshot().agents.is_empty());
}

#[tokio::test]
async fn disconnects_agent_reporting_invalid_ports() {
    let rig = rig().await;
    let mut connection = rig.connect(info("boot", 1), Vec::new()).await;
    welcomed(&mut connection).await;
    assigned(&mut connection).await;
    let index = rig.store.snapshot().index;
    connection.send(&FromAgent::HeldPorts { ports: raw_ports(&[(5, 9), (7, 8)]) }).await.unwrap();
    let ended = timeout(DEADLINE, connection.receive::<FromMaster>()).await.unwrap();
    assert!(!matches!(ended, Ok(Some(_))), "{ended:?}");
    assert_eq!(rig.store.snapshot().index, index);
}

#[tokio::test]
async fn records_agent_conditions_only_on_change() {
    let rig = rig().await;
    let mut connection = rig.connect(info("boot", 1), Vec::new()).await;
    welcomed(&mut connection).await;
    assigned(&mut connection).await;
    let recorded = || rig.store.snapshot().agents.get(&AgentId::new("a1")).unwrap().conditions.clone();
    let index = rig.store.snapshot().index;
    let disk_pressure =
        |text: &str| AgentConditions { disk_pressure: Some(text.to_owned()), ..AgentConditions::default() };
    for conditions in
        [AgentConditions::default(), disk_pressure("full"), disk_pressure("full"), AgentConditions::default()]
    {
        connection.send(&FromAgent::Conditions { conditions }).await.unwrap();
    }
    connection.send(&FromAgent::Conditions { conditions: disk_pressure("full again") }).await.unwrap();
    let mut applied = rig.store.applied_index();
    let is_recorded = applied.wait_for(|_| recorded() == disk_pressure("full again"));
    timeout(DEADLINE, is_recorded).await.unwrap().unwrap();
    assert_eq!(rig.store.snapshot().index, index + 3, "unchanged conditions were recorded");
    connection.send(&FromAgent::Conditions { conditions: disk_pressure("two\nlines") }).await.unwrap();
    let ended = timeout(DEADLINE, connection.receive::<FromMaster>()).await.unwrap();
    assert!(!matches!(ended, Ok(Some(_))), "{ended:?}");
    assert_eq!(recorded(), disk_pressure("full again"));
}

#[tokio::test]
async fn responds_to_heartbeats_that_are_not_quiet() {
    let rig = rig().await;
    let mut connection = rig.connect(info("boot", 1), Vec::new()).await;
    welcomed(&mut connection).await;
    assigned(&mut connection).await;
    connection.send(&FromAgent::Heartbeat { seq: 7, quiet: false }).await.unwrap();
    assert!(matches!(receive(&mut connection).await, FromMaster::HeartbeatAck { seq: 7, .. }));
    for (seq, quiet) in [(8, true), (9, false)] {
        connection.send(&FromAgent::Heartbeat { seq, quiet }).await.unwrap();
    }
    assert!(
        matches!(receive(&mut connection).await, FromMaster::HeartbeatAck { seq: 9, .. }),
        "no response to the quiet one"
    );
}

/// Otherwise the agent could be marked unreachable again before its session has started.
#[tokio::test]
async fn ignores_earlier_silence_of_reconnected_agent() {
    let store = Arc::new(InMemoryStore::new(Arc::new(ManualClock::at(1_000))));
    initialize(&store);
    let status_recorder = Arc::new(StatusRecorder {
        store: Arc::clone(&store),
        sessions: OnceLock::new(),
        statuses: Mutex::default(),
    });
    let dispatcher = Dispatcher::new(Arc::clone(&status_recorder) as Arc<dyn StateStore>, Arc::new(Vec::new));
    assert!(status_recorder.sessions.set(dispatcher.sessions()).is_ok());
    let rig = rig_with(store, dispatcher).await;
    let before = tokio::time::Instant::now();
    let mut first = rig.connect(info("boot", 1), Vec::new()).await;
    welcomed(&mut first).await;
    assigned(&mut first).await;
    let gone = Command::MarkAgentUnreachable {
        agent: AgentId::new("a1"),
        run: 1,
        since: Timestamp::from_millis(1_000),
    };
    rig.store.record(vec![gone]);
    let again = tokio::time::Instant::now();
    let mut second = rig.connect(info("boot", 1), Vec::new()).await;
    welcomed(&mut second).await;
    let seen = status_recorder.statuses.lock().clone();
    let since = |status: &ConnectionStatus| match status {
        ConnectionStatus::Closed { since, .. } => *since,
        other => panic!("unexpected {other:?}"),
    };
    assert!(seen.len() >= 2, "{seen:?}");
    assert!(since(&seen[0]) >= before, "{seen:?}");
    assert!(since(seen.last().unwrap()) >= again, "{seen:?}");
}
