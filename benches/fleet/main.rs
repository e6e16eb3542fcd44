//! Measures masters end to end: from POST of a large app until the API shows all instances as running.
//!
//! Three real masters; simulated agents in one process. `cargo bench --bench fleet` runs a small size.
//! docs/reference/performance.md lists the commands for larger ones.

#![allow(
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

mod cluster;
mod frameworks;
mod group;
mod probe;
mod simulated_agents;
mod watched;

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use cluster::{Cluster, busy_us, cpu_us, http_request, memory_kib, metric, wait_until};
use probe::Probe;
use serde_json::json;
use simulated_agents::SimulatedAgentsProcess;

/// That of real agents. The simulated ones share the cores with the masters.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Largest app. More instances are split into several apps.
const APP_INSTANCES_MAX: usize = 100_000;

/// Open files of a master besides its connections.
const OTHER_FILES: u64 = 200;

#[derive(Clone, Debug)]
struct Flags {
    agents: usize,
    instances: usize,
    group: usize,
    frameworks: usize,
    masters: usize,
    rounds: usize,
    cpus: f64,
    agent_cpus: f64,
    starting: bool,
    restart: bool,
    web_ui: bool,
    watched: bool,
    deadline: u64,
    hold: u64,
}

fn usage() -> ! {
    eprintln!(
        "flags: --agents N (200)  --instances N (2000)  --masters N (3)  --rounds N (1)\n\
         --group N (compare a group of N apps in one PUT with N single PUTs)\n\
         --frameworks N (so many frameworks launch the instances as their tasks)\n\
         --cpus X (0.01; per instance)  --agent-cpus X (64; per agent)\n\
         --starting (agents report TASK_STARTING first)  --restart (restart the masters at the end)\n\
         --web-ui (measure the overview; needs chromium, chromedriver and python3)\n\
         --watched (with a webhook and backups of volumes; needs restic)\n\
         --deadline SECONDS (600)  --hold SECONDS (0; measure the idle leader for so long, once all tasks run)"
    );
    std::process::exit(64)
}

impl Flags {
    fn read() -> Self {
        let mut flags = Self {
            agents: 200,
            instances: 2_000,
            group: 0,
            frameworks: 0,
            masters: 3,
            rounds: 1,
            cpus: 0.01,
            agent_cpus: 64.0,
            starting: false,
            restart: false,
            web_ui: false,
            watched: false,
            deadline: 600,
            hold: 0,
        };
        let mut args = std::env::args().skip(1);
        while let Some(arg) = args.next() {
            let mut next = || args.next().unwrap_or_else(|| usage());
            match arg.as_str() {
                "--agents" => flags.agents = next().parse().unwrap_or_else(|_| usage()),
                "--instances" => flags.instances = next().parse().unwrap_or_else(|_| usage()),
                "--group" => flags.group = next().parse().unwrap_or_else(|_| usage()),
                "--frameworks" => flags.frameworks = next().parse().unwrap_or_else(|_| usage()),
                "--masters" => flags.masters = next().parse().unwrap_or_else(|_| usage()),
                "--rounds" => flags.rounds = next().parse().unwrap_or_else(|_| usage()),
                "--cpus" => flags.cpus = next().parse().unwrap_or_else(|_| usage()),
                "--agent-cpus" => flags.agent_cpus = next().parse().unwrap_or_else(|_| usage()),
                "--deadline" => flags.deadline = next().parse().unwrap_or_else(|_| usage()),
                "--hold" => flags.hold = next().parse().unwrap_or_else(|_| usage()),
                "--starting" => flags.starting = true,
                "--restart" => flags.restart = true,
                "--web-ui" => flags.web_ui = true,
                "--watched" => flags.watched = true,
                "--bench" => {} // From cargo.
                _ => usage(),
            }
        }
        flags
    }
}

/// The limit on open files of this process and its children.
fn files_max() -> u64 {
    let limits = std::fs::read_to_string("/proc/self/limits").unwrap_or_default();
    let line = limits.lines().find(|line| line.starts_with("Max open files")).unwrap_or_default();
    line.split_whitespace().nth(3).and_then(|soft| soft.parse().ok()).unwrap_or(u64::MAX)
}

fn main() {
    if let Some(config) = simulated_agents::settings_from_args() {
        return simulated_agents::simulate(&config);
    }
    let flags = Flags::read();
    let needed = flags.agents as u64 + OTHER_FILES;
    if files_max() < needed {
        eprintln!(
            "the leader needs one connection per agent, but the limit on open files is {}; run \
             `ulimit -n {needed}` first, or use fewer --agents",
            files_max()
        );
        std::process::exit(69);
    }
    if flags.frameworks > 0 {
        return print_medians((0..flags.rounds).map(|_| frameworks::round(&flags)));
    }
    if flags.group > 0 {
        return group::compare(&flags);
    }
    println!(
        "{} masters, {} agents, apps with {} instances in total, {} rounds",
        flags.masters, flags.agents, flags.instances, flags.rounds
    );
    print_medians((0..flags.rounds).map(|at| round(&flags, at)));
}

