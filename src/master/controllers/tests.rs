//! All controllers together, with an in-memory store, simulated agents and a manual clock.

mod bursts;
mod drains;
mod image_removals;
mod level;
pub(super) mod stalled_log;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::{Instant, advance};
use tokio_util::sync::CancellationToken;

use super::*;
use crate::dispatcher::{ConnectionStatus, Proxies};
use platformd_base::env::{Clock, ManualClock, spawn};
use platformd_base::store::StateStore;
use platformd_base::store::in_memory::InMemoryStore;
use platformd_base::telemetry::Registry;
use platformd_core::domain::{AgentId, AppId, DeploymentId, InstanceId, TaskState, TaskStatus, Timestamp};
use platformd_core::scheduler::IneligibleReason;
use platformd_core::state::invariants::broken_invariants;
use platformd_core::state::{AgentAvailability, ClusterState, Command, TaskRow};
use platformd_core::testkit::{AppBuilder, an_agent, an_app, simulated_agent_updates};

#[derive(Clone, Copy)]
enum Connection {
    Active,
    Silent(Instant),
    Closed(Instant),
}

/// Connections of simulated agents; others have never connected.
struct SimulatedConnections {
    by_agent: Mutex<BTreeMap<AgentId, Connection>>,
    changes: watch::Sender<u64>,
}

impl SimulatedConnections {
    fn set(&self, agent: &str, connection: Connection) {
        self.by_agent.lock().insert(AgentId::new(agent), connection);
        self.changes.send_modify(|count| *count += 1);
    }

    fn is_connected(&self, agent: &AgentId) -> bool {
        matches!(self.by_agent.lock().get(agent), Some(Connection::Active))
    }

    fn status(&self, agent: &AgentId) -> ConnectionStatus {
        match self.by_agent.lock().get(agent) {
            None => ConnectionStatus::Never,
            Some(Connection::Active) => ConnectionStatus::Connected { last_heard: Instant::now() },
            Some(Connection::Silent(since)) => ConnectionStatus::Connected { last_heard: *since },
            Some(Connection::Closed(since)) => ConnectionStatus::Closed { since: *since, last_heard: *since },
        }
    }
}

impl AgentConnections for SimulatedConnections {
    fn visit(&self, visit: &mut dyn FnMut(&AgentId, ConnectionStatus)) {
        let known: Vec<AgentId> = self.by_agent.lock().keys().cloned().collect();
        known.iter().for_each(|agent| visit(agent, self.status(agent)));
    }

    fn changes(&self) -> watch::Receiver<u64> {
        self.changes.subscribe()
    }
}

const STEP: Duration = Duration::from_millis(50);
const SECOND: Duration = Duration::from_secs(1);

struct Cluster {
    store: Arc<InMemoryStore>,
    log: Arc<stalled_log::Log>,
    clock: Arc<ManualClock>,
    connections: Arc<SimulatedConnections>,
    proxies: Arc<Proxies>,
    stats: Arc<LeaderStats>,
    shutdown: CancellationToken,
    leader: Option<JoinHandle<()>>,
    deployments: u32,
}

impl Cluster {
    /// A leader with connected agents `a1` to `a<agents>`.
    async fn with_agents(agents: usize) -> Self {
        Self::with_dns_ttl(agents, Duration::ZERO).await
    }

    async fn with_dns_ttl(agents: usize, dns_ttl: Duration) -> Self {
        let clock = Arc::new(ManualClock::at(1_000_000));
        let store = Arc::new(InMemoryStore::new(Arc::clone(&clock) as Arc<dyn Clock>));
        let connections =
            Arc::new(SimulatedConnections { by_agent: Mutex::default(), changes: watch::channel(0).0 });
        let proxies = Arc::new(Proxies::default());
        let stats = Arc::new(LeaderStats::default());
        let shutdown = CancellationToken::new();
        let log = Arc::new(stalled_log::Log::new(Arc::clone(&store)));
        let manager = ControllerManager {
            store: Arc::clone(&log) as Arc<dyn StateStore>,
            clock: Arc::clone(&clock) as Arc<dyn Clock>,
            connections: Arc::clone(&connections) as Arc<dyn AgentConnections>,
            members: Arc::new(level::Members::latest()),
            proxies: Arc::clone(&proxies),
            measurements: Arc::default(),
            limits: LivenessLimits::default(),
            stats: Arc::clone(&stats),
            metrics: Registry::master().scheduling(),
            strategy: Default::default(),
            renewals: Arc::default(),
            offered: Arc::default(),
            keyring: Default::default(),
            own_settings: Default::default(),
            backups: None,
            services: None,
            datacenter: None,
            dns_ttl,
        };
        let leader = Some(spawn(manager.run(shutdown.clone())));
        let mut cluster =
            Self { store, log, clock, connections, proxies, stats, shutdown, leader, deployments: 0 };
        (1..=agents).for_each(|at| cluster.connect(&format!("a{at}")));
        cluster.advance(SECOND).await;
        cluster
    }

