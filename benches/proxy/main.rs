//! Compares the traffic proxy with HAProxy: requests per second, CPU time per request and latency.
//!
//! Both forward requests of one load generator to the same four servers. They take turns, so that other load affects
//! both. Without HAProxy (Debian: `apt install haproxy`) only the proxy is measured.
//!
//! With `PLATFORMD_PREVIOUS_BINARY`, that binary's proxy takes the place of HAProxy on service ports. The proxy with many
//! host names is compared with itself with one. `ROUNDS` sets the number of turns, and `CASE` a part of the cases' names.

#![allow(
    clippy::disallowed_methods,
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing,
    clippy::cast_precision_loss,
    reason = "a benchmark may end at once"
)]

mod load;
mod servers;
mod tls;

use std::fmt::Write as _;
use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use load::{Case, Load};
use platformd::domain::request_log::RequestLogging;
use platformd::domain::{AppId, ClusterId, TaskId};
use platformd::protocol::{
    Endpoint, Exposure, Fence, HostCertificate, HostRoute, IngressChanges, ProxyReport, Routes,
    ServiceRoutes, TrafficMode,
};
use platformd::testkit::not_run;
use platformd::transport::Connection;

const SERVERS: usize = 4;
const ROUNDS: usize = 5;
const SECONDS: u64 = 3;

/// Host names are spread over apps with this many each.
const NAMES_PER_APP: usize = 100;

const SMALL: Case = Case {
    name: "small responses",
    body_bytes: 100,
    keep_alive: true,
    mode: TrafficMode::Http,
    names: 0,
    requested_names: 1,
    log: None,
};
const CASES: [Case; 10] = [
    SMALL,
    Case { name: "log of problems", log: Some("problems"), ..SMALL },
    Case { name: "log of all requests", log: Some("all"), ..SMALL },
    Case { name: "new connection per request", keep_alive: false, ..SMALL },
    Case { name: "64 KiB responses", body_bytes: 64 << 10, ..SMALL },
    Case { name: "TCP mode", mode: TrafficMode::Tcp, ..SMALL },
    Case { name: "HTTPS", names: 1, ..SMALL },
    Case { name: "HTTPS, full handshake per request", names: 1, keep_alive: false, ..SMALL },
    Case {
        name: "HTTPS, 10,000 host names, one app",
        names: 10_000,
        requested_names: NAMES_PER_APP,
        ..SMALL
    },
    Case { name: "HTTPS, 10,000 host names, 64 apps", names: 10_000, requested_names: 10_000, ..SMALL },
];

/// What all proxies of a run have in common.
struct Setup<'a> {
    dir: &'a Path,
    servers: &'a [u16],
    certificate: HostCertificate,
}

struct Process(Child);

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

impl Process {
    /// CPU time of all threads. Source: proc_pid_stat(5).
    fn cpu(&self) -> Duration {
        let text = std::fs::read_to_string(format!("/proc/{}/stat", self.0.id())).unwrap();
        let fields: Vec<&str> = text.rsplit(')').next().unwrap().split_whitespace().collect();
        // The kernel counts in hundredths of a second.
        let ticks = fields[11].parse::<u64>().unwrap() + fields[12].parse::<u64>().unwrap();
        Duration::from_millis(10 * ticks)
    }
}

#[derive(Clone, Copy)]
struct Sample {
    requests_per_second: f64,
    cpu_us_per_request: f64,
    p50_us: f64,
    p99_us: f64,
}

