//! `platformd dev`: resuming, `--fresh`, signals, containers.

use std::path::PathBuf;

use platformd::testkit::has_programs;
use platformd::testkit::image::{TestImage, docker};
use rustix::process::Signal;
use serde_json::{Value, json};

use super::harness::{Process, apply, eventually, get, http, kill_tasks_below, put, running};
use crate::spawned::{free_addresses, hello_app, platformd};

struct Dev {
    dir: tempfile::TempDir,
}

impl Drop for Dev {
    fn drop(&mut self) {
        kill_tasks_below(self.dir.path());
    }
}

impl Dev {
    fn new() -> Self {
        Self { dir: tempfile::tempdir().unwrap() }
    }

    fn start(&self, more: &[&str]) -> (Process, String) {
        let resources = format!("cpus:4;mem:2048;{}", super::harness::task_ports());
        self.start_without_resources(&[&["--resources", &resources], more].concat())
    }

    fn start_without_resources(&self, more: &[&str]) -> (Process, String) {
        let dir = self.dir.path().join("state").to_string_lossy().into_owned();
        let mut arguments =
            vec!["dev", "--http", "127.0.0.1:0", "--cluster", "127.0.0.1:0", "--data-dir", &dir];
        arguments.extend(more);
        let mut process = Process::start(&arguments);
        let api = process.word_after("API      http://");
        (process, api)
    }
}

#[test]
fn dev_runs_scales_updates_and_resumes_example_app() {
    let dev = Dev::new();
    let (mut process, api) = dev.start(&["--runtime", "process", &hello_app(dev.dir.path())]);
    eventually("dev is ready", || get(&api, "/ping").filter(|answer| answer.status == 200));
    let address = process.word_after("answers at http://");
    assert!(get(&address, "/").unwrap().body.starts_with("hello from /hello"));

    running(std::slice::from_ref(&api), "/hello", 1);
    let started = put(&api, "//hello", &json!({"instances": 3})).unwrap();
    assert_eq!(started.status, 200, "{}", started.body);
    let tasks = running(std::slice::from_ref(&api), "/hello", 3);
    for task in &tasks {
        let address = format!("localhost:{}", task["ports"][0]);
        eventually("the task responds", || get(&address, "/").filter(|answer| answer.status == 200));
    }

    let env = json!({"env": {"GREETING": "welcome"}});
    assert_eq!(apply(&api, "/hello", &env).status, 200);
    let replaced = running(std::slice::from_ref(&api), "/hello", 3);
    assert!(replaced.iter().all(|task| tasks.iter().all(|old| old["id"] != task["id"])));
    let port = &replaced[0]["ports"][0];
    eventually("the new task responds", || {
        get(&format!("localhost:{port}"), "/").filter(|answer| answer.body.starts_with("welcome from /hello"))
    });

    process.signal(Signal::INT);
    assert!(process.wait().success(), "{}", process.text());
    assert!(get(&format!("localhost:{port}"), "/").is_none(), "Ctrl-C stops the tasks");

    let (mut process, api) = dev.start(&["--runtime", "process"]);
    running(std::slice::from_ref(&api), "/hello", 3);
    let gone = http(&api, "DELETE", "/v2/apps/hello", &[], "").unwrap();
    assert_eq!(gone.status, 200);
    eventually("the app is gone", || get(&api, "/v2/apps/hello").filter(|answer| answer.status == 404));
    eventually("its tasks are gone", || {
        get(&api, "/v2/tasks").filter(|answer| answer.json()["tasks"] == json!([]))
    });
    process.signal(Signal::TERM);
    assert!(process.wait().success());
}

