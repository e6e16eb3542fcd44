//! `/v1/status`.

use std::time::Duration;

use platformd::domain::{AgentId, TaskState, TaskStatus};
use platformd::endpoints::ClosedPort;
use platformd::state::Command;
use serde_json::{Value, json};

use super::test_api::TestApi;

#[tokio::test]
async fn lists_recent_failures_and_closed_ports_of_apps_with_enough_instances() {
    let api = TestApi::default();
    api.app("/web", 2).await;
    let tasks = api.run("/web", "a1");
    let status = async || api.get("/v1/status").await.expect_status(200).json();
    let problems = async || status().await["problems"].clone();
    assert_eq!(problems().await, json!([]));

    let failed = TaskStatus::new(TaskState::Failed, api.state().now, "exit 1");
    let statuses = vec![(tasks[0].clone(), failed)];
    api.record(Command::RecordStatuses { agent: AgentId::new("a1"), statuses });
    let is_failing = |problems: &Value| {
        let message = problems[0]["message"].as_str().unwrap_or_default();
        message.ends_with("last failure 0 s ago on a1: exit 1")
    };
    assert!(is_failing(&problems().await));
    api.patch("/v2/apps/web", json!({"instances": 1})).await.expect_status(200);
    api.settle();
    let cluster = status().await;
    assert_eq!((&cluster["instances"]["ready"], &cluster["appsNotReady"]), (&json!(1), &json!(0)));
    assert!(is_failing(&cluster["problems"]), "{cluster}");
    api.clock.advance(Duration::from_secs(120));
    assert_eq!(problems().await, json!([]), "the app has recovered");

    let port = api.get("/v2/apps/web").await.json()["app"]["ports"][0].as_u64().unwrap();
    let closed = ClosedPort { service_port: port.try_into().unwrap(), reason: "in use by nginx".into() };
    *api.fakes.closed_ports.lock().unwrap() = vec![(AgentId::new("a1"), closed)];
    let message = format!("service port {port} is closed on a1: in use by nginx");
    assert_eq!(problems().await, json!([{"code": "service_port_closed", "app": "/web", "message": message}]));
}

#[tokio::test]
async fn excludes_resources_of_unreachable_agents() {
    let api = TestApi::default();
    api.agent("a1");
    let resources = async || {
        let status = api.get("/v1/status").await.expect_status(200).json();
        (status["totals"].clone(), status["used"].clone())
    };
    let of_one = resources().await;
    api.agent("a2");
    assert_ne!(resources().await, of_one);
    let (agent, state) = (AgentId::new("a2"), api.state());
    let run = state.agents.get(&agent).unwrap().info.incarnation.run;
    api.record(Command::MarkAgentUnreachable { agent, run, since: state.now });
    assert_eq!(resources().await, of_one);
}

#[tokio::test]
async fn counts_at_most_the_desired_instances_as_ready() {
    let api = TestApi::default();
    api.app("/web", 3).await;
    api.run("/web", "a1");
    api.patch("/v2/apps/web", json!({"instances": 2})).await.expect_status(200);
    let status = api.get("/v1/status").await.json();
    assert_eq!(status["instances"], json!({"desired": 2, "ready": 2, "notListening": 0}));
}

#[tokio::test]
async fn lists_problems_of_one_group_however_many_other_apps_have_some() {
    let api = TestApi::default();
    for app in (0..25).map(|at| format!("/a/{at}")).chain(["/shop/web".into(), "/shopping".into()]) {
        api.app(&app, 1).await;
        let failed = TaskStatus::new(TaskState::Failed, api.state().now, "exit 1");
        let statuses = vec![(api.run(&app, "a1").remove(0), failed)];
        api.record(Command::RecordStatuses { agent: AgentId::new("a1"), statuses });
    }
    api.patch("/v2/apps/shopping", json!({"instances": 2})).await.expect_status(200);
    for id in ["/shop", "/shop/web"] {
        let status = api.get(&format!("/v1/status?app={id}")).await.expect_status(200).json();
        let apps = Vec::from_iter(status["problems"].as_array().unwrap().iter().map(|it| it["app"].as_str()));
        assert_eq!((apps, &status["apps"]), (vec![Some("/shop/web")], &json!(1)), "{status}");
        assert_eq!(status["deployments"], 0);
    }
    api.patch("/v2/apps/shop/web", json!({"instances": 2})).await.expect_status(200);
    for id in ["/shop", "/shop/web", "/shopping"] {
        assert_eq!(api.get(&format!("/v1/status?app={id}")).await.json()["deployments"], 1, "{id}");
    }
    api.get("/v1/status?app=/none").await.expect_status(404);
}
