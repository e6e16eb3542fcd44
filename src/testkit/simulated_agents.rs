//! Many agents in one process that use the real protocol but run no tasks, to put load on masters in tests and
//! benchmarks.
//!
//! Like a real agent, each one keeps a connection to the leader, handles launches and kills, and resends
//! status updates until they are acknowledged. Its state is in memory only.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tokio::time::{Instant, MissedTickBehavior, interval_at, sleep, timeout};

use crate::domain::image::PullResult;
use crate::domain::{
    AgentId, AgentInfo, AttributeValue, Incarnation, Level, PortRanges, Resources, Scalar, TaskId, TaskState,
    TaskStatus, Timestamp, UpdateId,
};
use crate::env::{self, Clock, SystemClock};
use crate::protocol::{
    Assignment, Fence, FromAgent, FromMaster, IdentityToken, ImageReport, MeasurementPlan, MeasurementReport,
    PROTOCOL_VERSION, Register, StatusUpdate, TaskReport, UsageTotals, can_skip_heartbeat_ack,
};
use crate::transport::{Connection, ConnectionSender, Purpose, Security};

/// Concurrent connection attempts. Stays below the master's listen backlog.
const CONNECTING_MAX: usize = 64;

const RECONNECT_PAUSE: Duration = Duration::from_millis(100);

/// Same as in real agents.
const RESEND_AFTER: Duration = Duration::from_secs(5);

const REGISTRATION_TIMEOUT: Duration = Duration::from_secs(20);

/// Number of values of the attribute `rack`.
const RACKS: usize = 40;

#[derive(Clone, Debug)]
pub struct SimulatedAgentsSettings {
    /// Cluster addresses of the masters.
    pub masters: Vec<String>,
    pub agents: usize,
    pub totals: Resources,
    /// Report `TASK_STARTING` before `TASK_RUNNING`, like an agent on which starts are slow.
    pub reports_starting: bool,
    /// Tasks succeed as soon as they run.
    pub ends_tasks: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SimulationStats {
    /// Agents that are registered with a leader now.
    pub registered: u64,
    /// Launches. Repeated requests for the same task count once.
    pub launched: u64,
    /// Tasks whose `TASK_RUNNING` a leader has acknowledged.
    pub confirmed: u64,
    /// Launches of an instance that already had a running task on the same agent.
    pub duplicates: u64,
    pub lost_connections: u64,
}

/// The agents run until their runtime is shut down.
pub struct SimulatedAgents {
    shared: Arc<Shared>,
    agents: Vec<Arc<Agent>>,
}

struct Shared {
    settings: SimulatedAgentsSettings,
    connecting: Semaphore,
    /// Cluster address of the latest known leader.
    leader: Mutex<Option<String>>,
    registered: AtomicU64,
    launched: AtomicU64,
    confirmed: AtomicU64,
    duplicates: AtomicU64,
    lost_connections: AtomicU64,
}

struct Agent {
    info: AgentInfo,
    local_state: Mutex<LocalState>,
    is_registered: AtomicBool,
}

#[derive(Default)]
struct LocalState {
    fence: Option<Fence>,
    tasks: BTreeMap<TaskId, Task>,
    /// Tasks with unacknowledged updates.
    unacknowledged: BTreeSet<TaskId>,
}

struct Task {
    status: TaskStatus,
    seq: u64,
    /// Oldest first.
    unacknowledged: Vec<StatusUpdate>,
    sent_at: Instant,
}

impl SimulatedAgents {
    /// Starts the agents in the current Tokio runtime.
    pub fn start(settings: SimulatedAgentsSettings) -> Self {
        let agents = (0..settings.agents).map(|at| Arc::new(Agent::new(at, &settings))).collect();
        let shared = Shared {
            settings,
            connecting: Semaphore::new(CONNECTING_MAX),
            leader: Mutex::default(),
            registered: AtomicU64::new(0),
            launched: AtomicU64::new(0),
            confirmed: AtomicU64::new(0),
            duplicates: AtomicU64::new(0),
            lost_connections: AtomicU64::new(0),
        };
        let simulated_agents = Self { shared: Arc::new(shared), agents };
        for agent in &simulated_agents.agents {
            env::spawn(Arc::clone(agent).run(Arc::clone(&simulated_agents.shared)));
        }
        simulated_agents
    }

    pub fn stats(&self) -> SimulationStats {
        let read = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        let shared = &self.shared;
        SimulationStats {
            registered: read(&shared.registered),
            launched: read(&shared.launched),
            confirmed: read(&shared.confirmed),
            duplicates: read(&shared.duplicates),
            lost_connections: read(&shared.lost_connections),
        }
    }

