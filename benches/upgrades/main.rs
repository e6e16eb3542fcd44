//! Sends constant load through the traffic proxies of a real cluster while its apps are upgraded, scaled, moved and
//! restarted, and while masters and agents fail. No request may fail.
//!
//! `cargo bench --bench upgrades -- [--quick] [--ingress] [--runtime process|docker] [--only NAME] [--rounds N]`. Exits with an
//! error if any request failed.

#![allow(
    clippy::disallowed_methods,
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing,
    clippy::cast_precision_loss,
    reason = "a benchmark may end at once"
)]

mod beside_docker;
#[path = "../../tests/it/cluster/harness.rs"]
#[allow(dead_code, unused_imports, reason = "shared with tests")]
mod harness;
mod ingress;
mod load;
mod scenarios;
mod server;
#[path = "../../tests/it/spawned.rs"]
#[allow(dead_code, reason = "shared with tests")]
mod spawned;

use std::collections::BTreeMap;
use std::time::Duration;

use load::Rate;
use platformd::testkit::image::{TestImage, docker};
use scenarios::{Bench, SCENARIOS};

/// The containers of an image. Removed when dropped.
struct Containers(String);

impl Drop for Containers {
    fn drop(&mut self) {
        let ids = docker(&["ps", "--all", "--quiet", "--filter", &format!("ancestor={}", self.0)]);
        for id in ids.unwrap_or_default().split_whitespace() {
            let _ = docker(&["rm", "--force", "--volumes", id]);
        }
    }
}

fn main() {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    if let [command, port, others @ ..] = arguments.as_slice()
        && command == "serve"
    {
        return server::serve(port.parse().unwrap(), others.first().map(|port| port.parse().unwrap()));
    }
    let has = |flag: &str| arguments.iter().any(|argument| argument == flag);
    let value = |flag: &str| arguments.iter().skip_while(|argument| *argument != flag).nth(1);
    platformd::env::open_files::raise_limit();
    let scenario_time = Duration::from_secs(if has("--quick") { 2 } else { 30 });
    let rates = [("2,000 requests/s", Rate::PerSecond(2_000)), ("as many as possible", Rate::Unlimited)];

    let is_chosen = |name: &str| value("--only").is_none_or(|only| name.contains(only.as_str()));
    let program = std::env::current_exe().unwrap();
    let (mut requests, mut failed) = (BTreeMap::new(), 0);
    let has_ingress = has("--ingress");
    if has_ingress && !ingress::GrpcClient::is_installed() {
        platformd::testkit::not_run("gRPC calls", "Python's grpcio is not installed (pip install grpcio)");
    }
    for runtime in ["process", "docker"] {
        if value("--runtime").is_some_and(|only| only != runtime) {
            continue;
        }
        let (image, command) = if runtime == "docker" {
            // A missing engine is reported.
            let Some(image) = TestImage::with_program("upgrades", &program) else { continue };
            (Some(image), format!("exec /bin/{} serve 8080", program.file_name().unwrap().display()))
        } else {
            (None, format!("exec {} serve $PORT0", program.display()))
        };
        let _containers = image.as_ref().map(|image| Containers(image.name().to_owned()));
        let scenarios: Vec<_> = SCENARIOS.into_iter().filter(|(name, _)| is_chosen(name)).collect();
        if !scenarios.is_empty() {
            let mut bench = Bench::start(runtime, image.as_ref(), &command, scenario_time, has_ingress);
            for (rate_name, rate) in rates {
                println!("\n{runtime}, {rate_name}\n");
                println!("| Scenario | Time | Requests | Failed | p99 |\n|---|---|---|---|---|");
                bench.start_load(rate);
                for (name, run) in &scenarios {
                    let results = bench.measure(name, *run);
                    for (protocol, sent) in results.by_protocol {
                        *requests.entry(protocol).or_insert(0) += sent;
                    }
                    failed += results.failures.len();
                }
            }
        }
        if let Some(image) = image.as_ref().filter(|_| !has_ingress && is_chosen("beside Docker")) {
            let rounds = value("--rounds").map(|rounds| rounds.parse().expect("--rounds needs a number"));
            beside_docker::run(image, &command, rounds.unwrap_or(if has("--quick") { 1 } else { 5 }).max(1));
        }
    }
    println!("\n{} requests {requests:?}, {failed} failed", requests.values().sum::<usize>());
    std::process::exit(i32::from(failed > 0));
}
