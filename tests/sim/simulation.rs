//! Runs one seed: three masters, three agents, a client and random faults.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::path::Path;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use openraft_rt::deterministic_rng::DeterministicRng;
use openraft_rt_tokio::TokioRuntime;
use parking_lot::Mutex;
use platformd::agent::driver::fake::FakeMachine;
use platformd::agent::{AgentDataDir, AgentSettings, AgentView, HostProxy};
use platformd::controllers::LivenessLimits;
use platformd::daemon::agent::AgentRuntimeParts;
use platformd::daemon::master::MasterConfig;
use platformd::daemon::{agent, master};
use platformd::domain::{Attributes, PortRanges, Resources, Scalar, TaskId};
use platformd::env::net::TcpListener;
use platformd::env::{Clock, SystemClock, injected_bugs, open_files};
use platformd::raft::RaftSettings;
use platformd::transport::Security;

use crate::client;
use crate::data::{self, Disk};
use crate::delays::Delays;
use crate::faults::{Faults, Step};
use crate::frameworks;
use crate::full;
use crate::host_proxy::SimulatedProxy;
use crate::linearizability::History;
use crate::locks::{self, Lock};
use crate::nights;
use crate::oracle::Oracle;
use crate::raft_log;
use crate::recovery;
use crate::register::{self, Register};

const AGENTS: usize = 3;

/// Hosts whose clients compete for a lock and for a key.
const CONTENDERS: u64 = 3;

/// Minimum duration of the phase with faults.
const FAULTS_MIN: Step = 25_000;

/// N8: longest time from the last fault until the cluster has reached its desired state.
const CONVERGE_MAX: Step = 60_000;

/// Steps between two checks of the running tasks.
const CHECK_EVERY: Step = 20;

/// Longest outage of an agent in runs without replaced tasks. Shorter than `--agent-timeout`.
pub const SHORT_OUTAGE: Step = 5_000;
/// Longest outage of an agent in runs with replaced tasks.
pub const LONG_OUTAGE: Step = 25_000;

/// Enables a deliberate bug that the checks have to find.
pub fn enable_mutant(mutant: Option<&str>) {
    match mutant {
        None => {}
        Some("no-fsync") => injected_bugs::SKIP_FSYNC.store(true, Ordering::Relaxed),
        Some("no-term-check") => injected_bugs::SKIP_TERM_CHECK.store(true, Ordering::Relaxed),
        Some("no-route-check") => injected_bugs::SKIP_ROUTE_CHECK.store(true, Ordering::Relaxed),
        Some("no-read-check") => injected_bugs::SKIP_READ_CHECK.store(true, Ordering::Relaxed),
        Some("early-switch") => injected_bugs::SWITCH_EARLY.store(true, Ordering::Relaxed),
        Some("second-writer") => injected_bugs::SKIP_EXIT_WAIT.store(true, Ordering::Relaxed),
        Some(other) => {
            let known =
                "no-fsync, no-term-check, no-route-check, no-read-check, early-switch or second-writer";
            panic!("--mutant takes {known}, not {other}")
        }
    }
}

/// A host with an agent and its tasks. The tasks survive restarts of the agent.
pub struct Machine {
    pub name: String,
    pub tasks: Arc<FakeMachine>,
    pub proxy: Arc<SimulatedProxy>,
    /// With a disk, the agent serves backups and moves of volumes.
    pub disk: Option<Arc<Disk>>,
    /// View of the current agent process.
    view: Mutex<Option<Arc<AgentView>>>,
}

impl Machine {
    pub fn new(name: &str) -> Arc<Self> {
        Self::with_disk(name, None)
    }

    pub fn with_disk(name: &str, disk: Option<Arc<Disk>>) -> Arc<Self> {
        let (tasks, proxy) = (FakeMachine::new(), SimulatedProxy::new());
        Arc::new(Self { name: name.to_owned(), tasks, proxy, disk, view: Mutex::default() })
    }

    fn set_view(&self, view: &Arc<AgentView>) {
        *self.view.lock() = Some(Arc::clone(view));
    }

    pub fn check_accepted_leader(&self, oracle: &Oracle) {
        let view = self.view.lock().clone();
        if let Some(fence) = view.and_then(|view| view.last_fence()) {
            oracle.check_accepted_leader(&self.name, &fence);
        }
    }
}