#[test]
fn dev_serves_apps_below_localhost_and_keeps_its_port() {
    use super::host_names::{HELLO, free_port, wait_for_answer};
    if !has_programs(&["curl"]) {
        return;
    }
    let dev = Dev::new();
    let start = || {
        let (mut process, api) = dev.start(&["--runtime", "process"]);
        let ingress = format!("127.0.0.1:{}", process.word_after("Hosts    http://APP.localhost:"));
        (process, api, ingress)
    };
    let (process, api, ingress) = start();
    let app = json!({
        "cmd": HELLO, "cpus": 0.1, "mem": 16, "portDefinitions": [{"port": free_port().parse::<u16>().unwrap()}],
        "upgradeStrategy": {"minReadySeconds": 0},
    });
    eventually("the app is created", || put(&api, "/web", &app).filter(|it| it.status < 300));
    wait_for_answer(&ingress, "web.localhost", "hello from /web");
    assert_eq!(process.stop(Signal::TERM), Some(0));
    // The kernel may give the chosen port to another test at any time.
    let (file, stored) = (dev.dir.path().join("state/dev.ingress"), free_addresses(1).remove(0));
    std::fs::write(&file, std::fs::read_to_string(&file).unwrap().replace(&ingress, &stored)).unwrap();
    let (process, _, ingress) = start();
    assert_eq!(ingress, stored);
    assert_eq!(process.stop(Signal::TERM), Some(0));
}

#[test]
fn dev_deploys_example_group_in_order_of_dependencies() {
    let dev = Dev::new();
    let file = concat!(env!("CARGO_MANIFEST_DIR"), "/examples/group.json");
    let (_process, api) = dev.start(&["--runtime", "process", file]);
    let mut started = Vec::new();
    for (app, instances) in [("/shop/data/prices", 1), ("/shop/back/catalogue", 1), ("/shop/front", 2)] {
        let tasks = running(std::slice::from_ref(&api), app, instances);
        started.extend(tasks.iter().map(|task| task["startedAt"].as_str().unwrap().to_owned()).min());
    }
    assert!(started.is_sorted(), "{started:?}");
    eventually("the deployment is finished", || {
        get(&api, "/v2/deployments").filter(|answer| answer.json() == json!([]))
    });

    let shown = get(&api, "/v2/groups/shop").unwrap().json();
    assert_eq!(shown["groups"][0]["apps"][0]["id"], "/shop/back/catalogue");
    let json = [("content-type", "application/json")];
    let answer = http(&api, "PUT", "/v2/groups/shop", &json, &shown.to_string()).unwrap();
    assert_eq!(answer.status, 200, "{}", answer.body);
    assert_eq!(
        get(&api, "/v2/deployments").unwrap().json(),
        json!([]),
        "an unchanged group needs no deployment"
    );
}

#[test]
fn dev_reports_path_of_invalid_app_field() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("bad.json");
    std::fs::write(&file, r#"{"id": "/x", "cmd": "true", "instances": -1}"#).unwrap();
    let arguments =
        ["dev", "--http", "127.0.0.1:0", "--cluster", "127.0.0.1:0", "--data-dir"].map(PathBuf::from);
    let mut process = Process::start(&[arguments.as_slice(), &[dir.path().join("d"), file]].concat());
    assert_eq!(process.wait().code(), Some(2));
    eventually("the error is printed", || process.text().contains("/instances").then_some(()));
}

#[test]
fn dev_reports_ignored_fields_and_crashing_apps() {
    let dev = Dev::new();
    let file = dev.dir.path().join("app.json");
    let app = json!({"id": "/crash", "cmd": "sleep 0.1; echo 'no database' >&2; exit 3", "storeUrls": ["a"]});
    std::fs::write(&file, app.to_string()).unwrap();
    let (process, _) = dev.start(&["--runtime", "process", file.to_str().unwrap()]);
    for line in [
        "app.json:1: not supported, ignored: '/storeUrls'",
        "Failed   /crash: Command exited with status 3: no database",
    ] {
        eventually(line, || process.text().contains(line).then_some(()));
    }
    assert_eq!(process.stop(Signal::INT), Some(0));
}

