//! Leader failures, request forwarding, and startup errors of masters.

mod levels;

use std::time::{Duration, Instant};

use rustix::process::Signal;
use serde_json::json;

use super::harness::{Cluster, Process, eventually, get, http, put};

/// Number of leaders to kill. `PLATFORMD_TEST_KILLS` overrides it.
fn kills() -> usize {
    std::env::var("PLATFORMD_TEST_KILLS").ok().and_then(|kills| kills.parse().ok()).unwrap_or(4)
}

fn sleeper(id: &str) -> serde_json::Value {
    json!({"id": id, "cmd": "exec sleep 1000", "cpus": 0.1, "mem": 16})
}

/// Creates an app. Retries with the same idempotency key until a master acknowledges it.
fn write(cluster: &Cluster, n: usize) {
    let (id, key) = (format!("/written/n{n}"), format!("key-{n}"));
    let body =
        json!({"id": id, "cmd": "exec sleep 1000", "cpus": 0.01, "mem": 1, "instances": 0}).to_string();
    eventually("a write is acknowledged", || {
        cluster.http.iter().find_map(|master| {
            let answer = http(master, "PUT", &format!("/v2/apps{id}"), &[("Idempotency-Key", &key)], &body)?;
            (answer.status < 300).then_some(())
        })
    });
}

#[test]
fn keeps_acknowledged_writes_and_tasks_when_leaders_are_killed() {
    let mut cluster = Cluster::start(3, 2, "process");
    let steady = json!({"id": "/steady", "cmd": "exec sleep 1000", "cpus": 0.1, "mem": 16, "instances": 4});
    eventually("the app is created", || {
        put(&cluster.http[0], "/steady", &steady).filter(|answer| answer.status < 300)
    });
    let before = cluster.running("/steady", 4);
    let mut outages = Vec::new();
    let mut written = 0;
    for _ in 0..kills() {
        for _ in 0..3 {
            write(&cluster, written);
            written += 1;
        }
        let leader = cluster.leader();
        cluster.masters[leader].as_mut().unwrap().kill();
        let started = Instant::now();
        write(&cluster, written);
        written += 1;
        outages.push(started.elapsed());
        cluster.start_master(leader);
    }
    let listed = eventually("the apps are listed", || cluster.ask("/v2/apps")).json();
    let ids: Vec<&str> =
        listed["apps"].as_array().unwrap().iter().map(|app| app["id"].as_str().unwrap()).collect();
    for n in 0..written {
        assert!(ids.contains(&format!("/written/n{n}").as_str()), "write {n} is lost");
    }
    let ids = |tasks: &[serde_json::Value]| {
        let mut ids: Vec<String> = tasks.iter().map(|task| task["id"].to_string()).collect();
        ids.sort();
        ids
    };
    assert_eq!(ids(&before), ids(&cluster.running("/steady", 4)), "tasks were restarted");
    outages.sort();
    println!("killed {} leaders, no write of {written} lost; outages {outages:?}", kills());
    let median = outages[outages.len() / 2];
    println!("median outage {median:?}");
    assert!(median < Duration::from_secs(30));
}

#[test]
fn standbys_forward_requests_to_leader() {
    let cluster = Cluster::start(3, 1, "process");
    let leader = cluster.leader();
    let standby = &cluster.http[(leader + 1) % 3];
    let answer = put(standby, "/a", &sleeper("/a")).unwrap();
    assert_eq!(answer.status, 201, "{}", answer.body);
    assert_eq!(answer.header("X-Marathon-Leader"), Some(format!("http://{}", cluster.http[leader]).as_str()));
    assert_eq!(answer.header("X-Marathon-Via"), Some(format!("1.1 {standby}").as_str()));
    assert!(answer.header("Marathon-Deployment-Id").is_some());
    for master in &cluster.http {
        assert_eq!(get(master, "/v2/leader").unwrap().json(), json!({"leader": cluster.http[leader]}));
        assert_eq!(get(master, "/").unwrap().header("Location"), Some("/ui/"));
    }
}

#[test]
fn transfers_leadership_before_shutdown() {
    let mut cluster = Cluster::start(3, 1, "process");
    let leader = cluster.leader();
    let process = cluster.masters[leader].as_mut().unwrap();
    process.signal(Signal::TERM);
    assert!(process.wait().success(), "{}", process.text());
    let standby = cluster.http[(leader + 1) % 3].clone();
    let answer = put(&standby, "/a", &sleeper("/a")).unwrap();
    assert_eq!(answer.status, 201, "{}", answer.body);
    assert_ne!(cluster.leader(), leader);
}

#[test]
fn standby_reports_missing_leader_quickly() {
    let cluster = Cluster::start(3, 0, "process");
    let leader = cluster.leader();
    let standby = (leader + 1) % 3;
    let others = || {
        cluster.masters.iter().enumerate().filter(|(n, _)| *n != standby).filter_map(|(_, it)| it.as_ref())
    };
    others().for_each(|master| master.signal(Signal::STOP));
    let standby = &cluster.http[standby];
    // Forwarded to the frozen leader. `get` would give up before the standby's timeout for responses.
    assert_eq!(get(standby, "/v2/apps").unwrap().status, 502);
    let ready = get(standby, "/ready").unwrap();
    assert!(ready.status == 503 && ready.body.contains("leader"), "{}", ready.body);
    // Not forwarded. `api::proxy` checks how long the standby waits in both cases.
    let refused = get(standby, "/v2/apps").unwrap();
    assert!(
        refused.status == 502 && refused.body.contains("Could not determine the current leader"),
        "{refused:?}"
    );
    others().for_each(|master| master.signal(Signal::CONT));
    eventually("the cluster has recovered", || {
        (get(standby, "/ready")?.status == 200 && get(standby, "/v2/apps")?.status == 200).then_some(())
    });
}

