//! Upgrades and autoscaling under real requests. With `--nocapture`, the tests print their commands and times.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use serde_json::{Value, json};

use super::harness::{Cluster, apply, eventually, http, put};
use crate::spawned::{free_addresses, platformd};

/// 100 requests per second, until it is ended or dropped.
struct Load {
    is_done: Arc<AtomicBool>,
    client: Option<JoinHandle<(u32, u32)>>,
}

impl Load {
    fn start(address: &str) -> Self {
        let (is_done, address) = (Arc::new(AtomicBool::new(false)), address.to_owned());
        let (should_end, started_at) = (Arc::clone(&is_done), Instant::now());
        let client = std::thread::spawn(move || {
            let (mut sent, mut failed) = (0, 0);
            while !should_end.load(Ordering::Relaxed) {
                sent += 1;
                failed += u32::from(http(&address, "POST", "/", &[], "").is_none_or(|it| it.status != 200));
                std::thread::sleep((Duration::from_millis(10) * sent).saturating_sub(started_at.elapsed()));
            }
            (sent, failed)
        });
        Self { is_done, client: Some(client) }
    }

    /// Returns the numbers of all requests and of the failed ones.
    fn end(mut self) -> (u32, u32) {
        self.is_done.store(true, Ordering::Relaxed);
        self.client.take().unwrap().join().unwrap()
    }
}

impl Drop for Load {
    fn drop(&mut self) {
        self.is_done.store(true, Ordering::Relaxed);
    }
}

/// A cluster that runs `/web`, and the address of its service port.
fn serving(instances: u64) -> (Cluster, String) {
    let mut cluster = Cluster::start(1, 0, "process");
    cluster.proxy = "127.0.0.1";
    cluster.add_agent();
    let address = free_addresses(1).remove(0);
    let port: u16 = address.rsplit(':').next().unwrap().parse().unwrap();
    let app = json!({
        "cmd": "exec /proc/$PPID/exe hello", "cpus": 0.1, "mem": 32, "instances": instances,
        "portDefinitions": [{"port": port}],
        "healthChecks": [{"protocol": "HTTP", "path": "/health", "portIndex": 0, "intervalSeconds": 1}],
    });
    apply(&cluster.http[0], "/web", &app);
    cluster.running("/web", instances);
    eventually("the service port answers", || {
        http(&address, "POST", "/", &[], "").filter(|it| it.status == 200)
    });
    (cluster, address)
}

/// Runs a command, which must exit with `code`, and returns all that it printed.
#[track_caller]
fn run(cluster: &Cluster, line: &str, code: i32) -> String {
    let (arguments, started_at): (Vec<&str>, _) = (line.split(' ').collect(), Instant::now());
    let output = platformd(&arguments).env("PLATFORMD_URL", &cluster.http[0]).output().unwrap();
    let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    println!("$ platformd {line}\n{text}({:.1?})", started_at.elapsed());
    assert_eq!(output.status.code(), Some(code), "{line}: {text}");
    text
}

fn wait_for(cluster: &Cluster, path: &str, what: &str, is_expected: impl Fn(&Value) -> bool) -> Value {
    eventually(what, || Some(cluster.ask(path)?.json()).filter(&is_expected))
}

fn metric(cluster: &Cluster, series: &str) -> f64 {
    let text = cluster.ask("/metrics").unwrap().body;
    let value = text.lines().find_map(|line| line.strip_prefix(&format!("platformd_app_{series} ")));
    value.unwrap_or_else(|| panic!("no {series} in {text}")).parse().unwrap()
}

