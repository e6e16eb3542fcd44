//! Measures the API of three masters: writing keys, and creating and reading apps, with few and with many apps. Writes the same
//! keys to three etcd members, if `etcd` is installed.
//!
//! The apps have no instances, so that only the API, the planner and the log are measured. `--token` measures what a
//! token costs instead (`token`).

#![allow(
    dead_code,
    clippy::disallowed_methods,
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing,
    clippy::cast_precision_loss,
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "a benchmark may end at once"
)]

#[path = "../fleet/cluster.rs"]
mod cluster;
mod etcd;
mod load;
mod token;

use std::time::Duration;

use cluster::{Cluster, busy_us, cpu_us, wait_until};
use etcd::Etcd;
use load::{Load, Request, Samples};
use serde_json::json;

/// Below the limit of the store.
const KEYS: usize = 50_000;
const VALUE_BYTES: usize = 256;

#[derive(Clone, Debug)]
struct Flags {
    apps: usize,
    clients: usize,
    masters: usize,
    seconds: u64,
    has_token: bool,
}

fn usage() -> ! {
    eprintln!(
        "flags: --apps N (10000; created before the second half)  --clients N (64)  --masters N (3)\n\
         --seconds N (4; of each measurement)  --token (compare a cluster that requires a token with an open one)"
    );
    std::process::exit(64)
}

impl Flags {
    fn read() -> Self {
        let mut flags = Self { apps: 10_000, clients: 64, masters: 3, seconds: 4, has_token: false };
        let mut args = std::env::args().skip(1);
        while let Some(arg) = args.next() {
            let mut next = || args.next().and_then(|text| text.parse().ok()).unwrap_or_else(|| usage());
            match arg.as_str() {
                "--apps" => flags.apps = next(),
                "--clients" => flags.clients = next(),
                "--masters" => flags.masters = next(),
                "--seconds" => flags.seconds = next() as u64,
                "--token" => flags.has_token = true,
                "--bench" => {} // From cargo.
                _ => usage(),
            }
        }
        flags
    }
}

/// Every second app has a service port. There are 10,001 of them.
fn create(number: usize) -> Request {
    let ports = if number.is_multiple_of(2) && number < 20_000 { json!([{"port": 0}]) } else { json!([]) };
    let app = json!({"id": app_id(number), "cmd": "exec ./serve --verbose", "cpus": 0.1, "mem": 64, "instances": 0,
        "env": {"REGION": "eu-1", "LOG_LEVEL": "info"}, "labels": {"team": "payments"}, "portDefinitions": ports});
    Request { method: "POST", path: "/v2/apps".to_owned(), body: app.to_string() }
}

fn app_id(number: usize) -> String {
    format!("/group-{}/app-{number}", number / 100)
}

fn read(path: String) -> Request {
    Request { method: "GET", path, body: String::new() }
}

struct Bench {
    cluster: Cluster,
    leader: usize,
    etcd: Option<Etcd>,
    flags: Flags,
    /// Apps created so far.
    created: usize,
}

impl Bench {
    /// Sends requests to the leader, and prints throughput, latency and the leader's CPU time.
    fn measure(
        &self,
        what: &str,
        load: &Load,
        request: impl Fn(usize) -> Request + Send + Sync + 'static,
    ) -> Samples {
        let pid = self.cluster.masters[self.leader].0.id();
        let (cpu, busy) = (cpu_us(pid), busy_us());
        let samples = load.run(&self.cluster.http[self.leader], request);
        let cpu_per_request = (cpu_us(pid) - cpu) / samples.latencies.len().max(1) as f64;
        let cores = (busy_us() - busy) / samples.took.as_micros() as f64;
        println!("  {what:<44} {samples}  leader {cpu_per_request:>6.0} µs CPU each, {cores:.1} cores busy");
        samples
    }

    fn create(&mut self, load: &Load) {
        let first = self.created;
        let what = format!("create apps, {} clients", load.clients);
        self.created += self.measure(&what, load, move |number| create(first + number)).sent;
    }

    /// In turns with etcd. A round overwrites the keys of the one before it with other values.
    fn keys(&self) {
        println!("\nwrites of keys");
        let duration = Duration::from_secs(self.flags.seconds);
        for (round, clients) in
            [1, self.flags.clients, self.flags.clients, self.flags.clients].into_iter().enumerate()
        {
            let (load, value) =
                (Load { clients, duration, requests: KEYS }, format!("{round:0VALUE_BYTES$}"));
            let theirs = self.etcd.as_ref().map(|etcd| etcd.put(&load, &value));
            let put = move |number| Request {
                method: "PUT",
                path: format!("/v1/kv/keys/{number}"),
                body: value.clone(),
            };
            let ours = self.measure(&format!("put, {clients} clients"), &load, put);
            if let Some(theirs) = theirs {
                println!("  {:<44} {theirs}  ratio {:.2}", "etcd", ours.rate() / theirs.rate());
            }
        }
    }

    fn creates(&mut self, apps_max: usize) {
        let duration = Duration::from_secs(self.flags.seconds);
        println!("\nfrom {} apps on", self.created);
        for clients in [1, self.flags.clients] {
            let requests = apps_max.saturating_sub(self.created).max(clients);
            self.create(&Load { clients, duration, requests });
        }
    }

    fn reads(&self) {
        let (created, duration) = (self.created, Duration::from_secs(self.flags.seconds));
        let load = |clients| Load { clients, duration, requests: usize::MAX };
        println!("\nreads with {created} apps");
        self.measure("GET /v2/apps, 4 clients", &load(4), |_| read("/v2/apps".to_owned()));
        self.measure("GET /v2/groups, 4 clients", &load(4), |_| read("/v2/groups".to_owned()));
        let one = move |number: usize| read(format!("/v2/apps{}", app_id(number * 7919 % created)));
        let what = format!("GET /v2/apps/ID, {} clients", self.flags.clients);
        self.measure(&what, &load(self.flags.clients), one);
    }
}

fn main() {
    let flags = Flags::read();
    if flags.has_token {
        return token::compare(&flags);
    }
    let dir = tempfile::tempdir().expect("a directory");
    let cluster = Cluster::start(dir.path(), flags.masters);
    wait_until("a leader is elected", Duration::from_secs(60), || cluster.leader().is_some());
    let leader = cluster.leader().expect("a leader");
    let etcd = Etcd::start(dir.path(), flags.masters);
    if etcd.is_none() {
        println!("etcd: NOT RUN, because there is no program `etcd`");
    }
    let mut bench = Bench { cluster, leader, etcd, flags, created: 0 };
    bench.keys();
    bench.etcd = None;
    bench.creates(bench.flags.apps);
    let missing = bench.flags.apps.saturating_sub(bench.created);
    if missing > 0 {
        let load =
            Load { clients: bench.flags.clients, duration: Duration::from_secs(600), requests: missing };
        let first = bench.created;
        bench.created += load.run(&bench.cluster.http[leader], move |number| create(first + number)).sent;
    }
    bench.reads();
    bench.creates(usize::MAX);
    assert_eq!(bench.cluster.leader(), Some(leader), "the leader changed, so the values are not comparable");
}
