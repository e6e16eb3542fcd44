//! `/v1/prometheus/targets`.

use serde_json::json;

use super::test_api::TestApi;

#[tokio::test]
async fn lists_masters_agents_and_ports_named_metrics() {
    let api = TestApi::default();
    let app =
        json!({"id": "/web", "cmd": "serve", "portDefinitions": [{"name": "http"}, {"name": "metrics"}]});
    let version = api.post("/v2/apps", app).await.expect_status(201).json()["version"].take();
    let task = api.run("/web", "a1").remove(0);
    api.app("/other", 1).await;
    api.run("/other", "a2");
    let agent = |name: &str| {
        json!({"targets": [format!("{name}:5051")],
               "labels": {"__meta_platformd_kind": "agent", "__meta_platformd_agent_id": name, "hostname": name}})
    };
    let master = json!({"targets": ["127.0.0.1:8080"], "labels": {"__meta_platformd_kind": "master", "__scheme__": "http"}});
    let web = json!({"targets": ["a1:31001"], "labels": {"__meta_platformd_kind": "app", "app": "/web", "hostname": "a1",
                     "__meta_platformd_task": task, "__meta_platformd_version": version}});
    api.get("/v1/prometheus/targets").await.expect(200, json!([master, agent("a1"), agent("a2"), web]));
    api.get("/v1/prometheus/targets?kind=app").await.expect(200, json!([web]));
    assert!(
        api.get("/v1/prometheus/targets?kind=apps")
            .await
            .expect_status(400)
            .text
            .contains("expected master, agent or app")
    );
}
