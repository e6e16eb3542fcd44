//! Upgrades and replacements beside the same work done with Docker alone. Both take turns, so that other load affects both.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use bollard::Docker;
use bollard::models::{ContainerCreateBody, HostConfig, PortBinding};
use bollard::query_parameters::{
    CreateContainerOptionsBuilder, InspectContainerOptions, RemoveContainerOptionsBuilder,
    StopContainerOptionsBuilder,
};
use futures_util::future::join_all;
use platformd::testkit::image::{TestImage, docker};
use serde_json::{Value, json};

use crate::harness::{Cluster, eventually, get, put};

const INSTANCES: u64 = 50;
const REPLACEMENTS_MAX: usize = 15;
const APP: &str = "/fleet";
const PORT: &str = "8080/tcp";
const GRACE_SECONDS: i32 = 1;
/// Polling takes CPU time from the Docker engine.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

pub fn run(image: &TestImage, command: &str, rounds: usize) {
    let mut cluster = Cluster::start(1, 0, "docker");
    cluster.proxy = "127.0.0.2";
    cluster.add_agent();
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let engine = Docker::connect_with_unix_defaults().unwrap();
    let containers = Containers { engine, image: image.name().to_owned(), command: command.to_owned() };

    let mut version = 0;
    let mut upgrade = |instances: u64| {
        version += 1;
        let app = json!({
            "cmd": command, "cpus": 0.05, "mem": 32, "instances": instances, "backoffSeconds": 0,
            "taskKillGracePeriodSeconds": GRACE_SECONDS, "env": {"VERSION": version.to_string()},
            "container": {"type": "DOCKER", "docker": {"image": image.name()},
                "portMappings": [{"containerPort": 8080, "hostPort": 0}]},
            "networks": [{"mode": "container/bridge"}],
            // With the protocol HTTP, Marathon's rules would tolerate the first failure.
            "healthChecks": [{"protocol": "MESOS_HTTP", "path": "/health", "portIndex": 0, "intervalSeconds": 1,
                "delaySeconds": 0, "maxConsecutiveFailures": 1}],
        });
        let started_at = Instant::now();
        assert!(matches!(put(&cluster.http[0], APP, &app).unwrap().status, 200 | 201));
        cluster.running(APP, instances);
        started_at.elapsed()
    };

    println!(
        "\n| {INSTANCES} containers replaced by new ones | Docker alone | platformd | Ratio |\n|---|---|---|---|"
    );
    upgrade(INSTANCES);
    let mut running = runtime.block_on(containers.start(INSTANCES)).0;
    let (mut theirs, mut ours) = (Vec::new(), Vec::new());
    for round in 1..=rounds {
        let started_at = Instant::now();
        let next = runtime.block_on(containers.start(INSTANCES)).0;
        runtime.block_on(containers.stop(std::mem::replace(&mut running, next)));
        theirs.push(started_at.elapsed());
        ours.push(upgrade(INSTANCES));
        print_row(&format!("round {round}"), &theirs[round - 1..], &ours[round - 1..]);
    }
    print_row("median", &theirs, &ours);
    runtime.block_on(containers.stop(running));

    println!("\n| Start, and replacement of a task | Docker alone | platformd | Ratio |\n|---|---|---|---|");
    let (mut theirs, mut ours) = (Vec::new(), Vec::new());
    for _ in 0..rounds {
        upgrade(0);
        let (started, took) = runtime.block_on(containers.start(INSTANCES));
        runtime.block_on(containers.stop(started));
        theirs.push(took);
        ours.push(upgrade(INSTANCES));
    }
    print_row(&format!("start of {INSTANCES} containers"), &theirs, &ours);
    upgrade(1);
    let (mut theirs, mut killed, mut unhealthy) = (Vec::new(), Vec::new(), Vec::new());
    for _ in 0..REPLACEMENTS_MAX.min(3 * rounds) {
        let (started, took) = runtime.block_on(containers.start(1));
        runtime.block_on(containers.stop(started));
        theirs.push(took);
        killed.push(replacement_of_killed_task(&cluster));
        unhealthy.push(replacement_of_unhealthy_task(&cluster));
    }
    print_row("killed, until the next one runs", &theirs, &killed);
    print_row("unhealthy, until the next one is healthy", &theirs, &unhealthy);
}

