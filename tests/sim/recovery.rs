//! Large failures. All agents are cut off for a while, or the majority of masters is lost and the cluster is rebuilt from a
//! state that is older than what runs. While the brake is on, no task starts or stops; no volume is ever deleted, since
//! their retention is longer than a run.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;

use platformd::domain::{InstanceId, TaskId, Timestamp};
use platformd::env::{Clock as _, SystemClock};
use platformd::raft::backup::{self, Backup, Survivor};
use platformd::state::ClusterState;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde_json::{Value, json};
use tokio::sync::mpsc;

use crate::client::{STEADY, ask_until, definition};
use crate::delays::Delays;
use crate::faults::Step;
use crate::oracle::Oracle;
use crate::simulation::{self, Machine, MasterDisk, SeededRng};

/// Longest wait for the cluster.
const WAIT_MAX: Step = 60_000;

/// Steps between two checks of tasks, routes and volumes.
const CHECK_EVERY: Step = 20;

/// The master that is rebuilt. The others never return.
const REBUILT: &str = "master1";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Failure {
    /// All disks are lost, and a backup is restored.
    AllDisks,
    /// One master is left, which has missed the latest changes.
    StaleSurvivor,
    CurrentSurvivor,
    /// The network between masters and agents fails.
    Cut,
}

struct Request {
    method: &'static str,
    path: String,
    body: Option<Value>,
}

/// The running tasks of each host, and those to which its proxy forwards requests.
type Running = Vec<(BTreeSet<TaskId>, BTreeSet<TaskId>)>;

struct Cluster<'a> {
    sim: turmoil::Sim<'static>,
    oracle: &'a Oracle,
    rng: StdRng,
    masters: Vec<String>,
    agents: Vec<String>,
    machines: Vec<Arc<Machine>>,
    disk: MasterDisk,
    requests: mpsc::UnboundedSender<Request>,
    /// One message per request that has succeeded.
    responses: mpsc::UnboundedReceiver<()>,
    /// Every volume that has existed, with the position of its host.
    volumes: BTreeSet<(usize, InstanceId)>,
    /// While set, nothing may differ from it.
    frozen: Option<Running>,
    keeps_routes: bool,
}

/// Returns the first violation.
pub fn run(seed: u64, oracle: &Oracle) -> Result<(), String> {
    let failures = [Failure::AllDisks, Failure::StaleSurvivor, Failure::CurrentSurvivor, Failure::Cut];
    let failure = failures[usize::try_from(seed % 4).expect("fits")];
    oracle.note(&format!("failure: {failure:?}"));
    let mut cluster = Cluster::new(seed, oracle);
    for (app, instances) in [(STEADY, 3), ("/upgraded", 2), ("/deleted", 1)] {
        cluster.put(&definition(app, 0, instances))?;
    }
    cluster.put(&database("/db", 0))?;
    cluster.put(&database("/deleted-db", 0))?;
    cluster.settle()?;
    let result = if failure == Failure::Cut { cluster.cut_agents() } else { cluster.rebuild(failure) };
    result.map_err(|error| format!("{failure:?}: {error}"))?;
    match cluster.machines.iter().map(|machine| machine.tasks.starts_of_app(STEADY)).sum::<u32>() {
        3 if cluster.volumes.len() >= 2 => Ok(()),
        starts => Err(format!("{failure:?}: {starts} starts of {STEADY}, volumes {:?}", cluster.volumes)),
    }
}

fn database(app: &str, number: u64) -> Value {
    let mut body = definition(app, number, 1);
    let volume = json!({"containerPath": "data", "mode": "RW", "persistent": {"size": 10}});
    body["container"] = json!({"type": "MESOS", "volumes": [volume]});
    body
}

impl<'a> Cluster<'a> {
    fn new(seed: u64, oracle: &'a Oracle) -> Self {
        let mut sim = simulation::build(seed);
        let (masters, agents) = (simulation::names("master", 3), simulation::names("agent", 3));
        let add_master = |(n, name): (usize, &String)| {
            simulation::add_master(&mut sim, seed, n, name, &masters, oracle, Arc::new(SystemClock))
        };
        let disk = masters.iter().enumerate().map(add_master).collect::<Vec<_>>().remove(0);
        let machines: Vec<Arc<Machine>> = agents.iter().map(|name| Machine::new(name)).collect();
        for (n, machine) in machines.iter().enumerate() {
            simulation::add_agent(&mut sim, seed, n, machine, &masters, Arc::new(SystemClock));
        }
        Delays::of(seed).apply(&sim, &masters, &agents);
        let ((requests, received), (answered, responses)) =
            (mpsc::unbounded_channel(), mpsc::unbounded_channel());
        sim.client("client", SeededRng::scope(seed, send_requests(masters.clone(), received, answered)));
        Self {
            sim,
            oracle,
            rng: StdRng::seed_from_u64(seed),
            masters,
            agents,
            machines,
            disk,
            requests,
            responses,
            volumes: BTreeSet::new(),
            frozen: None,
            keeps_routes: false,
        }
    }

