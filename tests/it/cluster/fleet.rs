//! Starts many tasks on simulated agents while the leader is killed.

use std::collections::BTreeSet;

use platformd::domain::TaskId;
use platformd::testkit::simulated_agents::{SimulatedAgents, SimulatedAgentsSettings};
use serde_json::json;

use super::harness::{Cluster, eventually, put};

const AGENTS: usize = 50;
const INSTANCES: u64 = 500;

/// Promises N4, N5 and N8.
#[test]
fn runs_each_instance_once_despite_leader_failure() {
    let mut cluster = Cluster::start(3, 0, "process");
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let masters = (0..3).map(|n| cluster.cluster_address(n).to_owned()).collect();
    let simulated_agents = runtime.block_on(async {
        SimulatedAgents::start(SimulatedAgentsSettings::new(masters, AGENTS, 16.0, 65_536.0))
    });
    eventually("every agent registers", || {
        (simulated_agents.stats().registered == AGENTS as u64).then_some(())
    });
    let leader = cluster.leader();
    let app = json!({"id": "/fleet", "cmd": "sleep 1000", "cpus": 0.1, "mem": 16, "instances": INSTANCES,
        "portDefinitions": []});
    eventually("the app is created", || {
        put(&cluster.http[leader], "/fleet", &app).filter(|answer| answer.status == 201)
    });
    eventually("the first tasks run", || (simulated_agents.stats().confirmed > 0).then_some(()));
    cluster.masters[leader] = None;
    let known: BTreeSet<(String, String)> = cluster
        .running("/fleet", INSTANCES)
        .iter()
        .map(|task| (task["id"].as_str().unwrap().to_owned(), task["slaveId"].as_str().unwrap().to_owned()))
        .collect();
    let running = || -> BTreeSet<(String, String)> {
        simulated_agents.running().iter().map(|(task, agent)| (task.to_string(), agent.to_string())).collect()
    };
    eventually("agents run exactly the tasks that the API shows", || (running() == known).then_some(()));
    let instances: BTreeSet<String> =
        known.iter().map(|(task, _)| TaskId::new(task.as_str()).parts().unwrap().0.to_string()).collect();
    assert_eq!(instances.len() as u64, INSTANCES);
    assert_eq!(simulated_agents.stats().duplicates, 0);
    let has_all_tasks = |history: &serde_json::Value| {
        history["points"].as_array().unwrap().iter().any(|it| it["tasks"] == INSTANCES)
    };
    eventually("the new leader has the usage of all tasks", || {
        std::thread::sleep(std::time::Duration::from_millis(200));
        Some(cluster.ask("/v1/usage/history?app=/fleet")?.json()).filter(has_all_tasks)
    });
}