#[test]
fn rolls_back_versions_that_fail_requests() {
    let (cluster, address) = serving(1);
    let _load = Load::start(&address);
    let strategy = |options: Value| {
        apply(&cluster.http[0], "/web", &json!({"upgradeStrategy": options}));
        cluster.running("/web", 1);
    };
    strategy(json!({"canary": {"share": 10}}));
    for percent in [100, 20] {
        let text = run(&cluster, &format!("update web --env ERROR_PERCENT={percent} --timeout 60s"), 6);
        assert!(text.contains("/web was rolled back, because the new version failed "), "{text}");
        assert!(text.contains(", the old one 0 of "), "{text}");
        cluster.running("/web", 1);
    }

    let status = run(&cluster, "status web", 0);
    assert!(
        status.split_once("Needs attention:").is_some_and(|(_, rest)| rest.contains("rolled back")),
        "{status}"
    );

    strategy(json!({"canary": {"share": 50}, "autoRollback": false, "maxErrorPercent": 0.5}));
    run(&cluster, "update web --env ERROR_PERCENT=100 --detach", 0);
    let is_held = |it: &Value| it["deployments"][0]["apps"][0]["hasTooManyErrors"] == true;
    let held =
        &wait_for(&cluster, "/v1/deployments", "the upgrade is held", is_held)["deployments"][0]["apps"][0];
    // The one client may have had a request under way.
    let [requests, errors] = ["requests", "errors"].map(|name| held["new"][name].as_u64().unwrap());
    assert!(requests.abs_diff(errors) <= 1 && held["old"]["errors"] == 0, "{held}");
    assert_eq!((&held["phase"], &held["maxErrorPercent"]), (&json!("canary"), &json!(0.5)));
    let status = cluster.ask("/v1/status").unwrap().body;
    assert!(status.contains("its upgrade is held, because the new version failed "), "{status}");
}

