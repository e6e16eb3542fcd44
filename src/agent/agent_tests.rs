//! Tests of the whole agent, with a fake master on a real socket and in-memory tasks.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::mpsc;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use super::driver::TaskDriver;
use super::driver::fake::FakeMachine;
use super::{Agent, AgentDataDir, AgentDependencies, AgentSettings, AgentView, PortProbe, TaskRecord};
use platformd_base::env::net::TcpListener;
use platformd_base::env::{self, SystemClock};
use platformd_base::telemetry::Registry;
use platformd_base::transport::{Connection, ConnectionSender, Security};
use platformd_core::domain::{
    AgentConditions, Attributes, ClusterId, Exit, Level, PortBinding, PortProtocol, PortRanges, Process,
    Resources, TaskId, TaskLaunch, TaskState, UpdateId,
};
use platformd_core::protocol::{
    Assignment, Fence, FromAgent, FromMaster, Register, StatusUpdate, protocol_version,
};

const TIMEOUT: Duration = Duration::from_secs(10);
const PROTOCOL_MIN: u16 = protocol_version(Level::MIN);

struct Master {
    listener: TcpListener,
    term: u64,
    index: u64,
    heartbeat_millis: u64,
}

/// The master's side of a connection to a registered agent.
struct Session {
    sender: ConnectionSender,
    messages: mpsc::Receiver<FromAgent>,
    register: Register,
    /// The last reported conditions.
    conditions: Option<AgentConditions>,
}

impl Master {
    async fn new() -> Self {
        Self {
            listener: TcpListener::bind("127.0.0.1:0").await.unwrap(),
            term: 1,
            index: 1,
            heartbeat_millis: 5000,
        }
    }

    fn address(&self) -> String {
        self.listener.local_addr().unwrap().to_string()
    }

    fn fence(&self) -> Fence {
        Fence { cluster: ClusterId::new("c"), epoch: 1, term: self.term, index: self.index }
    }

    /// Accepts a connection and reads the registration, without a response.
    async fn accept(&self) -> (Connection, Register) {
        let (stream, _) = timeout(TIMEOUT, self.listener.accept()).await.unwrap().unwrap();
        let (mut connection, _) = Security::off().accept(stream).await.unwrap();
        match timeout(TIMEOUT, connection.receive()).await.unwrap().unwrap().unwrap() {
            FromAgent::Register(register) => (connection, register),
            other => panic!("{other:?}"),
        }
    }

    async fn welcome(&self) -> Session {
        let (mut connection, register) = self.accept().await;
        let welcome = FromMaster::Welcome {
            protocol: PROTOCOL_MIN,
            fence: self.fence(),
            heartbeat_millis: self.heartbeat_millis,
        };
        connection.send(&welcome).await.unwrap();
        let (sender, mut receiver) = connection.split();
        let (queue, messages) = mpsc::channel(100);
        env::spawn(async move {
            while let Ok(Some(message)) = receiver.receive::<FromAgent>().await {
                if !matches!(message, FromAgent::Heartbeat { .. }) && queue.send(message).await.is_err() {
                    return;
                }
            }
        });
        Session { sender, messages, register, conditions: None }
    }

    async fn assign(&mut self, session: &mut Session, tasks: Vec<Assignment>) {
        self.index += 1;
        let message = FromMaster::Assign { fence: self.fence(), full: false, tasks };
        session.sender.send(&message).await.unwrap();
    }

    async fn run(&mut self, session: &mut Session, task: &str, command: &str) {
        self.assign(session, vec![Assignment::Run(Box::new(a_launch(task, command)))]).await;
    }

    async fn acknowledge(&mut self, session: &mut Session, update: &StatusUpdate) {
        self.index += 1;
        let updates: Vec<UpdateId> = vec![update.id.clone()];
        let message = FromMaster::Acknowledge { fence: self.fence(), updates };
        session.sender.send(&message).await.unwrap();
    }
}

