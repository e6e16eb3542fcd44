//! The key/value store, locks and flags on clusters of several masters.

use std::path::Path;
use std::process::{Command, Output, Stdio};
use std::time::{Duration, Instant};

use platformd::testkit::image::TestImage;
use platformd::testkit::part_not_run;
use serde_json::{Value, json};

use super::harness::{Cluster, eventually, get, http, put};
use crate::spawned::platformd;

fn put_key(api: &str, key: &str, value: &str) -> String {
    http(api, "PUT", &format!("/v1/kv/{key}"), &[], value).map_or_else(String::new, |answer| answer.body)
}

/// Runs a command to its end. Returns its exit code, output and errors.
fn run(api: &str, arguments: &[&str]) -> (i32, String, String) {
    let output = platformd(arguments).env("PLATFORMD_URL", api).output().unwrap();
    let text = |bytes: Vec<u8>| String::from_utf8(bytes).unwrap();
    (output.status.code().unwrap(), text(output.stdout), text(output.stderr))
}

#[test]
fn every_master_reads_latest_value_and_wakes_waiting_clients() {
    let mut cluster = Cluster::start(3, 0, "process");
    let leader = cluster.leader();
    let [follower, other] = [(leader + 1) % 3, (leader + 2) % 3].map(|at| cluster.http[at].clone());
    for value in 0..20 {
        assert_eq!(put_key(&other, "a", &value.to_string()), "true");
        let read = get(&follower, "/v1/kv/a?raw").unwrap();
        assert_eq!(read.body, value.to_string(), "a read after a write returns it on every master");
    }
    let read = get(&follower, "/v1/kv/a").unwrap();
    let index = read.header("x-consul-index").unwrap().to_owned();
    let waiting = {
        let follower = follower.clone();
        std::thread::spawn(move || get(&follower, &format!("/v1/kv/a?raw&index={index}&wait=15s")))
    };
    assert_eq!(put_key(&other, "b", "x"), "true");
    assert_eq!(put_key(&other, "a", "new"), "true");
    assert_eq!(waiting.join().unwrap().unwrap().body, "new");

    // The lock outlives the leader: a new one gives the session its full TTL.
    let created = http(&other, "PUT", "/v1/session/create", &[], r#"{"TTL":"10s"}"#).unwrap().json();
    let session = created["ID"].as_str().unwrap();
    assert_eq!(put_key(&other, &format!("lock?acquire={session}"), "x"), "true");
    cluster.masters[leader].as_mut().unwrap().kill();
    let killed_at = Instant::now();
    let holder = || get(&other, "/v1/kv/lock").filter(|it| it.status == 200).map(|it| it.json()[0].clone());
    let held = eventually("a new leader answers", holder);
    assert_eq!(held["Session"], session);
    eventually("the session ends", || holder()?.get("Session").is_none().then_some(()));
    assert!(killed_at.elapsed() >= Duration::from_secs(10), "{:?}", killed_at.elapsed());
}

#[test]
fn lock_delay_survives_restart_of_all_masters() {
    let mut cluster = Cluster::start(1, 0, "process");
    let api = cluster.http[0].clone();
    let session = || {
        let body = r#"{"LockDelay": "60s"}"#;
        let created = http(&api, "PUT", "/v1/session/create", &[], body).filter(|it| it.status == 200)?;
        Some(created.json()["ID"].as_str()?.to_owned())
    };
    let first = session().unwrap();
    assert_eq!(put_key(&api, &format!("lock?acquire={first}"), ""), "true");
    assert_eq!(http(&api, "PUT", &format!("/v1/session/destroy/{first}"), &[], "").unwrap().status, 200);
    let destroyed_at = Instant::now();
    cluster.masters[0].as_mut().unwrap().kill();
    cluster.start_master(0);
    let second = eventually("the master leads again", session);
    let is_locked = put_key(&api, &format!("lock?acquire={second}"), "");
    assert!(is_locked == "false" || destroyed_at.elapsed() >= Duration::from_secs(60), "{is_locked}");
}

#[test]
fn put_takes_keys_and_values_like_consul() {
    let cluster = Cluster::start(1, 0, "process");
    let api = &cluster.http[0];
    let file = cluster.dir.path().join("value");
    std::fs::write(&file, "from file").unwrap();
    let from_file = format!("@{}", file.display());
    // The standard input is empty.
    for (argument, value) in [(from_file.as_str(), "from file"), ("-5", "-5"), ("-", "")] {
        assert_eq!(run(api, &["kv", "put", "/lead", argument]).0, 0);
        assert_eq!(get(api, "/v1/kv/lead?raw").unwrap().body, value);
        assert_eq!(run(api, &["kv", "get", "/lead"]).1, value);
    }
    let (code, _, errors) = run(api, &["kv", "get", "a//b"]);
    assert!(code == 2 && errors.contains("must not contain '//'"), "{errors}");
}

#[test]
fn changed_key_replaces_instances_with_the_old_value() {
    let cluster = Cluster::start(1, 1, "process");
    let api = &cluster.http[0];
    assert_eq!(run(api, &["kv", "put", "shop/db", "one"]).0, 0);
    let app = json!({"cmd": "echo db=$DB; exec sleep 1000", "cpus": 0.1, "mem": 16, "portDefinitions": [],
        "env": {"DB": {"kv": "shop/db"}}});
    put(api, "/shop", &app).unwrap();
    let old = cluster.running("/shop", 1)[0]["id"].clone();
    let output = || run(api, &["logs", "shop"]).1;
    eventually("the first value arrives", || (output() == "db=one\n").then_some(()));
    assert_eq!(run(api, &["kv", "put", "shop/db", "two", "-d"]).0, 0);
    assert_eq!(run(api, &["wait", "shop"]).0, 0);
    assert_ne!(cluster.running("/shop", 1)[0]["id"], old, "wait returns after the replacement");
    eventually("the second value arrives", || (output() == "db=two\n").then_some(()));

    assert_eq!(put_key(api, "shop/db", "a\0b"), "true");
    let status = run(api, &["status", "shop"]).1;
    assert!(status.contains("key 'shop/db' is not text; instances keep the earlier value"), "{status}");
}

#[test]
fn changed_key_signals_instances_that_ask_for_it() {
    let cluster = Cluster::start(1, 1, "process");
    let api = &cluster.http[0];
    assert_eq!(run(api, &["kv", "put", "shop/db", "one"]).0, 0);
    let app = json!({"cmd": "trap 'echo reload' HUP; echo $DB; while :; do sleep 0.1; done", "cpus": 0.1, "mem": 16,
        "portDefinitions": [], "env": {"DB": {"kv": "shop/db"}},
        "upgradeStrategy": {"minimumHealthCapacity": 1, "maximumOverCapacity": 1, "onKeyChange": "signal"}});
    put(api, "/shop", &app).unwrap();
    let old = cluster.running("/shop", 1)[0]["id"].clone();
    let output = || run(api, &["logs", "shop"]).1;
    eventually("the task handles signals", || (output() == "one\n").then_some(()));
    assert_eq!(run(api, &["kv", "put", "shop/db", "two"]).0, 0);
    eventually("the task is signalled", || (output() == "one\nreload\n").then_some(()));
    assert_eq!(cluster.running("/shop", 1)[0]["id"], old);
}

/// An app that prints its files when it starts and when it gets SIGHUP. They contain the key `shop/conf`.
struct ConfiguredApp {
    cluster: Cluster,
    container: Value,
    /// Paths from the sandbox.
    files: &'static str,
}

impl ConfiguredApp {
    fn deploy(&self, on_key_change: &str) {
        let files = self.files;
        let cmd = format!("trap 'cat {files}' HUP; cat {files}; while :; do sleep 0.1; done");
        let app = json!({"cmd": cmd, "cpus": 0.1, "mem": 32, "container": self.container,
            "upgradeStrategy": {"minimumHealthCapacity": 1, "maximumOverCapacity": 1, "onKeyChange": on_key_change}});
        let answer = put(&self.cluster.http[0], "/shop", &app).unwrap();
        assert!([200, 201].contains(&answer.status), "{}", answer.body);
    }

    fn set(&self, value: &str) {
        assert_eq!(put_key(&self.cluster.http[0], "shop/conf", &format!("{value}\n")), "true");
    }

    /// Waits until the current task has printed its files with each of these values. Returns its id.
    fn printed(&self, values: &[&str]) -> String {
        let count = self.files.split(' ').count();
        let expected: String = values.iter().map(|value| format!("{value}\n").repeat(count)).collect();
        let output = || run(&self.cluster.http[0], &["logs", "shop"]).1;
        eventually(&format!("the app prints {values:?}"), || (output() == expected).then_some(()));
        self.cluster.running("/shop", 1)[0]["id"].as_str().unwrap().to_owned()
    }

    fn check(&self) {
        self.set("one");
        self.deploy("signal");
        let first = self.printed(&["one"]);
        self.set("two");
        assert_eq!(self.printed(&["one", "two"]), first, "a signalled task keeps running");
        self.deploy("restart");
        self.set("three");
        let second = self.printed(&["three"]);
        assert_ne!(second, first);

        let api = &self.cluster.http[0];
        let events = get(api, "/v1/events?app=/shop").unwrap().body;
        assert!(events.contains("restarted, because key shop/conf changed"), "{events}");
        assert_eq!(http(api, "DELETE", "/v1/kv/shop/conf", &[], "").unwrap().status, 200);
        let killed = http(api, "DELETE", &format!("/v2/apps/shop/tasks/{second}"), &[], "").unwrap();
        assert_eq!(killed.status, 200, "{}", killed.body);
        eventually("a task without the key is replaced", || {
            let tasks = self.cluster.running("/shop", 1);
            (tasks[0]["id"] != second.as_str()).then_some(())
        });
        self.printed(&["three"]);
    }
}

#[test]
fn changed_key_replaces_file_of_process() {
    let app = ConfiguredApp {
        cluster: Cluster::start(1, 1, "process"),
        container: json!({"type": "MESOS", "volumes": [{"containerPath": "conf/app.conf", "kv": "shop/conf"}]}),
        files: "conf/app.conf",
    };
    app.check();
    let missing = json!({"cmd": "x", "container": {"type": "MESOS", "volumes": [{"containerPath": "a", "kv": "none"}]}});
    let refused = put(&app.cluster.http[0], "/missing", &missing).unwrap();
    assert_eq!(refused.status, 422);
    assert!(refused.body.contains("key 'none' does not exist"), "{}", refused.body);
    assert!(refused.body.contains("/container/volumes(0)/kv"), "{}", refused.body);
}

#[test]
fn changed_key_replaces_files_of_container_before_it_gets_sighup() {
    let Some(image) = TestImage::shared("v1") else { return };
    let app = ConfiguredApp {
        cluster: Cluster::start(1, 1, "docker"),
        container: json!({"type": "DOCKER", "docker": {"image": image.name()}, "volumes": [
            {"containerPath": "/etc/shop/app.conf", "kv": "shop/conf"},
            {"containerPath": "app.conf", "kv": "shop/conf"},
        ]}),
        files: "/etc/shop/app.conf /mnt/mesos/sandbox/app.conf",
    };
    app.check();
}

#[test]
fn lock_runs_one_command_at_a_time_and_stops_it_when_lost() {
    let cluster = Cluster::start(1, 0, "process");
    let api = &cluster.http[0];
    let file = cluster.dir.path().join("order");
    let file = file.to_str().unwrap();
    let script = format!("echo $PLATFORMD_FENCING_TOKEN >> {file}; sleep 0.3; echo end >> {file}; exit 7");
    let start = || {
        let mut command = platformd(&["lock", "job", "--", "sh", "-c", &script]);
        command.env("PLATFORMD_URL", api).spawn().unwrap()
    };
    for mut child in [start(), start(), start()] {
        assert_eq!(child.wait().unwrap().code(), Some(7));
    }
    let text = std::fs::read_to_string(file).unwrap();
    let lines: Vec<&str> = text.lines().collect();
    let tokens: Vec<u64> = lines.iter().step_by(2).map(|line| line.parse().unwrap()).collect();
    assert!(tokens.len() == 3 && tokens.is_sorted_by(|a, b| a < b), "{text}");
    assert!(lines.iter().skip(1).step_by(2).all(|line| *line == "end"), "{text}");

    let mut holder = platformd(&["lock", "job", "--", "sleep", "1000"]);
    let holder = holder.env("PLATFORMD_URL", api).spawn().unwrap();
    eventually("the lock is taken", || get(api, "/v1/kv/locks/job?raw").filter(|it| it.body.contains("pid")));
    let (code, _, errors) = run(api, &["lock", "job", "--wait", "0s", "--", "true"]);
    assert!(code == 1 && errors.contains("lock 'job' is held by"), "{errors}");
    assert_eq!(run(api, &["kv", "delete", "locks/job"]).0, 0);
    let output = holder.wait_with_output().unwrap();
    let errors = String::from_utf8(output.stderr).unwrap();
    assert!(output.status.code() == Some(1) && errors.contains("lost lock 'job'"), "{errors}");
}

#[test]
fn lock_keeps_waiting_while_master_restarts() {
    let mut cluster = Cluster::start(1, 0, "process");
    let api = cluster.http[0].clone();
    let session = http(&api, "PUT", "/v1/session/create", &[], "").unwrap().json()["ID"].clone();
    let lock = |verb: &str| {
        http(&api, "PUT", &format!("/v1/kv/locks/job?{verb}={}", session.as_str().unwrap()), &[], "")
    };
    assert_eq!(lock("acquire").unwrap().body, "true");
    let mut waiter =
        crate::spawned::Process::start(&["lock", "--url", &api, "job", "--", "sh", "-c", "exit 7"]);
    waiter.wait_for_text("waiting for lock 'job'");
    cluster.masters[0].as_mut().unwrap().kill();
    waiter.wait_for_text("still waiting");
    cluster.start_master(0);
    eventually("the lock is released", || lock("release").filter(|it| it.body == "true"));
    assert_eq!(waiter.wait().code(), Some(7));
}

#[test]
fn lock_passes_hangup_to_its_command() {
    let cluster = Cluster::start(1, 0, "process");
    let api = &cluster.http[0];
    let holder = crate::spawned::Process::start(&["lock", "--url", api, "job", "--", "sleep", "100"]);
    holder.wait_for_term_handler();
    assert_eq!(holder.stop(rustix::process::Signal::HUP), Some(1));
    assert_eq!(run(api, &["lock", "job", "--wait", "0s", "--", "true"]).0, 0);
}

/// Prints for each flag whether it is on for a user, or `None` if the language is not installed.
fn example(command: &[&str], file: &str, user: &str, api: &str) -> Option<String> {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("examples").join(file);
    let program = command[0];
    // A Java runtime without the compiler cannot run a source file.
    let needed = if program == "java" { "javac" } else { program };
    let version = Command::new(needed).arg("--version").stderr(Stdio::null()).output();
    let version = version.ok().filter(|output| output.status.success());
    // Earlier versions of .NET run only projects, not files.
    let is_recent = |output: &Output| {
        let major = String::from_utf8_lossy(&output.stdout).split('.').next().and_then(|it| it.parse().ok());
        program != "dotnet" || major.is_some_and(|major: u32| major >= 10)
    };
    if !version.as_ref().is_some_and(is_recent) {
        part_not_run(file, &format!("{needed} is not installed, or too old"));
        return None;
    }
    let mut running = Command::new(program);
    running.args(&command[1..]).arg(path).args([user, &format!("http://{api}")]);
    let output = running.output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    Some(String::from_utf8(output.stdout).unwrap())
}

#[test]
fn example_clients_agree_with_the_masters_about_flags() {
    let cluster = Cluster::start(1, 0, "process");
    let api = &cluster.http[0];
    let flags =
        [("on", "bool", json!(true)), ("off", "bool", json!(false)), ("text", "string", json!("a \"b\""))];
    let shares = (0..20).map(|n| (format!("share{n}"), "share", json!(5 * n)));
    for (name, kind, value) in
        flags.map(|(name, kind, value)| (name.to_owned(), kind, value)).into_iter().chain(shares)
    {
        let body = json!({"type": kind, "value": value}).to_string();
        assert_eq!(http(api, "PUT", &format!("/v1/flags/{name}"), &[], &body).unwrap().status, 200);
    }
    assert_eq!(run(api, &["kv", "delete", "-r", "p"]).0, 2, "this would delete the flags");
    let listed = get(api, "/v1/flags?user=ann").unwrap().json()["flags"].clone();
    let is_on = |flag: &Value| flag.get("isOn").unwrap_or(&flag["value"]) == true;
    let line = |(name, flag): (&String, &Value)| format!("{name} {}\n", is_on(flag));
    let expected: String = listed.as_object().unwrap().iter().map(line).collect();
    let commands: [(&[&str], &str); 3] = [
        (&["python3"], "flags.py"),
        (&["java"], "Flags.java"),
        (&["dotnet", "run", "-p:PublishAot=false"], "Flags.cs"),
    ];
    for (command, file) in commands {
        if let Some(printed) = example(command, file, "ann", api) {
            assert_eq!(printed, expected, "{file}");
        }
    }
}
