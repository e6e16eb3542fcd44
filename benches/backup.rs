//! Measures `backup save`, `verify` and `restore` of a large cluster, and the latency of the API while backups are saved.
//!
//! `cargo bench --bench backup -- --instances 100000 --agents 1000 --saves 20`. Three real masters and simulated agents.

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

use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use platformd::env::open_files;
use platformd::testkit::simulated_agents::{SimulatedAgents, SimulatedAgentsSettings};
use serde_json::json;

use cluster::{Cluster, Process, http_request, wait_until};

const INSTANCES_PER_APP: usize = 1_000;
const DEADLINE: Duration = Duration::from_secs(600);

/// Pause between two requests of the client that measures latency.
const PAUSE: Duration = Duration::from_millis(2);

fn platformd(args: &[&str]) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_platformd"));
    command.args(args).env("XDG_CONFIG_HOME", "/dev/null/config").stdout(Stdio::null());
    command
}

fn time(args: &[&str]) -> Duration {
    let started_at = Instant::now();
    assert!(platformd(args).status().expect("the binary runs").success(), "{args:?} failed");
    started_at.elapsed()
}

fn describe(mut times: Vec<Duration>) -> String {
    times.sort_unstable();
    let at = |percent: usize| times[(times.len() * percent / 100).min(times.len() - 1)];
    format!("median {:.1?}, p99 {:.1?}, maximum {:.1?} of {}", at(50), at(99), at(100), times.len())
}

/// Writes and reads a small app in turn while `work` runs. Returns the latencies of these requests.
fn latencies_during(api: &str, work: impl FnOnce() + Send) -> Vec<Duration> {
    let mut times = Vec::new();
    std::thread::scope(|scope| {
        let working = scope.spawn(work);
        while times.is_empty() || !working.is_finished() {
            let app = json!({"cmd": format!("sleep {}", times.len()), "instances": 0}).to_string();
            for (method, path, body) in
                [("PUT", "/v2/apps/small?force=true", app.as_str()), ("GET", "/v2/apps/small", "")]
            {
                let started_at = Instant::now();
                let response = http_request(api, method, path, body).expect("a response");
                assert!(response.status < 300, "{method}: {}", response.body);
                times.push(started_at.elapsed());
                std::thread::sleep(PAUSE);
            }
        }
    });
    times
}

fn main() {
    let arguments: Vec<String> = std::env::args().collect();
    let count = |flag: &str, default: usize| {
        let at = arguments.iter().position(|argument| argument == flag);
        at.map_or(default, |at| {
            arguments.get(at + 1).and_then(|it| it.parse().ok()).expect("a number after the flag")
        })
    };
    let instances = count("--instances", 10_000);
    let (agents, saves) = (count("--agents", instances.div_ceil(100)), count("--saves", 20).max(1));
    open_files::raise_limit();
    let dir = tempfile::tempdir().expect("a temporary directory");
    let mut cluster = Cluster::start(dir.path(), 3);
    wait_until("a leader is elected", DEADLINE, || cluster.leader().is_some());
    let api = cluster.http[cluster.leader().expect("a leader")].clone();
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(1)
        .enable_all()
        .build()
        .expect("a runtime");
    let settings = SimulatedAgentsSettings::new(cluster.cluster.clone(), agents, 64.0, 1_000_000.0);
    let simulated = runtime.block_on(async { SimulatedAgents::start(settings) });
    wait_until("every agent registers", DEADLINE, || simulated.stats().registered == agents as u64);
    for first in (0..instances).step_by(INSTANCES_PER_APP) {
        let app = json!({"id": format!("/app-{first}"), "cmd": "sleep 1000000", "cpus": 0.01, "mem": 1,
            "instances": (instances - first).min(INSTANCES_PER_APP), "portDefinitions": []});
        // The number of running deployments is limited.
        wait_until("the app is accepted", DEADLINE, || {
            http_request(&api, "POST", "/v2/apps", &app.to_string())
                .is_ok_and(|response| response.status == 201)
        });
    }
    wait_until("everything runs", DEADLINE, || {
        simulated.stats().confirmed >= instances as u64
            && http_request(&api, "GET", "/v2/deployments", "").is_ok_and(|it| it.json() == json!([]))
    });
    println!("3 masters, {agents} agents, {instances} instances");

    let [file, restored] =
        ["cluster.backup", "restored"].map(|name| dir.path().join(name).to_string_lossy().into_owned());
    println!(
        "API without a save:  {}",
        describe(latencies_during(&api, || std::thread::sleep(Duration::from_secs(2))))
    );
    let mut times = Vec::new();
    let latencies = latencies_during(&api, || {
        times.extend((0..saves).map(|_| time(&["backup", "save", &file, "--url", &api])));
    });
    println!("API during saves:    {}", describe(latencies));
    println!("backup save:         {}", describe(times));
    println!("size:                {:.1} MB", std::fs::metadata(&file).expect("a backup").len() as f64 / 1e6);
    cluster.masters.clear();
    println!("backup verify:       {:.1?}", time(&["backup", "verify", &file]));
    println!("backup restore:      {:.1?}", time(&["backup", "restore", &file, "--data-dir", &restored]));
    println!(
        "recover:             {:.1?}",
        time(&["recover", "--yes", "--data-dir", &cluster.data_dir(0).to_string_lossy()])
    );

    let (api, started_at) = (&cluster.http[0], Instant::now());
    let mut master =
        platformd(&["master", "--data-dir", &restored, "--http", api, "--cluster", &cluster.cluster[0]]);
    let _master = Process(master.stderr(Stdio::null()).spawn().expect("a master"));
    wait_until("the restored master has all instances", DEADLINE, || {
        http_request(api, "GET", "/v1/status", "")
            .is_ok_and(|it| it.json()["instances"]["desired"] == instances)
    });
    println!("start after restore: {:.1?}", started_at.elapsed());
}
