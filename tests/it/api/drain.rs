//! `/v1/agents/{id}/drain`.

use platformd::domain::{AgentId, AppId, InstanceId};
use platformd::state::Command;
use serde_json::{Value, json};

use super::test_api::TestApi;

#[tokio::test]
async fn drains_and_activates_agent() {
    let api = TestApi::default();
    api.app("/web", 2).await;
    api.run("/web", "a1");
    let started = api.post("/v1/agents/a1/drain", json!({"deadlineSeconds": 60})).await;
    let started = started.expect_status(200).json();
    assert_eq!(
        (&started["id"], &started["status"], &started["tasks"]),
        (&json!("a1"), &json!("ready"), &json!(2))
    );
    let drain = &started["drain"];
    assert_eq!((&drain["status"], &drain["apps"]), (&json!("draining"), &json!({"/web": 2})));
    assert_eq!((&drain["instancesLeft"], &drain["isOverdue"]), (&json!(2), &json!(false)));
    assert!(drain["deadline"].as_str().unwrap().starts_with("2020-09-13T12:27:40"), "{drain}");

    let repeated = api.ask("POST", "/v1/agents/a1/drain", &[]).await.expect_status(200).json();
    assert_eq!(repeated, started, "a request without a deadline keeps the current one");
    let listed = api.get("/v1/agents").await.expect_status(200).json();
    assert_eq!(listed["agents"][0], started);
    assert_eq!(api.get("/v1/agents/a1/drain").await.expect_status(200).json(), started);

    let endless = api.post("/v1/agents/a1/drain", json!({"deadlineSeconds": null})).await.expect_status(200);
    assert_eq!(endless.json()["drain"]["deadline"], Value::Null);

    for _ in 0..2 {
        let active = api.delete("/v1/agents/a1/drain").await.expect_status(200).json();
        assert_eq!((&active["status"], &active["drain"]), (&json!("ready"), &Value::Null));
    }
    assert!(!api.state().drains.contains(&AgentId::new("a1")));
}

#[tokio::test]
async fn reports_instances_that_cannot_leave_draining_agent() {
    let api = TestApi::default();
    api.app("/web", 1).await;
    api.run("/web", "a1");
    api.post("/v1/agents/a1/drain", json!({})).await.expect_status(200);
    // The planner creates a replacement.
    let app = AppId::parse("/web").unwrap();
    let version = api.state().apps.get(&app).unwrap().version;
    let ids = vec![InstanceId::new_id(&app, uuid::Uuid::from_u128(99))];
    api.record(Command::CreateInstances { app, version, ids });
    let agent = api.get("/v1/agents/a1/drain").await.expect_status(200).json();
    let blocked = &agent["drain"]["blocked"][0];
    assert_eq!((&blocked["app"], &blocked["instances"]), (&json!("/web"), &json!(1)));
    assert!(blocked["reason"].as_str().unwrap().starts_with("no agent fits: "), "{blocked}");
    let condition = agent["conditions"][0].as_str().unwrap();
    assert!(condition.starts_with("1 instance of /web cannot move: no agent fits"), "{condition}");
    let explained = api.get("/v2/apps/web/explain").await.expect_status(200).json();
    assert!(explained.to_string().contains("drain"), "{explained}");
}

#[tokio::test]
async fn rejects_invalid_drain_requests() {
    let api = TestApi::default();
    api.agent("a1");
    for method in ["GET", "POST", "DELETE"] {
        let unknown = api.ask(method, "/v1/agents/none/drain", &[]).await.expect_status(404).json();
        assert!(unknown["message"].as_str().unwrap().contains("agent 'none' not found"), "{unknown}");
    }
    for seconds in [json!(-1), json!(1_u64 << 40), json!("1h")] {
        let body = json!({"deadlineSeconds": seconds});
        let refused = api.post("/v1/agents/a1/drain", body).await.expect_status(422);
        assert!(refused.text.contains("expected a whole number from 0 to 31536000"), "{}", refused.text);
    }
    let form = [("Content-Type", "application/x-www-form-urlencoded")];
    let refused = api.send_text("POST", "/v1/agents/a1/drain", &form, "{}").await.expect_status(415);
    assert!(refused.text.contains("'Content-Type: application/json'"), "{}", refused.text);
    api.post("/v1/agents/a1/drain", json!({"deadline": "1h"})).await.expect_status(422);
    api.get("/v1/agents/a1/drain?wait=true").await.expect_status(400);
    assert!(api.state().drains.is_empty());
}