fn main() {
    if std::env::args().nth(1).as_deref() == Some("servers") {
        return servers::serve(SERVERS);
    }
    let seconds = std::env::args().filter_map(|arg| arg.parse().ok()).next().unwrap_or(SECONDS);
    let (_servers, server_ports) = servers::start();
    let dir = tempfile::tempdir().unwrap();
    let rounds = std::env::var("ROUNDS").map_or(ROUNDS, |rounds| rounds.parse().unwrap());
    let previous = std::env::var("PLATFORMD_PREVIOUS_BINARY").ok();
    let has_haproxy = Command::new("haproxy").arg("-v").output().is_ok();
    if !has_haproxy {
        not_run("comparison with HAProxy", "haproxy is not installed");
    }
    println!(
        "{SERVERS} servers, {} connections, {rounds} rounds of {seconds} s, medians\n",
        load::CONNECTIONS
    );
    println!("| Case | Proxy | Requests/s | CPU per request | p50 | p99 |");
    println!("|---|---|---|---|---|---|");
    let setup = Setup { dir: dir.path(), servers: &server_ports, certificate: tls::certificate() };
    let (own, filter) = (env!("CARGO_BIN_EXE_platformd"), std::env::var("CASE").unwrap_or_default());
    let mut slowest_name = None;
    for case in CASES.into_iter().filter(|case| case.name.contains(&filter)) {
        let previous = previous.as_deref().filter(|_| case.names == 0);
        let (mut ours, mut theirs, mut other) = (Vec::new(), Vec::new(), "HAProxy");
        for _ in 0..rounds {
            ours.push(measure(case, seconds, |port| {
                let (process, last_app) = start_platformd(own, &setup, port, case);
                slowest_name = slowest_name.max((case.names > 1).then_some(last_app));
                process
            }));
            if case.names > 1 {
                other = "one name";
                let case = Case { names: 1, requested_names: 1, ..case };
                theirs.push(measure(case, seconds, |port| start_platformd(own, &setup, port, case).0));
            } else if case.log.is_some() {
                other = "no log";
                let case = Case { log: Some("off"), ..case };
                theirs.push(measure(case, seconds, |port| start_platformd(own, &setup, port, case).0));
            } else if let Some(binary) = previous {
                other = "previous";
                theirs.push(measure(case, seconds, |port| start_platformd(binary, &setup, port, case).0));
            } else if has_haproxy {
                theirs.push(measure(case, seconds, |port| start_haproxy(&setup, port, case)));
            }
        }
        print(case.name, "platformd", median(&ours));
        if !theirs.is_empty() {
            print("", other, median(&theirs));
            // Turn by turn, since the speed of a machine drifts.
            let ratios: Vec<Sample> =
                ours.iter().zip(&theirs).map(|(ours, theirs)| ratio(ours, theirs)).collect();
            let Sample { requests_per_second, cpu_us_per_request, p50_us, p99_us } = median(&ratios);
            println!(
                "| | ratio | {requests_per_second:.2} | {cpu_us_per_request:.2} | {p50_us:.2} | {p99_us:.2} |"
            );
        }
    }
    if let Some(time) = slowest_name {
        println!("\nThe proxy applied the last {NAMES_PER_APP} of these host names within {time:.1?}.");
    }
}

fn ratio(ours: &Sample, theirs: &Sample) -> Sample {
    Sample {
        requests_per_second: ours.requests_per_second / theirs.requests_per_second,
        cpu_us_per_request: ours.cpu_us_per_request / theirs.cpu_us_per_request,
        p50_us: ours.p50_us / theirs.p50_us,
        p99_us: ours.p99_us / theirs.p99_us,
    }
}

fn print(case: &str, proxy: &str, sample: Sample) {
    println!(
        "| {case} | {proxy} | {:.0} | {:.1} µs | {:.2} ms | {:.2} ms |",
        sample.requests_per_second,
        sample.cpu_us_per_request,
        sample.p50_us / 1e3,
        sample.p99_us / 1e3
    );
}

fn measure(case: Case, seconds: u64, start: impl FnOnce(u16) -> Process) -> Sample {
    let port = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().port();
    let proxy = start(port);
    let until = Instant::now() + Duration::from_secs(10);
    while TcpStream::connect(("127.0.0.1", port)).is_err() {
        assert!(Instant::now() < until, "the proxy does not listen");
        std::thread::sleep(Duration::from_millis(5));
    }
    load::run(case, port, Duration::from_millis(500));
    let (cpu, started) = (proxy.cpu(), Instant::now());
    let Load { requests, mut latencies } = load::run(case, port, Duration::from_secs(seconds));
    let (cpu, elapsed) = (proxy.cpu() - cpu, started.elapsed());
    latencies.sort_unstable();
    let percentile = |percent: usize| f64::from(latencies[(latencies.len() - 1) * percent / 100]);
    Sample {
        requests_per_second: requests as f64 / elapsed.as_secs_f64(),
        cpu_us_per_request: cpu.as_secs_f64() * 1e6 / requests as f64,
        p50_us: percentile(50),
        p99_us: percentile(99),
    }
}

fn median(samples: &[Sample]) -> Sample {
    let of = |value: fn(&Sample) -> f64| {
        let mut values: Vec<f64> = samples.iter().map(value).collect();
        values.sort_by(f64::total_cmp);
        values[values.len() / 2]
    };
    Sample {
        requests_per_second: of(|it| it.requests_per_second),
        cpu_us_per_request: of(|it| it.cpu_us_per_request),
        p50_us: of(|it| it.p50_us),
        p99_us: of(|it| it.p99_us),
    }
}

