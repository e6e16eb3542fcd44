//! An app that differs from the backup, under the brake of a restored cluster and after its release.

use std::fs;

use serde_json::json;

use super::harness::{Cluster, apply, eventually, get};
use super::readiness::run;
use crate::spawned::free_addresses;

#[test]
fn upgraded_app_is_not_failing_and_serves_until_it_is_replaced() {
    let mut cluster = Cluster::start(1, 0, "process");
    cluster.proxy = "127.0.0.1";
    cluster.add_agent();
    let (api, service) = (cluster.http[0].clone(), free_addresses(1).remove(0));
    let port: u16 = service.rsplit(':').next().unwrap().parse().unwrap();
    let (gate, backup) = (cluster.data_dir("gate"), cluster.data_dir("backup"));
    let app = json!({
        "cmd": format!("until test -e {gate}; do sleep 0.05; done; exec /proc/$PPID/exe hello"),
        "cpus": 0.1, "mem": 16, "instances": 2, "portDefinitions": [{"port": port}],
        "healthChecks": [{"protocol": "HTTP", "path": "/", "portIndex": 0, "intervalSeconds": 1}],
    });
    fs::write(&gate, "").unwrap();
    apply(&api, "/web", &app);
    cluster.running("/web", 2);
    run(&api, &format!("backup save {backup}"), 0);
    apply(&api, "/web", &json!({"env": {"GREETING": "upgraded"}}));
    run(&api, "wait web", 0);
    let upgraded = cluster.running("/web", 2);

    cluster.wipe_master(0);
    run(&api, &format!("backup restore {backup} --data-dir {}", cluster.data_dir("master0")), 0);
    cluster.start_master(0);
    eventually("the agent has reported", || {
        cluster.ask("/v1/status").filter(|it| it.json()["brake"]["agentsNotReported"] == 0)
    });
    let expected = [
        ("ps", "/web 2/2 - differs"),
        ("ps", "/web: runs other tasks than the restored state has"),
        ("ps web", "2 tasks running outside the restored state"),
        ("status", "the release stops 2 tasks and starts 2"),
        ("status web", "Status: differs"),
        ("explain web", "2 desired, 2 running outside the restored state, 2 pending"),
    ];
    for (command, part) in expected {
        let printed = run(&api, command, 0).split_whitespace().collect::<Vec<_>>().join(" ");
        assert!(printed.contains(part) && !printed.contains("fail"), "{command}: {printed}");
    }

    let greeting = || {
        let response = get(&service, "/").expect("the service port answers");
        assert_eq!(response.status, 200, "{}", response.body);
        response.body
    };
    fs::remove_file(&gate).unwrap();
    run(&api, "brake release", 0);
    eventually("the replacements run, and are not ready", || {
        assert!(greeting().starts_with("upgraded"));
        cluster.ask("/v2/apps/web").filter(|it| it.json()["app"]["tasksRunning"] == 2)
    });
    (0..10).for_each(|_| assert!(greeting().starts_with("upgraded")));
    fs::write(&gate, "").unwrap();
    eventually("the replacements serve, and the earlier tasks have ended", || {
        let has_ended =
            |task: &serde_json::Value| get(&format!("127.0.0.1:{}", task["ports"][0]), "/").is_none();
        (greeting().starts_with("hello") && upgraded.iter().all(has_ended)).then_some(())
    });
}

#[test]
fn database_that_the_backup_lacks_keeps_its_data() {
    let mut cluster = Cluster::start(1, 0, "process");
    cluster.proxy = "127.0.0.1";
    cluster.agent_flags = vec!["--ingress-http".to_owned(), free_addresses(1).remove(0)];
    cluster.add_agent();
    let (api, backup) = (cluster.http[0].clone(), cluster.data_dir("backup"));
    run(&api, &format!("backup save {backup}"), 0);
    let mut app: serde_json::Value =
        serde_json::from_str(include_str!("../../../examples/notes.json")).unwrap();
    app["upgradeStrategy"] =
        json!({"minimumHealthCapacity": 0, "maximumOverCapacity": 0, "minReadySeconds": 1});
    app["portDefinitions"] = json!([{"port": super::host_names::free_port().parse::<u16>().unwrap()}]);
    app["labels"] = json!({"PLATFORMD_0_HOST": "notes.example.com"});
    let wait_for_start = |number: u32| {
        let logs = || crate::spawned::platformd(&["logs", "--url", &api, "notes"]).output().unwrap().stdout;
        eventually("the task counts its starts", || {
            (logs() == format!("start number {number}\n").as_bytes()).then_some(())
        });
    };
    apply(&api, "/notes", &app);
    wait_for_start(1);

    cluster.wipe_master(0);
    run(&api, &format!("backup restore {backup} --data-dir {}", cluster.data_dir("master0")), 0);
    cluster.agents[0] = None;
    cluster.start_master(0);
    cluster.leader();
    apply(&api, "/notes", &app);
    let refused = run(&api, "brake release", 1);
    assert!(refused.contains("/notes would start 1 instance with empty volumes"), "{refused}");
    cluster.start_agent(0);
    let status = eventually("the agent has reported its volume", || {
        Some(run(&api, "status", 0)).filter(|it| it.contains("takes over 1 unclaimed volume"))
    });
    assert!(status.contains("keeps the routes") && !status.contains("503"), "{status}");
    run(&api, "brake release", 0);
    wait_for_start(2);
}