fn print_medians(rounds: impl Iterator<Item = BTreeMap<&'static str, f64>>) {
    let rounds: Vec<_> = rounds.collect();
    if rounds.len() > 1 {
        println!("\nmedians of {} rounds", rounds.len());
        for name in rounds[0].keys() {
            let mut values: Vec<f64> = rounds.iter().map(|round| round[name]).collect();
            values.sort_by(f64::total_cmp);
            println!("  {name:<44} {:>10.1}", values[values.len() / 2]);
        }
    }
}

/// Starts a cluster, runs all apps and returns the measured values by name.
fn round(flags: &Flags, at: usize) -> BTreeMap<&'static str, f64> {
    let dir = tempfile::tempdir().expect("a directory");
    let mut cluster = Cluster::start(dir.path(), flags.masters);
    wait_until("a leader is elected", Duration::from_secs(60), || cluster.leader().is_some());
    let _real_agent = flags.watched.then(|| watched::set_up(&cluster, dir.path()));
    let mut simulated_agents = SimulatedAgentsProcess::start(&cluster.cluster, flags);
    let timeout = Duration::from_secs(flags.deadline);
    let started_at = Instant::now();
    wait_until("every agent registers", timeout, || {
        simulated_agents.stats().registered == flags.agents as u64
    });
    println!(
        "\nround {}: {} agents registered in {:.1} s",
        at + 1,
        flags.agents,
        started_at.elapsed().as_secs_f64()
    );
    let leader = cluster.leader().expect("a leader");
    let pids: Vec<u32> = cluster.masters.iter().map(|master| master.0.id()).collect();
    let empty_kib = memory_kib(pids[leader], "VmRSS");
    let mut figures = BTreeMap::from([("idle leader, % of a core", idle_share(pids[leader], 3))]);

    let probe = Probe::start(cluster.http[leader].clone());
    let cpu: Vec<f64> = pids.iter().map(|pid| cpu_us(*pid)).collect();
    let (agents_cpu, busy) = (cpu_us(simulated_agents.pid()), busy_us());
    let own = cpu_us(std::process::id());
    let started_at = Instant::now();
    for (at, part) in (0..flags.instances).step_by(APP_INSTANCES_MAX).enumerate() {
        let instances = (flags.instances - part).min(APP_INSTANCES_MAX);
        let app = json!({"id": format!("/fleet-{at}"), "cmd": "sleep 1000000", "cpus": flags.cpus, "mem": 1,
            "disk": 0, "instances": instances, "portDefinitions": [], "requirePorts": false});
        let posted = http_request(&cluster.http[leader], "POST", "/v2/apps", &app.to_string()).expect("POST");
        assert_eq!(posted.status, 201, "{}", posted.body);
    }
    let total = flags.instances as u64;
    let (mut half, mut launched) = (None, None);
    wait_until("everything runs", timeout, || {
        let stats = simulated_agents.stats();
        if half.is_none() && stats.confirmed * 2 >= total {
            half = Some(started_at.elapsed());
        }
        if launched.is_none() && stats.launched >= total {
            launched = Some(started_at.elapsed());
        }
        stats.confirmed >= total
    });
    let confirmed = started_at.elapsed();
    wait_until("the API shows everything running", timeout, || running(&cluster.http[leader]) == total);
    let took = started_at.elapsed();
    let spent: Vec<f64> = pids.iter().zip(&cpu).map(|(pid, before)| cpu_us(*pid) - before).collect();
    let agents_spent = cpu_us(simulated_agents.pid()) - agents_cpu;
    let own_spent = cpu_us(std::process::id()) - own;
    let all = busy_us() - busy;
    let other_cores = (all - spent.iter().sum::<f64>() - agents_spent - own_spent) / took.as_micros() as f64;
    wait_until("the deployment ends", timeout, || deployments(&cluster.http[leader]) == 0);
    let settled = started_at.elapsed();
    let latencies = probe.stop();
    if cluster.leader() != Some(leader) {
        println!("  warning: the leader changed, so the values of leader and followers are mixed");
    }

    let per_task = |us: f64| us / total as f64;
    let followers: f64 =
        spent.iter().enumerate().filter(|(n, _)| *n != leader).map(|(_, us)| us).sum::<f64>()
            / (flags.masters.max(2) - 1) as f64;
    let seconds = |at: Duration| at.as_secs_f64();
    // Before the first scrape, which starts a simulation.
    if flags.hold > 0 {
        figures.insert("idle leader with tasks, % of a core", idle_share(pids[leader], flags.hold));
    }
    let log_bytes = metric(&cluster.http[leader], "platformd_log_size_bytes");
    println!(
        "  half confirmed after {:.2} s, all launched {:.2} s, all confirmed {:.2} s, readable {:.2} s, deployed {:.2} s",
        seconds(half.unwrap_or_default()),
        seconds(launched.unwrap_or_default()),
        seconds(confirmed),
        seconds(took),
        seconds(settled)
    );
    figures.insert("tasks/s, POST to all running and readable", total as f64 / seconds(took));
    figures.insert("leader CPU, us/task", per_task(spent[leader]));
    figures.insert("follower CPU, us/task", per_task(followers));
    figures.insert("agents' process CPU, us/task", per_task(agents_spent));
    figures.insert("cores used by other processes", other_cores);
    figures.insert("leader RSS at the end, MiB", memory_kib(pids[leader], "VmRSS") / 1024.0);
    figures.insert(
        "leader RSS grown, bytes/task",
        (memory_kib(pids[leader], "VmRSS") - empty_kib) * 1024.0 / total as f64,
    );
    figures.insert("leader RSS at its peak, MiB", memory_kib(pids[leader], "VmHWM") / 1024.0);
    figures.insert("log in memory, bytes/task", log_bytes / total as f64);
    figures
        .insert("log on disk, bytes/task", dir_bytes(&cluster.data_dir(leader).join("log")) / total as f64);
    figures.insert("snapshots written", metric(&cluster.http[leader], "platformd_snapshots_total"));
    figures.insert("small write under load, p50 ms", latencies.write_p50);
    figures.insert("small write under load, p99 ms", latencies.write_p99);
    figures.insert("small read under load, p50 ms", latencies.read_p50);
    figures.insert("small read under load, p99 ms", latencies.read_p99);
    figures.insert("small requests that failed", latencies.failed as f64);
    for (name, value) in &figures {
        println!("  {name:<44} {value:>10.1}");
    }
    simulated_agents.check(&cluster.http[leader], total);
    if flags.web_ui {
        measure_overview(&cluster.http[leader]);
    }
    if flags.restart {
        restart(&mut cluster, &mut simulated_agents, total, flags);
    }
    figures
}

