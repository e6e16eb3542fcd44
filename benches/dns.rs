//! Compares the DNS server with NSD: answers per second, and CPU time per answer.
//!
//! Both answer the same question with three addresses. They take turns, so that other load affects both. Without NSD
//! (Debian: `apt install nsd`) only platformd is measured.

#![allow(
    clippy::disallowed_methods,
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing,
    clippy::cast_precision_loss,
    reason = "a benchmark may end at once"
)]

use std::net::UdpSocket;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::time::{Duration, Instant};

use hickory_proto::op::{Message, Query};
use hickory_proto::rr::{Name, RecordType};
use platformd::dns::DnsServer;
use platformd::domain::ClusterId;
use platformd::endpoints::Catalog;
use platformd::state;
use platformd::testkit::{TestCluster, an_agent, an_app, not_run};
use tokio_util::sync::CancellationToken;

const ROUNDS: usize = 5;
const ROUND: Duration = Duration::from_secs(2);

/// Queries that are sent before the answers are read.
const BURST: usize = 32;

struct Server {
    process: Child,
    port: u16,
}

impl Drop for Server {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

/// Answers queries for `web.service.consul`.
fn serve(port: u16) {
    let mut cluster = TestCluster::default();
    cluster.record(vec![state::Command::InitializeCluster { cluster: ClusterId::new("c"), epoch: 1 }]);
    for n in 1..=3 {
        cluster.record(vec![an_agent(&format!("a{n}")).address(&format!("10.0.0.{n}")).register()]);
    }
    cluster.deploy(&an_app("/web").instances(3).service_ports(&[10_000]));
    cluster.settle();
    let catalog = Arc::new(Catalog::of(&cluster.state));
    tokio::runtime::Runtime::new().unwrap().block_on(async {
        let server = DnsServer::bind(([127, 0, 0, 1], port).into(), Duration::ZERO).await.unwrap();
        server.run(Arc::new(move || Arc::clone(&catalog)), CancellationToken::new()).await;
    });
}

fn start_nsd(dir: &Path, port: u16) -> Option<Child> {
    let zone = "$TTL 0\n@ SOA ns hostmaster 1 3600 600 86400 0\n@ NS ns\nns A 127.0.0.1\n\
                web.service A 10.0.0.1\nweb.service A 10.0.0.2\nweb.service A 10.0.0.3\n";
    std::fs::write(dir.join("zone"), zone).unwrap();
    let at = dir.display();
    let config = format!(
        "server:\n ip-address: 127.0.0.1@{port}\n username: \"\"\n zonesdir: {at}\n database: \"\"\n \
         pidfile: {at}/pid\n xfrdfile: {at}/xfrd\n zonelistfile: {at}/list\n rrl-ratelimit: 0\n \
         server-count: 2\nremote-control:\n control-enable: no\nzone:\n name: consul\n zonefile: zone\n"
    );
    std::fs::write(dir.join("nsd.conf"), config).unwrap();
    // Debian's directory for servers is not in every PATH.
    let start = |program: &str| {
        let mut command = Command::new(program);
        command.arg("-d").arg("-c").arg(dir.join("nsd.conf")).stdout(Stdio::null()).stderr(Stdio::null());
        command.spawn().ok()
    };
    start("nsd").or_else(|| start("/usr/sbin/nsd"))
}

fn free_ports() -> [u16; 2] {
    // Both servers also listen on TCP, where ports are more often in use.
    let sockets = [0, 1].map(|_| std::net::TcpListener::bind("127.0.0.1:0").unwrap());
    sockets.map(|socket| socket.local_addr().unwrap().port())
}

fn query() -> Vec<u8> {
    let mut message = Message::query();
    message.add_query(Query::query(Name::from_ascii("web.service.consul.").unwrap(), RecordType::A));
    message.to_vec().unwrap()
}

fn connect(port: u16) -> UdpSocket {
    let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
    socket.connect(("127.0.0.1", port)).unwrap();
    socket.set_read_timeout(Some(Duration::from_millis(200))).unwrap();
    socket
}

/// Waits until the server returns all three addresses.
fn wait_until_ready(name: &str, port: u16) {
    let (socket, mut buffer) = (connect(port), [0; 512]);
    for _ in 0..100 {
        let _ = socket.send(&query());
        if socket
            .recv(&mut buffer)
            .is_ok_and(|length| Message::from_vec(&buffer[..length]).unwrap().answers.len() == 3)
        {
            return;
        }
        std::thread::sleep(Duration::from_millis(50));
    }
    panic!("{name} does not return three addresses on port {port}");
}

/// CPU time of the process and its children. Source: proc_pid_stat(5).
fn cpu(pid: u32) -> Duration {
    let own = std::fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
    let fields: Vec<&str> = own.rsplit(')').next().unwrap_or_default().split_whitespace().collect();
    let ticks = |at: usize| fields.get(at).and_then(|field| field.parse::<u64>().ok()).unwrap_or_default();
    let children = std::fs::read_to_string(format!("/proc/{pid}/task/{pid}/children")).unwrap_or_default();
    let children = children.split_whitespace().filter_map(|pid| pid.parse().ok()).map(cpu);
    // The kernel counts in hundredths of a second.
    Duration::from_millis(10 * (ticks(11) + ticks(12))) + children.sum::<Duration>()
}

/// Answers per second, and microseconds of CPU time per answer.
fn measure(server: &Server) -> (f64, f64) {
    let (socket, query, mut buffer) = (connect(server.port), query(), [0; 512]);
    let (started_at, cpu_before, mut answers) = (Instant::now(), cpu(server.process.id()), 0_u32);
    while started_at.elapsed() < ROUND {
        (0..BURST).for_each(|_| assert_eq!(socket.send(&query).unwrap(), query.len()));
        answers += (0..BURST).map_while(|_| socket.recv(&mut buffer).ok()).map(|_| 1).sum::<u32>();
    }
    let used = cpu(server.process.id()).saturating_sub(cpu_before);
    let answers = f64::from(answers);
    (answers / started_at.elapsed().as_secs_f64(), used.as_secs_f64() * 1e6 / answers)
}

fn main() {
    let arguments: Vec<String> = std::env::args().collect();
    if let [_, command, port] = arguments.as_slice()
        && command == "serve"
    {
        return serve(port.parse().unwrap());
    }
    let dir = tempfile::tempdir().unwrap();
    let [own_port, nsd_port] = free_ports();
    let own = Command::new(std::env::current_exe().unwrap())
        .args(["serve", &own_port.to_string()])
        .spawn()
        .unwrap();
    let mut servers = vec![("platformd", Server { process: own, port: own_port })];
    match start_nsd(dir.path(), nsd_port) {
        Some(process) => servers.push(("nsd", Server { process, port: nsd_port })),
        None => not_run("comparison with NSD", "it is not installed; on Debian: apt install nsd"),
    }
    servers.iter().for_each(|(name, server)| wait_until_ready(name, server.port));
    let mut samples = vec![Vec::new(); servers.len()];
    for _ in 0..ROUNDS {
        for ((_, server), samples) in servers.iter().zip(&mut samples) {
            samples.push(measure(server));
        }
    }
    for ((name, _), mut samples) in servers.iter().zip(samples) {
        samples.sort_by(|a, b| a.0.total_cmp(&b.0));
        let (rate, cpu) = samples[ROUNDS / 2];
        println!("{name:10} {rate:8.0} answers/s {cpu:6.1} us of CPU time per answer");
    }
}
