//! What another user of the machine may do with servers on loopback that have no passwords.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;

use platformd::testkit::has_root;
use rustix::process::Uid;
use serde_json::json;

use crate::cluster::harness::{Cluster, apply, get, http};

/// Runs `work` in a thread of the user `nobody`.
fn as_nobody(work: impl FnOnce() + Send) {
    std::thread::scope(|scope| {
        scope.spawn(|| {
            rustix::thread::set_thread_uid(Uid::from_raw(65_534)).unwrap();
            work();
        });
    });
}

#[test]
fn another_user_runs_nothing_and_reads_no_variables_or_files() {
    if !has_root() {
        return;
    }
    let cluster = Cluster::start(3, 1, "process");
    let app = json!({"cmd": "exec sleep 1000", "cpus": 0.1, "mem": 16, "env": {"DB_PW": "pl4nt3d"}});
    assert_eq!(apply(&cluster.http[0], "/web", &app).status, 201);
    let task = cluster.running("/web", 1)[0]["id"].as_str().unwrap().to_owned();
    let agent = cluster.ask("/v1/agents").unwrap().json()["agents"][0]["http"].as_str().unwrap().to_owned();
    let files = format!("/v1/tasks/{task}/files");
    assert_eq!(get(&agent, &files).unwrap().status, 200);
    assert!(cluster.ask("/v2/apps/web").unwrap().body.contains("pl4nt3d"));
    let cluster_port = cluster.cluster_address(0).to_owned();
    let masters = cluster.http.clone();
    as_nobody(|| {
        for master in &masters {
            let refused = http(master, "PUT", "/v2/apps/other", &[], &app.to_string()).unwrap();
            assert!(refused.status == 403 && refused.body.contains("--http-credentials"), "{}", refused.body);
            assert_eq!(get(master, &files).unwrap().status, 403);
            // A standby drops the headers that this one names before it forwards the request.
            let read =
                http(master, "GET", "/v2/apps/web", &[("Connection", "x-platformd-stranger")], "").unwrap();
            assert_eq!(read.json()["app"]["env"], json!({"DB_PW": "(hidden)"}));
            assert_eq!(http(master, "PUT", "/v1/kv/key", &[], "1").unwrap().status, 200);
            for path in ["/metrics", "/v1/catalog/services", "/v1/kv/key"] {
                assert_eq!(get(master, path).unwrap().status, 200, "{path}");
            }
        }
        assert!(get(&agent, &files).unwrap().body.contains("--http-credentials"));
        assert_eq!(get(&agent, "/metrics").unwrap().status, 200);
        let mut connection = TcpStream::connect(&cluster_port).unwrap();
        connection.write_all(b"P").unwrap();
        assert_eq!(connection.read(&mut [0; 1]).unwrap_or(0), 0);
    });
    cluster.masters[0].as_ref().unwrap().wait_for_text("another user of this machine");
}
