//! `/v1/endpoints`.

use platformd::domain::{AgentId, AgentInfo, PortRanges, TaskState, TaskStatus};
use platformd::endpoints::ClosedPort;
use platformd::state::Command;
use serde_json::json;

use super::test_api::TestApi;

#[tokio::test]
async fn lists_endpoints_and_closed_ports() {
    let api = TestApi::default();
    let app = json!({
        "id": "/web", "cmd": "serve", "portDefinitions": [{"port": 10_001}],
        "labels": {"PLATFORMD_0_MODE": "http"},
    });
    api.post("/v2/apps", app).await.expect_status(201);
    api.settle();
    let tasks = api.run("/web", "a1");
    let services = async |uri: &str| api.get(uri).await.expect_status(200).json()["services"].clone();
    let mut service = json!({"servicePort": 10_001, "app": "/web", "mode": "http", "endpoints": [], "notListening": [], "published": ["tcp"]});
    assert_eq!(services("/v1/endpoints").await, json!([service]), "not ready");

    let ready = TaskStatus { ready: true, ..TaskStatus::new(TaskState::Running, api.state().now, "") };
    let statuses = vec![(tasks[0].clone(), ready)];
    api.record(Command::RecordStatuses { agent: AgentId::new("a1"), statuses });
    let closed = ClosedPort { service_port: 10_001, reason: "in use by nginx".into() };
    *api.fakes.closed_ports.lock().unwrap() = vec![(AgentId::new("a1"), closed)];
    service["endpoints"] = json!([{"task": tasks[0].as_str(), "host": "a1", "port": 31_000, "weight": 1}]);
    service["notListening"] = json!([{"agent": "a1", "hostname": "a1", "reason": "in use by nginx"}]);
    assert_eq!(services("/v1/endpoints?app=/web").await, json!([service]));
    let explained = api.get("/v2/apps/web/explain").await.expect_status(200).json();
    assert_eq!(explained["notes"], json!(["service port 10001 is closed on a1: in use by nginx"]));

    let info = api.state().agents.get(&AgentId::new("a1")).unwrap().info.clone();
    let info = Box::new(AgentInfo { has_proxy: true, ..AgentInfo::clone(&info) });
    api.record(Command::RegisterAgent { info, held_ports: PortRanges::default(), identity_token: None });
    api.delete("/v2/apps/web/tasks").await.expect_status(200);
    let explained = api.get("/v2/apps/web/explain").await.expect_status(200).json();
    let waits = "instances cannot stop until a1 has confirmed that it sends them no more requests";
    assert_eq!(explained["notes"][1], json!(waits));

    api.app("/other", 0).await;
    let others = services("/v1/endpoints?app=/other").await;
    assert_eq!((others.as_array().unwrap().len(), &others[0]["app"]), (1, &json!("/other")));
    api.get("/v1/endpoints?app=/none").await.expect_status(404);
    api.get("/v1/endpoints?task=x").await.expect_status(400);
}

#[tokio::test]
async fn explains_ports_that_are_left_to_marathon_lb() {
    let api = TestApi::default();
    for (id, label) in [("/all", "HAPROXY_GROUP"), ("/one", "HAPROXY_0_GROUP")] {
        let labels = json!({label: "external", "HAPROXY_DEPLOYMENT_GROUP": "web"});
        let app = json!({"id": id, "cmd": "serve", "instances": 0, "ports": [0], "labels": labels});
        api.post("/v2/apps", app).await.expect_status(201);
        api.settle();
        let explained = api.get(&format!("/v2/apps{id}/explain")).await.expect_status(200).json();
        let note = format!(
            "service ports with the label {label} are left to marathon-lb; remove it to open them on the agents"
        );
        assert!(explained["notes"].as_array().unwrap().contains(&json!(note)), "{explained}");
    }
}