    /// All running tasks with their agents.
    pub fn running(&self) -> BTreeSet<(TaskId, AgentId)> {
        let tasks = |agent: &Arc<Agent>| {
            let local_state = agent.local_state.lock();
            let live = local_state.tasks.iter().filter(|(_, task)| !task.status.state.is_terminal());
            live.map(|(id, _)| (id.clone(), agent.info.id.clone())).collect::<Vec<_>>()
        };
        self.agents.iter().flat_map(tasks).collect()
    }
}

impl Shared {
    /// Sets the leader to `hint` if it is still `known`. Another agent may have updated it already.
    fn update_leader(&self, known: &Option<String>, hint: &Option<String>) {
        let mut leader = self.leader.lock();
        if *leader == *known {
            leader.clone_from(hint);
        }
    }
}

impl Agent {
    fn new(at: usize, settings: &SimulatedAgentsSettings) -> Self {
        // Evenly distributed, like the random ids of real agents.
        let id =
            uuid::Uuid::from_u128((at as u128 + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15_f39c_c060_5ced_c835));
        let attributes = [("rack".to_owned(), AttributeValue::parse(&format!("r{}", at % RACKS)))];
        let info = AgentInfo {
            id: AgentId::new(id.hyphenated().to_string()),
            hostname: format!("host-{at:05}"),
            http: String::new(),
            ip_address: None,
            totals: settings.totals.clone(),
            reserved: Default::default(),
            attributes: attributes.into(),
            incarnation: Incarnation {
                boot_id: format!("boot-{at}"),
                started: now(),
                run: 1,
                data_dir_id: String::new(),
            },
            has_docker: true,
            has_proxy: false,
            version: env!("CARGO_PKG_VERSION").to_owned(),
            level: Level::LATEST,
            refuses_processes: false,
            firewall_problem: None,
            projects: Default::default(),
            architecture: None,
        };
        Self { info, local_state: Mutex::default(), is_registered: AtomicBool::new(false) }
    }

    async fn run(self: Arc<Self>, shared: Arc<Shared>) {
        let mut at = 0;
        loop {
            let known = shared.leader.lock().clone();
            let masters = &shared.settings.masters;
            let Some(address) = known.clone().or_else(|| masters.get(at % masters.len().max(1)).cloned())
            else {
                return;
            };
            at += 1;
            let outcome = self.connect(&shared, &address).await;
            if self.is_registered.swap(false, Ordering::Relaxed) {
                shared.registered.fetch_sub(1, Ordering::Relaxed);
                shared.lost_connections.fetch_add(1, Ordering::Relaxed);
            }
            let hint = outcome.unwrap_or_default();
            shared.update_leader(&known, &hint);
            if hint.is_none() {
                sleep(RECONNECT_PAUSE).await;
            }
        }
    }

    /// Connects to a master and runs until the connection ends. Returns the leader if the master redirects.
    async fn connect(&self, shared: &Shared, address: &str) -> io::Result<Option<String>> {
        let permit = shared.connecting.acquire().await.map_err(io::Error::other)?;
        let mut connection = Security::off().dial(address, Purpose::Agent).await?;
        connection.send(&FromAgent::Register(self.registration())).await?;
        let first = timeout(REGISTRATION_TIMEOUT, connection.receive::<FromMaster>()).await??;
        drop(permit);
        let heartbeat_interval = match first {
            Some(FromMaster::Welcome { fence, heartbeat_millis, .. }) => {
                *shared.leader.lock() = Some(address.to_owned());
                self.local_state.lock().fence = Some(fence);
                Duration::from_millis(heartbeat_millis)
            }
            Some(FromMaster::Redirect { leader }) => return Ok(leader),
            _ => return Ok(None),
        };
        shared.registered.fetch_add(1, Ordering::Relaxed);
        self.is_registered.store(true, Ordering::Relaxed);
        self.run_session(shared, connection, heartbeat_interval).await
    }

