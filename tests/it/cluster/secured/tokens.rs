//! Tokens and the audit log on three masters, with the command line.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::process::Stdio;

use rustix::process::Signal;
use serde_json::Value;

use super::*;
use crate::spawned::platformd;

impl SecuredCluster {
    fn as_ann(&self, master: usize, args: &[&str]) -> Output {
        let (url, credentials) = (format!("http://{}", self.http[master]), self.file("credentials"));
        run(&[args, &["--url", &url, "--http-credentials", &credentials]].concat())
    }

    /// Waits until the cluster has the level for tokens.
    fn create_token(&self, name: &str, flags: &[&str]) -> String {
        let create = || Some(self.as_ann(0, &[&["token", "create", name], flags].concat()));
        let created = eventually("a token is created", || create().filter(|output| output.status.success()));
        let token = String::from_utf8(created.stdout).unwrap();
        assert!(token.starts_with("pdt_") && token.lines().count() == 1, "{token}");
        token.trim_end().to_owned()
    }

    fn ask(&self, master: usize, token: &str, method: &str, path: &str, body: &str) -> Response {
        http(&self.http[master], method, path, &[("Authorization", &format!("Bearer {token}"))], body)
            .unwrap()
    }

    fn leader_and_standby(&self) -> (usize, usize) {
        let leader = eventually("there is a leader", || self.ask_as_ann("GET", "/v2/leader", "")).json();
        let leader = self.http.iter().position(|http| leader["leader"] == **http).unwrap();
        (leader, (leader + 1) % 3)
    }

    /// The lines of all masters about `object`.
    fn audit_lines(&self, object: &str) -> Vec<Value> {
        let read = |n| std::fs::read_to_string(self.path(&format!("audit{n}.log"))).unwrap();
        let all: String = (0..3).map(read).collect();
        let lines = all.lines().map(|line| serde_json::from_str::<Value>(line).unwrap());
        lines.filter(|line| line["object"] == object).collect()
    }
}

#[test]
fn token_works_on_all_masters_until_it_is_revoked() {
    let secured = SecuredCluster::start();
    let token = secured.create_token("shop-ci", &["--role", "deployer", "--scope", "/shop", "--ttl", "90d"]);
    for master in 0..3 {
        let identity = secured.ask(master, &token, "GET", "/v1/whoami", "");
        assert_eq!(identity.json()["name"], "shop-ci", "master {master}: {identity:?}");
    }
    let (leader, standby) = secured.leader_and_standby();

    // A use that only a standby sees is recorded, too.
    let reader = secured.create_token("reader", &["--role", "viewer", "--scope", "/shop"]);
    for id in ["/shop/web", "/shopping/web"] {
        let app = json!({"id": id, "cmd": "sleep 100"}).to_string();
        eventually("the app is created", || secured.ask_as_ann("POST", "/v2/apps", &app));
    }
    let metrics = eventually("the metrics have the app", || {
        Some(secured.ask(standby, &reader, "GET", "/metrics", "").body).filter(|it| it.contains("/shop/web"))
    });
    assert!(metrics.lines().all(|line| line.starts_with('#') || line.contains("app=\"/shop/")), "{metrics}");
    eventually("the list shows both uses", || {
        let list = String::from_utf8(secured.as_ann(leader, &["token", "list"]).stdout).unwrap();
        (list.contains("in 89d") && list.matches(" ago").count() == 2).then_some(())
    });

    assert_eq!(secured.ask(standby, &token, "PUT", "/v1/kv/shop/a", "1").status, 200);
    assert_eq!(secured.ask(standby, &token, "PUT", "/v1/kv/other/a", "1").status, 403);
    assert_eq!(secured.ask(standby, "pdt_wrong", "DELETE", "/v2/apps/a", "").status, 401);
    for (object, result) in [("shop/a", "ok"), ("other/a", "denied"), ("/a", "denied")] {
        let lines = secured.audit_lines(object);
        let [line] = lines.as_slice() else { panic!("{object}: {lines:?}") };
        assert_eq!((&line["result"], &line["address"]), (&json!(result), &json!("127.0.0.1")));
    }
    assert_eq!(secured.audit_lines("/v1/index"), Vec::<Value>::new());

    let mut unnamed =
        platformd(&["job", "run", "--url", &secured.http[standby], "--detach", "--image", "web:1"]);
    let started = unnamed.env("PLATFORMD_TOKEN", &token).output().unwrap();
    let jobs = secured.ask(standby, &token, "GET", "/v1/jobs", "").body;
    assert!(started.status.success() && jobs.contains("\"shop.run-"), "{started:?}");

    let backup = secured.file("state.backup");
    assert!(secured.as_ann(leader, &["backup", "save", &backup]).status.success());
    let mut stream = TcpStream::connect(&secured.http[standby]).unwrap();
    stream.set_read_timeout(Some(std::time::Duration::from_secs(60))).unwrap();
    let headers = format!("Host: localhost\r\nAccept: text/event-stream\r\nAuthorization: Bearer {token}");
    write!(stream, "GET /v2/events HTTP/1.1\r\n{headers}\r\n\r\n").unwrap();
    let mut status = [0; 12];
    stream.read_exact(&mut status).unwrap();
    assert_eq!(&status, b"HTTP/1.1 200");
    assert!(secured.as_ann(standby, &["token", "revoke", "shop-ci"]).status.success());
    assert!(stream.take(1_000).read_to_end(&mut Vec::new()).unwrap() < 1_000, "the stream goes on");
    for master in 0..3 {
        eventually("the token is refused", || {
            (secured.ask(master, &token, "GET", "/v1/whoami", "").status == 401).then_some(())
        });
        let log = secured.masters[master].as_ref().unwrap().text();
        assert!(!log.contains(&token), "{log}");
    }
    let restored = run(&["backup", "restore", &backup, "--data-dir", &secured.file("restored")]);
    assert!(
        String::from_utf8_lossy(&restored.stdout).contains("revoked since then are valid again"),
        "{restored:?}"
    );
}

