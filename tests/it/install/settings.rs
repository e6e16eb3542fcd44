//! Settings and logins that the cluster stores.

use std::io::{Read as _, Write as _};
use std::net::TcpListener;
use std::process::Stdio;
use std::sync::{Arc, Mutex};

use serde_json::json;

use super::*;
use crate::spawned::http;

const PASSWORD: &str = "pass-4711-word";

fn count_files(dir: &Path) -> usize {
    fs::read_dir(dir).map_or(0, Iterator::count)
}

fn log_in(machine: &Machine) {
    let mut login = platformd(&["registry", "login", "https://Registry.example:5000/v2/", "-u", "ci"]);
    let mut login =
        login.env("XDG_CONFIG_HOME", machine.path("config")).stdin(Stdio::piped()).spawn().unwrap();
    writeln!(login.stdin.take().unwrap(), "{PASSWORD}").unwrap();
    assert!(login.wait().unwrap().success());
}

#[test]
fn apply_to_masters_that_join_later_and_take_over() {
    let (first, first_master, _) = Machine::first();
    eventually("init has scheduled backups", || {
        (count_files(&first.path("var/lib/platformd/backups")) > 0).then_some(())
    });
    let (backups, audit) = (first.path("other"), first.path("log/audit.log"));
    first.run(&["settings", "set", "audit-log", audit.to_str().unwrap()]).expect_success();
    first
        .run(&["settings", "set", "log-sink", &format!("loki://ann:{PASSWORD}@127.0.0.1:1")])
        .expect_success();
    log_in(&first);
    first.run(&["settings", "set", "backup-dir", backups.to_str().unwrap()]).expect_success();
    first.run(&["settings", "set", "backup-every", "1s"]).expect_success();
    let ((second, second_master), (_third, _third_master)) = (first.add_master(&[]), first.add_master(&[]));
    first.wait_for_voters(3);

    drop(first_master);
    let before = count_files(&backups);
    eventually("the next leader writes backups", || (count_files(&backups) > before + 1).then_some(()));
    assert_eq!(
        second.as_admin(&["settings", "get", "log-sink"]).expect_success(),
        "loki://***@127.0.0.1:1\n"
    );
    let logins = second.as_admin(&["registry", "list"]).expect_success();
    assert!(logins.contains("registry.example:5000  ci"), "{logins}");

    second.as_admin(&["settings", "unset", "audit-log"]).expect_success();
    second.as_admin(&["registry", "logout", "registry.example:5000"]).expect_success();
    let line = |line: &str| {
        let line: Value = serde_json::from_str(line).unwrap();
        format!("{} {}", line["action"].as_str().unwrap(), line["object"].as_str().unwrap())
    };
    let lines: Vec<String> = fs::read_to_string(&audit).unwrap().lines().map(line).collect();
    assert_eq!(lines[0], "PUT /v1/settings/{setting} audit-log");
    assert_eq!(lines.last().unwrap(), "DELETE /v1/settings/{setting} audit-log");

    second.as_admin(&["settings", "unset", "backup-dir"]).expect_success();
    let log = second_master.text();
    drop((second_master, _third_master));
    for (path, bytes) in
        first.files().into_iter().chain(second.files()).chain([("log".into(), log.into_bytes())])
    {
        assert!(!String::from_utf8_lossy(&bytes).contains(PASSWORD), "{path:?} has the password");
    }
}

#[test]
fn refuses_bad_values_and_other_roles() {
    let (first, _master, _) = Machine::first();
    let set = |name, value| first.run(&["settings", "set", name, value]);
    set("colour", "red").expect_error(2, "expected one of acme-email");
    set("allow", "exec").expect_error(2, "each machine decides");
    set("backup-dir", "backups").expect_error(2, "absolute path");
    set("backup-every", "often").expect_error(2, "backup-every");
    set("backup-every", "1.5h").expect_error(2, "whole numbers");
    set("trusted-networks", "10.0.0.0/33").expect_error(2, "is not a network");
    first.run(&["settings", "get", "acme-email"]).expect_error(1, "is not set");
    assert!(set("acme-directory", "https://127.0.0.1:1/dir").stderr.contains("once acme-email is set"));

    let send = |role: &str, method: &str, path: &str, body: Option<&Value>| {
        let name = format!("{role}-{}", platformd::env::random_u64());
        let token = first.run(&["token", "create", &name, "--role", role]).expect_success();
        let authorization = format!("Bearer {}", token.trim());
        http(
            &first.http,
            method,
            path,
            &[("Authorization", &authorization), ("Content-Type", "application/json")],
            &body.map(Value::to_string).unwrap_or_default(),
        )
        .unwrap()
    };
    let url = json!({"value": format!("lokki://ann:{PASSWORD}@127.0.0.1:1")});
    let refused = send("admin", "PUT", "/v1/settings/log-sink", Some(&url));
    assert!(refused.status == 422 && !refused.json().to_string().contains(PASSWORD), "{}", refused.json());
    assert_eq!(send("admin", "PUT", "/v1/settings/colour", Some(&url)).status, 404);
    for (method, path) in
        [("GET", "/v1/settings"), ("GET", "/v1/registries"), ("DELETE", "/v1/settings/audit-log")]
    {
        assert_eq!(send("deployer", method, path, None).status, 403, "{path}");
    }
}

