//! `/v1/what-if`, `/v1/resilience` and `/v1/rebalance`.

use platformd::domain::{AgentId, TaskState, TaskStatus};
use platformd::state::{Command, InstanceRow};
use platformd::store::Leadership;
use serde_json::{Value, json};

use super::test_api::{TestApi, master};

/// Two agents with 4 CPUs each, and two instances of `/web` on the first.
async fn api() -> TestApi {
    let api = TestApi::default();
    api.app("/web", 2).await;
    api.run("/web", "a1");
    api.agent("a2");
    api
}

async fn what_if(api: &TestApi, request: Value) -> Value {
    let before = api.state();
    let answer = api.post("/v1/what-if", request).await.expect_status(200).json();
    assert_eq!(*before, *api.state(), "nothing is recorded");
    answer
}

fn agent(id: &str) -> Value {
    json!({"id": id, "hostname": id})
}

#[tokio::test]
async fn what_if_reports_moves_after_agent_loss() {
    let api = api().await;
    let answer = what_if(&api, json!({"lose": ["a1"]})).await;
    assert_eq!((&answer["allPlaced"], &answer["isComplete"]), (&json!(true), &json!(true)), "{answer}");
    let moved = json!({"app": "/web", "from": agent("a1"), "to": agent("a2"), "instances": 2});
    assert_eq!(answer["changes"], json!([moved]));
    assert_eq!((&answer["freeBefore"]["agents"], &answer["freeAfter"]["agents"]), (&json!(2), &json!(1)));
    let app = &answer["apps"][0];
    assert_eq!(
        (&app["app"], &app["runningBefore"], &app["runningAfter"]),
        (&json!("/web"), &json!(2), &json!(2))
    );
}

#[tokio::test]
async fn what_if_explains_pending_instances_until_agents_are_added() {
    let api = api().await;
    let put = json!({"id": "/big", "cmd": "x", "cpus": 6, "mem": 64, "instances": 2});
    let answer = what_if(&api, json!({"put": [put], "drain": ["a1"]})).await;
    assert_eq!(answer["allPlaced"], json!(false));
    let app = &answer["apps"][0];
    assert_eq!(
        (&app["app"], &app["pendingBefore"], &app["pendingAfter"]),
        (&json!("/big"), &json!(0), &json!(2))
    );
    assert!(app["reason"].is_string(), "{app}");
    let add = json!([{"count": 2, "cpus": 8, "mem": 1024}]);
    let answer = what_if(&api, json!({"put": [put], "drain": ["a1"], "add": add})).await;
    assert_eq!(answer["allPlaced"], json!(true), "{answer}");
    let big = answer["changes"].as_array().unwrap().iter().filter(|it| it["app"] == "/big");
    let agents: Vec<&str> = big.map(|it| it["to"]["id"].as_str().unwrap()).collect();
    assert_eq!(agents, ["added-1", "added-2"]);
}

#[tokio::test]
async fn what_if_keeps_a_deletion_beside_changes_that_do_not_fit() {
    let api = api().await;
    api.app("/old", 1).await;
    api.run("/old", "a2");
    for (id, cpus) in [("/new", 1), ("/zoo", 1), ("/zoo", 3), ("/zoo", 9)] {
        let put = json!({"id": id, "cmd": "x", "cpus": cpus, "mem": 64});
        let answer = what_if(&api, json!({"put": [put], "scale": {"/web": 3000}, "delete": ["/old"]})).await;
        let app = |id: &str| answer["apps"].as_array().unwrap().iter().find(|it| it["app"] == id).cloned();
        let (old, web) = (app("/old").unwrap_or_default(), app("/web").unwrap_or_default());
        assert_eq!((&old["desired"], &old["runningAfter"]), (&json!(0), &json!(0)), "{answer}");
        assert_eq!((&web["desired"], &answer["allPlaced"]), (&json!(3000), &json!(false)), "{answer}");
    }
}

