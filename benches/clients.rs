//! Latency of one client, and memory of the leader, while thousands of other clients make no progress.
//!
//! `cargo bench --bench clients -- --idle 10000 --half-sent 1000 --slow-readers 1000`

#![allow(
    clippy::disallowed_methods,
    clippy::expect_used,
    clippy::indexing_slicing,
    reason = "a benchmark may end at once"
)]

#[path = "fleet/cluster.rs"]
#[allow(dead_code, reason = "shared with other benchmarks")]
mod cluster;

use std::time::{Duration, Instant};

use platformd::env::open_files;
use platformd::testkit::slow_clients::{SlowClientCounts, SlowClients};
use serde_json::json;

use cluster::{Cluster, http_request, memory_kib, wait_until};

const APPS: usize = 1_000;
const REQUESTS: usize = 2_000;

fn main() {
    let arguments: Vec<String> = std::env::args().collect();
    let count = |flag: &str, default: usize| {
        let at = arguments.iter().position(|argument| argument == flag);
        at.and_then(|at| arguments.get(at + 1)?.parse().ok()).unwrap_or(default)
    };
    let counts = SlowClientCounts {
        idle: count("--idle", 1_000),
        half_sent: count("--half-sent", 100),
        slow_readers: count("--slow-readers", 100),
    };
    open_files::raise_limit();
    let dir = std::env::temp_dir().join(format!("platformd-clients-{}", std::process::id()));
    std::fs::create_dir_all(&dir).expect("a temporary directory");
    let cluster = Cluster::start(&dir, 3);
    wait_until("a leader is elected", Duration::from_secs(30), || cluster.leader().is_some());
    let leader = cluster.leader().expect("a leader");
    let standby = (leader + 1) % 3;
    let apps: Vec<_> =
        (0..APPS).map(|n| json!({"id": format!("/a{n}"), "cmd": "sleep 1000", "instances": 0})).collect();
    let created = http_request(&cluster.http[leader], "PUT", "/v2/apps", &json!(apps).to_string());
    assert_eq!(created.expect("a response").status, 200);

    let report = |what: &str| {
        for (role, master) in [("leader", leader), ("standby", standby)] {
            let (median, slowest) = latencies(&cluster.http[master]);
            let memory = memory_kib(cluster.masters[master].0.id(), "VmHWM") / 1024.0;
            println!(
                "{what}, {role}: median {median:.2?}, 99th percentile {slowest:.2?}, at most {memory:.0} MiB"
            );
        }
    };
    report("no other clients");
    let slow = SlowClients::connect(&cluster.http[leader], counts).expect("connections");
    report(&format!("{counts:?}"));
    drop(slow);
    drop(cluster);
    let _ = std::fs::remove_dir_all(dir);
}

/// Median and 99th percentile of requests on new connections, every tenth of which is a write.
fn latencies(address: &str) -> (Duration, Duration) {
    let request = |n: usize| {
        let started_at = Instant::now();
        let (method, body) =
            if n.is_multiple_of(10) { ("PUT", "{\"cmd\":\"sleep 1000\"}") } else { ("GET", "") };
        let response = http_request(address, method, "/v2/apps/a1?force=true", body).expect("a response");
        assert_eq!(response.status, 200, "{}", response.body);
        started_at.elapsed()
    };
    let mut latencies: Vec<Duration> = (0..REQUESTS).map(request).collect();
    latencies.sort_unstable();
    (latencies[REQUESTS / 2], latencies[REQUESTS * 99 / 100])
}