    /// For 30 s; then they return 3 s apart.
    fn cut_agents(&mut self) -> Result<(), String> {
        self.frozen = Some(self.running());
        for agent in self.agents.clone() {
            self.masters.iter().for_each(|master| self.sim.partition(agent.as_str(), master.as_str()));
            self.advance_up_to(2_000)?;
        }
        self.advance(30_000)?;
        if self.oracle.state().brake().is_none() {
            return Err("the brake is off although all agents are lost".to_owned());
        }
        for agent in self.agents.clone() {
            self.masters.iter().for_each(|master| self.sim.repair(agent.as_str(), master.as_str()));
            self.advance(3_000)?;
        }
        self.wait_until("the brake is released", |cluster| cluster.oracle.state().brake().is_none())?;
        self.settle()
    }

    fn rebuild(&mut self, failure: Failure) -> Result<(), String> {
        let saved = self.oracle.state();
        let file = backup::encode(&saved, saved.now).map_err(|error| error.to_string())?;
        if failure == Failure::StaleSurvivor {
            self.sim.crash(REBUILT);
        }
        self.change_apps()?;
        let lost_epoch = self.oracle.state().epoch;
        self.masters.iter().for_each(|master| self.sim.crash(master.as_str()));
        (self.frozen, self.keeps_routes) = (Some(self.running()), true);
        self.advance_up_to(3_000)?;

        let now = || Timestamp::from_millis(SystemClock.now_millis());
        if failure == Failure::AllDisks {
            self.disk.before_next_start("/new-disk", move |dir: &Path| {
                Ok(backup::restore(Backup::decode(&file)?, dir, now()).map(drop)?)
            });
        } else {
            self.disk.before_next_start("/data", move |dir: &Path| {
                Ok(Survivor::open(dir)?.recover(now()).map(drop)?)
            });
        }
        self.sim.bounce(REBUILT);
        self.wait_until("all agents have listed their tasks", |cluster| {
            let state = cluster.oracle.state();
            state.epoch > lost_epoch && state.is_braked_after_restore() && state.agents_not_reported() == 0
        })?;
        self.check_differences(failure)?;
        let restarted = [REBUILT, "agent1", "agent2", "agent3"][self.rng.random_range(0..4)];
        self.restart(restarted)?;
        self.advance(5_000)?;

        self.frozen = None;
        // `/db` has been upgraded since the backup.
        self.request("POST", "/v1/brake/release?accept=olderVersion".to_owned(), None)?;
        self.settle()?;
        // Agents list their volumes to each new leader.
        self.restart(REBUILT)?;
        self.advance(5_000)?;
        self.settle()
    }

    fn change_apps(&mut self) -> Result<(), String> {
        self.put(&definition("/upgraded", 1, 2))?;
        self.put(&definition("/created", 0, 1))?;
        self.put(&database("/created-db", 0))?;
        for app in ["/deleted", "/deleted-db"] {
            self.request("DELETE", format!("/v2/apps{app}"), None)?;
        }
        // Each upgrade is another attempt of the same instance.
        for number in 1..=self.rng.random_range(1..=2) {
            self.put(&database("/db", number))?;
            self.settle()?;
        }
        Ok(())
    }

    fn check_differences(&self, failure: Failure) -> Result<(), String> {
        let changes = self.oracle.state().changes_after_release();
        let found: Vec<_> = changes.iter().map(|(app, it)| (app.as_str(), it.stops, it.starts)).collect();
        let expected = match failure {
            Failure::CurrentSurvivor | Failure::Cut => Vec::new(),
            Failure::AllDisks | Failure::StaleSurvivor => vec![
                ("/created", 1, 0),
                ("/created-db", 1, 0),
                ("/db", 1, 1),
                ("/deleted", 0, 1),
                ("/deleted-db", 0, 1),
                ("/upgraded", 2, 2),
            ],
        };
        if found == expected {
            Ok(())
        } else {
            Err(format!("the differences are {found:?}, not {expected:?}"))
        }
    }

    fn restart(&mut self, host: &str) -> Result<(), String> {
        self.oracle.note(&format!("restart {host}"));
        self.sim.crash(host);
        self.advance_up_to(1_000)?;
        self.sim.bounce(host);
        Ok(())
    }