#[test]
fn revocation_ends_command_in_task() {
    let secured = SecuredCluster::start();
    let _agent = secured.agent("agent", &free_addresses(1)[0], Some("agent.secret"));
    let token = secured.create_token("operator", &["--role", "admin"]);
    let app = json!({"id": "/a", "cmd": "sleep 600", "cpus": 0.1, "mem": 32}).to_string();
    eventually("the app is created", || secured.ask_as_ann("POST", "/v2/apps", &app));
    eventually("the app runs", || {
        let tasks = secured.ask_as_ann("GET", "/v2/tasks?status=running", "")?.json();
        tasks["tasks"].get(0).map(drop)
    });
    let mut command =
        platformd(&["exec", "--url", &secured.http[0], "a", "sh", "-c", "echo inside; sleep 600"]);
    command.env("PLATFORMD_TOKEN", &token).stdin(Stdio::null());
    let mut exec = Process::spawn(command);
    exec.wait_for_text("inside");
    assert!(secured.as_ann(1, &["token", "revoke", "operator"]).status.success());
    assert!(!exec.wait().success());
}

#[test]
fn reloads_changed_credentials_and_reopens_audit_log() {
    let secured = SecuredCluster::start();
    let (leader, _) = secured.leader_and_standby();
    let log = secured.path(&format!("audit{leader}.log"));
    std::fs::rename(&log, secured.path("rotated.log")).unwrap();
    let master = secured.masters[leader].as_ref().unwrap();
    master.signal(Signal::HUP);
    master.wait_for_text("audit log reopened");

    std::fs::write(secured.path("credentials"), "bob:pass-of-bob\n").unwrap();
    let ann = format!("Basic {}", base64::engine::general_purpose::STANDARD.encode("ann:pass-of-ann"));
    eventually("ann is refused without a signal", || {
        http(&secured.http[leader], "GET", "/v2/apps", &[("Authorization", &ann)], "")
            .filter(|it| it.status == 401)
    });
    assert_eq!(secured.audit_lines("/v2/apps").len(), 1);
}