#[test]
fn logs_outage_of_master_once() {
    let mut cluster = Cluster::start(3, 0, "process");
    let leader = cluster.leader();
    let standby = (leader + 1) % 3;
    let lines = |cluster: &Cluster, text: &str| {
        cluster.masters[leader].as_ref().unwrap().text().matches(text).count()
    };
    // Masters that start late are also reported.
    let before = [lines(&cluster, "does not respond"), lines(&cluster, "responds again")];
    cluster.masters[standby].as_mut().unwrap().kill();
    eventually("the outage is logged", || (lines(&cluster, "does not respond") > before[0]).then_some(()));
    cluster.start_master(standby);
    eventually("its end is logged", || (lines(&cluster, "responds again") > before[1]).then_some(()));
    let after = [lines(&cluster, "does not respond"), lines(&cluster, "responds again")];
    assert_eq!(after, before.map(|count| count + 1));
    assert_eq!(lines(&cluster, "openraft"), 0, "{}", cluster.masters[leader].as_ref().unwrap().text());
}

#[test]
fn agent_logs_that_its_master_has_stopped() {
    let mut cluster = Cluster::start(1, 1, "process");
    cluster.masters[0].take().unwrap().stop(Signal::TERM);
    let agent = cluster.agents[0].as_ref().unwrap();
    let text = eventually("the agent logs the end of the connection", || {
        Some(agent.text()).filter(|it| it.contains("closed the connection") || it.contains("lost the leader"))
    });
    assert!(!text.contains("too many unsent"), "{text}");
}

#[tokio::test]
async fn closed_connection_is_no_failed_authentication() {
    use platformd::transport::{ClusterSecret, Purpose, Security};
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let security = Security::for_master(&ClusterSecret::parse(&"ab".repeat(16)).unwrap()).unwrap();
    let close = async { drop(listener.accept().await) };
    let error = tokio::join!(security.dial(&address, Purpose::Masters), close).0.err().unwrap();
    assert_ne!(error.kind(), std::io::ErrorKind::PermissionDenied);
    assert!(error.to_string().contains("closed the connection"), "{error}");
}

#[test]
fn single_master_refuses_to_start_without_log() {
    let mut cluster = Cluster::start(1, 0, "process");
    cluster.leader();
    cluster.masters[0].as_mut().unwrap().kill();
    std::fs::write(find_log(std::path::Path::new(&cluster.data_dir("master0"))), b"").unwrap();
    cluster.start_master(0);
    let restarted = cluster.masters[0].as_mut().unwrap();
    assert_eq!(restarted.wait().code(), Some(3));
    eventually("the error is printed", || restarted.text().contains("missing or empty").then_some(()));
}

#[test]
fn master_reports_locked_directory_and_corrupt_log() {
    let mut cluster = Cluster::start(1, 1, "process");
    let dir = cluster.data_dir("master0");
    let args = ["master", "--data-dir", &dir, "--http", "127.0.0.1:0", "--cluster", "127.0.0.1:0"];
    let mut second = Process::start(&args);
    assert_eq!(second.wait().code(), Some(3));
    eventually("the error is printed", || second.text().contains("in use").then_some(()));
    cluster.masters[0].as_mut().unwrap().kill();
    let segment = find_log(std::path::Path::new(&dir));
    let mut bytes = std::fs::read(&segment).unwrap();
    // Within the first record, which was synced.
    bytes[12] ^= 0xff;
    std::fs::write(&segment, bytes).unwrap();
    let mut third = Process::start(&args);
    let status = third.wait();
    assert_eq!(status.code(), Some(3), "{}", third.text());
    let name = segment.file_name().unwrap().to_string_lossy().into_owned();
    eventually("the error is printed", || third.text().contains(&name).then_some(()));
}

/// Returns the first log segment below `dir`.
fn find_log(dir: &std::path::Path) -> std::path::PathBuf {
    let mut found = Vec::new();
    let mut dirs = vec![dir.to_owned()];
    while let Some(dir) = dirs.pop() {
        for entry in std::fs::read_dir(dir).unwrap().flatten() {
            if entry.path().is_dir() {
                dirs.push(entry.path());
            } else if entry.path().extension().is_some_and(|end| end == "wal") {
                found.push(entry.path());
            }
        }
    }
    found.sort();
    found.first().expect("a log segment").clone()
}

#[test]
fn hung_master_makes_no_other_clock_look_wrong() {
    let cluster = Cluster::start_with(3, 0, "process", &["--election-timeout", "2s"]);
    let leader = cluster.leader();
    cluster.masters[(leader + 1) % 3].as_ref().unwrap().signal(Signal::STOP);
    let until = Instant::now() + Duration::from_secs(8);
    while Instant::now() < until {
        let status = eventually("the leader answers", || get(&cluster.http[leader], "/v1/status")).body;
        assert!(!status.contains("clock_skew"), "{status}");
        std::thread::sleep(Duration::from_millis(100));
    }
    let members = get(&cluster.http[leader], "/v1/members").unwrap().json()["members"].take();
    let timeouts = members.as_array().unwrap().iter().filter(|it| it["electionTimeoutMillis"] == 2000.0);
    assert!(timeouts.count() >= 2, "{members}");
}