#[test]
fn fresh_stops_orphaned_tasks_but_not_running_dev() {
    let dev = Dev::new();
    let (mut first, api) = dev.start(&["--runtime", "process", &hello_app(dev.dir.path())]);
    let address = first.word_after("answers at http://");
    let dir = dev.dir.path().join("state").to_string_lossy().into_owned();
    let arguments =
        ["dev", "--fresh", "--http", "127.0.0.1:0", "--cluster", "127.0.0.1:0", "--data-dir", &dir];
    let mut second = Process::start(&arguments);
    assert_eq!(second.wait().code(), Some(3));
    eventually("the error is printed", || {
        second.text().contains("is in use by another 'platformd dev'").then_some(())
    });
    assert!(get(&address, "/").is_some_and(|answer| answer.status == 200));
    assert_eq!(get(&api, "/v2/apps/hello").unwrap().status, 200);

    first.kill();
    assert!(get(&address, "/").is_some(), "tasks outlive a killed dev");
    let (mut third, api) = dev.start(&["--runtime", "process", "--fresh"]);
    assert!(get(&address, "/").is_none(), "--fresh stops tasks");
    assert_eq!(get(&api, "/v2/apps").unwrap().json(), json!({"apps": []}));
    third.signal(Signal::INT);
    assert!(third.wait().success());
}

#[test]
fn dev_resumes_with_previous_number_of_masters() {
    for (existing, other) in [("3", "1"), ("1", "3")] {
        let dev = Dev::new();
        let (mut first, api) = dev.start(&["--runtime", "process", "--masters", existing]);
        eventually("dev is ready", || get(&api, "/ping").filter(|answer| answer.status == 200));
        // Without a service port, since the proxy warns if another test has the default one.
        let app = json!({"cmd": "true", "instances": 0, "portDefinitions": []});
        assert_eq!(apply(&api, "/a", &app).status, 201);
        // A slow disk can cause warnings while the masters start.
        let warnings = first.text().matches("WARN").count();
        first.signal(Signal::INT);
        assert_eq!(first.wait().code(), Some(0));
        let text = first.text();
        assert_eq!(text.matches("WARN").count(), warnings, "masters stop together without warnings: {text}");

        let dir = dev.dir.path().join("state").to_string_lossy().into_owned();
        let arguments = ["dev", "--http", "127.0.0.1:0", "--cluster", "127.0.0.1:0", "--data-dir", &dir];
        let mut refused = Process::start(&[arguments.as_slice(), &["--masters", other]].concat());
        assert_eq!(refused.wait().code(), Some(2));
        let problem = format!("which has {existing}; omit --masters");
        eventually("the error is printed", || {
            let text = refused.text();
            (text.contains(&problem) && text.contains("--fresh")).then_some(())
        });

        let (second, api) = dev.start(&["--runtime", "process"]);
        assert_eq!(second.text().contains("Masters  3, as in "), existing == "3");
        eventually("the app still exists", || get(&api, "/v2/apps/a").filter(|answer| answer.status == 200));
        assert_eq!(second.stop(Signal::INT), Some(0));

        let (third, api) = dev.start(&["--runtime", "process", "--fresh", "--masters", other]);
        eventually("the new masters are members", || {
            let listed = get(&api, "/v1/members")?.json();
            (listed["members"].as_array()?.len().to_string() == other).then_some(())
        });
        let apps =
            eventually("the API responds", || get(&api, "/v2/apps").filter(|answer| answer.status == 200));
        assert_eq!(apps.json(), json!({"apps": []}));
        assert_eq!(third.stop(Signal::INT), Some(0));
    }
}

#[test]
fn dev_resumes_with_previous_agents_and_resources() {
    let dev = Dev::new();
    let listed = |api: &str| {
        let agents = get(api, "/v1/agents")?.json();
        let mut ready: Vec<Value> = agents["agents"].as_array()?.clone();
        ready.retain(|agent| agent["status"] == "ready");
        assert!(ready.iter().all(|agent| agent["totals"]["cpus"] == 4.0), "{ready:?}");
        Some(ready.len())
    };
    let resumed = "Agents   2, as in ";
    for (arguments, count, line) in [
        (&["--agents", "2"][..], 2, None),
        (&[][..], 2, Some(resumed)),
        (&["--agents", "1"][..], 1, Some("Agents   1 of 2 in ")),
        (&[][..], 2, Some(resumed)),
    ] {
        let arguments = [&["--runtime", "process"], arguments].concat();
        let is_first = line.is_none();
        let (process, api) =
            if is_first { dev.start(&arguments) } else { dev.start_without_resources(&arguments) };
        eventually("all agents are ready", || listed(&api).filter(|ready| *ready == count));
        let text = process.text();
        assert_eq!(text.contains("Agents   "), line.is_some(), "{text}");
        assert!(line.is_none_or(|line| text.contains(line)), "{text}");
        assert_eq!(process.stop(Signal::INT), Some(0));
    }
}

