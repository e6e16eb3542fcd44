//! Apps that run on every agent.

use serde_json::json;

use super::test_api::TestApi;

#[tokio::test]
async fn number_of_instances_is_that_of_agents() {
    let api = TestApi::default();
    api.agent("a1");
    api.agent("a2");
    let mut logs =
        json!({"id": "/logs", "cmd": "sleep 1", "instances": 7, "placement": {"everyAgent": true}});
    let created = api.post("/v2/apps", logs.clone()).await.expect_status(201).json();
    assert_eq!((&created["instances"], &created["placement"]), (&json!(2), &logs["placement"]));

    let refused =
        api.put("/v2/apps/logs?force=true", json!({"instances": 5})).await.expect_status(422).json();
    let detail = &refused["details"][0];
    assert_eq!(detail["path"], "/instances");
    assert!(detail["errors"][0].as_str().unwrap().contains("placement.everyAgent"), "{refused}");
    // What was read can be written, also when the number has changed since.
    logs["cmd"] = json!("sleep 2");
    api.put("/v2/apps/logs?force=true", logs).await.expect_status(200);
    assert_eq!(api.get("/v2/apps/logs").await.json()["app"]["instances"], 2);
    let chosen = json!({"instances": 5, "placement": {}});
    api.put("/v2/apps/logs?force=true", chosen).await.expect_status(200);
    assert_eq!(api.get("/v2/apps/logs").await.json()["app"]["instances"], 5);
}

#[tokio::test]
async fn rejects_contradicting_fields() {
    let api = TestApi::default();
    let check = async |fields: serde_json::Value, path: &str| {
        let mut app = json!({"id": "/logs", "cmd": "sleep 1", "placement": {"everyAgent": true}});
        app.as_object_mut().unwrap().extend(fields.as_object().unwrap().clone());
        let answer = api.post("/v2/apps", app).await.expect_status(422).json();
        assert_eq!(answer["details"][0]["path"], path, "{answer}");
    };
    check(json!({"constraints": [["hostname", "UNIQUE"]]}), "/constraints(0)").await;
    check(json!({"placement": {"everyAgent": true, "strategy": "binpack"}}), "/placement/everyAgent").await;
    check(json!({"placement": {"everyAgent": 1}}), "/placement/everyAgent").await;
}