pub fn names(prefix: &str, count: usize) -> Vec<String> {
    (1..=count).map(|n| format!("{prefix}{n}")).collect()
}

/// Each runs a new cluster.
const SCENARIOS: [&str; 9] =
    ["apps", "full", "nights", "frameworks", "recovery", "data", "loss", "releases", "log"];

/// Returns a summary, or the first violation.
pub fn run(seed: u64, only: Option<&str>) -> Result<String, String> {
    assert!(only.is_none_or(|name| SCENARIOS.contains(&name)), "--scenario takes one of {SCENARIOS:?}");
    let mut summaries = Vec::new();
    for scenario in SCENARIOS {
        // The faults of `log` are the same for all seeds, so a few suffice.
        if !only.map_or(scenario != "log" || seed % 10 == 1, |name| name == scenario) {
            continue;
        }
        let summary = with_oracle(|oracle| match scenario {
            "apps" => run_with(seed, oracle),
            "full" => full::run(seed, oracle).map(|()| oracle.summary()),
            "nights" => nights::run(seed, oracle).map(|()| oracle.summary()),
            "frameworks" => {
                frameworks::run(seed, oracle).map(|tasks| format!("{tasks} tasks, {}", oracle.summary()))
            }
            "recovery" => recovery::run(seed, oracle).map(|()| oracle.summary()),
            "data" => data::run(seed, oracle),
            "loss" => data::loss::run(seed, oracle),
            "releases" => data::releases::run(seed, oracle),
            _ => Ok(format!("{} writes", raft_log::run(seed))),
        });
        summaries.push(format!("{scenario}: {}", summary.map_err(|error| format!("{scenario}: {error}"))?));
    }
    Ok(summaries.join("; "))
}

fn with_oracle(run: impl FnOnce(&Oracle) -> Result<String, String>) -> Result<String, String> {
    let oracle = Oracle::default();
    let result = run(&oracle);
    if std::env::var_os("HISTORY").is_some() {
        oracle.history().iter().for_each(|line| eprintln!("{line}"));
    }
    result
}

fn run_with(seed: u64, oracle: &Oracle) -> Result<String, String> {
    let replaces_tasks = seed % 2 == 1;
    let outage = if replaces_tasks { LONG_OUTAGE } else { SHORT_OUTAGE };
    let masters = names("master", 3);
    let agents = names("agent", AGENTS);
    let machines: Vec<Arc<Machine>> = agents.iter().map(|name| Machine::new(name)).collect();
    let mut sim = build(seed);
    for (n, name) in masters.iter().enumerate() {
        add_master(&mut sim, seed, n, name, &masters, oracle, Arc::new(SystemClock));
    }
    for (n, machine) in machines.iter().enumerate() {
        add_agent(&mut sim, seed, n, machine, &masters, Arc::new(SystemClock));
    }
    let delays = Delays::of(seed);
    delays.apply(&sim, &masters, &agents);
    let phase = Arc::new(Phase::default());
    add_client(&mut sim, seed, &masters, oracle, &phase, replaces_tasks);
    let histories = Arc::new(Histories::default());
    for n in 0..CONTENDERS {
        add_contender(&mut sim, seed, n, &masters, oracle, &phase, &histories);
    }

    let mut faults = Faults::new(seed, masters.clone(), agents.clone(), outage);
    faults.retransmits = !replaces_tasks;
    let mut healed_at: Option<Step> = None;
    let mut started_at: Option<Step> = None;
    for step in 0.. {
        let is_done = sim.step().map_err(|error| error.to_string())?;
        oracle.set_time(sim.elapsed());
        // At every step, since an agent may accept a wrong leader for a short time only.
        machines.iter().for_each(|machine| machine.check_accepted_leader(oracle));
        check_stops(oracle, &machines);
        if step % CHECK_EVERY == 0 {
            check_running(oracle, &machines);
            // Proxies of agents with long outages keep tables with stopped tasks.
            if !replaces_tasks {
                check_routes(oracle, &machines);
            }
        }
        if let Some(failure) = oracle.failure() {
            return Err(failure);
        }
        if is_done {
            break;
        }
        if started_at.is_none() && phase.is_steady_app_running.load(Ordering::Relaxed) {
            started_at = Some(step);
        }
        let Some(started) = started_at else {
            if step > CONVERGE_MAX {
                return Err("the cluster did not start".to_owned());
            }
            continue;
        };
        let may_begin_faults = !phase.has_written.load(Ordering::Relaxed) || step < started + FAULTS_MIN;
        faults.step(&mut sim, step, may_begin_faults, oracle);
        if !may_begin_faults && faults.is_healed() && healed_at.is_none() {
            healed_at = Some(step);
            phase.is_healed.store(true, Ordering::Relaxed);
            oracle.note("healed");
        }
        if healed_at.is_some_and(|healed| step > healed + CONVERGE_MAX) {
            return Err(format!("desired state not reached {CONVERGE_MAX} ms after the last fault"));
        }
    }
    check_steady(&machines, replaces_tasks)?;
    let (register, lock) = match (histories.register.check(), histories.lock.check()) {
        (Ok(register), Ok(lock)) => (register, lock),
        (register, lock) => return Err(format!("key: {register:?}; lock: {lock:?}")),
    };
    Ok(format!(
        "seed {seed} ({delays}): {}, {} crashes, {} partitions; key: {register}; lock: {lock}",
        oracle.summary(),
        faults.crashes,
        faults.partitions
    ))
}