#[test]
fn second_signal_stops_dev_immediately() {
    for first in [Signal::INT, Signal::TERM] {
        let dev = Dev::new();
        let (mut process, api) = dev.start(&["--runtime", "process"]);
        let trapped = dev.dir.path().join("trapped");
        let cmd = format!("trap '' TERM; : > {}; while :; do sleep 1; done", trapped.display());
        let stubborn = json!({
            "cmd": cmd, "cpus": 0.1, "mem": 16,
            "taskKillGracePeriodSeconds": 600,
        });
        eventually("dev is ready", || get(&api, "/ping").filter(|answer| answer.status == 200));
        apply(&api, "/stubborn", &stubborn);
        running(std::slice::from_ref(&api), "/stubborn", 1);
        eventually("the task ignores SIGTERM", || trapped.exists().then_some(()));
        process.signal(first);
        eventually("dev starts to stop", || process.text().contains("Stopping tasks").then_some(()));
        // A second signal right after the first counts as the same one.
        let last = eventually("the error is printed", || {
            process.signal(Signal::INT);
            let text = process.text();
            text.contains("second signal").then_some(text)
        });
        assert_eq!(process.wait().code(), Some(1));
        let lines: Vec<&str> = last.lines().skip_while(|line| !line.starts_with("Stopping tasks")).collect();
        assert_eq!(lines.len(), 2, "{last}");
    }
}

#[test]
fn dev_lists_resumed_apps_at_start() {
    let dev = Dev::new();
    let (mut first, api) = dev.start(&["--runtime", "process"]);
    eventually("dev suggests a first app", || first.text().contains("Try      platformd run").then_some(()));
    for n in 0..12 {
        apply(&api, &format!("/a{n:02}"), &json!({"cmd": "true", "instances": 0}));
    }
    let busy = json!({"cmd": "exec sleep 1000", "cpus": 0.1, "mem": 16, "portDefinitions": []});
    assert_eq!(apply(&api, "/a05", &busy).status, 200);
    apply(&api, "/a05", &json!({"instances": 1}));
    running(std::slice::from_ref(&api), "/a05", 1);
    first.signal(Signal::INT);
    assert!(first.wait().success(), "{}", first.text());

    // Otherwise, the number of lines would depend on whether another test has the port of DNS.
    let (mut second, _api) = dev.start(&["--runtime", "process", "--dns", "off"]);
    eventually("dev has printed every line", || second.text().contains("\nState ").then_some(()));
    let text = second.text();
    assert!(text.contains("\nApps     1 running, 11 scaled to 0: platformd ps "), "{text}");
    assert!(
        text.lines().any(|line| line.starts_with("Try ") && line.ends_with("/a05")),
        "suggests a running app: {text}"
    );
    // A user without a writable cgroup also gets a warning about that.
    let lines = text.lines().filter(|line| !line.contains("plain processes run without some limits"));
    assert!(lines.count() <= 6, "{text}");
    second.signal(Signal::INT);
    assert!(second.wait().success());
}

