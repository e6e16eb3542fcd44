//! Draining agents of real clusters.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use rustix::process::Signal;
use serde_json::json;

use super::harness::{Cluster, Process, apply, eventually, get, http, put};

const INSTANCES: u64 = 18;

/// Samples how many tasks of `/web` run, until it is dropped.
struct Sampler {
    min_running: Arc<AtomicU64>,
    is_done: Arc<AtomicBool>,
    thread: Option<std::thread::JoinHandle<()>>,
}

impl Sampler {
    fn start(masters: Vec<String>) -> Self {
        let (min_running, is_done) = (Arc::new(AtomicU64::new(INSTANCES)), Arc::new(AtomicBool::new(false)));
        let (min, stop) = (Arc::clone(&min_running), Arc::clone(&is_done));
        let sample = move || {
            while !stop.load(Ordering::SeqCst) {
                for master in &masters {
                    let answer = get(master, "/v2/apps/web").filter(|answer| answer.status == 200);
                    if let Some(running) = answer.and_then(|it| it.json()["app"]["tasksRunning"].as_u64()) {
                        min.fetch_min(running, Ordering::SeqCst);
                    }
                }
                std::thread::sleep(Duration::from_millis(10));
            }
        };
        Self { min_running, is_done, thread: Some(std::thread::spawn(sample)) }
    }

    fn min_running(mut self) -> u64 {
        self.is_done.store(true, Ordering::SeqCst);
        self.thread.take().unwrap().join().unwrap();
        self.min_running.load(Ordering::SeqCst)
    }
}

/// Status of the drain, or else of the agent, and number of its tasks.
fn agent(cluster: &Cluster, id: &str) -> Option<(String, u64)> {
    let answer = cluster.ask(&format!("/v1/agents/{id}/drain"))?.json();
    let status = answer["drain"]["status"].as_str().or(answer["status"].as_str())?;
    Some((status.to_owned(), answer["tasks"].as_u64()?))
}

#[test]
fn drains_agent_without_losing_capacity_despite_leader_failure() {
    let mut cluster = Cluster::start(3, 3, "process");
    // One replacement at a time, so that the leader fails during the drain.
    let app = json!({"cmd": "exec sleep 1000", "cpus": 0.1, "mem": 16, "instances": INSTANCES,
        "upgradeStrategy": {"minimumHealthCapacity": 1.0, "maximumOverCapacity": 0.0}});
    apply(&cluster.http[0], "/web", &app);
    let tasks = cluster.running("/web", INSTANCES);
    let id = tasks[0]["slaveId"].as_str().unwrap().to_owned();
    let (_, before) = agent(&cluster, &id).unwrap();
    let leader = cluster.leader();
    let other = cluster.http[(leader + 1) % 3].clone();
    let sampler = Sampler::start(cluster.http.clone());

    // The command continues with another master.
    let url = format!("http://{}", cluster.http[leader]);
    let mut drain = Process::start(&["agents", "drain", &id, "--wait", "--url", &url]);
    eventually("the first task has moved", || agent(&cluster, &id).filter(|(_, left)| *left < before));
    cluster.masters[leader] = None;
    assert_eq!(drain.wait().code(), Some(0), "{}", drain.text());
    drain.wait_for_text(&format!("{before} of {before} instances left"));
    assert_eq!(agent(&cluster, &id), Some(("drained".to_owned(), 0)));
    cluster.running("/web", INSTANCES);
    assert_eq!(sampler.min_running(), INSTANCES);
    let url = format!("http://{other}");

    // A restarted agent stays drained; an active one gets tasks again.
    let dir = (0..3).find(|n| has_id(&cluster, *n, &id)).unwrap();
    cluster.agents[dir].as_mut().unwrap().kill();
    cluster.start_agent(dir);
    cluster.agents[dir].as_mut().unwrap().word_after("registered with the");
    let more = json!({"instances": INSTANCES + 6});
    apply(&other, "/web", &more);
    cluster.running("/web", INSTANCES + 6);
    assert_eq!(agent(&cluster, &id), Some(("drained".to_owned(), 0)));
    let mut activate = Process::start(&["agents", "activate", &id, "--url", &url]);
    assert_eq!(activate.wait().code(), Some(0), "{}", activate.text());
    apply(&other, "/web", &json!({"instances": INSTANCES + 12}));
    cluster.running("/web", INSTANCES + 12);
    assert!(agent(&cluster, &id).is_some_and(|(status, tasks)| status == "ready" && tasks > 0));
}

/// Whether the data directory of agent `n` contains the id.
fn has_id(cluster: &Cluster, n: usize, id: &str) -> bool {
    let files = std::fs::read_dir(cluster.data_dir(&format!("agent{n}"))).unwrap().flatten();
    files
        .filter_map(|file| std::fs::read(file.path()).ok())
        .any(|bytes| bytes.windows(id.len()).any(|found| found == id.as_bytes()))
}

#[test]
fn reports_blocked_drain_and_stops_tasks_at_deadline() {
    let cluster = Cluster::start(1, 1, "process");
    let api = &cluster.http[0];
    put(api, "/web", &json!({"cmd": "exec sleep 1000", "cpus": 0.1, "mem": 16, "instances": 2})).unwrap();
    let id = cluster.running("/web", 2)[0]["slaveId"].as_str().unwrap().to_owned();
    let url = format!("http://{api}");
    let mut drain = Process::start(&["agents", "drain", &id, "--wait", "--url", &url]);
    drain.word_after("2 instances of /web cannot move: no agent fits");
    drain.signal(Signal::INT);
    assert_eq!(drain.wait().code(), Some(1), "{}", drain.text());
    drain.wait_for_text("error: interrupted");
    assert_eq!(agent(&cluster, &id), Some(("draining".to_owned(), 2)));

    let args = ["agents", "drain", &id, "--deadline", "1s", "--wait", "--url", &url];
    let mut drain = Process::start(&args);
    assert_eq!(drain.wait().code(), Some(0), "{}", drain.text());
    for part in [
        ", deadline 20",
        "deadline passed; stopping 2 of 2 instances",
        "\n2 instances of /web are now pending; ",
    ] {
        drain.wait_for_text(part);
    }
    let cancelled = http(api, "DELETE", &format!("/v1/agents/{id}/drain"), &[], "").unwrap();
    assert_eq!(cancelled.status, 200, "{}", cancelled.body);
    cluster.running("/web", 2);
}
