//! A token with a scope in the commands, and in the audit log.

use std::os::unix::fs::PermissionsExt as _;

use platformd::testkit::image::TestImage;

use super::*;
use crate::spawned::{Process, platformd};

/// Returns the token of `/team-a`, too.
fn cluster_with_token(runtime: &'static str, agents: usize) -> (Cluster, String) {
    let mut cluster = Cluster::start(1, agents, runtime);
    let credentials = cluster.data_dir("credentials");
    std::fs::write(&credentials, "ann:secret").unwrap();
    std::fs::set_permissions(&credentials, std::fs::Permissions::from_mode(0o600)).unwrap();
    cluster.prelude = format!(
        "export PLATFORMD_HTTP_CREDENTIALS={credentials} PLATFORMD_AUDIT_LOG={}",
        cluster.data_dir("audit")
    );
    cluster.masters[0] = None;
    cluster.start_master(0);
    let create = format!("token create ci --role deployer --scope /team-a --http-credentials {credentials}");
    let token = eventually("the token is created", || {
        command(&cluster, &create).lines().find(|it| it.starts_with("pdt_")).map(str::to_owned)
    });
    (cluster, token)
}

fn with_token(cluster: &Cluster, token: &str, line: &str) -> std::process::Command {
    let mut command = platformd(&line.split(' ').collect::<Vec<_>>());
    command.env("PLATFORMD_URL", &cluster.http[0]).env("PLATFORMD_TOKEN", token);
    command
}

#[test]
fn token_names_its_framework_and_refusals_are_logged_as_such() {
    let Some(image) = TestImage::shared("v1") else { return };
    let (cluster, token) = cluster_with_token("docker", 1);
    let (master, authorization) = (cluster.http[0].clone(), format!("Bearer {token}"));
    let subscribe = |role: &str| {
        let info = json!({"name": "batch", "user": "", "role": role});
        let call = json!({"type": "SUBSCRIBE", "subscribe": {"framework_info": info}});
        let header = format!("Authorization: {authorization}\r\n");
        eventually("it subscribes", || Events::open(&master, "/api/v1/scheduler", &header, &call).ok())
    };
    subscribe("team-b").next("ERROR");
    let mut events = subscribe("team-a");
    let mut scheduler =
        Scheduler { id: events.next("SUBSCRIBED")["framework_id"].take(), master, events, authorization };
    let shell = json!({"value": "echo awake; exec sleep 1000"});
    let container = json!({"type": "DOCKER", "docker": {"image": image.name(), "network": "BRIDGE"}});
    scheduler.launch_with(&[
        ("one", json!({"command": shell, "container": container})),
        ("process", json!({"command": shell})),
    ]);
    assert_eq!(scheduler.update("process")["state"], "TASK_ERROR");
    let run = |line: &str| {
        let output = with_token(&cluster, &token, line).output().unwrap();
        (output.status.success(), String::from_utf8([output.stdout, output.stderr].concat()).unwrap())
    };
    eventually("the task has printed", || {
        (run("logs batch/one") == (true, "awake\n".to_owned())).then_some(())
    });
    for line in ["ps batch", "top batch", "status localhost"] {
        assert!(run(line).0, "{line}: {:?}", run(line));
    }
    for line in ["logs team-b/web", "status other", "ps other"] {
        assert!(run(line).1.contains("limited to /team-a"), "{line}: {:?}", run(line));
    }
    let audit = std::fs::read_to_string(cluster.data_dir("audit")).unwrap();
    let calls = audit.lines().filter(|line| line.contains("/api/v1/scheduler"));
    let results: Vec<Value> =
        calls.map(|line| serde_json::from_str::<Value>(line).unwrap()["result"].take()).collect();
    assert_eq!(results, ["denied", "ok", "denied"], "{audit}");
}

#[test]
fn watching_commands_end_when_their_token_is_revoked() {
    let (cluster, token) = cluster_with_token("process", 0);
    let run = |token: &str, line| with_token(&cluster, token, line).output().unwrap();
    assert!(run(&format!("\u{feff}{token}"), "kv put team-a/key first").status.success());
    assert!(run(&token, "run --name /team-a/web -d 127.0.0.1:1/none").status.success());
    let quoted = String::from_utf8(run(&format!("\"{token}\""), "ps").stderr).unwrap();
    assert!(quoted.contains("starts with pdt_") && !quoted.contains(&token), "{quoted}");
    let watchers = [("kv watch team-a/key", "first"), ("events -f", "/team-a/web")].map(|(line, text)| {
        let watcher = Process::spawn(with_token(&cluster, &token, line));
        watcher.wait_for_text(text);
        watcher
    });
    command(&cluster, &format!("token revoke ci --http-credentials {}", cluster.data_dir("credentials")));
    for mut watcher in watchers {
        assert_eq!(watcher.wait().code(), Some(1));
        watcher.wait_for_text("refused PLATFORMD_TOKEN");
    }
}