#[test]
fn removes_containers_on_ctrl_c_and_app_deletion() {
    let Some(image) = TestImage::shared("v1") else { return };
    let dev = Dev::new();
    let id = format!("/dev-{}", std::process::id());
    let filter = format!("label=platformd.app={id}");
    let containers = || docker(&["ps", "--all", "--quiet", "--filter", &filter]).unwrap();
    let (mut first, api) = dev.start(&["--runtime", "docker"]);
    let app = json!({"cpus": 0.1, "mem": 32, "instances": 2, "taskKillGracePeriodSeconds": 1,
        "container": {"type": "DOCKER", "docker": {"image": image.name()},
            "portMappings": [{"containerPort": 8080, "hostPort": 0}]},
        "networks": [{"mode": "container/bridge"}]});
    assert_eq!(apply(&api, &id, &app).status, 201);
    running(std::slice::from_ref(&api), &id, 2);
    assert_eq!(containers().lines().count(), 2);
    first.signal(Signal::INT);
    assert!(first.wait().success(), "{}", first.text());
    assert_eq!(containers(), "", "Ctrl-C leaves containers");

    let (mut second, api) = dev.start(&["--runtime", "docker"]);
    running(std::slice::from_ref(&api), &id, 2);
    assert_eq!(http(&api, "DELETE", &format!("/v2/apps{id}"), &[], "").unwrap().status, 200);
    eventually("no container is left", || containers().is_empty().then_some(()));
    second.signal(Signal::INT);
    assert!(second.wait().success());
    assert_eq!(containers(), "");
}

#[test]
fn rejects_app_id_used_as_group() {
    let dev = Dev::new();
    let (_process, api) = dev.start(&["--runtime", "process"]);
    eventually("dev is ready", || get(&api, "/ping").filter(|answer| answer.status == 200));
    let app = |id: &str| put(&api, id, &json!({"cmd": "sleep 1", "instances": 0, "cpus": 0.1})).unwrap();
    assert_eq!(app("/a/b").status, 201);
    assert_eq!(app("/a-b").status, 201);
    for id in ["/a", "/a/b/c"] {
        let answer = app(id);
        assert_eq!(answer.status, 422);
        let message = "Groups and Applications may not have the same identifier.";
        assert_eq!(answer.json()["details"], json!([{"path": "/id", "errors": [message]}]));
    }
    assert_eq!(app("/a/c").status, 201);
}

/// Like `platformd dev | head -1`.
#[test]
fn dev_survives_closed_stdout() {
    let dev = Dev::new();
    let dir = dev.dir.path().join("state").to_string_lossy().into_owned();
    let address = free_addresses(1).remove(0);
    let arguments =
        ["dev", "--http", &address, "--cluster", "127.0.0.1:0", "--data-dir", &dir, "--runtime", "process"];
    let mut child = platformd(&arguments).stderr(std::process::Stdio::null()).spawn().unwrap();
    drop(child.stdout.take());
    eventually("dev is ready", || get(&address, "/ping").filter(|answer| answer.status == 200));
    let pid = rustix::process::Pid::from_child(&child);
    rustix::process::kill_process(pid, Signal::TERM).unwrap();
    assert!(child.wait().unwrap().success());
}

#[test]
fn publishes_container_ports_on_own_agent_address() {
    let Some(image) = TestImage::shared("v1") else { return };
    let dev = Dev::new();
    let (process, api) = dev.start(&["--runtime", "docker", "--agents", "2"]);
    eventually("dev is ready", || get(&api, "/ping").filter(|answer| answer.status == 200));
    let app = json!({"cpus": 0.1, "mem": 32, "taskKillGracePeriodSeconds": 1,
        "constraints": [["hostname", "CLUSTER", "127.0.0.2"]],
        "container": {"type": "DOCKER", "docker": {"image": image.name()},
            "portMappings": [{"containerPort": 8080, "hostPort": 0}]},
        "networks": [{"mode": "container/bridge"}]});
    assert_eq!(apply(&api, "/far", &app).status, 201);
    let task = &running(std::slice::from_ref(&api), "/far", 1)[0];
    assert_eq!(task["host"], "127.0.0.2");
    eventually("the container responds at the address of its agent", || {
        get(&format!("127.0.0.2:{}", task["ports"][0]), "/")
    });
    assert_eq!(process.stop(Signal::INT), Some(0));
}
