//! `/v2/pods`: definitions, status, and how pods appear elsewhere.

use platformd::domain::{AgentId, HealthResult, TaskId, TaskState, TaskStatus};
use platformd::state::Command;
use serde_json::{Value, json};

use super::test_api::TestApi;

fn pod() -> Value {
    json!({
        "id": "/shop/web",
        "scaling": {"kind": "fixed", "instances": 2},
        "containers": [
            {"name": "web", "exec": {"command": {"shell": "serve"}}, "resources": {"cpus": 0.2, "mem": 32},
             "endpoints": [{"name": "http", "hostPort": 0}, {"name": "admin", "hostPort": 0}],
             "healthCheck": {"tcp": {"endpoint": "http"}}},
            {"name": "log", "exec": {"command": {"shell": "log"}}, "resources": {"cpus": 0.1, "mem": 32}}
        ]
    })
}

/// The actions of all running deployments.
async fn actions(api: &TestApi) -> Value {
    let deployments = api.get("/v2/deployments").await.expect_status(200).json();
    let steps = deployments.as_array().unwrap().iter().flat_map(|it| it["steps"].as_array().unwrap().clone());
    steps.flat_map(|step| step["actions"].as_array().unwrap().clone()).collect()
}

#[tokio::test]
async fn creates_changes_and_deletes_pod() {
    let api = TestApi::default();
    api.ask("HEAD", "/v2/pods", &[]).await.expect_status(200);
    api.get("/v2/pods").await.expect(200, json!([]));
    let created = api.post("/v2/pods", pod()).await.expect_status(201);
    assert!(created.header("location").ends_with("/shop/web"));
    let deployment = created.header("marathon-deployment-id").to_owned();
    let running = api.get("/v2/deployments").await.json();
    assert_eq!((&running[0]["id"], &running[0]["affectedPods"]), (&json!(deployment), &json!(["/shop/web"])));
    assert_eq!(actions(&api).await[1], json!({"action": "ScalePod", "pod": "/shop/web"}));
    let exists = json!({"message": "A pod with id [/shop/web] already exists."});
    api.post("/v2/pods", pod()).await.expect(409, exists);
    api.settle();

    let first = api.get("/v2/pods/shop/web").await.expect_status(200).json();
    assert_eq!((&first, &api.get("/v2/pods").await.json()[0]), (&created.json(), &first));
    let index = api.state().index;
    api.put("/v2/pods/shop/web", first.clone()).await.expect_status(200);
    api.settle();
    assert_eq!(api.get("/v2/pods/shop/web").await.json(), first, "after index {index}");

    let mut changed = pod();
    changed["containers"][1]["exec"]["command"]["shell"] = json!("log --more");
    let changed = api.put("/v2/pods/shop/web", changed).await.expect_status(200).json();
    api.settle();
    let versions = json!([changed["version"], first["version"]]);
    api.get("/v2/pods/shop/web::versions").await.expect(200, versions);
    let earlier = format!("/v2/pods/shop/web::versions/{}", first["version"].as_str().unwrap());
    api.get(&earlier).await.expect(200, first);

    let mismatch = json!({"message": "'/other' does not match definition's id ('/shop/web')"});
    api.put("/v2/pods/other", pod()).await.expect(400, mismatch);
    let deleted = api.delete("/v2/pods/shop/web").await.expect_status(202);
    assert_eq!(
        (deleted.text.as_str(), deleted.header("location")),
        ("", deleted.header("marathon-deployment-id"))
    );
    let missing = json!({"message": "Pod '/shop/web' does not exist", "details": []});
    api.get("/v2/pods/shop/web").await.expect(404, missing.clone());
    api.delete("/v2/pods/shop/web").await.expect(404, missing);
}

