//! What operators and their tools see of apps and frameworks.

use super::*;
use crate::spawned::{Response, apply, get};

fn call(master: &str, call: &Value) -> Response {
    http(master, "POST", "/api/v1", &[], &call.to_string()).unwrap()
}

#[test]
fn shows_apps_as_tasks_of_marathon() {
    let cluster = Cluster::start(3, 1, "process");
    let (leader, standby) = (&cluster.http[cluster.leader()], &cluster.http[(cluster.leader() + 1) % 3]);
    let subscribe = json!({"type": "SUBSCRIBE"});
    let redirect = Events::open(standby, "/api/v1", "", &subscribe).err().unwrap();
    assert!(redirect.contains(&format!("location: //{leader}/api/v1\r\n")), "{redirect}");
    let mut events = Events::open(leader, "/api/v1", "", &subscribe).unwrap();
    let agent =
        events.next("SUBSCRIBED")["get_state"]["get_agents"]["agents"][0]["agent_info"]["id"]["value"].take();

    let app = json!({"cmd": "echo started; sleep 600", "cpus": 0.5, "mem": 64, "env": {"KEY": "not-for-readers"},
                     "labels": {"team": "shop"}, "portDefinitions": [{"name": "http"}]});
    apply(leader, "/shop/web", &app);
    let task = cluster.running("/shop/web", 1).remove(0);
    assert_eq!(events.next("TASK_ADDED")["task"]["task_id"]["value"], task["id"]);
    events.find(|event| event["task_updated"]["state"] == "TASK_RUNNING");

    let state = get(standby, "/master/state.json").unwrap();
    assert!(!state.body.contains("not-for-readers"));
    let (state, port) = (state.json(), &task["ports"][0]);
    let (marathon, address) = (&state["frameworks"][0], agent_address(&cluster));
    assert_eq!(state["leader"], format!("master@{leader}"));
    assert_eq!(marathon["id"], cluster.ask("/v2/info").unwrap().json()["frameworkId"]);
    assert_eq!(state["slaves"][0]["pid"], format!("slave(1)@{address}"));
    assert_eq!(state["slaves"][0]["attributes"], json!({"kind": "test"}));
    let shown = &marathon["tasks"][0];
    assert_eq!(
        (&shown["name"], &shown["slave_id"], &shown["role"]),
        (&json!("web.shop"), &agent, &json!("shop"))
    );
    let resources =
        json!({"cpus": 0.5, "mem": 64.0, "disk": 0.0, "gpus": 0.0, "ports": format!("[{port}-{port}]")});
    assert_eq!((&shown["resources"], &state["slaves"][0]["used_resources"]), (&resources, &resources));
    assert_eq!(shown["labels"], json!([{"key": "team", "value": "shop"}]));
    assert_eq!(
        shown["discovery"]["ports"]["ports"],
        json!([{"number": port, "name": "http", "protocol": "tcp"}])
    );
    assert_eq!(get(standby, "/state-summary").unwrap().json()["slaves"][0]["TASK_RUNNING"], 1);
    assert_eq!(get(standby, "/tasks?offset=1").unwrap().json(), json!({"tasks": []}));
    assert!(get(standby, "/slaves?slave_id=x&jsonp=a.b").unwrap().body.starts_with("a.b({"));
    assert_eq!(get(standby, "/slaves?jsonp=a(b").unwrap().status, 400);
    for (master, expected) in [(leader, [1.0, 1.0, 0.125]), (standby, [0.0; 3])] {
        let metrics = get(master, "/metrics/snapshot").unwrap().json();
        assert_eq!(
            ["elected", "tasks_running", "cpus_percent"].map(|it| metrics[format!("master/{it}")].clone()),
            expected
        );
    }

    let executor = get(&address, "/slave(1)/state").unwrap().json()["frameworks"][0]["executors"][0].take();
    assert_eq!((&executor["tasks"][0]["id"], &executor["resources"]), (&task["id"], &resources));
    assert_eq!(get(&address, "/monitor/statistics").unwrap().json()[0]["framework_id"], marathon["id"]);
    let read = |file: &str| {
        get(
            &address,
            &format!("/files/read?path={}/{file}&offset=2", executor["directory"].as_str().unwrap()),
        )
    };
    eventually("the output is there", || {
        (read("stdout")?.json() == json!({"offset": 2, "data": "arted\n"})).then_some(())
    });
    assert_eq!([read("../stdout"), read("/nothing")].map(|it| it.unwrap().status), [403, 404]);

    assert_eq!(http(leader, "DELETE", "/v2/apps/shop/web", &[], "").unwrap().status, 200);
    events.find(|it| ["TASK_KILLED", "TASK_GONE"].iter().any(|state| it["task_updated"]["state"] == *state));
}