#[derive(Default)]
struct Histories {
    register: History<Register>,
    lock: History<Lock>,
}

#[derive(Default)]
struct Phase {
    is_steady_app_running: AtomicBool,
    has_written: AtomicBool,
    is_healed: AtomicBool,
}

/// A run fails if its client has not finished after this much simulated time.
pub const DURATION_MAX: Duration = Duration::from_secs(600);

pub fn build(seed: u64) -> turmoil::Sim<'static> {
    build_for(seed, DURATION_MAX)
}

pub fn build_for(seed: u64, duration_max: Duration) -> turmoil::Sim<'static> {
    let mut builder = turmoil::Builder::new();
    builder
        .rng_seed(seed)
        .simulation_duration(duration_max)
        .tick_duration(Duration::from_millis(1))
        .min_message_latency(Duration::from_micros(200))
        .max_message_latency(Duration::from_millis(8))
        .tcp_capacity(65_536);
    builder.fs().sync_probability(0.0);
    builder.build()
}

pub type SeededRng = DeterministicRng<TokioRuntime>;

/// Seed of one start of one host.
fn host_seed(seed: u64, host: u64, boot: &AtomicU64) -> u64 {
    seed.wrapping_mul(1_000_003).wrapping_add(host * 1_000).wrapping_add(boot.fetch_add(1, Ordering::Relaxed))
}

type Preparation = Box<dyn FnOnce(&Path) -> turmoil::Result>;

