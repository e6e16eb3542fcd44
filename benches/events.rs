//! Delay of events for many readers, some of which do not read, and memory of the master that serves them.
//!
//! `cargo bench --bench events -- --readers 1000 --stalled 10 --changes 500`

#![allow(
    clippy::disallowed_methods,
    clippy::expect_used,
    clippy::indexing_slicing,
    reason = "a benchmark may end at once"
)]

#[path = "fleet/cluster.rs"]
#[allow(dead_code, reason = "shared with other benchmarks")]
mod cluster;

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use platformd::env::open_files;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpSocket, TcpStream};

use cluster::{Cluster, cpu_us, http_request, memory_kib, wait_until};

/// Pause between changes.
const INTERVAL: Duration = Duration::from_millis(20);

/// Arrival times of the events of each change, by its number.
static ARRIVALS: Mutex<BTreeMap<usize, Vec<Instant>>> = Mutex::new(BTreeMap::new());

static CONNECTED: AtomicUsize = AtomicUsize::new(0);

/// Receive buffer of stalled readers, so that the master soon cannot send them more.
const STALLED_BUFFER_BYTES: u32 = 4_096;

async fn connect(address: &str, is_stalled: bool) -> TcpStream {
    let socket = TcpSocket::new_v4().expect("a socket");
    if is_stalled {
        socket.set_recv_buffer_size(STALLED_BUFFER_BYTES).expect("a buffer");
    }
    let mut stream = socket.connect(address.parse().expect("an address")).await.expect("a connection");
    let request = "GET /v1/events?kind=change HTTP/1.1\r\nHost: x\r\nAccept: text/event-stream\r\n\r\n";
    stream.write_all(request.as_bytes()).await.expect("a request");
    let mut head = [0; 1024];
    let size = stream.read(&mut head).await.expect("a response");
    assert!(head[..size].starts_with(b"HTTP/1.1 200"), "{}", String::from_utf8_lossy(&head[..size]));
    CONNECTED.fetch_add(1, Ordering::SeqCst);
    stream
}

/// Notes when the events of changes arrive. Each change creates an app `/n<number>/x`.
async fn read(address: String) {
    let (mut stream, mut text, mut buffer) = (connect(&address, false).await, String::new(), [0; 16 * 1024]);
    while let Ok(size @ 1..) = stream.read(&mut buffer).await {
        let now = Instant::now();
        text += &String::from_utf8_lossy(&buffer[..size]);
        let Some(end) = text.rfind("\n\n") else { continue };
        for found in text[..end].split("\"appId\":\"/n").skip(1) {
            let number = found.split('/').next().and_then(|number| number.parse().ok()).expect("a number");
            ARRIVALS.lock().expect("no panic").entry(number).or_default().push(now);
        }
        text.drain(..end);
    }
}

fn main() {
    let arguments: Vec<String> = std::env::args().collect();
    let count = |flag: &str, default: usize| {
        let at = arguments.iter().position(|argument| argument == flag);
        at.and_then(|at| arguments.get(at + 1)?.parse().ok()).unwrap_or(default)
    };
    let (readers, stalled) = (count("--readers", 1_000), count("--stalled", 10));
    let changes = count("--changes", 500);
    open_files::raise_limit();
    let dir = std::env::temp_dir().join(format!("platformd-events-{}", std::process::id()));
    std::fs::create_dir_all(&dir).expect("a temporary directory");
    let cluster = Cluster::start(&dir, 3);
    wait_until("a leader is elected", Duration::from_secs(30), || cluster.leader().is_some());
    let leader = cluster.leader().expect("a leader");
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build().expect("a runtime");
    for (role, master) in [("leader", leader), ("standby", (leader + 1) % 3)] {
        ARRIVALS.lock().expect("no panic").clear();
        CONNECTED.store(0, Ordering::SeqCst);
        let (address, pid) = (&cluster.http[master], cluster.masters[master].0.id());
        let before = memory_kib(pid, "VmRSS") / 1024.0;
        let reading: Vec<_> = (stalled..readers).map(|_| runtime.spawn(read(address.clone()))).collect();
        let waiting: Vec<_> = (0..stalled).map(|_| runtime.block_on(connect(address, true))).collect();
        wait_until("all readers are connected", Duration::from_secs(60), || {
            CONNECTED.load(Ordering::SeqCst) == readers
        });
        let connected = memory_kib(pid, "VmRSS") / 1024.0;
        let (started_at, cpu) = (Instant::now(), cpu_us(pid));
        let sent: Vec<Instant> = (0..changes)
            .map(|number| {
                let body = format!("{{\"id\":\"/n{number}/{role}\",\"cmd\":\"sleep 1\",\"instances\":0}}");
                let sent = Instant::now();
                let response = http_request(&cluster.http[leader], "POST", "/v2/apps", &body);
                assert_eq!(response.expect("a response").status, 201);
                std::thread::sleep(INTERVAL.saturating_sub(sent.elapsed()));
                sent
            })
            .collect();
        let all_arrived = || {
            let arrivals = ARRIVALS.lock().expect("no panic");
            arrivals.len() == changes && arrivals.values().all(|times| times.len() == readers - stalled)
        };
        wait_until("all events have arrived", Duration::from_secs(60), all_arrived);
        let load = (cpu_us(pid) - cpu) / 1e4 / started_at.elapsed().as_secs_f64();
        let after = memory_kib(pid, "VmHWM") / 1024.0;
        println!(
            "{role}: {readers} readers, {stalled} of them stalled; {changes} changes; {load:.0}% CPU; memory \
             {before:.0} MiB before, {connected:.0} MiB with readers, at most {after:.0} MiB"
        );
        let arrivals = ARRIVALS.lock().expect("no panic").clone();
        report("after the request was sent", &arrivals, |number, _| sent[number]);
        report("after the first reader", &arrivals, |_, times| *times.iter().min().expect("a reader"));
        reading.iter().for_each(tokio::task::JoinHandle::abort);
        drop(waiting);
    }
    drop(cluster);
    let _ = std::fs::remove_dir_all(dir);
}

fn report(
    what: &str,
    arrivals: &BTreeMap<usize, Vec<Instant>>,
    start: impl Fn(usize, &[Instant]) -> Instant,
) {
    let delays = arrivals.iter().flat_map(|(number, times)| {
        let start = start(*number, times);
        times.iter().map(move |time| time.duration_since(start))
    });
    let mut delays: Vec<Duration> = delays.collect();
    delays.sort_unstable();
    let at = |thousandth: usize| delays[(delays.len() - 1) * thousandth / 1_000];
    println!("  delay {what}: median {:.2?}, p99 {:.2?}, maximum {:.2?}", at(500), at(990), at(1_000));
}
