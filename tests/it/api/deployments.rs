//! `/v1/deployments`.

use platformd::domain::{AgentId, DeploymentId, TaskId, TaskState, TaskStatus};
use platformd::planner;
use platformd::state::Command;
use serde_json::{Value, json};

use super::test_api::TestApi;

/// Reports tasks as ready and advances the deployments once.
fn make_ready(api: &TestApi, agent: &str, tasks: &[TaskId]) {
    let ready = TaskStatus { ready: true, ..TaskStatus::new(TaskState::Running, api.state().now, "") };
    let statuses = tasks.iter().map(|id| (id.clone(), ready.clone())).collect();
    api.record(Command::RecordStatuses { agent: AgentId::new(agent), statuses });
    advance(api);
}

fn advance(api: &TestApi) {
    let state = api.state();
    let mut new_id = |_: &_| panic!("no instance is missing");
    let rows = state.deployments.values();
    let intents = rows.flat_map(|row| planner::advance(&state, row, state.now, &mut new_id).intents);
    intents.for_each(|intent| api.record(Command::from(intent)));
}

#[tokio::test]
async fn shows_upgrade_and_promotes_its_canary() {
    let api = TestApi::default();
    api.app("/web", 2).await;
    let old = api.run("/web", "a1");
    make_ready(&api, "a1", &old);
    let upgrade = json!({
        "cmd": "sleep 200",
        "upgradeStrategy": {"minimumHealthCapacity": 1, "maximumOverCapacity": 1, "canary": {"share": 20}},
    });
    let started = api.put("/v2/apps/web", upgrade).await.expect_status(200).json();
    let id = started["deploymentId"].as_str().unwrap().to_owned();
    let show = async || api.get(&format!("/v1/deployments/{id}")).await.expect_status(200).json();
    let new = api.run("/web", "a2");
    let shown = show().await;
    let app = &shown["apps"][0];
    assert_eq!((&shown["status"], &app["phase"]), (&json!("running"), &json!("start")));
    assert_eq!(app["waitsFor"], "2 of 2 new instances to be ready");
    assert_eq!((&app["old"]["ready"], &app["old"]["share"]), (&json!(2), &json!(1.0)));
    assert_eq!((&app["new"]["running"], &app["new"]["share"]), (&json!(2), &json!(0.0)));
    assert!(app["failsInSeconds"].as_u64().unwrap() <= 600 && shown["rollsBackTo"].is_string(), "{shown}");
    let promote = format!("/v1/deployments/{id}/promote");
    api.post(&promote, Value::Null).await.expect_status(409);

    make_ready(&api, "a2", &new);
    let shown = show().await;
    let app = &shown["apps"][0];
    assert_eq!((&app["phase"], &app["waitsFor"]), (&json!("canary"), &json!("promotion")));
    assert_eq!((&app["new"]["share"], &app["phaseEndsInSeconds"]), (&json!(0.2), &Value::Null));
    let paused =
        api.post(&format!("/v1/deployments/{id}/pause"), Value::Null).await.expect_status(200).json();
    let app = &paused["apps"][0];
    assert_eq!((&app["phase"], &app["waitsFor"]), (&json!("canary"), &json!("a user to resume it")));
    assert!(app["pausedSince"].is_string(), "{app}");
    let refused = api.post(&promote, Value::Null).await.expect_status(409).json();
    assert!(refused["message"].as_str().unwrap().ends_with("it is paused; resume it first"), "{refused}");
    let resumed =
        api.post(&format!("/v1/deployments/{id}/resume"), Value::Null).await.expect_status(200).json();
    assert_eq!(resumed["apps"][0]["pausedSince"], Value::Null);
    let promoted = api.post(&promote, Value::Null).await.expect_status(200).json();
    assert_eq!(
        (&promoted["apps"][0]["phase"], &promoted["apps"][0]["new"]["share"]),
        (&json!("replace"), &json!(1.0))
    );
    let listed = api.get("/v1/deployments").await.expect_status(200).json();
    assert_eq!(listed["deployments"][0]["apps"], show().await["apps"]);

    api.record(Command::FinishStep { deployment: DeploymentId::new(&*id), step: 0 });
    assert_eq!(show().await["status"], "succeeded");
    let ended = api.get("/v1/deployments?ended=true").await.expect_status(200).json();
    assert_eq!(ended["deployments"].as_array().unwrap().last().unwrap()["id"], json!(id));
    api.post(&promote, Value::Null).await.expect_status(404);
    api.get("/v1/deployments/none").await.expect_status(404);
}
