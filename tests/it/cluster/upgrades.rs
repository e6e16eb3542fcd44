//! Upgrades that are interrupted by failures or by users.

use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};

use super::agents::agent_of;
use super::harness::{Cluster, apply, eventually, get};

/// Waits until `count` instances of a version are healthy and accepted by `is_expected`.
fn healthy(
    cluster: &Cluster,
    version: &Value,
    count: usize,
    is_expected: impl Fn(&Value) -> bool,
) -> Vec<Value> {
    eventually("the instances are healthy", || {
        let tasks = get(&cluster.http[0], "/v2/apps/web")?.json()["app"]["tasks"].as_array()?.clone();
        let is_healthy = |task: &Value| {
            task["version"] == *version && task["healthCheckResults"][0]["alive"] == true && is_expected(task)
        };
        let healthy: Vec<Value> = tasks.into_iter().filter(is_healthy).collect();
        (healthy.len() == count).then_some(healthy)
    })
}

/// The process of a task that runs `platformd hello`.
fn process_of(task: &Value) -> Option<i32> {
    let body = get(&format!("127.0.0.1:{}", task["ports"][0]), "/")?.body;
    body.trim().rsplit(' ').next()?.parse().ok()
}

#[test]
fn replaces_lost_old_instances_during_upgrade() {
    let mut cluster =
        Cluster::start_with(1, 3, "process", &["--agent-timeout", "3s", "--agent-restart-grace", "1s"]);
    let app = json!({
        "cmd": "exec /proc/$PPID/exe hello", "cpus": 0.1, "mem": 16, "instances": 2,
        "healthChecks": [{"protocol": "HTTP", "path": "/", "portIndex": 0, "intervalSeconds": 1}],
    });
    apply(&cluster.http[0], "/web", &app);
    let old = cluster.running("/web", 2);
    let version = &old[0]["version"];
    healthy(&cluster, version, 2, |_| true);

    // A version that does not become ready.
    let upgrade = apply(&cluster.http[0], "/web", &json!({"cmd": "exec sleep 1000"})).json();
    let killed = process_of(&old[0]).unwrap();
    kill_process(Pid::from_raw(killed).unwrap(), Signal::KILL).unwrap();
    let serving = healthy(&cluster, version, 2, |task| process_of(task).is_some_and(|pid| pid != killed));

    let lost = &serving[0];
    let n = agent_of(&cluster, lost["id"].as_str().unwrap());
    cluster.agents[n].as_mut().unwrap().kill();
    healthy(&cluster, version, 2, |task| task["slaveId"] != lost["slaveId"]);

    let deployment = format!("/v1/deployments/{}", upgrade["deploymentId"].as_str().unwrap());
    let deployment = cluster.ask(&deployment).unwrap().json();
    assert_eq!(deployment["status"], "running", "{deployment}");
}