    fn state(&self) -> Arc<ClusterState> {
        self.store.snapshot()
    }

    fn connect(&mut self, agent: &str) {
        self.store.record(vec![an_agent(agent).register()]);
        self.connections.set(agent, Connection::Active);
    }

    fn silence(&self, agent: &str) {
        self.connections.set(agent, Connection::Silent(Instant::now()));
    }

    fn close(&self, agent: &str) {
        self.connections.set(agent, Connection::Closed(Instant::now()));
    }

    fn availability(&self, agent: &str) -> AgentAvailability {
        self.state().agents.get(&AgentId::new(agent)).unwrap().availability
    }

    fn is_registered(&self, agent: &str) -> bool {
        self.availability(agent) == AgentAvailability::Registered
    }

    fn deploy(&mut self, app: &AppBuilder) {
        self.deployments += 1;
        let id = DeploymentId::new(format!("d{}", self.deployments));
        let applied = self.store.record(vec![app.put(&self.state(), id)]);
        assert_eq!(applied.refusals, []);
    }

    fn remove(&mut self, app: &AppBuilder) {
        self.deployments += 1;
        let id = DeploymentId::new(format!("d{}", self.deployments));
        self.store.record(vec![app.remove(&self.state(), id)]);
    }

    /// Advances all clocks in steps while connected agents carry out their tasks.
    async fn advance(&mut self, time: Duration) {
        self.advance_with(time, true).await;
    }

    /// Advances all clocks in steps while agents report no changes of their tasks.
    async fn advance_without_agent_updates(&mut self, time: Duration) {
        self.advance_with(time, false).await;
    }

    async fn advance_with(&mut self, time: Duration, apply_agent_updates: bool) {
        let mut left = time;
        while !left.is_zero() {
            let step = left.min(STEP);
            left -= step;
            self.clock.advance(step);
            advance(step).await;
            // Lets the controllers run before the agents.
            for _ in 0..30 {
                tokio::task::yield_now().await;
            }
            let now = Timestamp::from_millis(self.clock.now_millis());
            let updates =
                simulated_agent_updates(&self.state(), now, |agent| self.connections.is_connected(agent));
            if apply_agent_updates && !updates.is_empty() {
                self.store.record(updates);
            }
            assert_eq!(broken_invariants(&self.state()), Vec::<String>::new());
        }
    }

    fn tasks(&self, app: &str) -> Vec<(InstanceId, TaskRow)> {
        let app = AppId::parse(app).unwrap();
        let state = self.state();
        let rows = state.app_instances(&app).filter(|row| row.is_counted() && row.is_serving(0));
        rows.map(|row| (row.id.clone(), row.task.clone().unwrap())).collect()
    }

    fn running(&self, app: &str) -> usize {
        self.tasks(app).len()
    }

    fn report_state(&self, task: &TaskRow, state: TaskState) {
        let now = Timestamp::from_millis(self.clock.now_millis());
        let statuses = vec![(task.id.clone(), TaskStatus::new(state, now, ""))];
        self.store.record(vec![Command::RecordStatuses { agent: task.agent.clone(), statuses }]);
    }