fn print_row(name: &str, theirs: &[Duration], ours: &[Duration]) {
    let median = |times: &[Duration]| {
        let mut times = times.to_vec();
        times.sort();
        times[times.len() / 2].as_secs_f64()
    };
    let (theirs, ours) = (median(theirs), median(ours));
    println!("| {name} | {theirs:.2} s | {ours:.2} s | {:.2} |", ours / theirs);
}

/// Kills the only task of the app. Returns the time until the next one runs.
fn replacement_of_killed_task(cluster: &Cluster) -> Duration {
    let old = cluster.running(APP, 1)[0]["id"].as_str().unwrap().to_owned();
    let container = docker(&["ps", "--quiet", "--filter", &format!("label=platformd.task={old}")]).unwrap();
    docker(&["kill", container.trim()]).unwrap();
    let started_at = Instant::now();
    eventually("a new task runs", || {
        let tasks = get(&cluster.http[0], &format!("/v2/apps{APP}/tasks"))?.json();
        let runs = |task: &Value| task["id"] != old.as_str() && task["state"] == "TASK_RUNNING";
        tasks["tasks"].as_array()?.iter().any(runs).then_some(())
    });
    started_at.elapsed()
}

/// Makes the only task of the app unhealthy right after its first successful check, which is the worst moment. Returns the
/// time until the next task is healthy.
fn replacement_of_unhealthy_task(cluster: &Cluster) -> Duration {
    let healthy_task_except = |id: &Value| {
        eventually("a task is healthy", || {
            let tasks = get(&cluster.http[0], &format!("/v2/apps{APP}/tasks"))?.json();
            let is_healthy =
                |task: &&Value| task["id"] != *id && task["healthCheckResults"][0]["alive"] == true;
            tasks["tasks"].as_array()?.iter().find(is_healthy).cloned()
        })
    };
    let old = healthy_task_except(&Value::Null);
    get(&format!("{}:{}", old["host"].as_str().unwrap(), old["ports"][0]), "/fail").unwrap();
    let started_at = Instant::now();
    healthy_task_except(&old["id"]);
    let took = started_at.elapsed();
    cluster.running(APP, 1);
    took
}

/// What a script would do with Docker.
struct Containers {
    engine: Docker,
    image: String,
    command: String,
}

impl Containers {
    /// Starts containers side by side. Returns their ids, and the time until all of them run and respond.
    async fn start(&self, count: u64) -> (Vec<String>, Duration) {
        let started_at = Instant::now();
        let ids = join_all((0..count).map(|_| self.start_one())).await;
        (ids, started_at.elapsed())
    }

    async fn start_one(&self) -> String {
        let published = HashMap::from([(PORT.to_owned(), Some(vec![PortBinding::default()]))]);
        let body = ContainerCreateBody {
            image: Some(self.image.clone()),
            entrypoint: Some(vec!["/bin/sh".to_owned()]),
            cmd: Some(vec!["-c".to_owned(), self.command.clone()]),
            exposed_ports: Some(vec![PORT.to_owned()]),
            host_config: Some(HostConfig {
                init: Some(true),
                memory: Some(32 << 20),
                port_bindings: Some(published),
                ..HostConfig::default()
            }),
            ..ContainerCreateBody::default()
        };
        let options = CreateContainerOptionsBuilder::default().build();
        let id = self.engine.create_container(Some(options), body).await.unwrap().id;
        self.engine.start_container(&id, None).await.unwrap();
        let container = self.engine.inspect_container(&id, None::<InspectContainerOptions>).await.unwrap();
        let ports = container.network_settings.unwrap().ports.unwrap();
        let port = ports[PORT].as_ref().unwrap()[0].host_port.clone().unwrap();
        while !responds(&format!("127.0.0.1:{port}")).await {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        id
    }

    async fn stop(&self, ids: Vec<String>) {
        join_all(ids.iter().map(async |id| {
            let options = StopContainerOptionsBuilder::default().t(GRACE_SECONDS).build();
            self.engine.stop_container(id, Some(options)).await.unwrap();
            let options = RemoveContainerOptionsBuilder::default().force(true).build();
            self.engine.remove_container(id, Some(options)).await.unwrap();
        }))
        .await;
    }
}

async fn responds(address: &str) -> bool {
    let address = address.to_owned();
    let answer = tokio::task::spawn_blocking(move || get(&address, "/"));
    answer.await.unwrap().is_some_and(|answer| answer.status == 200)
}
