//! Consul's `/v1/catalog`, `/v1/health`, `/v1/agent` and `/v1/status`.

use std::time::Duration;

use platformd::domain::{AgentId, TaskId, TaskState, TaskStatus};
use platformd::state::Command;
use serde_json::{Value, json};

use super::test_api::{Response, TestApi};

/// `/shop/web` with two running instances on agent `a1`.
async fn shop(api: &TestApi) -> Vec<TaskId> {
    let app = json!({
        "id": "/shop/web", "cmd": "serve", "instances": 2, "portDefinitions": [{"port": 10_001}],
        "labels": {"blue": "tag", "SERVICE_OWNER": "ann"},
    });
    api.post("/v2/apps", app).await.expect_status(201);
    api.settle();
    api.run("/shop/web", "a1")
}

fn set_ready(api: &TestApi, task: &TaskId, ready: bool) {
    let status = TaskStatus { ready, ..TaskStatus::new(TaskState::Running, api.state().now, "") };
    let statuses = vec![(task.clone(), status)];
    api.record(Command::RecordStatuses { agent: AgentId::new("a1"), statuses });
}

async fn json_of(api: &TestApi, uri: &str) -> Value {
    api.get(uri).await.expect_status(200).json()
}

/// Ids of the services in a response.
async fn ids(api: &TestApi, uri: &str) -> Vec<String> {
    let found = json_of(api, uri).await;
    let id = |entry: &Value| entry["Service"]["ID"].as_str().unwrap().to_owned();
    found.as_array().unwrap().iter().map(id).collect()
}

fn index(response: &Response) -> u64 {
    response.header("x-consul-index").parse().unwrap()
}

#[tokio::test]
async fn lists_instances_with_their_checks() {
    let api = TestApi::default();
    let tasks = shop(&api).await;
    set_ready(&api, &tasks[0], true);
    assert_eq!(json_of(&api, "/v1/catalog/services").await, json!({"consul": [], "shop-web": ["blue"]}));

    assert_eq!(ids(&api, "/v1/health/service/Shop_Web").await.len(), 2);
    let entry = json_of(&api, "/v1/health/service/shop-web?passing&tag=blue").await;
    assert_eq!(entry.as_array().unwrap().len(), 1);
    let (node, service, checks) = (&entry[0]["Node"], &entry[0]["Service"], &entry[0]["Checks"]);
    assert_eq!((&node["Node"], &node["Meta"]), (&json!("a1"), &json!({"rack": "r1"})));
    let id = format!("{}_0", tasks[0]);
    assert_eq!(
        (&service["ID"], &service["Port"], &service["Tags"]),
        (&json!(id), &json!(31_000), &json!(["blue"]))
    );
    assert_eq!(
        (&service["Meta"]["owner"], &service["Meta"]["marathon-app"]),
        (&json!("ann"), &json!("/shop/web"))
    );
    let states = |checks: &Value| {
        let check = |check: &Value| (check["CheckID"].as_str().unwrap().to_owned(), check["Status"].clone());
        checks.as_array().unwrap().iter().map(check).collect::<Vec<_>>()
    };
    let own = format!("service:{id}");
    assert_eq!(states(checks), [("serfHealth".into(), json!("passing")), (own.clone(), json!("passing"))]);

    assert_eq!(ids(&api, "/v1/health/service/SHOP-WEB").await.len(), 2, "also unhealthy ones");
    assert_eq!(ids(&api, "/v1/health/service/shop-web?tag=green").await, [""; 0]);
    assert_eq!(ids(&api, "/v1/health/service/shop-web?node-meta=rack:r2").await, [""; 0]);
    assert_eq!(ids(&api, "/v1/health/service/nope").await, [""; 0]);
    let critical = json_of(&api, "/v1/health/state/critical").await;
    assert_eq!(states(&critical), [(format!("service:{}_0", tasks[1]), json!("critical"))]);
    assert_eq!(json_of(&api, "/v1/catalog/service/shop-web").await[0]["ServicePort"], 31_000);
    assert_eq!(json_of(&api, "/v1/catalog/node/a1").await["Services"][&id]["Service"], "shop-web");
    assert_eq!(json_of(&api, "/v1/catalog/node/nope").await, Value::Null);
    assert_eq!(json_of(&api, "/v1/health/node/a1").await.as_array().unwrap().len(), 3);
    assert_eq!(json_of(&api, "/v1/catalog/nodes").await[0]["Node"], "a1");
    let invalid = api.get("/v1/health/service/shop-web?passing=x").await.expect_status(400);
    assert_eq!(invalid.text, "Invalid value for ?passing");
}

