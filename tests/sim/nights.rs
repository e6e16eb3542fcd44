//! N11: a nightly job around a change of daylight saving time. Each night, the clocks jump to shortly before the scheduled
//! time, the leader fails within half a second of it, and the clocks are set back so that the time passes again.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use platformd::domain::{TaskId, Timestamp};
use platformd::env::{Clock, SystemClock};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde_json::{Value, json};
use tokio::sync::watch;

use crate::client::ask_until;
use crate::delays::Delays;
use crate::faults::Step;
use crate::oracle::Oracle;
use crate::simulation::{self, Machine, SeededRng};

/// Times at which 02:30 passes in Vienna, and whether the job is due then.
type Nights = [(&'static str, bool); 3];
/// On 29 March, 02:30 does not exist.
const SPRING: Nights = [
    ("2026-03-28T01:30:00.000Z", true),
    ("2026-03-29T01:00:00.000Z", true),
    ("2026-03-30T00:30:00.000Z", true),
];
/// On 25 October, 02:30 occurs twice.
const AUTUMN: Nights = [
    ("2026-10-25T00:30:00.000Z", true),
    ("2026-10-25T01:30:00.000Z", false),
    ("2026-10-26T01:30:00.000Z", true),
];

/// Largest error of a host's clock.
const SKEW_MILLIS: i64 = 300;
/// Longest wait for the cluster or for a run. Far below the job's starting deadline.
const WAIT_MAX: Step = 30_000;

/// The wall clock of one host.
#[derive(Default)]
struct HostClock {
    offset_millis: AtomicI64,
}

impl Clock for HostClock {
    fn now_millis(&self) -> i64 {
        SystemClock.now_millis() + self.offset_millis.load(Ordering::Relaxed)
    }
}

struct Cluster<'a> {
    sim: turmoil::Sim<'static>,
    oracle: &'a Oracle,
    rng: StdRng,
    masters: Vec<String>,
    clocks: Vec<Arc<HostClock>>,
    machine: Arc<Machine>,
    /// All tasks that have run on the machine.
    tasks: BTreeSet<TaskId>,
    /// The job's history as the API last returned it; `None` until the job exists.
    runs: watch::Receiver<Option<Vec<Value>>>,
}

/// Returns the first violation.
pub fn run(seed: u64, oracle: &Oracle) -> Result<(), String> {
    let nights = if seed.is_multiple_of(2) { SPRING } else { AUTUMN };
    let mut cluster = Cluster::new(seed, oracle);
    cluster.set_clocks_before(nights[0].0, 3_600_000);
    cluster.wait_for_successes(0)?;
    let mut expected = Vec::new();
    for (time, is_due) in nights {
        cluster.pass_twice_with_fault(time)?;
        expected.extend(is_due.then_some(time));
        let found = cluster.wait_for_successes(expected.len())?;
        let outcome = format!("nightly ran for {found:?}, with {} tasks", cluster.tasks.len());
        oracle.note(&outcome);
        if found != expected || cluster.tasks.len() != expected.len() {
            return Err(format!("{outcome}; expected {expected:?}"));
        }
    }
    Ok(())
}

impl<'a> Cluster<'a> {
    fn new(seed: u64, oracle: &'a Oracle) -> Self {
        let mut sim = simulation::build(seed);
        let masters = simulation::names("master", 3);
        let mut clocks = Vec::new();
        let mut new_clock = || {
            let clock = Arc::new(HostClock::default());
            clocks.push(Arc::clone(&clock));
            clock
        };
        for (n, name) in masters.iter().enumerate() {
            simulation::add_master(&mut sim, seed, n, name, &masters, oracle, new_clock());
        }
        let machine = Machine::new("agent");
        simulation::add_agent(&mut sim, seed, 0, &machine, &masters, new_clock());
        Delays::of(seed).apply(&sim, &masters, &["agent".to_owned()]);
        let (sender, runs) = watch::channel(None);
        sim.client("client", SeededRng::scope(seed, create_and_watch_job(masters.clone(), sender)));
        let rng = StdRng::seed_from_u64(seed);
        Self { sim, oracle, rng, masters, clocks, machine, tasks: BTreeSet::new(), runs }
    }

    fn pass_twice_with_fault(&mut self, time: &str) -> Result<(), String> {
        self.set_clocks_before(time, 1_000);
        let delay = self.rng.random_range(500..1_500);
        self.advance(delay)?;
        let leader = self.oracle.leader().ok_or("no leader")?.host;
        let others: Vec<String> = self.masters.iter().filter(|other| **other != leader).cloned().collect();
        if self.rng.random_bool(0.5) {
            self.oracle.note(&format!("crash leader {leader}"));
            self.sim.crash(leader.as_str());
            self.advance(1_500)?;
            self.sim.bounce(leader.as_str());
        } else {
            self.oracle.note(&format!("partition leader {leader}"));
            others.iter().for_each(|other| self.sim.partition(leader.as_str(), other.as_str()));
            self.advance(1_500)?;
            others.iter().for_each(|other| self.sim.repair(leader.as_str(), other.as_str()));
        }
        self.set_clocks_before(time, 500);
        self.advance(3_000)
    }

    fn set_clocks_before(&mut self, time: &str, millis: i64) {
        let target = Timestamp::parse(time).expect("a time").as_millis() - millis;
        self.oracle.note(&format!("clocks set to {}", Timestamp::from_millis(target)));
        // Outside of a host, the system clock shows the start of the simulation.
        let now = SystemClock.now_millis() + i64::try_from(self.sim.elapsed().as_millis()).expect("fits");
        for clock in &self.clocks {
            let skew = self.rng.random_range(-SKEW_MILLIS..SKEW_MILLIS);
            clock.offset_millis.store(target - now + skew, Ordering::Relaxed);
        }
    }

    /// Returns the scheduled times of all runs, also of those that have not succeeded.
    fn wait_for_successes(&mut self, count: usize) -> Result<Vec<String>, String> {
        for _ in 0..WAIT_MAX {
            if let Some(runs) = &*self.runs.borrow()
                && runs.iter().filter(|run| run["exitCode"] == 0).count() >= count
            {
                let time = |run: &Value| run["scheduledFor"].as_str().unwrap_or_default().to_owned();
                let mut times: Vec<String> = runs.iter().map(time).collect();
                times.sort();
                return Ok(times);
            }
            self.advance(1)?;
        }
        Err(format!("nightly has fewer than {count} successful runs: {:?}", *self.runs.borrow()))
    }

    fn advance(&mut self, steps: Step) -> Result<(), String> {
        for _ in 0..steps {
            self.sim.step().map_err(|error| error.to_string())?;
            self.oracle.set_time(self.sim.elapsed());
            self.tasks.extend(self.machine.tasks.running().into_iter().map(|launch| launch.task));
        }
        self.oracle.failure().map_or(Ok(()), Err)
    }
}

async fn create_and_watch_job(
    masters: Vec<String>,
    runs: watch::Sender<Option<Vec<Value>>>,
) -> turmoil::Result {
    let job = json!({
        "id": "nightly", "run": {"cmd": "sleep 1; exit 0", "cpus": 0.1, "mem": 32, "disk": 0},
        "schedules": [{"id": "s", "cron": "30 2 * * *", "timezone": "Europe/Vienna"}],
    });
    ask_until(&masters, "POST", "/v1/jobs", None, Some(&job), |a| matches!(a.status, 201 | 409)).await;
    loop {
        // A change of the state makes the leader look at its clock. An idle one may need a minute to notice a jump.
        let now = json!(SystemClock.now_millis());
        ask_until(&masters, "PUT", "/v1/kv/time", None, Some(&now), |a| a.status == 200).await;
        let answer =
            ask_until(&masters, "GET", "/v1/jobs/nightly/history", None, None, |a| a.status == 200).await;
        runs.send_replace(answer.body["runs"].as_array().cloned());
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
}