impl Session {
    /// Waits until the agent reports `state` for `task`.
    async fn wait_for_status(&mut self, task: &str, state: TaskState) -> StatusUpdate {
        let wait = async {
            loop {
                let updates = match self.messages.recv().await {
                    Some(FromAgent::Status { updates }) => updates,
                    Some(FromAgent::Conditions { conditions }) => {
                        self.conditions = Some(conditions);
                        continue;
                    }
                    Some(_) => continue,
                    None => panic!("connection ended"),
                };
                let found = updates
                    .into_iter()
                    .find(|update| update.id.task.as_str() == task && update.status.state == state);
                if let Some(update) = found {
                    return update;
                }
            }
        };
        timeout(TIMEOUT, wait).await.unwrap_or_else(|_| panic!("{task} was not reported as {state:?}"))
    }

    async fn wait_for_conditions(&mut self, matches: impl Fn(&AgentConditions) -> bool) -> AgentConditions {
        let wait = async {
            loop {
                if let Some(conditions) = self.conditions.clone().filter(&matches) {
                    return conditions;
                }
                match self.messages.recv().await {
                    Some(FromAgent::Conditions { conditions }) => self.conditions = Some(conditions),
                    Some(_) => {}
                    None => panic!("connection ended"),
                }
            }
        };
        timeout(TIMEOUT, wait).await.expect("reports the conditions")
    }
}

fn a_launch(task: &str, command: &str) -> TaskLaunch {
    let process = Process::Shell(command.to_owned());
    let record =
        super::TaskRecord::with_id_only(&TaskId::new(task), "", platformd_core::domain::Timestamp::default());
    TaskLaunch { process, ..record.launch }
}

struct RunningAgent {
    shutdown: CancellationToken,
    running: tokio::task::JoinHandle<()>,
    view: Arc<AgentView>,
}

impl RunningAgent {
    async fn shut_down(self) {
        self.shutdown.cancel();
        timeout(TIMEOUT, self.running).await.unwrap().unwrap();
    }

    /// Like `kill -9`.
    async fn kill(self) {
        self.running.abort();
        let _ = self.running.await;
    }

