//! Priorities on a full cluster, and releases while a rack is down, under requests.

use std::time::Instant;

use serde_json::{Value, json};

use crate::cluster::harness::{Cluster, apply, eventually, get, http};
use crate::cluster::traffic::Load;
use crate::spawned::{free_addresses, platformd};

/// Three agents with two CPUs, each in a rack of its own. Only the first has a proxy.
fn three_racks() -> Cluster {
    let mut cluster =
        Cluster::start_with(1, 0, "process", &["--agent-timeout", "5s", "--agent-restart-grace", "1s"]);
    for n in 0..3 {
        cluster.proxy = if n == 0 { "127.0.0.1" } else { "off" };
        cluster.add_agent_with("cpus:2;mem:2048", &format!("rack:r{n}"));
    }
    cluster
}

/// Deploys `/web`, and sends requests to it.
fn serve(cluster: &Cluster, instances: u64, more: &Value) -> (String, Load) {
    let address = free_addresses(1).remove(0);
    let port: u16 = address.rsplit(':').next().unwrap().parse().unwrap();
    let mut app = json!({
        "cmd": "exec /proc/$PPID/exe hello", "cpus": 1, "mem": 16, "instances": instances,
        "env": {"RESPONSE_DELAY_MS": "100"}, "portDefinitions": [{"port": port}],
        "healthChecks": [{"protocol": "HTTP", "path": "/", "portIndex": 0, "intervalSeconds": 1}],
    });
    app.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
    assert_eq!(apply(&cluster.http[0], "/web", &app).status, 201);
    cluster.running("/web", instances);
    eventually("the service port answers", || {
        http(&address, "POST", "/", &[], "").filter(|it| it.status == 200)
    });
    let load = Load::start(&address);
    (address, load)
}

/// Runs a command that has to succeed, and returns what it printed.
fn command(cluster: &Cluster, args: &[&str]) -> String {
    let output = platformd(args).args(["--url", &format!("http://{}", cluster.http[0])]).output().unwrap();
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    assert!(output.status.success(), "{args:?}: {text}");
    text
}

fn wait_for_running(cluster: &Cluster, app: &str, count: u64) {
    eventually(&format!("{app} has {count} running tasks"), || {
        cluster.ask(&format!("/v2/apps{app}")).filter(|it| it.json()["app"]["tasksRunning"] == count)
    });
}

/// Prints the time of the scale-up with `--nocapture`.
#[test]
fn stops_batch_work_for_a_higher_priority_and_lets_it_return() {
    let cluster = three_racks();
    let (_, load) = serve(&cluster, 2, &json!({"priority": 10}));
    let batch =
        json!({"cmd": "exec sleep 1000", "cpus": 1, "mem": 16, "instances": 20, "portDefinitions": []});
    apply(&cluster.http[0], "/batch", &batch);
    wait_for_running(&cluster, "/batch", 4);

    let scenario = json!({"scale": {"/web": 5}}).to_string();
    let outcome = http(&cluster.http[0], "POST", "/v1/what-if", &[], &scenario).unwrap().json();
    assert_eq!(outcome["preemptions"], json!([{"app": "/batch", "stoppedFor": "/web", "instances": 3}]));
    let started = Instant::now();
    command(&cluster, &["scale", "/web", "5"]);
    println!("scaled from 2 to 5 in {:.1?}", started.elapsed());
    wait_for_running(&cluster, "/batch", 1);
    assert!(
        command(&cluster, &["explain", "/batch"]).contains("3 instances of /batch were stopped for /web")
    );
    assert!(
        command(&cluster, &["events", "/batch"]).contains("stopped for /web, which has a higher priority")
    );
    let metrics = get(&cluster.http[0], "/metrics").unwrap().body;
    assert!(
        metrics.contains(r#"platformd_preemptions_total{app="/batch",stopped_for="/web"} 3"#),
        "{metrics}"
    );
    command(&cluster, &["scale", "/web", "2"]);
    wait_for_running(&cluster, "/batch", 4);

    // The service is the one that has to go, apart from its last instance.
    apply(&cluster.http[0], "/batch?force=true", &json!({"priority": 20}));
    wait_for_running(&cluster, "/batch", 5);
    wait_for_running(&cluster, "/web", 1);
    load.end();
}

#[test]
fn completes_a_fix_and_a_rollback_with_one_rack_down() {
    let mut cluster = three_racks();
    let (address, load) = serve(&cluster, 3, &json!({"constraints": [["rack", "GROUP_BY", "3"]]}));
    cluster.agents[2].as_mut().unwrap().kill();
    eventually("the lost instance is pending", || {
        cluster.ask("/v2/apps//web/explain").filter(|it| it.json()["pending"] == 1)
    });
    let answers_with = |greeting: &str| {
        load.go_on();
        (0..10).for_each(|_| assert!(get(&address, "/").unwrap().body.starts_with(greeting)));
    };
    let before = get(&address, "/").unwrap().body.split(' ').next().unwrap().to_owned();
    apply(&cluster.http[0], "/web", &json!({"env": {"RESPONSE_DELAY_MS": "100", "GREETING": "fixed"}}));
    let printed = command(&cluster, &["wait", "/web"]);
    assert!(printed.contains("/web: 2 of 3 instances ready, 1 pending\n"), "{printed}");
    answers_with("fixed");
    let printed = command(&cluster, &["rollback", "/web"]);
    assert!(printed.contains("/web: 2 of 3 instances ready, 1 pending\n"), "{printed}");
    answers_with(&before);
    load.end();
}