    async fn run_session(
        &self,
        shared: &Shared,
        connection: Connection,
        heartbeat_interval: Duration,
    ) -> io::Result<Option<String>> {
        let (mut sender, mut receiver) = connection.split();
        self.send_updates(&mut sender, self.unacknowledged(Duration::ZERO)).await?;
        // Spreads the heartbeats of all agents over time.
        let offset = heartbeat_interval
            .mul_f64(f64::from(u16::try_from(env::random_u64() % 1000).unwrap_or(0)) / 1000.0);
        let mut ticks = interval_at(Instant::now() + offset, heartbeat_interval);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut seq = 0;
        let (mut plan, report_offset) = (MeasurementPlan::default(), env::random_u64() >> 1);
        let mut last_contact = Instant::now();
        loop {
            tokio::select! {
                received = receiver.receive::<FromMaster>() => {
                    let Some(message) = received? else { return Ok(None) };
                    last_contact = Instant::now();
                    match message {
                        FromMaster::Assign { fence, tasks, .. } => {
                            if self.accept_fence(&fence) {
                                for updates in self.assign(tasks, shared) {
                                    self.send_updates(&mut sender, updates).await?;
                                }
                                ticks.reset();
                            }
                        }
                        FromMaster::Acknowledge { updates, .. } => self.acknowledge(&updates, shared),
                        FromMaster::Redirect { leader } => return Ok(leader),
                        FromMaster::PullImages { pull, .. } => {
                            let outcome = Ok(Default::default());
                            let result = PullResult { task: pull.task, config: pull.config, outcome };
                            sender.send(&FromAgent::Images(ImageReport::Pulled(result))).await?;
                        }
                        FromMaster::Measure(changes) => plan.apply(&changes),
                        FromMaster::Welcome { .. }
                        | FromMaster::ChangeVolumes { .. }
                        | FromMaster::HeartbeatAck { .. }
                        | FromMaster::Routes(_)
                        | FromMaster::Catalog(_)
                        | FromMaster::SendCatalog | FromMaster::Settings { .. }
                        | FromMaster::ExecutorMessage { .. }
                        | FromMaster::ImageVolumes { .. }
                        | FromMaster::RemoveImages { .. }
                        | FromMaster::Refuse { .. } => {}
                    }
                }
                _ = ticks.tick() => {
                    seq += 1;
                    let quiet = can_skip_heartbeat_ack(last_contact.elapsed(), heartbeat_interval);
                    sender.send(&FromAgent::Heartbeat { seq, quiet }).await?;
                    self.send_updates(&mut sender, self.unacknowledged(RESEND_AFTER)).await?;
                    let is_due = (seq + report_offset).is_multiple_of(plan.interval.as_secs());
                    if is_due {
                        sender.send(&FromAgent::Measured(self.usage(plan.interval))).await?;
                    }
                }
            }
        }
    }

    async fn send_updates(
        &self,
        sender: &mut ConnectionSender,
        updates: Vec<StatusUpdate>,
    ) -> io::Result<()> {
        if updates.is_empty() {
            return Ok(());
        }
        sender.send(&FromAgent::Status { updates }).await
    }

    /// Each task uses 10 MiB and a hundredth of a CPU. Unlike a real agent, this one also repeats empty reports.
    fn usage(&self, period: Duration) -> MeasurementReport {
        let millis = period.as_secs() * 1_000;
        let mut apps: BTreeMap<String, UsageTotals> = BTreeMap::new();
        for app in self.local_state.lock().tasks.keys().filter_map(TaskId::app) {
            let sum = apps.entry(app.to_string()).or_default();
            sum.tasks += 1;
            sum.cpu_micros += millis * 10;
            sum.memory_bytes += 10 << 20;
        }
        MeasurementReport::Usage { millis, apps: apps.into_iter().collect() }
    }

    fn registration(&self) -> Register {
        let local_state = self.local_state.lock();
        let is_reported = |task: &Task| !task.status.state.is_terminal() || !task.unacknowledged.is_empty();
        let tasks = local_state.tasks.iter().filter(|(_, task)| is_reported(task));
        Register {
            protocol: PROTOCOL_VERSION,
            cluster: local_state.fence.as_ref().map(|fence| fence.cluster.clone()),
            seen: local_state.fence.clone(),
            agent: self.info.clone(),
            machine: String::new(),
            identity_token: IdentityToken::default(),
            was_refused: false,
            held_ports: PortRanges::default(),
            has_dns: false,
            tasks: tasks
                .map(|(id, task)| TaskReport { task: id.clone(), status: task.status.clone() })
                .collect(),
        }
    }

    /// Returns false for messages of an earlier leader.
    fn accept_fence(&self, fence: &Fence) -> bool {
        let mut local_state = self.local_state.lock();
        let is_accepted = local_state.fence.as_ref().is_none_or(|seen| fence.is_at_least(seen));
        if is_accepted {
            local_state.fence = Some(fence.clone());
        }
        is_accepted
    }