    fn put(&mut self, app: &Value) -> Result<(), String> {
        self.request("PUT", format!("/v2/apps{}", app["id"].as_str().expect("an id")), Some(app.clone()))
    }

    fn request(&mut self, method: &'static str, path: String, body: Option<Value>) -> Result<(), String> {
        let what = format!("{method} {path} succeeds");
        self.requests.send(Request { method, path, body }).map_err(|_| "the client has ended")?;
        self.wait_until(&what, |cluster| cluster.responses.try_recv().is_ok())
    }

    /// Waits until the hosts run what the state says, and then for routes and replication.
    fn settle(&mut self) -> Result<(), String> {
        self.wait_until("the desired state is reached", |cluster| {
            let running = cluster.running().into_iter().flat_map(|(tasks, _)| tasks).collect();
            desired_tasks(&cluster.oracle.state()) == Some(running)
        })?;
        self.advance(1_000)
    }

    fn wait_until(&mut self, what: &str, is_done: impl Fn(&mut Self) -> bool) -> Result<(), String> {
        for _ in 0..WAIT_MAX / CHECK_EVERY {
            self.advance(CHECK_EVERY)?;
            if is_done(self) {
                self.oracle.note(what);
                return Ok(());
            }
        }
        Err(format!("waited {WAIT_MAX} ms until {what}; running: {:?}", self.running()))
    }

    fn advance_up_to(&mut self, steps_max: Step) -> Result<(), String> {
        let steps = self.rng.random_range(1..steps_max);
        self.advance(steps)
    }

    fn advance(&mut self, steps: Step) -> Result<(), String> {
        for step in 0..steps {
            self.sim.step().map_err(|error| error.to_string())?;
            self.oracle.set_time(self.sim.elapsed());
            if step % CHECK_EVERY == 0 {
                self.check()?;
            }
        }
        Ok(())
    }

    fn running(&self) -> Running {
        let of_machine = |machine: &Arc<Machine>| {
            let tasks = machine.tasks.running().into_iter().map(|launch| launch.task);
            (tasks.collect(), machine.proxy.tasks().into_iter().collect())
        };
        self.machines.iter().map(of_machine).collect()
    }

    fn check(&mut self) -> Result<(), String> {
        simulation::check_running(self.oracle, &self.machines);
        self.machines.iter().for_each(|machine| machine.check_accepted_leader(self.oracle));
        let machines = self.machines.iter().enumerate();
        let volumes: BTreeSet<(usize, InstanceId)> = machines
            .flat_map(|(n, machine)| machine.tasks.volumes().into_iter().map(move |id| (n, id)))
            .collect();
        if let Some((n, volume)) = self.volumes.difference(&volumes).next() {
            return Err(format!("volume {volume} on {} was deleted before its time", self.agents[*n]));
        }
        self.volumes = volumes;
        for ((tasks, routes), now) in self.frozen.iter().flatten().zip(self.running()) {
            if *tasks != now.0 {
                return Err(format!("tasks changed from {tasks:?} to {:?}", now.0));
            }
            if now.1.is_empty() || (self.keeps_routes && *routes != now.1) {
                return Err(format!("routes changed from {routes:?} to {:?}", now.1));
            }
        }
        self.oracle.failure().map_or(Ok(()), Err)
    }
}

/// The tasks of the state; `None` unless each app has its instances, all are ready, and nothing else runs.
fn desired_tasks(state: &ClusterState) -> Option<BTreeSet<TaskId>> {
    let desired: u32 =
        state.apps.iter().filter_map(|(app, _)| Some(state.current(app)?.spec.instances)).sum();
    let live = state.instances.values().filter(|row| row.is_live());
    let tasks: BTreeSet<TaskId> = live
        .map(|row| Some(row.task.as_ref().filter(|_| row.is_ready())?.id.clone()))
        .collect::<Option<_>>()?;
    let is_idle = state.deployments.is_empty() && state.brake().is_none();
    (is_idle && u32::try_from(tasks.len()) == Ok(desired)).then_some(tasks)
}

async fn send_requests(
    masters: Vec<String>,
    mut requests: mpsc::UnboundedReceiver<Request>,
    answered: mpsc::UnboundedSender<()>,
) -> turmoil::Result {
    let mut number = 0;
    while let Some(Request { method, path, body }) = requests.recv().await {
        number += 1;
        let key = format!("request-{number}");
        ask_until(&masters, method, &path, Some(&key), body.as_ref(), |response| response.status < 300).await;
        answered.send(())?;
    }
    Ok(())
}
