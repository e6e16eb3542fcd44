//! Compares a group of apps with dependencies in one PUT with one PUT per app (`--group`).

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use serde_json::{Value, json};

use crate::cluster::{Cluster, cpu_us, http_request, wait_until};
use crate::simulated_agents::SimulatedAgentsProcess;
use crate::{Flags, deployments};

/// Each app depends on one of the layer before.
const LAYERS: usize = 10;

pub fn compare(flags: &Flags) {
    let width = flags.group.div_ceil(LAYERS);
    // The alphabetical order is the opposite of the required one.
    let id = |at: usize| format!("/fleet/app-{:06}", flags.group - at);
    let app = |at: usize| {
        let dependencies: Vec<String> = at.checked_sub(width).map(id).into_iter().collect();
        json!({"id": id(at), "cmd": "sleep 1000000", "cpus": flags.cpus, "mem": 1, "portDefinitions": [],
            "dependencies": dependencies})
    };
    let apps: Vec<Value> = (0..flags.group).map(app).collect();
    let group = [("/v2/groups/fleet".to_owned(), json!({"apps": apps.iter().rev().collect::<Vec<_>>()}))];
    let single: Vec<_> = (0..flags.group).map(|at| (format!("/v2/apps{}", id(at)), app(at))).collect();
    println!("{} masters, {} agents, {} apps in layers of {width}", flags.masters, flags.agents, apps.len());
    for _ in 0..flags.rounds {
        check_order(&apps, &deploy("one PUT of the group", &group, flags));
        // Dependencies order only the apps of one deployment.
        deploy("one PUT per app", &single, flags);
    }
}

/// Sends each body to its path on a new cluster, and waits until all apps run. Returns their tasks.
fn deploy(title: &str, requests: &[(String, Value)], flags: &Flags) -> Value {
    let dir = tempfile::tempdir().expect("a directory");
    let (timeout, total) = (Duration::from_secs(flags.deadline), flags.group as u64);
    let cluster = Cluster::start(dir.path(), flags.masters);
    wait_until("a leader is elected", timeout, || cluster.leader().is_some());
    let mut agents = SimulatedAgentsProcess::start(&cluster.cluster, flags);
    wait_until("every agent registers", timeout, || agents.stats().registered == flags.agents as u64);
    let leader = cluster.leader().expect("a leader");
    let (http, pid) = (&cluster.http[leader], cluster.masters[leader].0.id());

    let (started_at, cpu, mut retries) = (Instant::now(), cpu_us(pid), 0);
    for (path, body) in requests {
        wait_until("the limit on running deployments permits another one", timeout, || {
            let response = http_request(http, "PUT", path, &body.to_string()).expect("PUT");
            assert!(matches!(response.status, 200 | 201 | 403), "{}", response.body);
            retries += usize::from(response.status == 403);
            response.status != 403
        });
    }
    let accepted = started_at.elapsed().as_secs_f64();
    wait_until("everything runs", timeout, || agents.stats().confirmed >= total);
    wait_until("all deployments end", timeout, || deployments(http) == 0);
    let (deployed, cpu) = (started_at.elapsed().as_secs_f64(), (cpu_us(pid) - cpu) / 1e6);
    println!("\n{title}");
    println!("  accepted after {accepted:.2} s, deployed {deployed:.2} s, leader CPU {cpu:.2} s");
    println!("  {retries} retries at the limit on running deployments");
    assert_eq!(cluster.leader(), Some(leader), "the leader changed");
    agents.check(http, total);
    http_request(http, "GET", "/v2/tasks", "").expect("tasks").json()["tasks"].take()
}

fn check_order(apps: &[Value], tasks: &Value) {
    let tasks = tasks.as_array().expect("tasks").iter();
    let tasks: BTreeMap<_, _> = tasks.map(|task| (task["appId"].as_str(), task)).collect();
    // Times in this format sort as text.
    let time = |app: &Value, field: &str| tasks[&app.as_str()][field].as_str().expect("a time").to_owned();
    let mut checked = 0;
    for app in apps {
        let Some(dependency) = app["dependencies"].get(0) else { continue };
        let (staged, started) = (time(&app["id"], "stagedAt"), time(dependency, "startedAt"));
        assert!(started <= staged, "{} was launched at {staged}, {dependency} ran at {started}", app["id"]);
        checked += 1;
    }
    println!("  all {checked} apps with a dependency were launched after it ran");
}