#[tokio::test]
async fn what_if_simulates_scaling_and_deletion() {
    let api = api().await;
    let stopped =
        |instances: u32| json!([{"app": "/web", "from": agent("a1"), "to": null, "instances": instances}]);
    assert_eq!(what_if(&api, json!({"scale": {"/web": 1}})).await["changes"], stopped(1));
    let answer = what_if(&api, json!({"delete": ["/web"]})).await;
    assert_eq!((&answer["changes"], &answer["apps"][0]["desired"]), (&stopped(2), &json!(0)));
    let app = &what_if(&api, json!({"scale": {"/web": 3000}})).await["apps"][0];
    assert_eq!(app["runningAfter"].as_u64().unwrap() + app["pendingAfter"].as_u64().unwrap(), 3_000);
}

#[tokio::test]
async fn what_if_predicts_actual_placements_of_put() {
    let api = api().await;
    let body = json!({"id": "/new", "cmd": "x", "cpus": 0.5, "mem": 64, "instances": 4});
    let predicted = what_if(&api, json!({"put": [body]})).await;
    let predicted: Vec<(String, u64)> = predicted["changes"]
        .as_array()
        .unwrap()
        .iter()
        .map(|it| (it["to"]["id"].as_str().unwrap().to_owned(), it["instances"].as_u64().unwrap()))
        .collect();
    api.app("/other", 0).await;
    api.post("/v2/apps", body).await.expect_status(201);
    api.create_pending("/new");
    let state = api.state();
    let view = platformd::scheduler::SchedulingView::of(&state, Default::default());
    let mut actual = std::collections::BTreeMap::new();
    for placement in platformd::scheduler::run_cycle(&view, state.now).placements {
        *actual.entry(placement.agent.to_string()).or_insert(0) += 1;
    }
    assert_eq!(predicted, actual.into_iter().collect::<Vec<_>>());
}

#[tokio::test]
async fn what_if_rejects_invalid_requests() {
    let api = api().await;
    for (request, status, message) in [
        (json!({"lose": ["nope"]}), 404, "agent 'nope' not found"),
        (json!({"drain": ["a1", "x"]}), 404, "agent 'x' not found"),
        (json!({"scale": {"/nope": 1}}), 404, "'/nope' does not exist"),
        (json!({"delete": ["/nope"]}), 404, "'/nope' does not exist"),
        (json!({"put": [{"id": "/x", "cpus": "many"}]}), 422, "/cpus"),
        (json!({"put": [{"cmd": "x"}]}), 422, "/id"),
        (json!({"scale": {"/web": 200_000}}), 422, "/instances"),
        (json!({"put": [{"id": "/web", "instances": 1}], "delete": ["/web"]}), 422, "more than once"),
        (json!({"scale": {"/WEB": 1}}), 422, "invalid request"),
        (json!({"loss": []}), 422, "unknown field `loss`"),
        (json!({"add": [{"count": 1, "cpus": 1}]}), 422, "missing field `mem`"),
        (json!({"add": [{"count": 1, "cpus": -1, "mem": 1}]}), 422, "must be from 0"),
        (json!({"add": [{"count": 10_001, "cpus": 1, "mem": 1}]}), 422, "add at most 10000"),
    ] {
        let answer = api.post("/v1/what-if", request).await.expect_status(status).json();
        assert!(answer.to_string().contains(message), "{message}: {answer}");
    }
    api.post("/v1/what-if?forse=true", json!({})).await.expect_status(400);
    api.send_text("POST", "/v1/what-if", &[], "{").await.expect_status(400);
}

#[tokio::test]
async fn what_if_respects_deployment_lock() {
    let api = api().await;
    api.put("/v2/apps/web", json!({"instances": 3})).await.expect_status(200);
    api.post("/v1/what-if", json!({"scale": {"/web": 4}})).await.expect_status(409);
    api.post("/v1/what-if?force=true", json!({"scale": {"/web": 4}})).await.expect_status(200);
}

#[tokio::test]
async fn any_master_answers_stale_requests() {
    let local_master = master(2, "127.0.0.1:9");
    let api = TestApi::with(local_master, Leadership { term: 1, is_leader: false, leader: None });
    let answer = api.post("/v1/what-if?stale=true", json!({})).await.expect_status(200).json();
    assert_eq!((&answer["allPlaced"], &answer["apps"]), (&json!(true), &json!([])));
    api.get("/v1/resilience?stale=true").await.expect_status(200);
}