#[test]
fn changes_quotas_and_drains_agents() {
    let cluster = Cluster::start(1, 1, "process");
    let master = &cluster.http[0];
    let quota = |config: Value| json!({"type": "UPDATE_QUOTA", "update_quota": {"quota_configs": [config]}});
    let weights =
        json!({"type": "UPDATE_WEIGHTS", "update_weights": {"weight_infos": [{"role": "a/b", "weight": 2}]}});
    eventually("the cluster has its level", || (call(master, &weights).status == 200).then_some(()));
    assert_eq!(call(master, &quota(json!({"role": "a/b", "limits": {"cpus": {"value": 3}}}))).status, 200);
    let roles = get(master, "/roles").unwrap().json();
    assert_eq!(
        (&roles["roles"][1]["weight"], &roles["roles"][1]["quota"]["limit"]),
        (&json!(2.0), &json!({"cpus": 3.0}))
    );
    let agent = json!({"agent_id": {"value": get(master, "/slaves").unwrap().json()["slaves"][0]["id"]}});
    for (kind, is_deactivated) in [("DRAIN_AGENT", true), ("REACTIVATE_AGENT", false)] {
        assert_eq!(call(master, &json!({"type": kind, kind.to_lowercase(): agent})).status, 200);
        let agents = call(master, &json!({"type": "GET_AGENTS"})).json();
        assert_eq!(agents["get_agents"]["agents"][0]["deactivated"], is_deactivated);
    }
    let marathon = cluster.ask("/v2/info").unwrap().json()["frameworkId"].take();
    for (refused, status) in [
        (quota(json!({"role": "a", "guarantees": {"cpus": {"value": 1}}})), 501),
        (quota(json!({"role": "a", "limits": {"cpus": {"value": -1}}})), 400),
        (json!({"type": "TEARDOWN", "teardown": {"framework_id": {"value": marathon}}}), 400),
        (json!({"type": "TEARDOWN"}), 400),
        (json!({"type": "RESERVE_RESOURCES"}), 501),
        (json!({"type": 1}), 400),
        (json!({}), 400),
    ] {
        assert_eq!(call(master, &refused).status, status, "{refused}");
    }
}

#[test]
fn shows_and_tears_down_a_framework() {
    let cluster = Cluster::start(1, 1, "process");
    let mut events = Events::open(&cluster.http[0], "/api/v1", "", &json!({"type": "SUBSCRIBE"})).unwrap();
    let mut scheduler = Scheduler::subscribe(&cluster);
    let variables = json!({"variables": [{"name": "KEY", "value": "not-for-readers"}]});
    scheduler.launch(&[(
        "0",
        "command",
        json!({"value": "echo counting; sleep 600", "environment": variables}),
    )]);
    while scheduler.update("0")["state"] != "TASK_RUNNING" {}
    assert_eq!(events.next("FRAMEWORK_ADDED")["framework"]["framework_info"]["id"], scheduler.id);
    events.find(|event| event["task_updated"]["state"] == "TASK_RUNNING");
    let state = call(&cluster.http[0], &json!({"type": "GET_STATE"}));
    assert!(!state.body.contains("not-for-readers"));
    assert_eq!(state.json()["get_state"]["get_tasks"]["tasks"][0]["framework_id"], scheduler.id);
    let framework = get(&cluster.http[0], "/master/frameworks/").unwrap().json()["frameworks"][1].take();
    assert_eq!((&framework["role"], &framework["tasks"][0]["id"]), (&json!("*"), &json!("0")));

    for (line, expected) in [
        ("frameworks", "batch      connected  *      1      0.5"),
        ("ps", "batch      connected"),
        ("ps batch", "0     0     running  localhost  0.5"),
        ("frameworks explain batch", "1 agent (localhost): "),
        ("logs batch/0", "counting\n"),
        ("logs batch/1", "has no task or executor \"1\""),
        ("logs batch", "name one of its tasks"),
        ("exec batch/0 printenv MESOS_TASK_ID", "0\n"),
        ("top batch", "/0.5"),
        ("frameworks teardown batch", "removed framework batch; stopping 1 task\n"),
        ("frameworks status batch", "removed by teardown"),
    ] {
        let mut output = String::new();
        let until = std::time::Instant::now() + DEADLINE;
        while !output.contains(expected) {
            assert!(std::time::Instant::now() < until, "{line}: {output}");
            output = command(&cluster, line);
        }
    }
    assert_eq!(events.next("FRAMEWORK_REMOVED")["framework_info"]["name"], "batch");
    assert_eq!(
        http(&cluster.http[0], "POST", "/master/teardown", &[], "frameworkId=nope").unwrap().status,
        400
    );
}
