//! The brake, with the real controllers, an in-memory store and simulated time.

mod lost_agents;
mod restored;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::BoxFuture;
use platformd::controllers::{AgentConnections, ControllerManager, LivenessLimits, MemberLevels};
use platformd::dispatcher::ConnectionStatus;
use platformd::domain::{AgentId, DeploymentId, Level, TaskId, Timestamp};
use platformd::env::{Clock, ManualClock};
use platformd::state::invariants::broken_invariants;
use platformd::state::{ClusterState, Command, ReleaseReason};
use platformd::store::StateStore;
use platformd::store::in_memory::InMemoryStore;
use platformd::telemetry::Registry;
use platformd::testkit::{AppBuilder, an_agent, simulated_agent_updates};
use tokio::sync::watch;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

const STEP: Duration = Duration::from_millis(250);

struct Network {
    /// When each agent was cut off; `None` while it is connected.
    cut_at: Mutex<BTreeMap<AgentId, Option<Instant>>>,
    changes: watch::Sender<u64>,
}

impl AgentConnections for Network {
    fn visit(&self, visit: &mut dyn FnMut(&AgentId, ConnectionStatus)) {
        for (agent, cut_at) in self.cut_at.lock().unwrap().iter() {
            visit(agent, ConnectionStatus::Connected { last_heard: cut_at.unwrap_or_else(Instant::now) });
        }
    }

    fn changes(&self) -> watch::Receiver<u64> {
        self.changes.subscribe()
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

struct Leader {
    store: Arc<InMemoryStore>,
    clock: Arc<ManualClock>,
    network: Arc<Network>,
}

impl Leader {
    /// With connected agents `a1` to `a<agents>`.
    async fn start(agents: usize) -> Self {
        Self::start_with(agents, ClusterState::default(), LivenessLimits::default()).await
    }

    async fn start_with(agents: usize, state: ClusterState, limits: LivenessLimits) -> Self {
        let clock = Arc::new(ManualClock::at(state.now.as_millis() + 1_000_000));
        let store =
            Arc::new(InMemoryStore::new(Arc::clone(&clock) as Arc<dyn Clock>).with_initial_state(state));
        let network = Arc::new(Network { cut_at: Mutex::default(), changes: watch::channel(0).0 });
        let manager = ControllerManager {
            store: Arc::clone(&store) as Arc<dyn StateStore>,
            clock: Arc::clone(&clock) as Arc<dyn Clock>,
            connections: Arc::clone(&network) as Arc<dyn AgentConnections>,
            members: Arc::new(Members),
            proxies: Arc::default(),
            measurements: Arc::default(),
            limits,
            stats: Arc::default(),
            metrics: Registry::master().scheduling(),
            strategy: Default::default(),
            renewals: Arc::default(),
            offered: Arc::default(),
            keyring: Default::default(),
            own_settings: Default::default(),
            backups: None,
            services: None,
            datacenter: None,
            dns_ttl: Duration::ZERO,
        };
        tokio::spawn(manager.run(CancellationToken::new()));
        let leader = Self { store, clock, network };
        (1..=agents).for_each(|n| leader.connect(n));
        leader.wait(1).await;
        leader
    }

    fn state(&self) -> Arc<ClusterState> {
        self.store.snapshot()
    }

    fn connect(&self, n: usize) {
        self.store.record(vec![an_agent(&format!("a{n}")).register()]);
        self.set_cut(n, None);
    }

    fn cut(&self, n: usize) {
        self.set_cut(n, Some(Instant::now()));
    }

    fn set_cut(&self, n: usize, at: Option<Instant>) {
        self.network.cut_at.lock().unwrap().insert(AgentId::new(format!("a{n}")), at);
        self.network.changes.send_modify(|count| *count += 1);
    }

    async fn deploy(&self, app: &AppBuilder) {
        let id = DeploymentId::new(format!("d{}", self.state().index));
        assert_eq!(self.store.record(vec![app.put(&self.state(), id)]).refusals, []);
        self.wait(5).await;
    }

    /// Lets time pass, while connected agents start and stop their tasks.
    async fn wait(&self, seconds: u32) {
        for _ in 0..seconds * 4 {
            self.clock.advance(STEP);
            tokio::time::sleep(STEP).await;
            let is_connected =
                |agent: &AgentId| self.network.cut_at.lock().unwrap().get(agent) == Some(&None);
            let now = Timestamp::from_millis(self.clock.now_millis());
            let updates = simulated_agent_updates(&self.state(), now, is_connected);
            if !updates.is_empty() {
                self.store.record(updates);
                assert_eq!(broken_invariants(&self.state()), [""; 0]);
            }
        }
    }

    fn is_braked(&self) -> bool {
        self.state().brake().is_some()
    }

    /// The tasks of all instances that are meant to keep running. Pending instances count as `None`.
    fn tasks(&self) -> BTreeSet<Option<TaskId>> {
        let state = self.state();
        let counted = state.instances.values().filter(|row| row.is_counted());
        counted.map(|row| row.task.as_ref().filter(|it| !it.is_stopping()).map(|it| it.id.clone())).collect()
    }

    fn ready(&self) -> usize {
        self.state().instances.values().filter(|row| row.is_ready()).count()
    }
}

fn release(state: &ClusterState) -> Vec<Command> {
    vec![Command::ReleaseBrake { since: state.brake().unwrap().since, reason: ReleaseReason::User }]
}
