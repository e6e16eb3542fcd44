//! Clients that wait for a change of a key, and reads of a key from a master's own copy.
//!
//! `cargo bench --bench keys -- --watchers 10000 --changes 20 --seconds 3 --rounds 5`. Needs `wrk`. If `consul` is installed,
//! a single server of it is measured in the same way.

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

use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::Mutex;
use std::time::{Duration, Instant};

use platformd::env::open_files;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use cluster::{Cluster, Process, cpu_us, free_addresses, http_request, memory_kib, wait_until};

const KEY: &str = "/v1/kv/bench";

/// Connections that read at the same time.
const READERS: usize = 64;

/// Time for all watchers to send their next request.
const PAUSE: Duration = Duration::from_millis(500);

/// Times at which watchers got the latest value.
static ARRIVALS: Mutex<Vec<Instant>> = Mutex::new(Vec::new());

struct Server {
    name: &'static str,
    address: String,
    pid: u32,
}

struct Client {
    stream: TcpStream,
    buffer: Vec<u8>,
}

impl Client {
    async fn connect(address: &str) -> Self {
        let stream = TcpStream::connect(address).await.expect("a connection");
        stream.set_nodelay(true).expect("an option");
        Self { stream, buffer: vec![0; 1024] }
    }

    /// Sends a request for the key. Returns the size of the response.
    async fn get(&mut self, request: &str) -> usize {
        self.stream.write_all(request.as_bytes()).await.expect("a request");
        let mut size = 0;
        loop {
            let read = self.stream.read(&mut self.buffer[size..]).await.expect("a response");
            assert!(read > 0, "the master closed the connection");
            size += read;
            // All values have one byte.
            if self.buffer[..size - 1].ends_with(b"\r\n\r\n") {
                let is_success = self.buffer.starts_with(b"HTTP/1.1 200");
                assert!(is_success, "{}", String::from_utf8_lossy(&self.buffer[..size]));
                return size;
            }
        }
    }

    fn index(&self, size: usize) -> u64 {
        let head = String::from_utf8_lossy(&self.buffer[..size]).to_lowercase();
        let value = head.split("x-consul-index: ").nth(1).and_then(|rest| rest.lines().next());
        value.and_then(|value| value.parse().ok()).expect("an index")
    }
}

fn request(query: &str) -> String {
    format!("GET {KEY}?raw&stale{query} HTTP/1.1\r\nHost: x\r\n\r\n")
}

/// Waits for changes, and notes when they arrive.
async fn watch(address: String) {
    let mut client = Client::connect(&address).await;
    let mut size = client.get(&request("")).await;
    loop {
        ARRIVALS.lock().expect("no panic").push(Instant::now());
        let next = request(&format!("&wait=10m&index={}", client.index(size)));
        size = client.get(&next).await;
    }
}

fn put(address: &str, value: usize) {
    let response = http_request(address, "PUT", KEY, &(value % 10).to_string()).expect("a response");
    assert_eq!((response.status, response.body.as_str()), (200, "true"));
}

fn measure_watchers(server: &Server, watchers: usize, changes: usize) {
    let (name, address, pid) = (server.name, server.address.as_str(), server.pid);
    let before = memory_kib(pid, "VmRSS");
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(1)
        .enable_all()
        .build()
        .expect("a runtime");
    (0..watchers).for_each(|_| drop(runtime.spawn(watch(address.to_owned()))));
    let wait = |what: &str| {
        wait_until(what, Duration::from_secs(120), || ARRIVALS.lock().expect("no panic").len() == watchers);
        std::thread::sleep(PAUSE);
        std::mem::take(&mut *ARRIVALS.lock().expect("no panic"))
    };
    wait("all clients wait for a change");
    let each = (memory_kib(pid, "VmRSS") - before) / watchers as f64;
    println!("{name}: {watchers} clients wait for a key, {each:.1} KiB of memory each");
    let (cpu, mut delays) = (cpu_us(pid), Vec::new());
    for change in 1..=changes {
        let sent_at = Instant::now();
        put(address, change);
        let arrivals = wait("all clients have the new value");
        delays.extend(arrivals.into_iter().map(|at| at.duration_since(sent_at)));
    }
    let cpu = (cpu_us(pid) - cpu) / (changes * watchers) as f64;
    delays.sort_unstable();
    let at = |percent: usize| delays[(delays.len() - 1) * percent / 100];
    println!(
        "  from the request that changes it to the clients: median {:.1?}, p99 {:.1?}, maximum {:.1?}; {cpu:.0} us of CPU \
         time per client",
        at(50),
        at(99),
        at(100)
    );
}

