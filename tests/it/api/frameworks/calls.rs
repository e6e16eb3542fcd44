//! Calls that are malformed, not supported, or too many.

use platformd::store::Leadership;

use super::super::test_api::master;
use super::*;

const JSON: (&str, &str) = ("content-type", "application/json");

#[tokio::test(start_paused = true)]
async fn answers_malformed_calls_as_mesos_does() {
    let cluster = Cluster::with_one_agent().await;
    let framework = cluster.subscribe("f").await;
    let stream = ("mesos-stream-id", framework.stream.as_str());
    let call =
        |fields: Value| merged(json!({"type": "REVIVE", "framework_id": {"value": "f"}}), fields).to_string();
    let subscribe =
        json!({"type": "SUBSCRIBE", "subscribe": {"framework_info": {"name": "n", "user": ""}}}).to_string();
    let acknowledge = json!({"agent_id": {"value": "a"}, "task_id": {"value": "t"}, "uuid": "AAAA"});
    let cases = [
        (vec![], call(json!({})), 400, "Expecting 'Content-Type' to be present"),
        (vec![("content-type", "text/plain")], call(json!({})), 415, "Expecting 'Content-Type' of"),
        (vec![JSON], "{".to_owned(), 400, "Failed to convert JSON into Call protobuf"),
        (vec![JSON], "{}".to_owned(), 400, "Expecting 'type' to be present"),
        (vec![JSON], call(json!({"framework_id": null})), 400, "Expecting 'framework_id' to be present"),
        (vec![JSON], call(json!({"framework_id": {"value": "g"}})), 400, "Framework cannot be found"),
        (vec![JSON], call(json!({})), 400, "should include the 'Mesos-Stream-Id' header"),
        (vec![JSON, ("mesos-stream-id", "old")], call(json!({})), 400, "didn't match the stream ID"),
        (vec![JSON, stream], call(json!({"type": "KILL"})), 400, "Expecting 'kill' to be present"),
        (
            vec![JSON, stream],
            call(json!({"type": "ACKNOWLEDGE", "acknowledge": acknowledge})),
            400,
            "Not a valid UUID",
        ),
        (
            vec![JSON, stream],
            call(json!({"type": "ACCEPT", "accept": {"operations": [{"type": "CREATE"}]}})),
            400,
            "only LAUNCH",
        ),
        (vec![JSON, stream], call(json!({"type": "REQUEST"})), 202, ""),
        (vec![JSON, stream], subscribe.clone(), 400, "should not include the 'Mesos-Stream-Id' header"),
        (vec![JSON, ("accept", "text/html")], subscribe, 406, "Expecting 'Accept'"),
    ];
    for (headers, body, status, part) in cases {
        let response = cluster.api.send_text("POST", PATH, &headers, &body).await;
        assert!(response.status == status && response.text.contains(part), "{body}: {response:?}");
    }
    cluster.api.get(PATH).await.expect_status(405);
}

#[tokio::test(start_paused = true)]
async fn refuses_a_subscription_with_one_error_event() {
    let cluster = Cluster::start().await;
    let multi = |fields| merged(capabilities(&["MULTI_ROLE"]), fields);
    let own = cluster.api.state().cluster.as_ref().unwrap().to_string();
    let cases = [
        ("a/b", json!({}), "Invalid framework ID"),
        (own.as_str(), json!({}), "belongs to the apps and jobs"),
        ("f", json!({"role": "a b"}), "is not a valid role"),
        ("f", json!({"roles": ["a"]}), "not MULTI_ROLE capable"),
        ("f", multi(json!({"role": "a"})), "must not be set"),
        ("f", multi(json!({"roles": ["a", "a"]})), "duplicate"),
        ("f", json!({"failover_timeout": -1}), "is invalid"),
    ];
    for (id, info, part) in cases {
        let framework = cluster.subscribe_with(id, info).await;
        assert!(text(&framework.take("ERROR")[0]["message"]).contains(part), "{part}");
        assert!(framework.has_ended.is_cancelled() && framework.events.lock().unwrap().is_empty());
    }
    assert!(cluster.api.state().frameworks.is_unused());
}

