//! The API with all controllers and simulated agents. Needs a runtime whose time is paused.

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::BoxFuture;
use platformd::controllers::{AgentConnections, ControllerManager, LivenessLimits, MemberLevels};
use platformd::dispatcher::ConnectionStatus;
use platformd::domain::{AgentId, Level, TaskState, TaskStatus, Timestamp};
use platformd::env::Clock as _;
use platformd::state::invariants::broken_invariants;
use platformd::state::{Command, TaskRow};
use platformd::telemetry::Registry;
use platformd::testkit::simulated_agent_updates;
use tokio::sync::watch;
use tokio::time::Instant;
use tokio_util::sync::{CancellationToken, DropGuard};

use super::test_api::TestApi;

const STEP: Duration = Duration::from_millis(250);

pub struct Leader {
    pub api: TestApi,
    connections: Arc<Connections>,
    _stop: DropGuard,
}

struct Connections {
    agents: Vec<AgentId>,
    /// Since when an agent is disconnected, and the latest log index whose tasks it has got.
    closed: Mutex<BTreeMap<AgentId, (Instant, u64)>>,
    changes: watch::Sender<u64>,
}

impl AgentConnections for Connections {
    fn visit(&self, visit: &mut dyn FnMut(&AgentId, ConnectionStatus)) {
        for agent in &self.agents {
            let status = match self.closed.lock().unwrap().get(agent) {
                Some((since, _)) => ConnectionStatus::Closed { since: *since, last_heard: *since },
                None => ConnectionStatus::Connected { last_heard: Instant::now() },
            };
            visit(agent, status);
        }
    }

    fn changes(&self) -> watch::Receiver<u64> {
        self.changes.subscribe()
    }

    fn assigned_until(&self, agent: &AgentId) -> Option<u64> {
        self.closed.lock().unwrap().get(agent).map(|(_, index)| *index)
    }
}

struct Members;

impl MemberLevels for Members {
    fn common_level(&self) -> Option<Level> {
        Some(Level::LATEST)
    }

    fn keep_state_before(&self, _: Level) -> BoxFuture<'_, io::Result<PathBuf>> {
        Box::pin(async { Ok(PathBuf::new()) })
    }
}

impl Leader {
    /// A cluster with the agents `h1` and `h2`.
    pub async fn start() -> Self {
        let api = TestApi::default();
        let agents = vec![AgentId::new("h1"), AgentId::new("h2")];
        agents.iter().for_each(|agent| api.agent(agent.as_str()));
        let connections =
            Arc::new(Connections { agents, closed: Mutex::default(), changes: watch::channel(0).0 });
        let manager = ControllerManager {
            store: api.store.clone(),
            clock: api.clock.clone(),
            connections: connections.clone(),
            members: Arc::new(Members),
            proxies: Arc::default(),
            measurements: Arc::default(),
            limits: LivenessLimits::default(),
            stats: Arc::default(),
            metrics: Registry::master().scheduling(),
            strategy: Default::default(),
            renewals: Arc::default(),
            offered: api.frameworks.offered_agents(),
            keyring: Default::default(),
            own_settings: Default::default(),
            backups: None,
            services: None,
            datacenter: None,
            dns_ttl: Duration::ZERO,
        };
        let stop = CancellationToken::new();
        platformd::env::spawn(manager.run(stop.clone()));
        let leader = Self { api, connections, _stop: stop.drop_guard() };
        leader.pass(1).await;
        leader
    }

    pub fn now(&self) -> Timestamp {
        Timestamp::from_millis(self.api.clock.now_millis())
    }

    /// Sets the clock forward or back, without any time passing.
    pub fn jump(&self, seconds: i64) {
        self.api.clock.set(self.api.clock.now_millis() + seconds * 1_000);
    }

    /// Lets time pass, while connected agents start and stop their tasks.
    pub async fn pass(&self, seconds: u64) {
        let until = Instant::now() + Duration::from_secs(seconds);
        while Instant::now() < until {
            self.step().await;
            let is_connected = |agent: &AgentId| !self.connections.closed.lock().unwrap().contains_key(agent);
            for update in simulated_agent_updates(&self.api.state(), self.now(), is_connected) {
                self.api.record(update);
            }
        }
        assert_eq!(broken_invariants(&self.api.state()), Vec::<String>::new());
    }

    /// Lets the controllers work, but not the agents.
    pub async fn step(&self) {
        self.api.clock.advance(STEP);
        tokio::time::sleep(STEP).await;
    }

    pub fn disconnect(&self, agent: &AgentId, assigned_until: u64) {
        self.connections.closed.lock().unwrap().insert(agent.clone(), (Instant::now(), assigned_until));
        self.connections.changes.send_modify(|count| *count += 1);
    }

    pub fn reconnect(&self, agent: &AgentId) {
        self.connections.closed.lock().unwrap().remove(agent);
    }

    pub fn tasks(&self, state: TaskState) -> Vec<TaskRow> {
        let view = self.api.state();
        let tasks = view.instances.values().filter_map(|row| row.task.clone());
        tasks.filter(|task| task.status.state == state).collect()
    }

    /// Ends all running tasks, and returns their number.
    pub fn end_tasks(&self, state: TaskState) -> usize {
        let tasks = self.tasks(TaskState::Running);
        for task in &tasks {
            let statuses = vec![(task.id.clone(), TaskStatus::new(state, self.now(), ""))];
            self.api.record(Command::RecordStatuses { agent: task.agent.clone(), statuses });
        }
        tasks.len()
    }
}