/// Reads per second, and the server's CPU time per read in microseconds.
fn read_with_wrk(server: &Server, query: &str, seconds: usize) -> (f64, f64) {
    let cpu = cpu_us(server.pid);
    let url = format!("http://{}{KEY}?{query}", server.address);
    let wrk =
        Command::new("wrk").args(["-t1", &format!("-c{READERS}"), &format!("-d{seconds}s"), &url]).output();
    let text = String::from_utf8(wrk.expect("wrk is installed").stdout).expect("text");
    assert!(!text.contains("Non-2xx") && !text.contains("Socket errors"), "{text}");
    let rate = text.split("Requests/sec:").nth(1).and_then(|rest| rest.split_whitespace().next());
    let rate: f64 = rate.and_then(|rate| rate.parse().ok()).expect("a rate");
    (rate, (cpu_us(server.pid) - cpu) / rate / seconds as f64)
}

/// Measures the servers in turn, so that a busy machine affects all of them.
fn measure_reads(servers: &[Server], query: &str, seconds: usize, rounds: usize) {
    let mut results = vec![Vec::new(); servers.len()];
    for _ in 0..rounds {
        for (server, results) in servers.iter().zip(&mut results) {
            results.push(read_with_wrk(server, query, seconds));
        }
    }
    println!("reads of a key with ?{query}, median of {rounds} rounds:");
    for (server, mut results) in servers.iter().zip(results) {
        results.sort_by(|one, another| one.0.total_cmp(&another.0));
        let ((rate, cpu), lowest, highest) = (results[rounds / 2], results[0].0, results[rounds - 1].0);
        let name = server.name;
        println!(
            "  {name}: {rate:.0} per second ({lowest:.0} to {highest:.0}), {cpu:.1} us of CPU time each"
        );
    }
}

/// Returns the process and the address of its API, or `None` if Consul is not installed.
fn start_consul(dir: &Path) -> Option<(Process, String)> {
    let addresses = free_addresses(3);
    let port = |n: usize| addresses[n].rsplit(':').next().and_then(|port| port.parse::<u16>().ok());
    let config = serde_json::json!({
        "server": true, "bootstrap": true, "bind_addr": "127.0.0.1", "data_dir": dir.join("consul"),
        "ports": {"http": port(0), "server": port(1), "serf_lan": port(2), "serf_wan": -1, "dns": -1},
        "limits": {"http_max_conns_per_client": 0},
        "disable_update_check": true,
    });
    let file = dir.join("consul.json");
    std::fs::write(&file, config.to_string()).expect("a file");
    let consul =
        Command::new("consul").args(["agent", "-config-file"]).arg(file).stdout(Stdio::null()).spawn();
    let consul = Process(consul.ok()?);
    wait_until("Consul has a leader", Duration::from_secs(60), || {
        http_request(&addresses[0], "PUT", KEY, "0").is_ok_and(|response| response.status == 200)
    });
    Some((consul, addresses[0].clone()))
}

fn main() {
    let arguments: Vec<String> = std::env::args().collect();
    let count = |flag: &str, default: usize| {
        let at = arguments.iter().position(|argument| argument == flag);
        at.and_then(|at| arguments.get(at + 1)?.parse().ok()).unwrap_or(default)
    };
    open_files::raise_limit();
    let watchers = count("--watchers", 10_000);
    // Blocking queries may use five eighths of the connections.
    let connections = (watchers * 8).div_ceil(5).max(open_files::api_connections_default());
    assert!(connections <= open_files::api_connections_max(), "raise `ulimit -Hn`, or use fewer --watchers");
    let dir = std::env::temp_dir().join(format!("platformd-keys-{}", std::process::id()));
    std::fs::create_dir_all(&dir).expect("a temporary directory");
    let cluster = Cluster::start_with_flags(&dir, 1, vec![format!("--max-connections={connections}")]);
    wait_until("a leader is elected", Duration::from_secs(30), || cluster.leader().is_some());
    put(&cluster.http[0], 0);
    let mut servers =
        vec![Server { name: "platformd", address: cluster.http[0].clone(), pid: cluster.masters[0].0.id() }];
    let consul = start_consul(&dir);
    match &consul {
        Some((process, address)) => {
            servers.push(Server { name: "Consul", address: address.clone(), pid: process.0.id() });
        }
        None => println!("NOT RUN: consul is not installed"),
    }
    for query in ["stale", "stale&raw"] {
        measure_reads(&servers, query, count("--seconds", 3), count("--rounds", 5));
    }
    for server in &servers {
        measure_watchers(server, watchers, count("--changes", 20));
    }
    drop((cluster, consul));
    let _ = std::fs::remove_dir_all(dir);
}