#[tokio::test]
async fn lost_agent_makes_its_instances_critical() {
    let api = TestApi::default();
    let tasks = shop(&api).await;
    set_ready(&api, &tasks[0], true);
    let since = api.state().now;
    api.record(Command::MarkAgentUnreachable { agent: AgentId::new("a1"), run: 1, since });
    assert_eq!(ids(&api, "/v1/health/service/shop-web?passing").await, [""; 0]);
    let entry = json_of(&api, "/v1/health/service/shop-web").await;
    for check in [&entry[0]["Checks"][0], &entry[0]["Checks"][1]] {
        assert_eq!(check["Status"], "critical", "readers of either check must see it: {check}");
    }
}

#[tokio::test]
async fn blocking_query_returns_when_instance_stops() {
    let api = TestApi::default();
    let tasks = shop(&api).await;
    set_ready(&api, &tasks[0], true);
    let passing = "/v1/health/service/shop-web?passing";
    let first = api.get(passing).await;
    let timed_out = api.get(&format!("{passing}&index={}&wait=10ms", index(&first))).await;
    assert_eq!((index(&timed_out), &timed_out.text), (index(&first), &first.text), "a timeout is no error");

    let uri = format!("{passing}&index={}", index(&first));
    let stop = async {
        // An unrelated change must not end the wait.
        api.app("/other", 0).await;
        tokio::time::sleep(Duration::from_millis(50)).await;
        api.record(Command::StopTasks { tasks: vec![tasks[0].clone()], reason: "test".into() });
        api.state().index
    };
    let (held, stopped_at) = tokio::join!(api.get(&uri), stop);
    assert_eq!((held.text.as_str(), index(&held)), ("[]", stopped_at), "in the log entry of the stop");
}

#[tokio::test]
async fn accepts_only_registrations_of_running_tasks() {
    let api = TestApi::default();
    let tasks = shop(&api).await;
    let register = async |body: Value| api.put("/v1/agent/service/register", body).await;
    let own = register(json!({"name": "web", "port": 31_000, "Check": {"TTL": "10s"}})).await;
    assert_eq!((own.status.as_u16(), own.text.as_str()), (200, ""));
    let other = register(json!({"Name": "db", "Address": "10.0.0.9", "Port": 5432})).await.expect_status(403);
    assert!(other.text.contains("platformd registers services itself"), "{}", other.text);
    assert_eq!(register(json!({"Port": 1})).await.expect_status(400).text, "Missing service name");
    let put = async |uri: &str| api.put(uri, json!({})).await.status.as_u16();
    assert_eq!(put("/v1/agent/service/deregister/unknown").await, 200);
    assert_eq!(put(&format!("/v1/agent/service/deregister/{}_0", tasks[0])).await, 403);
    assert_eq!(put("/v1/agent/check/pass/service:web").await, 200);
    assert_eq!(put("/v1/catalog/register").await, 403);
    assert_eq!(put("/v1/agent/maintenance?enable=true").await, 403);
}

#[tokio::test]
async fn answers_as_local_agent() {
    let api = TestApi::default();
    let tasks = shop(&api).await;
    set_ready(&api, &tasks[0], true);
    let own = json_of(&api, "/v1/agent/self").await;
    assert_eq!((&own["Config"]["Datacenter"], &own["Config"]["Server"]), (&json!("dc1"), &json!(true)));
    assert_eq!(json_of(&api, "/v1/agent/members").await[0]["Name"], "a1");
    assert_eq!(json_of(&api, "/v1/agent/services?node=a1").await.as_object().unwrap().len(), 2);
    assert_eq!(json_of(&api, "/v1/agent/services?node=a2").await, json!({}));
    assert_eq!(json_of(&api, &format!("/v1/agent/service/{}_0", tasks[0])).await["Service"], "shop-web");
    assert_eq!(json_of(&api, "/v1/catalog/node-services/a1").await["Services"][1]["Service"], "shop-web");
    assert_eq!(json_of(&api, "/v1/agent/checks").await.as_object().unwrap().len(), 2);
    assert_eq!(json_of(&api, "/v1/status/leader").await, "127.0.0.1:5050");
    assert_eq!(json_of(&api, "/v1/catalog/datacenters").await, json!(["dc1"]));
    let health = async |path: &str| {
        let answer = api.get(&format!("/v1/agent/health/service/{path}?format=text")).await;
        (answer.status.as_u16(), answer.text)
    };
    assert_eq!(health(&format!("id/{}_0", tasks[0])).await, (200, "passing".into()));
    let instance = json_of(&api, &format!("/v1/agent/health/service/id/{}_0", tasks[0])).await;
    assert_eq!(instance["AggregatedStatus"], "passing");
    assert_eq!(health("name/shop-web").await, (503, "critical".into()));
    assert_eq!(health("name/nope").await.0, 404);
    assert_eq!(api.put("/v1/agent/self", json!({})).await.status.as_u16(), 405);
}