#[tokio::test(start_paused = true)]
async fn needs_the_leader() {
    let call = json!({"type": "SUBSCRIBE", "subscribe": {"framework_info": {"name": "n", "user": ""}}});
    let leadership = Leadership { term: 1, is_leader: false, leader: Some(master(2, "10.0.0.2:8080")) };
    let standby = TestApi::with(master(1, "10.0.0.1:8080"), leadership);
    let response = standby.post(PATH, call.clone()).await.expect_status(307);
    assert_eq!(response.header("location"), "//10.0.0.2:8080/api/v1/scheduler");
    standby.store.leadership.send_modify(|leadership| leadership.leader = None);
    assert_eq!(standby.post(PATH, call).await.expect_status(503).text, "No leader elected");
}

#[tokio::test(start_paused = true)]
async fn updates_a_framework_and_refuses_what_is_left_out() {
    let cluster = Cluster::with_one_agent().await;
    let framework = cluster.subscribe_with("f", json!({"role": "a"})).await;
    let first = framework.offer();
    let info = json!({"id": {"value": "f"}, "name": "new", "user": "nobody", "role": "b"});
    let as_root = json!({"framework_info": merged(info.clone(), json!({"user": "root"}))});
    framework.send("UPDATE_FRAMEWORK", as_root).await.expect_status(400);
    framework.send("UPDATE_FRAMEWORK", json!({"framework_info": info})).await.expect_status(200);
    cluster.wait(1).await;
    assert_eq!(framework.rescinded(), [first["id"].clone()]);
    assert_eq!(cluster.api.get("/v1/frameworks/new").await.json()["framework"]["roles"], json!(["b"]));

    let offer = framework.offer();
    let tasks = [merged(task("t", 1.0), json!({"agent_id": offer["agent_id"]}))];
    let group = json!({"executor": {"executor_id": {"value": "e"}}, "task_group": {"tasks": tasks}});
    let operations =
        json!([{"type": "LAUNCH_GROUP", "launch_group": group}, {"type": "RESERVE", "id": {"value": "r"}}]);
    framework.call("ACCEPT", json!({"offer_ids": [offer["id"]], "operations": operations})).await;
    assert_eq!(framework.read_updates().await, ["t ERROR TASK_GROUP_INVALID"]);
    assert_eq!(framework.take("UPDATE_OPERATION_STATUS")[0]["status"]["state"], "OPERATION_ERROR");
}

#[tokio::test(start_paused = true)]
async fn refuses_calls_of_a_framework_that_floods_the_log_but_not_those_of_others() {
    let cluster = Cluster::start().await;
    let flooding = cluster.subscribe("flooding").await;
    let other = cluster.subscribe("other").await;
    let offers = flooding.offers();
    let large: Vec<Value> = (0..50)
        .map(|at| merged(task(&at.to_string(), 0.01), json!({"data": "AAAA".repeat(15_000)})))
        .collect();
    *cluster.api.store.quorum_is_lost.lock().unwrap() = true;
    let later = async {
        cluster.wait(1).await;
        flooding.send("SUPPRESS", Value::Null).await.expect_status(429);
        *cluster.api.store.quorum_is_lost.lock().unwrap() = false;
        other.call("SUPPRESS", Value::Null).await;
    };
    tokio::join!(flooding.launch(&offers[0], &large), later);
    assert_eq!(cluster.api.state().instances.len(), 50);
    flooding.call("SUPPRESS", Value::Null).await;
}

#[tokio::test(start_paused = true)]
async fn only_the_empty_response_to_a_call_has_no_headers_for_browsers() {
    let cluster = Cluster::with_one_agent().await;
    let framework = cluster.subscribe("f").await;
    for (kind, status, has_headers) in [("REQUEST", 202, false), ("UNKNOWN_CALL", 400, true)] {
        let response = framework.send(kind, json!({})).await;
        assert_eq!(response.status, status, "{response:?}");
        for name in ["x-frame-options", "cache-control", "x-marathon-leader"] {
            assert_eq!(!response.header(name).is_empty(), has_headers, "{name} after {kind}");
        }
    }
}