/// Prints how long a browser takes to show and to update the overview of the web UI.
fn measure_overview(http: &str) {
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/benches/fleet/overview.py");
    let arguments = [script, &format!("http://{http}"), "/fleet-0", env!("CARGO_TARGET_TMPDIR")];
    let status = std::process::Command::new("python3").args(arguments).status().expect("python3");
    assert!(status.success(), "{script}: {status}");
}

/// Percent of a core that the leader uses while agents only send heartbeats and report usage.
fn idle_share(pid: u32, seconds: u64) -> f64 {
    let (before, pause) = (cpu_us(pid), Duration::from_secs(seconds));
    std::thread::sleep(pause);
    (cpu_us(pid) - before) / pause.as_micros() as f64 * 100.0
}

fn restart(cluster: &mut Cluster, simulated_agents: &mut SimulatedAgentsProcess, total: u64, flags: &Flags) {
    let leader = cluster.leader().expect("a leader");
    let http = cluster.http[leader].clone();
    println!(
        "  latest snapshot: {:.1} MiB in {:.2} s",
        metric(&http, "platformd_snapshot_size_bytes") / 1_048_576.0,
        metric(&http, "platformd_snapshot_last_write_seconds")
    );
    let time_to_leader = cluster.restart();
    let leader = cluster.leader().expect("a leader");
    let started_at = Instant::now();
    wait_until("the API shows everything running", Duration::from_secs(120), || {
        running(&cluster.http[leader]) == total
    });
    let readable = time_to_leader + started_at.elapsed();
    let agents = flags.agents as u64;
    wait_until("every agent registers again", Duration::from_secs(120), || {
        simulated_agents.stats().registered == agents
    });
    println!(
        "  restart of all masters: leader after {:.2} s, readable {:.2} s, all agents registered {:.2} s; leader {:.0} MiB",
        time_to_leader.as_secs_f64(),
        readable.as_secs_f64(),
        (time_to_leader + started_at.elapsed()).as_secs_f64(),
        memory_kib(cluster.masters[leader].0.id(), "VmRSS") / 1024.0
    );
}

/// Number of running tasks of all apps, according to the API.
fn running(http: &str) -> u64 {
    let response = http_request(http, "GET", "/v2/apps?id=fleet", "").ok();
    let apps = response.and_then(|response| response.json()["apps"].as_array().cloned()).unwrap_or_default();
    apps.iter().filter_map(|app| app["tasksRunning"].as_u64()).sum()
}

fn deployments(http: &str) -> usize {
    let response = http_request(http, "GET", "/v2/deployments", "").ok();
    let mut all = response.and_then(|response| response.json().as_array().cloned()).unwrap_or_default();
    let is_from_benchmark =
        |app: &serde_json::Value| app.as_str().is_some_and(|app| app.starts_with("/fleet"));
    all.retain(|deployment| is_from_benchmark(&deployment["affectedApps"][0]));
    all.len()
}

fn dir_bytes(dir: &std::path::Path) -> f64 {
    let files = std::fs::read_dir(dir).into_iter().flatten().flatten();
    files.filter_map(|file| file.metadata().ok()).map(|file| file.len() as f64).sum()
}