    async fn wait_until_registered(&self) {
        let welcomed = async {
            while !self.view.is_registered() {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        };
        timeout(TIMEOUT, welcomed).await.unwrap();
    }

    async fn wait_until_all_removed(&self) {
        self.wait_for_tasks("all tasks are removed", <[_]>::is_empty).await;
    }

    async fn wait_for_tasks(&self, what: &str, condition: impl Fn(&[TaskRecord]) -> bool) {
        let wait = async {
            while !condition(&self.view.tasks()) {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        };
        timeout(TIMEOUT, wait).await.unwrap_or_else(|_| panic!("{what}"));
    }
}

struct Setup {
    stop_tasks_on_shutdown: bool,
    boot_id: &'static str,
    port_in_use: Option<u16>,
}

const DEFAULT_SETUP: Setup = Setup { stop_tasks_on_shutdown: false, boot_id: "boot-1", port_in_use: None };

struct PortInUse(u16);

impl PortProbe for PortInUse {
    fn in_use(&self, ports: &PortRanges) -> PortRanges {
        PortRanges::of([self.0].into_iter().filter(|port| ports.contains(*port)))
    }

    fn process_on(&self, _port: u16) -> Option<String> {
        Some("nginx, process 7".to_owned())
    }
}

fn an_agent(data: &Path, masters: Vec<String>, machine: &Arc<FakeMachine>, setup: &Setup) -> RunningAgent {
    let settings = AgentSettings {
        security: Security::off(),
        masters,
        hostname: "localhost".to_owned(),
        http: String::new(),
        ip_address: None,
        probe_host: "127.0.0.1".to_owned(),
        totals: Resources { ports: PortRanges::new([(31000, 31010)]), ..Resources::default() },
        reserved: Default::default(),
        attributes: Attributes::new(),
        has_docker: false,
        refuses_processes: false,
        firewall_problem: None,
        projects: Default::default(),
        version: "test".to_owned(),
        boot_id: setup.boot_id.to_owned(),
        stop_tasks_on_shutdown: setup.stop_tasks_on_shutdown,
        updates_proxy: false,
        volume_retention: platformd_core::domain::VOLUME_RETENTION,
    };
    let parts = AgentDependencies {
        driver: Arc::new(machine.driver()),
        ports: setup.port_in_use.map(|port| Arc::new(PortInUse(port)) as Arc<dyn PortProbe>),
        proxy: None,
        dns: None,
        clock: Arc::new(SystemClock),
        metrics: Registry::agent().runtime(),
    };
    let data_dir = AgentDataDir::open(data, &SystemClock).unwrap();
    let agent = Agent::open(data_dir, settings, parts).unwrap();
    let shutdown = CancellationToken::new();
    let view = agent.view();
    let running = env::spawn(agent.run(shutdown.clone()));
    RunningAgent { shutdown, running, view }
}

#[tokio::test]
async fn removes_ended_task_after_acknowledgement() {
    let dir = tempfile::tempdir().unwrap();
    let machine = FakeMachine::new();
    let mut master = Master::new().await;
    let agent = an_agent(dir.path(), vec![master.address()], &machine, &DEFAULT_SETUP);
    let mut session = master.welcome().await;
    assert!(session.register.tasks.is_empty());

    master.run(&mut session, "a", "serve").await;
    let running = session.wait_for_status("a", TaskState::Running).await;
    master.acknowledge(&mut session, &running).await;
    agent
        .wait_for_tasks("the view shows the acknowledgement", |tasks| tasks[0].unacknowledged.is_empty())
        .await;
    machine.end(&TaskId::new("a"), Exit { code: Some(3), ..Exit::default() }, "");
    let failed = session.wait_for_status("a", TaskState::Failed).await;
    assert_eq!(failed.status.message, "Command exited with status 3");
    master.acknowledge(&mut session, &failed).await;
    agent.wait_until_all_removed().await;
    agent.shut_down().await;
    assert_eq!(std::fs::read_dir(dir.path().join("checkpoints")).unwrap().count(), 0);
}

#[tokio::test]
async fn reports_killing_state_before_killed() {
    let dir = tempfile::tempdir().unwrap();
    let machine = FakeMachine::new();
    let mut master = Master::new().await;
    let agent = an_agent(dir.path(), vec![master.address()], &machine, &DEFAULT_SETUP);
    let mut session = master.welcome().await;
    master.run(&mut session, "a", "serve").await;
    session.wait_for_status("a", TaskState::Running).await;
    let stop = Assignment::Stop { task: TaskId::new("a"), reason: "scaled down".to_owned(), grace: None };
    master.assign(&mut session, vec![stop]).await;
    let killing = session.wait_for_status("a", TaskState::Killing).await;
    let killed = session.wait_for_status("a", TaskState::Killed).await;
    assert_eq!(
        (killing.status.message.as_str(), killed.status.exit.unwrap().signal),
        ("scaled down", Some(15))
    );
    assert!(killing.id.seq < killed.id.seq);
    agent.shut_down().await;
}

#[tokio::test]
async fn resends_unacknowledged_status_to_next_leader() {
    let dir = tempfile::tempdir().unwrap();
    let machine = FakeMachine::new();
    let mut first = Master::new().await;
    let mut second = Master::new().await;
    second.term = 2;
    let masters = vec![first.address(), second.address()];
    let agent = an_agent(dir.path(), vec![first.address()], &machine, &DEFAULT_SETUP);
    let mut session = first.welcome().await;
    first.run(&mut session, "a", "exit 0").await;
    session.wait_for_status("a", TaskState::Finished).await;
    agent.shut_down().await;
    drop(session);

    let agent = an_agent(dir.path(), masters, &machine, &DEFAULT_SETUP);
    // The agent may connect to either master first.
    let redirecting = env::spawn(async move {
        let leader = second.address();
        loop {
            tokio::select! {
                (mut connection, _) = first.accept() => {
                    connection.send(&FromMaster::Redirect { leader: Some(leader.clone()) }).await.unwrap();
                }
                session = second.welcome() => return (second, session),
            }
        }
    });
    let (mut second, mut session) = timeout(TIMEOUT, redirecting).await.unwrap().unwrap();
    assert_eq!(session.register.tasks.len(), 1);
    assert_eq!(session.register.seen.as_ref().map(|seen| seen.term), Some(1));
    let finished = session.wait_for_status("a", TaskState::Finished).await;
    second.acknowledge(&mut session, &finished).await;
    agent.wait_until_all_removed().await;
    agent.shut_down().await;
}

#[tokio::test]
async fn recovers_running_task_after_agent_crash() {
    let dir = tempfile::tempdir().unwrap();
    let machine = FakeMachine::new();
    let mut master = Master::new().await;
    let agent = an_agent(dir.path(), vec![master.address()], &machine, &DEFAULT_SETUP);
    let mut session = master.welcome().await;
    master.run(&mut session, "a", "serve").await;
    session.wait_for_status("a", TaskState::Running).await;
    agent.kill().await;

    let agent = an_agent(dir.path(), vec![master.address()], &machine, &DEFAULT_SETUP);
    let mut session = master.welcome().await;
    assert_eq!(session.register.agent.incarnation.run, 2);
    let reports: Vec<_> = session.register.tasks.iter().map(|report| report.status.state).collect();
    assert_eq!(reports, [TaskState::Running]);
    master.run(&mut session, "a", "serve").await;
    machine.end(&TaskId::new("a"), Exit { code: Some(0), ..Exit::default() }, "");
    session.wait_for_status("a", TaskState::Finished).await;
    assert_eq!(machine.starts(&TaskId::new("a")), 1);
    agent.shut_down().await;
}

#[tokio::test]
async fn reports_tasks_lost_after_host_reboot() {
    let dir = tempfile::tempdir().unwrap();
    let machine = FakeMachine::new();
    let mut master = Master::new().await;
    let agent = an_agent(dir.path(), vec![master.address()], &machine, &DEFAULT_SETUP);
    let mut session = master.welcome().await;
    master.run(&mut session, "a", "serve").await;
    session.wait_for_status("a", TaskState::Running).await;
    agent.kill().await;
    machine.reboot();

    let agent =
        an_agent(dir.path(), vec![master.address()], &machine, &Setup { boot_id: "boot-2", ..DEFAULT_SETUP });
    let mut session = master.welcome().await;
    let lost = session.wait_for_status("a", TaskState::Lost).await;
    assert_eq!(lost.status.message, "the host was rebooted");
    agent.shut_down().await;
}

#[tokio::test]
async fn keeps_tasks_on_shutdown_unless_configured_otherwise() {
    let dir = tempfile::tempdir().unwrap();
    let machine = FakeMachine::new();
    let mut master = Master::new().await;
    let agent = an_agent(dir.path(), vec![master.address()], &machine, &DEFAULT_SETUP);
    let mut session = master.welcome().await;
    master.run(&mut session, "a", "serve").await;
    session.wait_for_status("a", TaskState::Running).await;
    agent.shut_down().await;
    assert_eq!(machine.running().len(), 1);

    let setup = Setup { stop_tasks_on_shutdown: true, ..DEFAULT_SETUP };
    let agent = an_agent(dir.path(), vec![master.address()], &machine, &setup);
    let mut session = master.welcome().await;
    // An agent without a leader leaves the removal to its next start.
    agent.wait_until_registered().await;
    let ending = env::spawn(agent.shut_down());
    let killed = session.wait_for_status("a", TaskState::Killed).await;
    master.acknowledge(&mut session, &killed).await;
    timeout(TIMEOUT, ending).await.unwrap().unwrap();
    assert_eq!(machine.driver().list().await.unwrap(), [], "removed before the agent exits");
}

#[tokio::test]
async fn reconnects_when_master_stops_responding() {
    let dir = tempfile::tempdir().unwrap();
    let machine = FakeMachine::new();
    let mut master = Master::new().await;
    master.heartbeat_millis = 100;
    let agent = an_agent(dir.path(), vec![master.address()], &machine, &DEFAULT_SETUP);
    let mut session = master.welcome().await;
    master.run(&mut session, "a", "serve").await;
    session.wait_for_status("a", TaskState::Running).await;
    // The fake master does not answer heartbeats.
    let again = master.welcome().await;
    assert_eq!(again.register.tasks.len(), 1);
    assert_eq!(machine.running().len(), 1);
    agent.shut_down().await;
}

#[tokio::test]
async fn drops_task_whose_port_is_in_use() {
    let dir = tempfile::tempdir().unwrap();
    let machine = FakeMachine::new();
    let mut master = Master::new().await;
    let setup = Setup { port_in_use: Some(31007), ..DEFAULT_SETUP };
    let agent = an_agent(dir.path(), vec![master.address()], &machine, &setup);
    let mut session = master.welcome().await;
    let port = |host| PortBinding { host, container: host, transport: PortProtocol::Tcp };
    for (task, host) in [("a", 31007), ("b", 31008)] {
        let launch = TaskLaunch { ports: vec![port(host)], ..a_launch(task, "serve") };
        master.assign(&mut session, vec![Assignment::Run(Box::new(launch))]).await;
    }
    let failed = session.wait_for_status("a", TaskState::Dropped).await;
    assert!(failed.status.message.contains("31007 (by nginx, process 7)"), "{}", failed.status.message);
    session.wait_for_status("b", TaskState::Running).await;
    assert_eq!((machine.starts(&TaskId::new("a")), agent.view.held_port_count()), (0, 1));
    agent.shut_down().await;
}

#[tokio::test]
async fn retries_refused_registration_with_backoff() {
    let dir = tempfile::tempdir().unwrap();
    let machine = FakeMachine::new();
    let master = Master::new().await;
    let agent = an_agent(dir.path(), vec![master.address()], &machine, &DEFAULT_SETUP);
    let (mut connection, first) = master.accept().await;
    connection.send(&FromMaster::Refuse { reason: "duplicate".to_owned() }).await.unwrap();
    drop(connection);
    let (mut connection, repeated) = master.accept().await;
    let fence = master.fence();
    connection
        .send(&FromMaster::Welcome { protocol: PROTOCOL_MIN, fence, heartbeat_millis: 5000 })
        .await
        .unwrap();
    agent.wait_until_registered().await;
    drop(connection);
    let (_connection, after) = master.accept().await;
    assert_eq!([first.was_refused, repeated.was_refused, after.was_refused], [false, true, false]);
    agent.shut_down().await;
}

#[tokio::test]
async fn keeps_tasks_and_retries_while_masters_are_too_old() {
    let (dir, machine) = (tempfile::tempdir().unwrap(), FakeMachine::new());
    let mut master = Master::new().await;
    let agent = an_agent(dir.path(), vec![master.address()], &machine, &DEFAULT_SETUP);
    let mut session = master.welcome().await;
    master.run(&mut session, "a", "serve").await;
    session.wait_for_status("a", TaskState::Running).await;
    session.sender.send(&FromMaster::Redirect { leader: None }).await.unwrap();

    let (mut old, _) = master.accept().await;
    let fence = Fence { term: 9, ..master.fence() };
    let welcome = FromMaster::Welcome { protocol: PROTOCOL_MIN - 1, fence, heartbeat_millis: 5000 };
    old.send(&welcome).await.unwrap();
    let next = timeout(TIMEOUT, old.receive::<FromAgent>()).await.unwrap();
    assert!(!matches!(next, Ok(Some(_))), "the agent closes the connection: {next:?}");

    let (mut upgraded, register) = master.accept().await;
    assert!(agent.view.refusal().unwrap().contains("upgrade all masters to 0.4.0"));
    assert_eq!((register.tasks.len(), machine.running().len(), register.seen.unwrap().term), (1, 1, 1));
    let fence = master.fence();
    upgraded
        .send(&FromMaster::Welcome { protocol: PROTOCOL_MIN, fence, heartbeat_millis: 5000 })
        .await
        .unwrap();
    agent.wait_until_registered().await;
    assert_eq!(agent.view.refusal(), None);
    agent.shut_down().await;
}

/// Makes writes of task records fail until [`restore_checkpoints`] is called.
fn break_checkpoints(data_dir: &Path) {
    std::fs::rename(data_dir.join("checkpoints"), data_dir.join("moved")).unwrap();
}

fn restore_checkpoints(data_dir: &Path) {
    std::fs::rename(data_dir.join("moved"), data_dir.join("checkpoints")).unwrap();
}

#[tokio::test]
async fn stops_and_reports_tasks_without_writable_disk() {
    let dir = tempfile::tempdir().unwrap();
    let machine = FakeMachine::new();
    let mut master = Master::new().await;
    let agent = an_agent(dir.path(), vec![master.address()], &machine, &DEFAULT_SETUP);
    let mut session = master.welcome().await;
    for task in ["a", "b"] {
        master.run(&mut session, task, "serve").await;
        let running = session.wait_for_status(task, TaskState::Running).await;
        master.acknowledge(&mut session, &running).await;
    }
    break_checkpoints(dir.path());
    let stop = Assignment::Stop { task: TaskId::new("a"), reason: "scaled down".to_owned(), grace: None };
    master.assign(&mut session, vec![stop]).await;
    let killed = session.wait_for_status("a", TaskState::Killed).await;
    session.wait_for_conditions(|conditions| conditions.disk_pressure.is_some()).await;
    master.run(&mut session, "c", "serve").await;
    let rejected = session.wait_for_status("c", TaskState::Dropped).await;
    assert!(rejected.status.message.contains("disk pressure"), "{}", rejected.status.message);
    assert_eq!((machine.starts(&TaskId::new("c")), machine.running().len()), (0, 1));

    restore_checkpoints(dir.path());
    session.wait_for_conditions(AgentConditions::is_empty).await;
    agent.kill().await;
    let agent = an_agent(dir.path(), vec![master.address()], &machine, &DEFAULT_SETUP);
    let mut session = master.welcome().await;
    let repeated = session.wait_for_status("a", TaskState::Killed).await;
    assert_eq!(repeated, killed, "saved once the disk was writable again");
    agent.shut_down().await;
}

/// An agent that has reported no conditions.
async fn healthy_agent(dir: &Path, machine: &Arc<FakeMachine>) -> (RunningAgent, Session) {
    let master = Master::new().await;
    let agent = an_agent(dir, vec![master.address()], machine, &DEFAULT_SETUP);
    let mut session = master.welcome().await;
    session.wait_for_conditions(AgentConditions::is_empty).await;
    (agent, session)
}

#[tokio::test(start_paused = true)]
async fn reports_disk_pressure_without_any_tasks() {
    let dir = tempfile::tempdir().unwrap();
    let machine = FakeMachine::new();
    let (agent, mut session) = healthy_agent(dir.path(), &machine).await;
    break_checkpoints(dir.path());
    session.wait_for_conditions(|conditions| conditions.disk_pressure.is_some()).await;
    assert!(agent.view.has_disk_pressure());
    restore_checkpoints(dir.path());
    session.wait_for_conditions(AgentConditions::is_empty).await;
    assert!(!agent.view.has_disk_pressure());
    agent.shut_down().await;
}

#[tokio::test(start_paused = true)]
async fn reports_unavailable_runtime_until_it_recovers() {
    let dir = tempfile::tempdir().unwrap();
    let machine = FakeMachine::new();
    let (agent, mut session) = healthy_agent(dir.path(), &machine).await;
    machine.set_unavailable(true);
    let conditions = session.wait_for_conditions(|conditions| conditions.runtime_unavailable.is_some()).await;
    assert!(conditions.runtime_unavailable.unwrap().contains("fake does not answer"));
    machine.set_unavailable(false);
    session.wait_for_conditions(AgentConditions::is_empty).await;
    agent.shut_down().await;
}

#[tokio::test(start_paused = true)]
async fn fails_task_assigned_while_runtime_is_unavailable() {
    let dir = tempfile::tempdir().unwrap();
    let machine = FakeMachine::new();
    let mut master = Master::new().await;
    let agent = an_agent(dir.path(), vec![master.address()], &machine, &DEFAULT_SETUP);
    let mut session = master.welcome().await;
    session.wait_for_conditions(AgentConditions::is_empty).await;
    machine.set_unavailable(true);
    master.run(&mut session, "a", "serve").await;
    let failed = session.wait_for_status("a", TaskState::Dropped).await;
    assert!(failed.status.message.contains("fake does not answer"), "{}", failed.status.message);
    master.acknowledge(&mut session, &failed).await;
    machine.set_unavailable(false);
    agent.wait_until_all_removed().await;
    assert_eq!(machine.starts(&TaskId::new("a")), 0);
    agent.shut_down().await;
}