    async fn stop(mut self) {
        self.shutdown.cancel();
        self.leader.take().unwrap().await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn initializes_cluster_only_once() {
    let mut cluster = Cluster::with_agents(0).await;
    let initial = cluster.state().cluster.clone();
    assert!(initial.is_some());
    cluster.store.set_leader(2, false);
    cluster.advance(SECOND).await;
    cluster.store.set_leader(3, true);
    cluster.advance(SECOND).await;
    assert_eq!(cluster.state().cluster, initial);
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn scales_app_up_and_down_and_removes_it() {
    let mut cluster = Cluster::with_agents(2).await;
    for instances in [1, 5, 2] {
        cluster.deploy(&an_app("/web").instances(instances));
        cluster.advance(SECOND).await;
        assert_eq!(cluster.running("/web"), usize::try_from(instances).unwrap());
        assert!(cluster.state().deployments.is_empty());
    }
    cluster.remove(&an_app("/web"));
    cluster.advance(SECOND).await;
    assert!(cluster.state().instances.is_empty() && cluster.state().deployments.is_empty());
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn replaces_all_instances_on_spec_change() {
    let mut cluster = Cluster::with_agents(2).await;
    let app = an_app("/web").instances(4).upgrade(0.5, 0.0).health_check();
    cluster.deploy(&app);
    cluster.advance(SECOND).await;
    let before = cluster.tasks("/web");
    cluster.deploy(&app.cmd("new"));
    cluster.advance(2 * SECOND).await;
    let after = cluster.tasks("/web");
    assert_eq!(after.len(), 4);
    assert!(before.iter().all(|(id, _)| after.iter().all(|(other, _)| other != id)));
    assert!(cluster.state().deployments.is_empty());
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn restarts_failed_task_after_backoff() {
    let mut cluster = Cluster::with_agents(1).await;
    cluster.deploy(&an_app("/web").backoff(10 * SECOND));
    cluster.advance(SECOND).await;
    let (id, task) = cluster.tasks("/web").remove(0);
    cluster.report_state(&task, TaskState::Failed);
    cluster.advance(9 * SECOND).await;
    assert_eq!(cluster.running("/web"), 0);
    cluster.advance(2 * SECOND).await;
    let (again, task) = cluster.tasks("/web").remove(0);
    assert_eq!((again, task.attempt), (id, 2));
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn marks_silent_agent_ineligible_then_unreachable() {
    let mut cluster = Cluster::with_agents(2).await;
    cluster.silence("a1");
    cluster.advance(4 * SECOND).await;
    assert!(cluster.is_registered("a1"));
    cluster.deploy(&an_app("/web").instances(4));
    cluster.advance(SECOND).await;
    assert!(cluster.tasks("/web").iter().all(|(_, task)| task.agent == AgentId::new("a2")));
    assert_eq!(cluster.running("/web"), 4);
    cluster.advance(4 * SECOND).await;
    assert!(cluster.is_registered("a1"));
    cluster.advance(2 * SECOND).await;
    assert!(!cluster.is_registered("a1"));
    cluster.stop().await;
}

fn ineligible_reason(cluster: &Cluster, agent: &str) -> Option<IneligibleReason> {
    let connections = Arc::clone(&cluster.connections) as Arc<dyn AgentConnections>;
    let eligibility = AgentEligibility::new(connections, LivenessLimits::default());
    eligibility.ineligible_agents(&cluster.state()).get(&AgentId::new(agent)).copied()
}

#[tokio::test(start_paused = true)]
async fn reports_same_ineligible_agents_as_scheduler_avoids() {
    let mut cluster = Cluster::with_agents(1).await;
    cluster.silence("a1");
    cluster.advance(2 * SECOND).await;
    assert_eq!(ineligible_reason(&cluster, "a1"), None);
    cluster.advance(2 * SECOND).await;
    let limits = LivenessLimits::default();
    let silent = IneligibleReason::Silent { elapsed: 4 * SECOND, limit: limits.agent_timeout };
    assert_eq!(ineligible_reason(&cluster, "a1"), Some(silent));
    let app = an_app("/web");
    cluster.deploy(&app);
    cluster.advance(SECOND).await;
    let state = cluster.state();
    assert!(
        state.app_instances(&app.id()).all(|row| row.task.is_none()),
        "the scheduler does not use it either"
    );
    cluster.close("a1");
    cluster.advance(SECOND).await;
    let closed = IneligibleReason::Closed { elapsed: SECOND, limit: limits.restart_grace };
    assert_eq!(ineligible_reason(&cluster, "a1"), Some(closed));
    // An unreachable agent needs no other reason.
    cluster.silence("a1");
    cluster.advance(11 * SECOND).await;
    assert!(!cluster.is_registered("a1"));
    assert_eq!(ineligible_reason(&cluster, "a1"), None);
    cluster.connect("a2");
    cluster.connections.by_agent.lock().remove(&AgentId::new("a2"));
    assert_eq!(ineligible_reason(&cluster, "a2"), Some(IneligibleReason::NotReconnected));
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn grants_restarting_agent_one_minute_grace() {
    let mut cluster = Cluster::with_agents(1).await;
    cluster.close("a1");
    cluster.advance(59 * SECOND).await;
    assert!(cluster.is_registered("a1"));
    cluster.advance(2 * SECOND).await;
    assert!(!cluster.is_registered("a1"));
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn keeps_one_copy_when_lost_agent_returns() {
    let mut cluster = Cluster::with_agents(2).await;
    cluster.deploy(&an_app("/web"));
    cluster.advance(SECOND).await;
    let (lost, task) = cluster.tasks("/web").remove(0);
    let agent = task.agent.to_string();
    cluster.silence(&agent);
    cluster.advance(12 * SECOND).await;
    let (replacement, elsewhere) = cluster.tasks("/web").remove(0);
    assert!(replacement != lost && elsewhere.agent != task.agent);
    assert_eq!(cluster.state().instances.len(), 2, "the lost one is expunged, not removed");
    cluster.connect(&agent);
    cluster.advance(SECOND).await;
    assert_eq!(cluster.state().instances.len(), 1);
    assert_eq!(cluster.running("/web"), 1);
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn keeps_original_returning_before_replacement_runs() {
    let mut cluster = Cluster::with_agents(1).await;
    cluster.deploy(&an_app("/web"));
    cluster.advance(SECOND).await;
    let (lost, task) = cluster.tasks("/web").remove(0);
    cluster.silence("a1");
    cluster.advance(12 * SECOND).await;
    assert_eq!((cluster.running("/web"), cluster.state().instances.len()), (0, 2));
    cluster.connect("a1");
    cluster.advance(SECOND).await;
    let (remaining, remaining_task) = cluster.tasks("/web").remove(0);
    assert_eq!((remaining, remaining_task.id), (lost, task.id));
    assert_eq!(cluster.state().instances.len(), 1);
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn restores_silent_agent_without_reconnection() {
    let mut cluster = Cluster::with_agents(2).await;
    cluster.silence("a1");
    cluster.advance(12 * SECOND).await;
    assert!(!cluster.is_registered("a1"));
    cluster.connections.set("a1", Connection::Active);
    cluster.advance(SECOND).await;
    assert!(cluster.is_registered("a1"));
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn gives_agents_30s_to_reconnect_to_new_leader() {
    let mut cluster = Cluster::with_agents(3).await;
    cluster.store.set_leader(2, false);
    cluster.advance(SECOND).await;
    ["a1", "a2"].into_iter().for_each(|agent| cluster.silence(agent));
    cluster.store.set_leader(3, true);
    cluster.advance(29 * SECOND).await;
    assert!(cluster.is_registered("a1") && cluster.is_registered("a2"));
    cluster.advance(2 * SECOND).await;
    assert!(!cluster.is_registered("a1") && !cluster.is_registered("a2") && cluster.is_registered("a3"));
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn replaces_agent_that_was_lost_together_with_leader() {
    let mut cluster = Cluster::with_agents(3).await;
    cluster.store.set_leader(2, false);
    cluster.advance(SECOND).await;
    cluster.silence("a1");
    cluster.store.set_leader(3, true);
    cluster.advance(9 * SECOND).await;
    assert!(cluster.is_registered("a1"));
    cluster.advance(2 * SECOND).await;
    assert!(!cluster.is_registered("a1") && cluster.is_registered("a2") && cluster.is_registered("a3"));
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn resets_agent_timeouts_after_leader_stall() {
    let mut cluster = Cluster::with_agents(2).await;
    cluster.silence("a1");
    cluster.silence("a2");
    cluster.advance(5 * SECOND).await;
    // The whole process stalls and receives no messages.
    cluster.clock.advance(20 * SECOND);
    advance(20 * SECOND).await;
    cluster.advance(SECOND).await;
    assert!(cluster.is_registered("a1") && cluster.is_registered("a2"));
    assert_eq!(cluster.stats.stalls.load(std::sync::atomic::Ordering::Relaxed), 1);
    cluster.connections.set("a1", Connection::Active);
    cluster.advance(40 * SECOND).await;
    assert!(cluster.is_registered("a1") && !cluster.is_registered("a2"));
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn pauses_controllers_while_not_leader() {
    let mut cluster = Cluster::with_agents(1).await;
    cluster.store.set_leader(1, false);
    cluster.advance(SECOND).await;
    cluster.deploy(&an_app("/web").instances(2));
    cluster.advance(5 * SECOND).await;
    assert!(cluster.state().instances.is_empty());
    cluster.store.set_leader(2, true);
    cluster.advance(SECOND).await;
    assert_eq!(cluster.running("/web"), 2);
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn an_idle_leader_records_nothing() {
    let mut cluster = Cluster::with_agents(2).await;
    cluster.deploy(&an_app("/web").instances(3));
    cluster.deploy(&an_app("/huge").cpus(1000.0));
    cluster.advance(2 * SECOND).await;
    let index = cluster.state().index;
    cluster.advance(90 * SECOND).await;
    assert_eq!(cluster.state().index, index);
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn continues_relocations_after_leader_change() {
    let mut cluster = Cluster::with_agents(1).await;
    cluster.deploy(&an_app("/web").instances(3));
    cluster.advance(2 * SECOND).await;
    cluster.connect("a2");
    let on = |cluster: &Cluster, agent: &str| cluster.state().live_instances_on(&AgentId::new(agent)).count();
    assert_eq!((on(&cluster, "a1"), on(&cluster, "a2")), (3, 0));
    let state = cluster.state();
    let moved = state.instances.values().take(2).map(|row| (row.id.clone(), "test".to_owned()));
    cluster.store.record(vec![Command::RelocateInstances { instances: moved.collect() }]);
    // The leader fails before it acts.
    cluster.store.set_leader(1, false);
    cluster.advance(SECOND).await;
    assert_eq!((on(&cluster, "a1"), on(&cluster, "a2")), (3, 0));
    cluster.store.set_leader(2, true);
    cluster.advance(5 * SECOND).await;
    assert_eq!((on(&cluster, "a1"), on(&cluster, "a2"), cluster.running("/web")), (1, 2, 3));
    assert!(!cluster.state().instances.values().any(|row| row.is_relocating()));
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn enforces_drain_deadline_after_leader_change() {
    let mut cluster = Cluster::with_agents(1).await;
    cluster.deploy(&an_app("/web").instances(2));
    cluster.advance(2 * SECOND).await;
    let deadline = Timestamp::from_millis(cluster.clock.now_millis()).plus(20 * SECOND);
    let agent = AgentId::new("a1");
    cluster.store.record(vec![Command::DrainAgent { agent: agent.clone(), deadline: Some(deadline) }]);
    cluster.advance(5 * SECOND).await;
    cluster.store.set_leader(2, false);
    cluster.advance(5 * SECOND).await;
    cluster.store.set_leader(3, true);
    cluster.advance(9 * SECOND).await;
    assert_eq!(cluster.running("/web"), 2);
    cluster.advance(2 * SECOND).await;
    assert!(cluster.state().is_drained(&agent));
    cluster.connect("a2");
    cluster.advance(2 * SECOND).await;
    assert_eq!(cluster.running("/web"), 2);
    assert!(cluster.state().is_drained(&agent));
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn garbage_collects_old_app_versions() {
    let mut cluster = Cluster::with_agents(1).await;
    for round in 0..1_200 {
        cluster.deploy(&an_app("/web").instances(0).cmd(&format!("{round}")));
    }
    cluster.advance(2 * SECOND).await;
    let count = cluster.state().versions.len();
    assert!(count <= 60, "{count} versions are left");
    cluster.stop().await;
}