#[test]
fn status_names_masters_that_differ_or_fail() {
    let (first, _master, _) = Machine::first();
    let own_dir = first.path("own");
    let flags = ["--backup-dir", own_dir.to_str().unwrap(), "--acme-email", "ops@example.com"];
    let (second, _second_master) =
        first.add_master(&[&flags[..], &["--acme-directory", "https://127.0.0.1:1/"]].concat());
    first.wait_for_status(&format!("master {}: has its own backup-dir", second.http), true);
    first.wait_for_status(&format!("master {}: has no acme-email", first.http), true);
    assert!(
        first
            .run(&["settings", "set", "backup-dir", own_dir.to_str().unwrap()])
            .stderr
            .contains(&second.http)
    );
    first.wait_for_status("its own backup-dir", false);

    let other_file = first.path("notes.txt");
    fs::write(&other_file, "mine\n").unwrap();
    first.run(&["settings", "set", "audit-log", other_file.to_str().unwrap()]).expect_success();
    first.wait_for_status(&format!("master {}: audit-log does not work here", second.http), true);
    assert_eq!(first.read("notes.txt"), "mine\n");
    first.run(&["settings", "unset", "audit-log"]).expect_success();
    first.wait_for_status("audit-log", false);
}

#[test]
fn agents_follow_the_log_sink_without_a_restart() {
    let (first, _master, _) = Machine::first();
    let _agent = first.start_agent();
    first.deploy(
        &json!({"id": "/talk", "cmd": "while :; do echo tick; sleep 0.2; done", "cpus": 0.1, "mem": 16}),
    );
    let closed = free_addresses(1).remove(0);
    first.run(&["settings", "set", "log-sink", &format!("logstash://{closed}")]).expect_success();
    first.wait_for_status("log-sink does not work here", true);

    let (server, received) = (TcpListener::bind("127.0.0.1:0").unwrap(), Arc::new(Mutex::new(String::new())));
    let (url, lines) = (format!("logstash://{}", server.local_addr().unwrap()), Arc::clone(&received));
    std::thread::spawn(move || {
        for connection in server.incoming() {
            let _ = connection.unwrap().read_to_string(&mut lines.lock().unwrap());
        }
    });
    first.run(&["settings", "set", "log-sink", &url]).expect_success();
    eventually("lines arrive", || received.lock().unwrap().contains("tick").then_some(()));
    first.wait_for_status("log-sink", false);
}

#[test]
fn viewer_reads_metrics_of_agents_through_another_master() {
    let (first, _master, _) = Machine::first();
    let _agent = first.start_agent();
    let token = first.run(&["token", "create", "prometheus", "--role", "viewer"]).expect_success();
    let authorization = format!("Bearer {}", token.trim());
    let read = |address: &str, path: &str| {
        http(address, "GET", path, &[("Authorization", &authorization)], "").unwrap()
    };
    let target = |address: &str| {
        read(address, "/v1/prometheus/targets?kind=agent&via=master&stale=true").json()[0].take()
    };
    assert_eq!(target(&first.http)["targets"], json!([first.https]));

    let (second, _second_master) = first.add_master(&[]);
    eventually("a master names the other one", || {
        (target(&first.http)["targets"][0] == second.https).then_some(())
    });
    let labels = target(&first.http)["labels"].take();
    assert_eq!((&labels["instance"], &labels["__scheme__"]), (&json!(first.agent), &json!("https")));
    let path = labels["__metrics_path__"].as_str().unwrap();
    let metrics = read(&second.http, path);
    assert!(metrics.status == 200 && metrics.body.contains("connected"), "{}", metrics.body);
    assert_eq!(get(&second.http, path).unwrap().status, 401);
}
