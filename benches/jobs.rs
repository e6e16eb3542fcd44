//! Many jobs that are due at the same time, and runs that start and end one after another.
//!
//! `cargo bench --bench jobs -- --jobs 10000 --agents 500 --seconds 20`

#![allow(
    clippy::disallowed_methods,
    clippy::expect_used,
    clippy::indexing_slicing,
    clippy::cast_precision_loss,
    reason = "a benchmark may end at once"
)]

#[path = "fleet/cluster.rs"]
#[allow(dead_code, reason = "shared with other benchmarks")]
mod cluster;
#[path = "api/load.rs"]
mod load;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use platformd::env::open_files;
use platformd::testkit::simulated_agents::{SimulatedAgents, SimulatedAgentsSettings};
use serde_json::{Value, json};
use tokio::runtime::Runtime;

use cluster::{Cluster, http_request, wait_until};
use load::{Load, Request};

const CLIENTS: usize = 64;

/// Time for creating the jobs before they are due, at least.
const LEAD_SECONDS: u64 = 60;

/// Jobs whose runs start and end one after another.
const RUN_ONCE_JOBS: usize = 100;

struct Setup {
    dir: PathBuf,
    cluster: Cluster,
    agents: SimulatedAgents,
    /// Runs the agents.
    _runtime: Runtime,
    leader: String,
}

impl Setup {
    fn start(name: &str, agents: usize, ends_tasks: bool) -> Self {
        let dir = std::env::temp_dir().join(format!("platformd-jobs-{name}-{}", std::process::id()));
        std::fs::create_dir_all(&dir).expect("a temporary directory");
        let cluster = Cluster::start(&dir, 3);
        wait_until("a leader is elected", Duration::from_secs(30), || cluster.leader().is_some());
        let leader = cluster.http[cluster.leader().expect("a leader")].clone();
        let mut settings = SimulatedAgentsSettings::new(cluster.cluster.clone(), agents, 16.0, 65_536.0);
        settings.ends_tasks = ends_tasks;
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build();
        let runtime = runtime.expect("a runtime");
        let simulated_agents = runtime.block_on(async { SimulatedAgents::start(settings) });
        wait_until("all agents are registered", Duration::from_secs(120), || {
            simulated_agents.stats().registered == agents as u64
        });
        Self { dir, cluster, agents: simulated_agents, _runtime: runtime, leader }
    }

    fn create_jobs(&self, count: usize, schedule: Option<Value>) {
        let create = move |number: usize| {
            let run = json!({"cmd": "true", "cpus": 0.01, "mem": 32, "disk": 0});
            let job = json!({"id": format!("j{number}"), "run": run, "schedules": schedule.iter().collect::<Vec<_>>()});
            Request { method: "POST", path: "/v1/jobs".to_owned(), body: job.to_string() }
        };
        let load = Load { clients: CLIENTS, duration: Duration::from_secs(600), requests: count };
        let created = load.run(&self.leader, create);
        println!("  create jobs: {created}");
        assert_eq!(created.latencies.len(), count, "all jobs are created");
    }

    fn remove(self) {
        let dir: &Path = &self.dir;
        drop(self.cluster);
        let _ = std::fs::remove_dir_all(dir);
    }
}

fn unix_time() -> Duration {
    SystemTime::now().duration_since(UNIX_EPOCH).expect("a time after 1970")
}

fn start_at_once(jobs: usize, agents: usize) {
    println!("{jobs} jobs due at the same time, {agents} agents");
    let setup = Setup::start("due", agents, false);
    let minute = (unix_time().as_secs() + LEAD_SECONDS) / 60 + 1;
    let (due, cron) =
        (Duration::from_secs(minute * 60), format!("{} {} * * *", minute % 60, minute / 60 % 24));
    setup.create_jobs(jobs, Some(json!({"id": "once", "cron": cron, "timezone": "UTC"})));
    let left = due.checked_sub(unix_time()).expect("time left until the jobs are due; create fewer");
    std::thread::sleep(left);
    let started_at = Instant::now();
    let (stop, address) = (Arc::new(AtomicBool::new(false)), setup.leader.clone());
    let stopped = Arc::clone(&stop);
    let probe = std::thread::spawn(move || {
        let mut latencies = Vec::new();
        let request = |number: usize| match number % 4 {
            0 => {
                let app = json!({"cmd": format!("sleep {number}"), "instances": 0});
                let path = "/v2/apps/small?force=true".to_owned();
                Request { method: "PUT", path, body: app.to_string() }
            }
            1 => Request { method: "GET", path: "/v2/apps".to_owned(), body: String::new() },
            _ => Request { method: "GET", path: format!("/v1/jobs/j{number}/runs"), body: String::new() },
        };
        while !stopped.load(Ordering::Relaxed) {
            let load = Load { clients: 4, duration: Duration::from_millis(200), requests: jobs };
            latencies.extend(load.run(&address, request).latencies);
        }
        latencies
    });
    wait_until("all runs have started", Duration::from_secs(600), || {
        setup.agents.stats().confirmed >= jobs as u64
    });
    let took = started_at.elapsed();
    stop.store(true, Ordering::Relaxed);
    let mut latencies = probe.join().expect("the probe");
    latencies.sort_by(f64::total_cmp);
    let at = |percent: usize| latencies[(latencies.len() - 1) * percent / 100];
    println!(
        "  all started after {took:.2?}; {} API requests meanwhile: p50 {:.1} ms, p99 {:.1} ms (goal 500 ms)",
        latencies.len(),
        at(50),
        at(99)
    );
    assert_eq!(setup.agents.stats().launched, jobs as u64, "one task for each job");
    setup.remove();
}

/// Successful runs of all jobs.
fn succeeded(address: &str) -> u64 {
    let response = http_request(address, "GET", "/v1/jobs?embed=historySummary", "").expect("a response");
    let jobs = response.json();
    let counts =
        jobs.as_array().into_iter().flatten().map(|job| job["historySummary"]["successCount"].as_u64());
    counts.flatten().sum()
}

fn start_and_end(duration: Duration, agents: usize) {
    println!("runs that end at once, {agents} agents");
    let setup = Setup::start("once", agents, true);
    setup.create_jobs(RUN_ONCE_JOBS, None);
    let started_at = Instant::now();
    let start = |number: usize| {
        let path = format!("/v1/jobs/j{}/runs", number % RUN_ONCE_JOBS);
        Request { method: "POST", path, body: String::new() }
    };
    let started = Load { clients: CLIENTS, duration, requests: usize::MAX }.run(&setup.leader, start);
    println!("  start runs: {started}");
    let count = started.latencies.len() as u64;
    wait_until("all runs have ended", Duration::from_secs(600), || succeeded(&setup.leader) >= count);
    let rate = count as f64 / started_at.elapsed().as_secs_f64();
    println!("  {count} runs started and ended: {rate:.0} per second (goal 1,000)");
    setup.remove();
}

fn main() {
    let arguments: Vec<String> = std::env::args().collect();
    let count = |flag: &str, default: usize| {
        let at = arguments.iter().position(|argument| argument == flag);
        at.and_then(|at| arguments.get(at + 1)?.parse().ok()).unwrap_or(default)
    };
    let (jobs, agents) = (count("--jobs", 10_000), count("--agents", 500));
    open_files::raise_limit();
    start_at_once(jobs, agents);
    start_and_end(Duration::from_secs(count("--seconds", 20) as u64), agents);
}
