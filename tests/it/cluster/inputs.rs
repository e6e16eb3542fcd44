//! What tasks get from their agent: artifacts, secrets and host directories.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use serde_json::json;

use super::harness::{Cluster, apply, eventually, get, put};

#[test]
fn task_gets_artifacts_secrets_and_volumes() {
    let cluster = Cluster::start(1, 1, "process");
    let (shared, secrets) =
        (PathBuf::from(cluster.data_dir("shared")), PathBuf::from(cluster.data_dir("secrets")));
    fs::create_dir_all(&shared).unwrap();
    fs::create_dir_all(&secrets).unwrap();
    fs::write(secrets.join("db"), "pass-word-1\n").unwrap();
    fs::write(shared.join("run.sh"), "#!/bin/sh\necho \"$PASSWORD\" > out/result; exec sleep 1000\n")
        .unwrap();
    let archive = shared.join("site.tar.gz");
    let packed = Command::new("tar").arg("-czf").arg(&archive).arg("-C").arg(&shared).arg("run.sh").status();
    assert!(packed.unwrap().success());
    let out = shared.join("out");
    let app = json!({
        "cmd": "sh ./run.sh", "cpus": 0.1, "mem": 32,
        "fetch": [{"uri": format!("file://{}", archive.display())}],
        "secrets": {"password": {"source": "db"}},
        "env": {"PASSWORD": {"secret": "password"}},
        "container": {"type": "MESOS", "volumes": [{"containerPath": "out", "hostPath": out, "mode": "RW"},
            {"containerPath": "file", "hostPath": archive, "mode": "RW"}]},
    });
    let answer = put(&cluster.http[0], "/a", &app).unwrap();
    assert_eq!(answer.status, 201, "{}", answer.body);
    let tasks = cluster.running("/a", 1);
    assert_eq!(tasks[0]["ipAddresses"], json!([{"ipAddress": "127.0.0.1", "protocol": "IPv4"}]));
    let result = eventually("the task writes its result", || {
        fs::read_to_string(out.join("result")).ok().filter(|text| text.ends_with('\n'))
    });
    assert_eq!(result, "pass-word-1\n");
    for path in ["/v2/apps/a", "/v2/groups", "/v2/tasks", "/v2/queue"] {
        let body = get(&cluster.http[0], path).unwrap().body;
        assert!(!body.contains("pass-word-1"), "{path}");
    }
    let logs = [cluster.masters[0].as_ref().unwrap().text(), cluster.agents[0].as_ref().unwrap().text()];
    assert!(!logs.concat().contains("pass-word-1"));
}

#[test]
fn reports_missing_artifact_and_secret_as_task_failure() {
    let cluster = Cluster::start(1, 1, "process");
    let missing = cluster.data_dir("shared/missing");
    let fetch = json!({"cmd": "sleep 1", "cpus": 0.1, "mem": 32, "fetch": [{"uri": missing}]});
    let secret = json!({
        "cmd": "sleep 1", "cpus": 0.1, "mem": 32,
        "secrets": {"a": {"source": "missing"}}, "env": {"A": {"secret": "a"}},
        "container": {"type": "MESOS", "volumes": [
            {"containerPath": "out", "hostPath": cluster.data_dir("shared"), "mode": "RW"}]},
    });
    let agent = eventually("the agent has registered", || {
        Some(get(&cluster.http[0], "/v1/agents")?.json()["agents"][0]["http"].as_str()?.to_owned())
    });
    assert_eq!(get(&agent, "/metrics").unwrap().status, 200);
    let mut from_agent = fetch.clone();
    from_agent["fetch"][0]["uri"] = json!(format!("http://{agent}/metrics"));
    for (id, app, expected) in [
        ("/from-agent", from_agent, "403"),
        ("/fetch", fetch, "Failed to fetch all URIs for container"),
        ("/secret", secret, "cannot read secret"),
    ] {
        assert_eq!(apply(&cluster.http[0], id, &app).status, 201);
        eventually("the failure is reported", || {
            let app = get(&cluster.http[0], &format!("/v2/apps{id}"))?.json();
            app["app"]["lastTaskFailure"]["message"].as_str()?.contains(expected).then_some(())
        });
    }

    eventually("no sandbox is left", || {
        (fs::read_dir(cluster.data_dir("agent0/tasks")).unwrap().count() == 0).then_some(())
    });
}