    /// Handles launches and kills. Returns the status updates, one list per message.
    fn assign(&self, assignments: Vec<Assignment>, shared: &Shared) -> Vec<Vec<StatusUpdate>> {
        let (mut starting, mut others) = (Vec::new(), Vec::new());
        let mut local_state = self.local_state.lock();
        for assignment in assignments {
            match assignment {
                Assignment::Run(launch) => {
                    if local_state.tasks.contains_key(&launch.task) {
                        continue;
                    }
                    shared.launched.fetch_add(1, Ordering::Relaxed);
                    if is_duplicate(&local_state.tasks, &launch.task) {
                        shared.duplicates.fetch_add(1, Ordering::Relaxed);
                    }
                    let mut task = Task::new();
                    if shared.settings.reports_starting {
                        starting.push(task.set_state(&launch.task, TaskState::Starting));
                    }
                    others.push(task.set_state(&launch.task, TaskState::Running));
                    if shared.settings.ends_tasks {
                        others.push(task.set_state(&launch.task, TaskState::Finished));
                    }
                    local_state.unacknowledged.insert(launch.task.clone());
                    local_state.tasks.insert(launch.task, task);
                }
                Assignment::Stop { task: id, .. } => {
                    let task = local_state.tasks.entry(id.clone()).or_insert_with(Task::new);
                    if !task.status.state.is_terminal() {
                        others.push(task.set_state(&id, TaskState::Killed));
                        local_state.unacknowledged.insert(id);
                    }
                }
            }
        }
        vec![starting, others]
    }

    fn acknowledge(&self, updates: &[UpdateId], shared: &Shared) {
        let mut local_state = self.local_state.lock();
        for id in updates {
            let Some(task) = local_state.tasks.get_mut(&id.task) else { continue };
            let is_acknowledged = |update: &StatusUpdate| update.id.seq <= id.seq;
            let is_running =
                |update: &&StatusUpdate| is_acknowledged(update) && update.status.state == TaskState::Running;
            let confirmed = task.unacknowledged.iter().filter(is_running).count();
            shared.confirmed.fetch_add(confirmed as u64, Ordering::Relaxed);
            task.unacknowledged.retain(|update| !is_acknowledged(update));
            if task.unacknowledged.is_empty() {
                task.unacknowledged = Vec::new();
                let is_ended = task.status.state.is_terminal();
                local_state.unacknowledged.remove(&id.task);
                if is_ended {
                    local_state.tasks.remove(&id.task);
                }
            }
        }
    }

    /// Unacknowledged updates that were last sent at least `age` ago.
    fn unacknowledged(&self, age: Duration) -> Vec<StatusUpdate> {
        let now = Instant::now();
        let mut guard = self.local_state.lock();
        let LocalState { tasks, unacknowledged, .. } = &mut *guard;
        let mut updates = Vec::new();
        for id in unacknowledged.iter() {
            if let Some(task) = tasks.get_mut(id).filter(|task| now - task.sent_at >= age) {
                task.sent_at = now;
                updates.extend(task.unacknowledged.iter().cloned());
            }
        }
        updates
    }
}

impl Task {
    fn new() -> Self {
        let status = TaskStatus::new(TaskState::Staging, now(), "");
        Self { status, seq: 0, unacknowledged: Vec::new(), sent_at: Instant::now() }
    }

    fn set_state(&mut self, id: &TaskId, state: TaskState) -> StatusUpdate {
        self.seq += 1;
        self.sent_at = Instant::now();
        let ready = state == TaskState::Running;
        self.status = TaskStatus { ready, ..TaskStatus::new(state, now(), "") };
        let update =
            StatusUpdate { id: UpdateId { task: id.clone(), seq: self.seq }, status: self.status.clone() };
        self.unacknowledged.push(update.clone());
        update
    }
}

/// Whether the agent runs another task of the same instance.
fn is_duplicate(tasks: &BTreeMap<TaskId, Task>, id: &TaskId) -> bool {
    let Some((instance, _)) = id.parts() else { return false };
    let following = tasks.range(TaskId::new(instance.as_str())..);
    let own = following.take_while(|(other, _)| other.as_str().starts_with(instance.as_str()));
    own.into_iter().any(|(other, task)| other != id && !task.status.state.is_terminal())
}

fn now() -> Timestamp {
    Timestamp::from_millis(SystemClock.now_millis())
}

impl SimulatedAgentsSettings {
    /// `cpus` and `mem` (in MiB) are per agent.
    pub fn new(masters: Vec<String>, agents: usize, cpus: f64, mem: f64) -> Self {
        let totals = Resources {
            cpus: Scalar::from_f64(cpus).unwrap_or_default(),
            mem: Scalar::from_f64(mem).unwrap_or_default(),
            disk: Scalar::from_thousandths(1_000_000_000),
            ports: PortRanges::new([(31_000, 32_000)]),
            ..Resources::default()
        };
        Self { masters, agents, totals, reports_starting: false, ends_tasks: false }
    }
}
