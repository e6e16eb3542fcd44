//! Clients that wait for a change of a key, and reads of a key from a master's own copy.
//!
//! `cargo bench --bench keys -- --watchers 10000 --changes 20 --seconds 10`. So many watchers need a hard limit of 50,000
//! open files (`ulimit -Hn`).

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

use std::process::Command;
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use platformd::env::open_files;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use cluster::{Cluster, cpu_us, http_request, memory_kib, wait_until};

const KEY: &str = "/v1/kv/bench";

/// Connections that read at the same time.
const READERS: usize = 64;

/// Time for all watchers to send their next request.
const PAUSE: Duration = Duration::from_millis(500);

/// Times at which watchers got the latest value.
static ARRIVALS: Mutex<Vec<Instant>> = Mutex::new(Vec::new());

static READS: AtomicUsize = AtomicUsize::new(0);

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

/// Reads until the runtime ends.
async fn read(address: String) {
    let (mut client, request) = (Client::connect(&address).await, request(""));
    loop {
        client.get(&request).await;
        READS.fetch_add(1, Ordering::Relaxed);
    }
}

fn runtime() -> tokio::runtime::Runtime {
    tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().expect("a runtime")
}

fn put(address: &str, value: usize) {
    let response = http_request(address, "PUT", KEY, &(value % 10).to_string()).expect("a response");
    assert_eq!((response.status, response.body.as_str()), (200, "true"));
}

fn measure_watchers(address: &str, pid: u32, watchers: usize, changes: usize) {
    let before = memory_kib(pid, "VmRSS");
    let runtime = runtime();
    (0..watchers).for_each(|_| drop(runtime.spawn(watch(address.to_owned()))));
    let wait = |what: &str| {
        wait_until(what, Duration::from_secs(120), || ARRIVALS.lock().expect("no panic").len() == watchers);
        std::thread::sleep(PAUSE);
        std::mem::take(&mut *ARRIVALS.lock().expect("no panic"))
    };
    wait("all clients wait for a change");
    let each = (memory_kib(pid, "VmRSS") - before) / watchers as f64;
    println!("{watchers} clients wait for a key: {each:.1} KiB of memory each");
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

fn measure_reads(address: &str, pid: u32, time: Duration) {
    let (cpu, started_at) = (cpu_us(pid), Instant::now());
    let url = format!("http://{address}{KEY}?raw&stale");
    let seconds = format!("{}s", time.as_secs());
    let wrk = Command::new("wrk").args(["-t1", &format!("-c{READERS}"), "-d", &seconds, &url]).output();
    let (client, rate) = match wrk {
        Ok(output) => {
            let text = String::from_utf8_lossy(&output.stdout).into_owned();
            let rate = text.split("Requests/sec:").nth(1).and_then(|rest| rest.split_whitespace().next());
            assert!(!text.contains("Non-2xx"), "{text}");
            ("wrk", rate.and_then(|rate| rate.parse().ok()).expect("a rate"))
        }
        Err(_) => {
            let runtime = runtime();
            (0..READERS).for_each(|_| drop(runtime.spawn(read(address.to_owned()))));
            std::thread::sleep(time);
            let reads = READS.load(Ordering::Relaxed);
            runtime.shutdown_background();
            ("own client", reads as f64 / started_at.elapsed().as_secs_f64())
        }
    };
    let load = (cpu_us(pid) - cpu) / 1e4 / started_at.elapsed().as_secs_f64();
    println!("stale reads of a key ({client}): {rate:.0} per second with {load:.0}% CPU of the master");
}

fn main() {
    let arguments: Vec<String> = std::env::args().collect();
    let count = |flag: &str, default: usize| {
        let at = arguments.iter().position(|argument| argument == flag);
        at.and_then(|at| arguments.get(at + 1)?.parse().ok()).unwrap_or(default)
    };
    open_files::raise_limit();
    let watchers = count("--watchers", 10_000);
    let watchers_max = open_files::client_connections_max() * 5 / 8;
    assert!(watchers <= watchers_max, "`ulimit -Hn` allows only --watchers {watchers_max}");
    let dir = std::env::temp_dir().join(format!("platformd-keys-{}", std::process::id()));
    std::fs::create_dir_all(&dir).expect("a temporary directory");
    let cluster = Cluster::start(&dir, 1);
    wait_until("a leader is elected", Duration::from_secs(30), || cluster.leader().is_some());
    let (address, pid) = (&cluster.http[0], cluster.masters[0].0.id());
    put(address, 0);
    measure_reads(address, pid, Duration::from_secs(count("--seconds", 10) as u64));
    measure_watchers(address, pid, watchers, count("--changes", 20));
    drop(cluster);
    let _ = std::fs::remove_dir_all(dir);
}