/// The data directory of a master, and what an operator does to it before the master starts again.
#[derive(Clone)]
pub struct MasterDisk(Rc<RefCell<(&'static str, Option<Preparation>)>>);

impl MasterDisk {
    pub fn before_next_start(
        &self,
        dir: &'static str,
        prepare: impl FnOnce(&Path) -> turmoil::Result + 'static,
    ) {
        self.0.replace((dir, Some(Box::new(prepare))));
    }

    /// Must run on the master's host.
    fn prepare(&self) -> turmoil::Result<&'static str> {
        let (dir, preparation) = &mut *self.0.borrow_mut();
        preparation.take().map_or(Ok(()), |prepare| prepare(Path::new(*dir)))?;
        Ok(*dir)
    }
}

pub fn add_master(
    sim: &mut turmoil::Sim<'_>,
    seed: u64,
    n: usize,
    name: &str,
    masters: &[String],
    oracle: &Oracle,
    clock: Arc<dyn Clock>,
) -> MasterDisk {
    let boots = AtomicU64::new(0);
    let disk = MasterDisk(Rc::new(RefCell::new(("/data", None))));
    let handle = disk.clone();
    let (name, oracle) = (name.to_owned(), oracle.clone());
    let listed: Vec<String> = masters.iter().map(|master| format!("{master}:5050")).collect();
    sim.host(name.clone(), move || {
        let (name, oracle, listed, clock) = (name.clone(), oracle.clone(), listed.clone(), Arc::clone(&clock));
        let disk = disk.clone();
        SeededRng::scope(host_seed(seed, n as u64, &boots), async move {
            let dir = disk.prepare()?;
            let raft = RaftSettings {
                snapshot_every: 100,
                trailing_log_entries: 20,
                segment_bytes: 64 << 10,
                ..RaftSettings::new(dir.into(), listed, format!("{name}:5050"), format!("{name}:8080"))
            };
            let config = MasterConfig {
                raft,
                http: Some(TcpListener::bind("0.0.0.0:8080").await?),
                mesos_http: None,
                https: None,
                cluster: TcpListener::bind("0.0.0.0:5050").await?,
                strategy: Default::default(),
                service_ports: platformd::service::SERVICE_PORTS,
                app_hosts: Default::default(),
                datacenter: None,
                dns_ttl: Duration::ZERO,
                liveness: LivenessLimits::default(),
                frameworks: Default::default(),
                raft_runtime: None,
                credentials: None,
                audit_log: None,
                own_settings: Default::default(),
has_own_certificate: false,
                max_connections: open_files::api_connections_default(),
                default_user: None, is_insecure: false,
                ready: Arc::new(AlwaysReady),
            };
            let running = master::start(config, clock).await?;
            let mut failed = running.failed();
            let mut applied = running.store.applied_index();
            let mut leadership = running.store.leadership();
            loop {
                tokio::select! {
                    changed = applied.changed() => changed?,
                    changed = leadership.changed() => {
                        changed?;
                        let now = leadership.borrow().clone();
                        if now.is_leader {
                            oracle.record_leader(&name, now.term);
                        }
                        continue;
                    }
                    reason = failed.wait_for(Option::is_some) => {
                        let reason = reason.map(|reason| reason.clone().unwrap_or_default()).unwrap_or_default();
                        oracle.fail(format!("{name} failed: {reason}"));
                        return Ok(());
                    }
                }
                oracle.check_state(&name, &running.store.snapshot());
            }
        })
    });
    handle
}

struct AlwaysReady;

impl platformd::api::Readiness for AlwaysReady {
    fn not_ready_reason(&self) -> Option<String> {
        None
    }
}

pub fn add_agent(
    sim: &mut turmoil::Sim<'_>,
    seed: u64,
    n: usize,
    machine: &Arc<Machine>,
    masters: &[String],
    clock: Arc<dyn Clock>,
) {
    let boots = AtomicU64::new(0);
    let machine = Arc::clone(machine);
    let masters: Vec<String> = masters.iter().map(|master| format!("{master}:5050")).collect();
    sim.host(machine.name.clone(), move || {
        let (machine, masters, clock) = (Arc::clone(&machine), masters.clone(), Arc::clone(&clock));
        SeededRng::scope(host_seed(seed, 100 + n as u64, &boots), async move {
            let data_dir = AgentDataDir::open(Path::new("/data"), &*clock)?;
            let mut settings = AgentSettings {
                masters,
                security: Security::off(),
                hostname: machine.name.clone(),
                http: String::new(),
                ip_address: None,
                probe_host: "127.0.0.1".to_owned(),
                totals: Resources {
                    cpus: Scalar::from_thousandths(8_000),
                    mem: Scalar::from_thousandths(8_000_000),
                    disk: Scalar::from_thousandths(1_000_000),
                    ports: PortRanges::new([(31_000, 31_200)]),
                    ..Resources::default()
                },
                reserved: Default::default(),
                attributes: Attributes::new(),
                has_docker: true,
                refuses_processes: false,
                firewall_problem: None,
                projects: Default::default(),
                volume_retention: platformd::domain::VOLUME_RETENTION,
                version: "simulated".to_owned(),
                boot_id: format!("{}-boot", machine.name),
                stop_tasks_on_shutdown: false,
                updates_proxy: true,
            };
            if machine.disk.is_some() {
                settings.http = format!("{}:{}", machine.name, data::HTTP_PORT);
                settings.volume_retention = data::RETENTION;
            }
            let runtime_parts = AgentRuntimeParts {
                driver: Arc::new(machine.tasks.driver()),
                ports: None,
                proxy: Some(Arc::clone(&machine.proxy) as Arc<dyn HostProxy>),
                dns: None,
                clock,
            };
            let running = agent::start(data_dir, settings, runtime_parts)?;
            machine.set_view(&running.view);
            if let Some(disk) = &machine.disk {
                data::serve(&running, &machine.tasks, disk).await?;
            }
            std::future::pending::<turmoil::Result>().await
        })
    });
}

fn add_client(
    sim: &mut turmoil::Sim<'_>,
    seed: u64,
    masters: &[String],
    oracle: &Oracle,
    phase: &Arc<Phase>,
    drains_agents: bool,
) {
    let (masters, oracle, phase) = (masters.to_vec(), oracle.clone(), Arc::clone(phase));
    let client = async move {
        client::create_jobs(&masters, &oracle).await;
        client::start_steady_app(&masters, &oracle).await;
        phase.is_steady_app_running.store(true, Ordering::Relaxed);
        client::write_randomly(&masters, &oracle, drains_agents).await;
        phase.has_written.store(true, Ordering::Relaxed);
        while !phase.is_healed.load(Ordering::Relaxed) {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        client::check_apps(&masters, &oracle).await?;
        client::check_jobs(&masters, &oracle).await?;
        // Lets all masters apply the last entries.
        tokio::time::sleep(Duration::from_secs(1)).await;
        Ok(())
    };
    sim.client("client", SeededRng::scope(host_seed(seed, 900, &AtomicU64::new(0)), client));
}

fn add_contender(
    sim: &mut turmoil::Sim<'_>,
    seed: u64,
    n: u64,
    masters: &[String],
    oracle: &Oracle,
    phase: &Arc<Phase>,
    histories: &Arc<Histories>,
) {
    let (masters, oracle, phase) = (masters.to_vec(), oracle.clone(), Arc::clone(phase));
    let histories = Arc::clone(histories);
    let client = async move {
        let is_healed = || phase.is_healed.load(Ordering::Relaxed);
        tokio::join!(
            register::run(&masters, &histories.register, &oracle, is_healed),
            locks::run(&masters, &histories.lock, &oracle, is_healed),
        );
        Ok(())
    };
    let rng = host_seed(seed, 910 + n, &AtomicU64::new(0));
    sim.client(format!("contender{n}"), SeededRng::scope(rng, client));
}

pub fn check_running(oracle: &Oracle, machines: &[Arc<Machine>]) {
    let tasks =
        |machine: &Machine| machine.tasks.running().into_iter().map(|launch| launch.task).collect::<Vec<_>>();
    let running: Vec<(String, Vec<TaskId>)> =
        machines.iter().map(|machine| (machine.name.clone(), tasks(machine))).collect();
    oracle.check_running(&running);
}

/// N9: an agent stops a task only after it has left the tables of all proxies.
pub fn check_stops(oracle: &Oracle, machines: &[Arc<Machine>]) {
    for task in machines.iter().flat_map(|machine| machine.tasks.take_stopped()) {
        let forwards = |machine: &&Arc<Machine>| machine.proxy.tasks().contains(&task);
        let hosts = machines.iter().filter(forwards).map(|machine| machine.name.as_str());
        oracle.check_stop(&task, hosts);
    }
}

/// Proxies forward requests only to running tasks: these leave all tables before they stop.
fn check_routes(oracle: &Oracle, machines: &[Arc<Machine>]) {
    let running: BTreeSet<TaskId> =
        machines.iter().flat_map(|machine| machine.tasks.running()).map(|launch| launch.task).collect();
    for machine in machines {
        let routed = machine.proxy.tasks();
        oracle.count_routes(routed.len());
        if let Some(task) = routed.into_iter().find(|task| !running.contains(task)) {
            oracle.fail(format!(
                "the proxy of {} forwards requests to {task}, which has stopped",
                machine.name
            ));
        }
    }
}

/// N6: the tasks of the steady app still run. Unless an agent had a long outage, none was restarted.
fn check_steady(machines: &[Arc<Machine>], replaces_tasks: bool) -> Result<(), String> {
    let steady: Vec<TaskId> = machines
        .iter()
        .flat_map(|machine| machine.tasks.running())
        .filter(|launch| launch.app == client::STEADY)
        .map(|launch| launch.task)
        .collect();
    if steady.len() as u64 != client::STEADY_INSTANCES {
        return Err(format!("the steady app has {} tasks: {steady:?}", steady.len()));
    }
    let started: u32 = machines.iter().map(|machine| machine.tasks.starts_of_app(client::STEADY)).sum();
    if !replaces_tasks && u64::from(started) != client::STEADY_INSTANCES {
        return Err(format!("tasks of the steady app were started {started} times"));
    }
    Ok(())
}
