//! A full cluster with a backlog and priorities: crashes, scaling, upgrades and a lost rack, while leaders fail.

use std::sync::Arc;

use platformd::domain::{AppId, Exit};
use platformd::env::SystemClock;
use platformd::state::{ClusterState, DeploymentOutcome};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde_json::{Value, json};
use tokio::sync::mpsc;

use crate::client::{ask_until, definition};
use crate::delays::Delays;
use crate::faults::Step;
use crate::oracle::Oracle;
use crate::simulation::{self, Machine, SeededRng};

/// Of each machine. An instance of `/urgent` needs two, and any other one.
const CPUS: usize = 8;
/// Longer than the minute that a disconnected agent has for its restart.
const WAIT_MAX: Step = 90_000;
const ROUNDS: u64 = 6;

struct Cluster<'a> {
    sim: turmoil::Sim<'static>,
    oracle: &'a Oracle,
    rng: StdRng,
    /// Each is a rack.
    machines: Vec<Arc<Machine>>,
    lost: Option<usize>,
    definitions: mpsc::UnboundedSender<Value>,
    urgent: usize,
}

/// Returns the first violation.
pub fn run(seed: u64, oracle: &Oracle) -> Result<(), String> {
    let mut cluster = Cluster::new(seed, oracle);
    cluster.wait("the agents register", |it| it.oracle.state().agents.len() == it.machines.len())?;
    cluster.upgrade(0)?;
    cluster.put("/backlog", 0, 40, &json!({}));
    cluster.wait_until_full()?;
    let lost_in = cluster.rng.random_range(0..ROUNDS);
    for round in 0..ROUNDS {
        if round == lost_in {
            cluster.lose_rack()?;
        }
        match if round == lost_in { 0 } else { cluster.rng.random_range(0..4) } {
            0 => cluster.upgrade(round + 1)?,
            1 => cluster.crash()?,
            _ => cluster.scale()?,
        }
    }
    Ok(())
}

impl<'a> Cluster<'a> {
    fn new(seed: u64, oracle: &'a Oracle) -> Self {
        let mut sim = simulation::build(seed);
        let (masters, agents) = (simulation::names("master", 3), simulation::names("agent", 3));
        for (n, name) in masters.iter().enumerate() {
            simulation::add_master(&mut sim, seed, n, name, &masters, oracle, Arc::new(SystemClock));
        }
        let machines: Vec<_> = agents.iter().map(|name| Machine::new(name)).collect();
        for (n, machine) in machines.iter().enumerate() {
            simulation::add_agent(&mut sim, seed, n, machine, &masters, Arc::new(SystemClock));
        }
        Delays::of(seed).apply(&sim, &masters, &agents);
        let (definitions, mut received) = mpsc::unbounded_channel::<Value>();
        let client = async move {
            for number in 0.. {
                let Some(app) = received.recv().await else { break };
                let path = format!("/v2/apps{}?force=true", app["id"].as_str().unwrap_or_default());
                ask_until(&masters, "PUT", &path, Some(&format!("put-{number}")), Some(&app), |a| {
                    a.status < 300
                })
                .await;
            }
            Ok(())
        };
        sim.client("client", SeededRng::scope(seed, client));
        Self { sim, oracle, rng: StdRng::seed_from_u64(seed), machines, lost: None, definitions, urgent: 0 }
    }

    fn put(&self, id: &str, number: u64, instances: usize, more: &Value) {
        let mut app = definition(id, number, instances as u64);
        app["cpus"] = json!(1);
        more.as_object().into_iter().flatten().for_each(|(name, value)| app[name] = value.clone());
        self.oracle.note(&format!("put {id} {number} with {instances} instances"));
        self.definitions.send(app).expect("the client runs");
    }

    /// The upgrade of a good version ends, and the app keeps its room.
    fn upgrade(&mut self, number: u64) -> Result<(), String> {
        let before = self.running("/web");
        if number > 0 && before == 0 {
            return Ok(());
        }
        let strategy = json!({"minimumHealthCapacity": 0, "maximumOverCapacity": 0});
        self.put(
            "/web",
            number,
            6,
            &json!({"upgradeStrategy": strategy, "constraints": [["hostname", "MAX_PER", "2"]]}),
        );
        self.maybe_fail_leader()?;
        let has_succeeded = |state: &ClusterState| {
            let row = state.apps.get(&id("/web"))?;
            state.current(&row.id).filter(|it| it.spec.cmd == Some(format!("serve {number}")))?;
            let mut ended = state.ended_deployments.values();
            let ended = ended.find(|it| Some(&it.deployment.id) == row.deployment.as_ref())?;
            Some(ended.outcome == DeploymentOutcome::Succeeded && !state.has_outdated_instances(&row.id))
        };
        self.wait("the upgrade succeeds", |it| has_succeeded(&it.oracle.state()) == Some(true))?;
        self.wait("/web has its room", |it| it.running("/web") >= before)
    }