#[tokio::test]
async fn reports_status_of_instances_and_containers() {
    let api = TestApi::default();
    api.post("/v2/pods", pod()).await.expect_status(201);
    api.settle();
    let status = async || api.get("/v2/pods/shop/web::status").await.expect_status(200).json();
    let pending = status().await;
    assert_eq!((&pending["status"], &pending["instances"]), (&json!("DEGRADED"), &json!([])));
    let tasks = api.run("/shop/web", "host-1");
    let unchecked = status().await;
    let first = &unchecked["instances"][0];
    assert_eq!((&unchecked["status"], &first["status"]), (&json!("DEGRADED"), &json!("DEGRADED")));
    assert_eq!(first["containers"][0]["conditions"][0]["value"], "false");
    let healthy = |task: &TaskId| {
        let mut status = TaskStatus::new(TaskState::Running, api.state().now, "");
        status.health = vec![HealthResult { alive: true, ..HealthResult::default() }];
        (task.clone(), status)
    };
    let statuses = tasks.iter().map(healthy).collect();
    api.record(Command::RecordStatuses { agent: AgentId::new("host-1"), statuses });
    let running = status().await;
    assert_eq!((&running["status"], running["instances"].as_array().unwrap().len()), (&json!("STABLE"), 2));
    let instance = &running["instances"][0];
    assert_eq!((&instance["status"], &instance["agentHostname"]), (&json!("STABLE"), &json!("host-1")));
    let [web, log] = instance["containers"].as_array().unwrap().as_slice() else { panic!("{instance}") };
    let ports: Vec<&Value> =
        web["endpoints"].as_array().unwrap().iter().map(|it| &it["allocatedHostPort"]).collect();
    assert_eq!((ports, &log["endpoints"]), (vec![&json!(31_000), &json!(31_001)], &json!([])));
    assert_eq!((&web["status"], &web["conditions"][0]["value"]), (&json!("TASK_RUNNING"), &json!("true")));
    assert_eq!((&web["endpoints"][0]["healthy"], web["endpoints"][1].get("healthy")), (&json!(true), None));
    assert_eq!(log["conditions"], json!([]));
    api.get(instance["specReference"].as_str().unwrap()).await.expect_status(200);
    api.get("/v2/pods/::status").await.expect(200, json!([running]));

    let id = instance["id"].as_str().unwrap();
    api.delete(&format!("/v2/pods/shop/web::instances/{id}")).await.expect(200, instance.clone());
    assert_eq!(status().await["instances"][0]["status"], "TERMINAL");
    api.delete("/v2/pods/shop/web::instances/none").await.expect_status(404);
}

#[tokio::test]
async fn keeps_pods_and_apps_apart() {
    let api = TestApi::default();
    api.post("/v2/pods", pod()).await.expect_status(201);
    api.app("/shop/db", 1).await;
    let ids = |list: &Value| list.as_array().unwrap().iter().map(|it| it["id"].clone()).collect::<Vec<_>>();
    assert_eq!(ids(&api.get("/v2/apps").await.json()["apps"]), ["/shop/db"]);
    let both = api.get("/v2/apps?embed=apps.pods").await.json();
    assert_eq!(ids(&both["apps"]), ["/shop/db", "/shop/web"]);
    assert_eq!(ids(&api.get("/v2/pods").await.json()), ["/shop/web"]);
    api.get("/v2/pods/shop/db").await.expect_status(404);

    let group = api.get("/v2/groups/shop").await.expect_status(200);
    let content = group.json();
    assert_eq!(
        (ids(&content["apps"]), ids(&content["pods"])),
        (vec![json!("/shop/db")], vec![json!("/shop/web")])
    );
    api.run("/shop/web", "host-1");
    let headers = [("if-none-match", group.header("etag"))];
    api.ask("GET", "/v2/groups/shop", &headers).await.expect_status(200);
    // The lists of a group name no pods, and keep them.
    api.put("/v2/groups/shop", json!({"apps": []})).await.expect_status(200);
    api.settle();
    api.get("/v2/pods/shop/web").await.expect_status(200);

    let both = "Applications and Pods may not share the same id.";
    for (method, uri, body) in [
        ("POST", "/v2/apps", json!({"id": "/shop/web", "cmd": "x"})),
        ("PUT", "/v2/apps/shop/web?partialUpdate=false", json!({"cmd": "x"})),
    ] {
        let headers = [("content-type", "application/json")];
        let refused = api.send_text(method, uri, &headers, &body.to_string()).await.expect_status(422);
        assert!(refused.text.contains(both), "{}", refused.text);
    }
    let refused = api.put("/v2/apps/shop/web", json!({"cmd": "x"})).await.expect_status(422);
    assert!(refused.text.contains("PUT /v2/pods"), "{}", refused.text);
    api.put("/v2/apps/shop/web", json!({"instances": 5})).await.expect_status(200);
    api.settle();
    assert_eq!(api.get("/v2/pods/shop/web").await.json()["scaling"]["instances"], 5);
}