#[test]
fn reports_errors_after_upgrade_and_keeps_their_history() {
    let (cluster, address) = serving(1);
    let errors = r#"requests_total{app="/web",result="5xx"}"#;
    assert_eq!(metric(&cluster, errors), 0.0);
    let _load = Load::start(&address);
    let successes = || metric(&cluster, r#"requests_total{app="/web",result="2xx"}"#);
    eventually("requests are counted", || {
        std::thread::sleep(Duration::from_millis(200));
        (successes() > 50.0).then_some(())
    });
    run(&cluster, "update web --env ERROR_PERCENT=50", 0);
    let is_jump =
        |it: &Value| it["problems"].as_array().unwrap().iter().any(|it| it["code"] == "upgrade_errors");
    let status = wait_for(&cluster, "/v1/status", "the errors need attention", is_jump);
    assert!(status.to_string().contains("'platformd rollback /web'"), "{status}");
    assert!(metric(&cluster, errors) > 0.0 && metric(&cluster, r#"memory_bytes{app="/web"}"#) > 0.0);
    assert!(metric(&cluster, r#"response_duration_seconds_count{app="/web"}"#) > 50.0);

    for path in ["/v1/usage/history?app=/web", "/v1/usage/history"] {
        let is_complete = |point: &Value| {
            ["requestsPerSecond", "p99Millis", "mem"].iter().all(|name| point[name].as_f64() > Some(0.0))
        };
        let has_point = |it: &Value| it["points"].as_array().unwrap().iter().any(is_complete);
        let history = wait_for(&cluster, path, "the history has a point", has_point);
        let kinds: Vec<&Value> =
            history["deployments"].as_array().unwrap().iter().map(|it| &it["kind"]).collect();
        assert_eq!(kinds, ["create", "upgrade"], "{history}");
    }
}

#[test]
fn instances_follow_the_load() {
    let (cluster, address) = serving(1);
    let busy = "while :; do i=0; while [ $i -lt 2000 ]; do i=$((i+1)); done; sleep 0.2; done";
    apply(&cluster.http[0], "/worker", &json!({"cmd": busy, "cpus": 0.05, "mem": 32, "portDefinitions": []}));
    run(&cluster, "autoscale worker --max 2 --cpu 1", 0);
    run(&cluster, "autoscale web --min 1 --max 3 --requests 10 --cooldown 1s", 0);
    let (load, started_at) = (Load::start(&address), Instant::now());
    cluster.running("/web", 3);
    println!("3 instances after {:.1?}", started_at.elapsed());
    run(&cluster, "autoscale", 0);
    // The same load now needs one instance, so the others stop while they get requests.
    run(&cluster, "autoscale web --min 1 --max 3 --requests 1000 --cooldown 1s", 0);
    cluster.running("/web", 1);
    run(&cluster, "autoscale web --min 1 --max 3 --requests 10 --cooldown 1s", 0);
    cluster.running("/web", 3);
    let ((sent, failed), ended_at) = (load.end(), Instant::now());
    assert_eq!(failed, 0, "of {sent}");
    cluster.running("/web", 1);
    println!(
        "1 instance {:.1?} after the end of the load; {failed} of {sent} requests failed",
        ended_at.elapsed()
    );
    cluster.running("/worker", 2);
    let events = run(&cluster, "events --kind change", 0);
    for step in
        ["autoscaled from 1 to", "to 1 instances: ", "requests/s per instance, target 10", "target 1 %"]
    {
        assert!(events.contains(step), "{step} in {events}");
    }
}

#[test]
fn decides_who_sets_the_number_of_autoscaled_instances() {
    let cluster = Cluster::start(1, 1, "process");
    let api = &cluster.http[0];
    let app = json!({"cmd": "exec sleep 1000", "cpus": 0.1, "mem": 16, "instances": 1,
        "upgradeStrategy": {"minReadySeconds": 0, "bakeSeconds": 1}});
    apply(api, "/web", &app);
    cluster.running("/web", 1);
    assert!(run(&cluster, "autoscale web --max 3 --requests 5", 1).contains("no service port in HTTP mode"));
    assert!(run(&cluster, "autoscale web --min 4 --max 3 --cpu 50", 2).contains("--max is 3; expected 4 to"));
    assert!(run(&cluster, "autoscale webb --max 3 --cpu 50", 1).contains("/webb"));
    run(&cluster, "autoscale web --max 3", 2);
    run(&cluster, "autoscale web --min 2 --max 3 --cpu 99", 0);
    cluster.running("/web", 2);

    assert!(run(&cluster, "status web", 0).contains("Autoscaling:  2 to 3 instances, at 99 % CPU each; "));
    assert!(run(&cluster, "scale web 4", 1).contains("autoscaled between 2 and 3"));
    assert!(run(&cluster, "scale web 3", 0).contains("may undo this after 300 s"));
    let upgrade = put(api, "/web", &json!({"cmd": "exec sleep 2000", "instances": 1})).unwrap();
    let warnings = format!("{:?}", upgrade.headers);
    assert!(
        warnings.contains("instances is 3 instead of 1") && warnings.contains("_MODE=http"),
        "{warnings}"
    );
    cluster.running("/web", 3);
    run(&cluster, "stop web", 0);
    wait_for(&cluster, "/v1/autoscaling", "the autoscaler rests", |it| it["apps"][0]["state"] == "stopped");
    run(&cluster, "start web --detach", 0);
    cluster.running("/web", 3);
    run(&cluster, "autoscale web --off", 0);
    run(&cluster, "scale web 1 --detach", 0);
    cluster.running("/web", 1);
}

#[test]
fn keeps_the_number_of_an_autoscaled_app_whose_file_names_no_port() {
    let cluster = Cluster::start(1, 1, "process");
    let app = |cmd: &str| {
        json!({"cmd": cmd, "cpus": 0.1, "mem": 16, "instances": 1, "portDefinitions": [{"port": 0}],
            "labels": {"PLATFORMD_0_MODE": "http"}, "upgradeStrategy": {"minReadySeconds": 0}})
    };
    apply(&cluster.http[0], "/web", &app("exec sleep 1000"));
    cluster.running("/web", 1);
    run(&cluster, "autoscale web --min 3 --max 5 --requests 100", 0);
    cluster.running("/web", 3);
    let upgrade = put(&cluster.http[0], "/web", &app("exec sleep 2000")).unwrap();
    let warnings = format!("{:?}", upgrade.headers);
    assert!(
        warnings.contains("instances is 3 instead of 1") && !warnings.contains("not autoscaled"),
        "{warnings}"
    );
}