    fn crash(&mut self) -> Result<(), String> {
        let (before, starts) = (self.running("/web"), self.starts());
        let mut crashed = 0;
        for machine in &self.machines {
            for launch in machine.tasks.running().into_iter().filter(|_| self.rng.random_bool(0.3)) {
                machine.tasks.end(&launch.task, Exit { code: Some(1), ..Exit::default() }, "crashed");
                crashed += 1;
            }
        }
        self.oracle.note(&format!("{crashed} tasks crash"));
        self.maybe_fail_leader()?;
        self.wait("the tasks start again", |it| it.starts() >= starts + crashed)?;
        self.wait_until_full()?;
        let after = self.running("/web");
        if after == before { Ok(()) } else { Err(format!("/web had {before} instances, and has {after}")) }
    }

    /// Nothing is stopped in vain: no task starts but those of `/urgent`, or those that get its room back.
    fn scale(&mut self) -> Result<(), String> {
        let (from, to, starts) = (self.urgent, self.rng.random_range(0..=4), self.starts());
        self.urgent = to;
        self.put("/urgent", 0, to, &json!({"cpus": 2, "priority": 10}));
        self.maybe_fail_leader()?;
        self.wait_until_full()?;
        let (started, expected) =
            (self.starts() - starts, if to > from { to - from } else { 2 * (from - to) });
        if started == expected {
            Ok(())
        } else {
            Err(format!("{started} tasks started for {from} to {to} urgent ones"))
        }
    }

    fn lose_rack(&mut self) -> Result<(), String> {
        let lost = self.rng.random_range(0..self.machines.len());
        let machine = Arc::clone(&self.machines[lost]);
        self.oracle.note(&format!("{} is lost", machine.name));
        self.sim.crash(machine.name.as_str());
        machine.tasks.reboot();
        self.lost = Some(lost);
        self.wait("the agent is unreachable", |it| {
            it.oracle.state().agents.values().any(|row| !row.can_run_tasks())
        })?;
        self.advance(2_000)?;
        self.wait_until_full()
    }

    fn maybe_fail_leader(&mut self) -> Result<(), String> {
        let delay = self.rng.random_range(0..1_500);
        self.advance(delay)?;
        let Some(leader) = self.oracle.leader().filter(|_| self.rng.random_bool(0.5)) else { return Ok(()) };
        self.oracle.note(&format!("crash leader {}", leader.host));
        self.sim.crash(leader.host.as_str());
        self.advance(1_500)?;
        self.sim.bounce(leader.host.as_str());
        Ok(())
    }

    fn running(&self, app: &str) -> usize {
        self.machines.iter().flat_map(|machine| machine.tasks.running()).filter(|it| it.app == app).count()
    }

    fn starts(&self) -> usize {
        let starts = |app| self.machines.iter().map(move |machine| machine.tasks.starts_of_app(app) as usize);
        ["/web", "/backlog", "/urgent"].into_iter().flat_map(starts).sum()
    }

    fn wait_until_full(&mut self) -> Result<(), String> {
        let cpus = CPUS * (self.machines.len() - usize::from(self.lost.is_some()));
        self.wait("the cluster is full, and /urgent runs", |it| {
            let state = it.oracle.state();
            it.running("/urgent") == it.urgent
                && it.running("/web") + it.running("/backlog") + 2 * it.urgent == cpus
                && state.rooms.awaited.is_empty()
                && state.instances.values().filter(|row| row.is_ready()).count() == cpus - it.urgent
        })
    }

    fn wait(&mut self, what: &str, is_done: impl Fn(&Self) -> bool) -> Result<(), String> {
        for _ in 0..WAIT_MAX / 100 {
            if is_done(self) {
                return Ok(());
            }
            self.advance(100)?;
        }
        let running = ["/web", "/backlog", "/urgent"].map(|app| (app, self.running(app)));
        Err(format!("waited in vain until {what}: {running:?}, {:?}", self.oracle.state().rooms))
    }

    fn advance(&mut self, steps: Step) -> Result<(), String> {
        for _ in 0..steps {
            self.sim.step().map_err(|error| error.to_string())?;
            self.oracle.set_time(self.sim.elapsed());
            simulation::check_stops(self.oracle, &self.machines);
        }
        simulation::check_running(self.oracle, &self.machines);
        self.oracle.failure().map_or(Ok(()), Err)
    }
}

fn id(app: &str) -> AppId {
    AppId::parse(app).expect("a valid id")
}
