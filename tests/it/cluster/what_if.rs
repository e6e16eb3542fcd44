//! What-if and rebalance on a real cluster.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use serde_json::{Value, json};

use super::harness::{Cluster, apply, eventually, get, http};
use crate::spawned::platformd;

fn app(id: &str, instances: u32, cpus: f64) -> Value {
    json!({"id": id, "cmd": "exec sleep 1000", "cpus": cpus, "mem": 16, "instances": instances})
}

fn by_agent(tasks: &[Value]) -> BTreeMap<String, usize> {
    let mut agents = BTreeMap::new();
    for task in tasks {
        *agents.entry(task["slaveId"].as_str().unwrap().to_owned()).or_default() += 1;
    }
    agents
}

fn running_now(master: &str, app: &str) -> Option<u64> {
    get(master, &format!("/v2/apps{app}"))?.json()["app"]["tasksRunning"].as_u64()
}

#[test]
fn what_if_matches_actual_deployment() {
    let cluster = Cluster::start(1, 2, "process");
    let master = cluster.http[0].clone();
    apply(&master, "/old", &app("/old", 3, 0.5));
    cluster.running("/old", 3);
    let request = json!({"put": [app("/new", 4, 0.3)]}).to_string();
    let answer = http(&master, "POST", "/v1/what-if", &[], &request).unwrap();
    assert_eq!(answer.status, 200, "{}", answer.body);
    let json = answer.json();
    let changes = json["changes"].as_array().unwrap().iter();
    let predicted: BTreeMap<String, usize> = changes
        .map(|it| {
            (
                it["to"]["id"].as_str().unwrap().to_owned(),
                usize::try_from(it["instances"].as_u64().unwrap()).unwrap(),
            )
        })
        .collect();
    apply(&master, "/new", &app("/new", 4, 0.3));
    assert_eq!(by_agent(&cluster.running("/new", 4)), predicted);

    let url = format!("http://{master}");
    let what_if = |args: &[&str]| {
        let output = platformd(&[&["what-if", "--url", &url], args].concat()).output().unwrap();
        (output.status.code(), String::from_utf8_lossy(&output.stdout).into_owned())
    };
    let (code, text) = what_if(&["--scale", "/new", "5"]);
    assert!(code == Some(0) && text.contains("start 1 instance of /new on "), "{code:?} {text}");
    let (code, text) = what_if(&["--scale", "/new", "100"]);
    assert!(
        code == Some(5) && text.contains(" of 100 instances would be pending; no agent fits: "),
        "{code:?} {text}"
    );
    let (code, _) = what_if(&["--scale", "/nope", "1"]);
    assert_eq!(code, Some(1));
}

#[test]
fn rebalances_to_new_agent_without_losing_capacity() {
    let mut cluster = Cluster::start(1, 1, "process");
    let master = cluster.http[0].clone();
    apply(&master, "/web", &app("/web", 4, 0.9));
    let before = by_agent(&cluster.running("/web", 4));
    assert_eq!(before.len(), 1);
    cluster.add_agent();
    let url = format!("http://{master}");
    let rebalance = |args: &[&str]| {
        let output = platformd(&[&["rebalance", "--url", &url], args].concat()).output().unwrap();
        assert_eq!(output.status.code(), Some(0), "{}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8_lossy(&output.stdout).into_owned()
    };
    // The new agent is ineligible until its first message.
    let plan = eventually("a plan", || {
        let plan = rebalance(&[]);
        plan.contains("Would move").then_some(plan)
    });
    assert_eq!(
        plan.lines().filter(|line| line.contains(" from ") && line.contains(" to ")).count(),
        2,
        "{plan}"
    );
    assert_eq!(by_agent(&cluster.running("/web", 4)), before, "a plan records nothing");

    let (is_over, samples) = (AtomicBool::new(false), AtomicU64::new(0));
    let min_running = std::thread::scope(|scope| {
        let watching = scope.spawn(|| {
            let mut min_running = u64::MAX;
            while !is_over.load(Ordering::SeqCst) {
                if let Some(running) = running_now(&master, "/web") {
                    min_running = min_running.min(running);
                    samples.fetch_add(1, Ordering::SeqCst);
                }
            }
            min_running
        });
        eventually("the first sample", || (samples.load(Ordering::SeqCst) > 0).then_some(()));
        let applied = rebalance(&["--apply"]);
        assert!(applied.starts_with("Moving now:"), "{applied}");
        let spread = eventually("two instances on each agent", || {
            let tasks = cluster.ask("/v2/apps//web/tasks")?.json()["tasks"].as_array()?.clone();
            let spread = by_agent(&tasks);
            (tasks.len() == 4 && spread.len() == 2 && spread.values().all(|count| *count == 2))
                .then_some(spread)
        });
        assert_eq!(spread.len(), 2);
        is_over.store(true, Ordering::SeqCst);
        watching.join().unwrap()
    });
    assert!(min_running >= 4, "only {min_running} instances ran in {samples:?} samples");
    assert!(rebalance(&["--plan"]).starts_with("The cluster is balanced. Nothing to move.\n"));
}