async fn resilience(api: &TestApi) -> Value {
    api.get("/v1/resilience").await.expect_status(200).json()
}

#[tokio::test]
async fn resilience_lists_critical_agents() {
    let api = TestApi::default();
    api.app("/web", 2).await;
    api.run("/web", "a1");
    let critical = json!([{"id": "a1", "hostname": "a1", "pending": {"/web": 2}, "lost": {}}]);
    let body =
        json!({"index": api.state().index, "agents": 1, "checked": 1, "pending": {}, "critical": critical});
    assert_eq!(resilience(&api).await, body);
    api.agent("a2");
    api.app("/new", 1).await;
    api.create_pending("/new");
    let pending = json!({"/new": 1});
    let body =
        json!({"index": api.state().index, "agents": 2, "checked": 2, "pending": pending, "critical": []});
    assert_eq!(resilience(&api).await, body);
}

/// Four instances with one CPU each on `a1`, and an empty `a2`.
async fn unbalanced() -> TestApi {
    let api = TestApi::default();
    let body = json!({"id": "/web", "cmd": "sleep 100", "instances": 4, "cpus": 1, "mem": 64});
    api.post("/v2/apps", body).await.expect_status(201);
    api.settle();
    api.agent("a1");
    api.create_pending("/web");
    let state = api.state();
    let view = platformd::scheduler::SchedulingView::of(&state, Default::default());
    let placements = platformd::scheduler::run_cycle(&view, state.now).placements;
    api.record(Command::LaunchTasks { placements, seen_at: api.state().index });
    let running = |row: &InstanceRow| {
        let status = TaskStatus::new(TaskState::Running, state.now, "");
        (row.task.as_ref().unwrap().id.clone(), status)
    };
    let statuses = api.state().instances.values().map(|row| running(row)).collect();
    api.record(Command::RecordStatuses { agent: AgentId::new("a1"), statuses });
    api.agent("a2");
    api
}

fn moving(api: &TestApi) -> usize {
    api.state().instances.values().filter(|row| row.is_relocating()).count()
}

#[tokio::test]
async fn get_previews_rebalance_and_post_applies_it() {
    let api = unbalanced().await;
    let plan = api.get("/v1/rebalance").await.expect_status(200).json();
    let moves = plan["moves"].as_array().unwrap();
    assert_eq!(moves.len(), 2, "{plan}");
    assert_eq!((&moves[0]["from"]["id"], &moves[0]["to"]["id"]), (&json!("a1"), &json!("a2")));
    assert!(moves[0]["reason"].as_str().unwrap().contains("100% full"), "{plan}");
    assert_eq!(moving(&api), 0);
    let one = api.get("/v1/rebalance?maxMoves=1").await.expect_status(200).json();
    assert_eq!(one["moves"].as_array().unwrap().len(), 1);

    let done = api.send_text("POST", "/v1/rebalance", &[], "").await.expect_status(200).json();
    assert_eq!((&done["moves"], moving(&api)), (&plan["moves"], 2));
    let again = api.send_text("POST", "/v1/rebalance", &[], "").await.expect_status(200).json();
    assert_eq!((again["moves"].as_array().unwrap().len(), moving(&api)), (0, 2));
    assert_eq!(again["ongoing"].as_array().unwrap().len(), 2);
    api.delete("/v1/rebalance").await.expect(200, json!({"cancelled": 2}));
    assert_eq!(moving(&api), 0);
}

#[tokio::test]
async fn rebalance_rejects_invalid_limits() {
    let api = TestApi::default();
    let refused = api.post("/v1/rebalance", json!({"maxMoves": 1})).await.expect_status(422);
    assert!(refused.text.contains("in the query"), "{}", refused.text);
    for query in ["maxMoves=0", "maxMovesPerApp=100000", "maxMoves=x", "moves=1"] {
        let path = format!("/v1/rebalance?{query}");
        api.get(&path).await.expect_status(400);
        api.send_text("POST", &path, &[], "").await.expect_status(400);
    }
}