/// The routes of one app. Those with host names leave their service ports closed, since these may be in use.
fn service(
    setup: &Setup<'_>,
    service_port: u16,
    Case { mode, log, .. }: Case,
    names: &[String],
) -> ServiceRoutes {
    let endpoints = setup.servers.iter().map(|port| Endpoint {
        task: TaskId::new(port.to_string()),
        host: "127.0.0.1".to_owned(),
        port: *port,
        weight: 1,
    });
    let hosts = names.iter().map(|host| HostRoute {
        host: host.clone(),
        path: String::new(),
        redirects: false,
        target: None,
    });
    let request_logging = log.and_then(RequestLogging::parse).unwrap_or_default();
    let exposure = Exposure {
        request_logging,
        hosts: hosts.collect(),
        is_withheld: !names.is_empty(),
        ..Exposure::default()
    };
    ServiceRoutes {
        service_port,
        app: AppId::parse("/web").unwrap(),
        mode,
        endpoints: endpoints.collect(),
        exposure,
    }
}

/// Sends one app after another. Also returns how long the proxy took for the last one.
fn start_platformd(binary: &str, setup: &Setup<'_>, port: u16, case: Case) -> (Process, Duration) {
    let socket = setup.dir.join("proxy.sock");
    let _previous = std::fs::remove_file(&socket);
    let mut command = Command::new(binary);
    command.args(["proxy", "--listen", "127.0.0.1", "--socket"]).arg(&socket).stderr(Stdio::null());
    let mut services = vec![service(setup, port, case, &[])];
    let mut ingress = IngressChanges::default();
    if case.names > 0 {
        command.arg(format!("--ingress-https=127.0.0.1:{port}"));
        let names: Vec<String> = (0..case.names).map(tls::host_name).collect();
        let apps = names.chunks(NAMES_PER_APP).zip(10_000..);
        services = apps.map(|(names, port)| service(setup, port, case, names)).collect();
        ingress.certificates.push(setup.certificate.clone());
    }
    let process = Process(command.spawn().unwrap());
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let last_app = runtime.block_on(async {
        let stream = loop {
            match tokio::net::UnixStream::connect(&socket).await {
                Ok(stream) => break stream,
                Err(_) => tokio::time::sleep(Duration::from_millis(5)).await,
            }
        };
        let mut agent = Connection::local(stream);
        let mut last_app = Duration::ZERO;
        for (service, index) in services.into_iter().zip(1..) {
            let fence = Fence { cluster: ClusterId::new("c"), epoch: 0, term: 1, index };
            let (ingress, applied, started) =
                (std::mem::take(&mut ingress), Some(fence.clone()), Instant::now());
            let routes =
                Routes { fence, full: index == 1, services: vec![service], removed: Vec::new(), ingress };
            agent.send(&routes).await.unwrap();
            while agent.receive::<ProxyReport>().await.unwrap().unwrap().routes.fence != applied {}
            last_app = started.elapsed();
        }
        last_app
    });
    (process, last_app)
}

fn start_haproxy(setup: &Setup<'_>, port: u16, case: Case) -> Process {
    let Setup { dir, servers, certificate } = setup;
    let (mode, forward) = match case.mode {
        TrafficMode::Http => ("http", "option forwardfor"),
        TrafficMode::Tcp | TrafficMode::Grpc | TrafficMode::Udp => ("tcp", ""),
    };
    let (mut tls, mut route) = (String::new(), "default_backend b".to_owned());
    if case.names > 0 {
        let path = dir.join("haproxy.pem");
        std::fs::write(&path, format!("{}{}", certificate.chain, certificate.key)).unwrap();
        tls = format!("ssl crt {}", path.display());
        route = format!("use_backend b if {{ hdr(host) -i {}:{port} }}", tls::host_name(0));
    }
    let mut config = format!(
        "global\n maxconn 8000\ndefaults\n mode {mode}\n {forward}\n timeout connect 2s\n timeout client 60s\n \
         timeout server 60s\n retries 3\n option redispatch\nfrontend f\n bind 127.0.0.1:{port} {tls}\n {route}\n\
         backend b\n balance roundrobin\n"
    );
    for port in *servers {
        writeln!(config, " server s{port} 127.0.0.1:{port}").unwrap();
    }
    let path = dir.join("haproxy.cfg");
    std::fs::write(&path, config).unwrap();
    let mut command = Command::new("haproxy");
    command.arg("-db").arg("-f").arg(path).stdout(Stdio::null()).stderr(Stdio::null());
    Process(command.spawn().unwrap())
}
