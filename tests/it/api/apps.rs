//! Creates, changes, lists and deletes apps.

use serde_json::{Value, json};

use super::test_api::TestApi;

#[tokio::test]
async fn post_returns_created_app_before_port_assignment() {
    let api = TestApi::default();
    let created = api.post("/v2/apps", json!({"id": "app", "cmd": "sleep 100"})).await.expect_status(201);
    let body = created.json();
    let deployment = body["deployments"][0]["id"].as_str().unwrap().to_owned();
    assert_eq!(created.header("marathon-deployment-id"), deployment);
    assert_eq!(created.header("location"), "http://127.0.0.1:8080/app");
    assert_eq!(created.header("x-platformd-index"), "1");
    assert_eq!(body["id"], "/app");
    assert_eq!(body["portDefinitions"][0]["port"], 0);
    assert_eq!(body["tasksRunning"], 0);
    assert_eq!(body.get("versionInfo"), None);
    let shown = api.get("/v2/apps//app").await.expect_status(200).json();
    let app = &shown["app"];
    assert_eq!(app["portDefinitions"][0]["port"], 10_000);
    assert_eq!(app["deployments"], json!([{"id": deployment}]));
    assert_eq!(app["tasks"], json!([]));
    assert_eq!(app["version"], "2020-09-13T12:26:40.000Z");
    assert_eq!(app.get("lastTaskFailure"), None);
}

#[tokio::test]
async fn uses_request_host_in_location_header() {
    let api = TestApi::default();
    let headers = [("host", "paas.example:80"), ("content-type", "application/json")];
    let answer = api.send_text("POST", "/v2/apps", &headers, r#"{"id":"/a/b","cmd":"x"}"#).await;
    assert_eq!(answer.header("location"), "http://paas.example:80/a/b");
}

#[tokio::test]
async fn rejects_post_of_existing_app() {
    let api = TestApi::default();
    api.app("/x", 1).await;
    let again = api.post("/v2/apps", json!({"id": "/x", "cmd": "sleep 1"})).await;
    again.expect(409, json!({"message": "An app with id [/x] already exists."}));
}

#[tokio::test]
async fn put_returns_201_on_create_200_on_update() {
    let api = TestApi::default();
    let created = api.put("/v2/apps/a", json!({"cmd": "sleep 1"})).await.expect_status(201);
    assert_eq!(created.header("location"), "http://127.0.0.1:8080/a");
    let version = created.json()["version"].as_str().unwrap().to_owned();
    assert_eq!(created.json()["deploymentId"], created.header("marathon-deployment-id"));
    api.settle();
    let changed = api.put("/v2/apps//a", json!({"id": "/ignored", "instances": 3})).await.expect_status(200);
    assert_eq!(changed.header("location"), "");
    assert_ne!(changed.json()["version"], version.as_str());
    let app = api.get("/v2/apps/a").await.json()["app"].clone();
    assert_eq!((app["cmd"].as_str(), app["instances"].as_u64()), (Some("sleep 1"), Some(3)));
    api.settle();
    api.put("/v2/apps/a?partialUpdate=false", json!({"cmd": "sleep 2"})).await.expect_status(200);
    let app = api.get("/v2/apps/a").await.json()["app"].clone();
    assert_eq!((app["cmd"].as_str(), app["instances"].as_u64()), (Some("sleep 2"), Some(1)));
}

#[tokio::test]
async fn rejects_update_during_deployment_unless_forced() {
    let api = TestApi::default();
    let created = api.post("/v2/apps", json!({"id": "/a", "cmd": "sleep 1"})).await;
    let id = created.header("marathon-deployment-id");
    let locked = json!({
        "message": "App is locked by one or more deployments. Override with the option '?force=true'. \
                    View details at '/v2/deployments/<DEPLOYMENT_ID>'.",
        "deployments": [{"id": id}],
    });
    api.put("/v2/apps/a", json!({"instances": 2})).await.expect(409, locked.clone());
    api.post("/v2/apps/a/restart", json!({})).await.expect(409, locked.clone());
    api.put("/v2/apps/a?force=false", json!({"instances": 2})).await.expect(409, locked);
    api.put("/v2/apps/a?force=True", json!({"instances": 2})).await.expect_status(200);
    assert_eq!(api.get("/v2/deployments").await.json().as_array().unwrap().len(), 1);
    // DELETE uses force=true by default.
    api.delete("/v2/apps/a?force=false").await.expect_status(409);
    api.delete("/v2/apps/a").await.expect_status(200);
}

#[tokio::test]
async fn returns_404_for_missing_apps() {
    let api = TestApi::default();
    let message = "App '/x' does not exist";
    let looked_up = json!({"message": message, "details": []});
    for uri in
        ["/v2/apps/x", "/v2/apps/x/tasks", "/v2/apps/x/versions", "/v2/apps/x/versions/2020-01-01T00:00:00Z"]
    {
        api.get(uri).await.expect(404, looked_up.clone());
    }
    api.delete("/v2/apps/x/tasks").await.expect(404, looked_up.clone());
    api.delete("/v2/apps/x/tasks/x.instance-1._app.1").await.expect(404, looked_up);
    let updated = json!({"message": message});
    api.patch("/v2/apps/x", json!({"instances": 2})).await.expect(404, updated.clone());
    api.post("/v2/apps/x/restart", json!({})).await.expect(404, updated.clone());
    api.delete("/v2/apps/x").await.expect(404, updated);
    api.get("/v2/apps/Not_An_Id").await.expect_status(404);
    api.delete("/v2/apps/x/restart").await.expect_status(404);
    api.get("/v2/apps/x/*").await.expect(404, json!({"message": "Group '/x' does not exist", "details": []}));
    api.get("/v2/apps/*").await.expect(200, json!({"*": []}));
}

#[tokio::test]
async fn lists_versions_newest_first_and_allows_rollback() {
    let api = TestApi::default();
    api.app("/a", 1).await;
    api.clock.advance(std::time::Duration::from_secs(1));
    api.put("/v2/apps/a", json!({"instances": 5})).await.expect_status(200);
    api.settle();
    let versions = api.get("/v2/apps/a/versions").await.json();
    assert_eq!(versions, json!({"versions": ["2020-09-13T12:26:41.000Z", "2020-09-13T12:26:40.000Z"]}));
    let first = api.get("/v2/apps/a/versions/2020-09-13T14:26:40%2B02:00").await.expect_status(200).json();
    assert_eq!(first["instances"], 1);
    assert_eq!(first.get("tasksRunning"), None);
    let back = json!({"version": "2020-09-13T12:26:40.000Z"});
    api.put("/v2/apps/a", back).await.expect_status(200);
    assert_eq!(api.get("/v2/apps/a").await.json()["app"]["instances"], 1);
    api.get("/v2/apps/a/versions/2019-01-01T00:00:00Z").await.expect(
        404,
        json!({"message": "App '/a' does not exist in version 2019-01-01T00:00:00.000Z", "details": []}),
    );
    api.get("/v2/apps/a/versions/soon").await.expect(
        422,
        json!({"message": "Invalid timestamp provided 'soon'. Expecting ISO-8601 datetime string."}),
    );
}

#[tokio::test]
async fn filters_app_lists_by_query() {
    let api = TestApi::default();
    api.app("/web/front", 0).await;
    api.put("/v2/apps/db", json!({"cmd": "Postgres -D x", "labels": {"tier": "data"}}))
        .await
        .expect_status(201);
    let ids = async |query: &str| {
        let apps = api.get(&format!("/v2/apps{query}")).await.expect_status(200).json();
        let ids = apps["apps"].as_array().unwrap().iter().map(|app| app["id"].as_str().unwrap().to_owned());
        ids.collect::<Vec<_>>().join(" ")
    };
    assert_eq!(ids("").await, "/db /web/front");
    assert_eq!(ids("?id=FRONT").await, "/web/front");
    assert_eq!(ids("?cmd=postgres").await, "/db");
    assert_eq!(ids("?label=tier%3D%3Ddata").await, "/db");
    assert_eq!(ids("?label=tier+notin+(data)").await, "");
    let group = api.get("/v2/apps/web/*").await.json();
    assert_eq!(group["*"][0]["id"], "/web/front");
    let broken = api.get("/v2/apps?label=a%3D%3D%3D").await.expect_status(422).json();
    assert!(broken["message"].as_str().unwrap().starts_with("Can not parse label selector a===. Reason: "));
}

#[tokio::test]
async fn embeds_requested_app_details() {
    let api = TestApi::default();
    api.app("/a", 1).await;
    let task = api.run("/a", "host-1").remove(0);
    let app = async |query: &str| api.get(&format!("/v2/apps{query}")).await.json()["apps"][0].clone();
    let plain = app("").await;
    assert_eq!((plain.get("tasks"), plain["tasksRunning"].as_u64()), (None, Some(1)));
    assert_eq!(app("?embed=apps.tasks").await["tasks"][0]["id"], task.as_str());
    let both = app("?embed=app.tasks&embed=apps.taskStats&embed=unknown").await;
    assert_eq!(both["tasks"].as_array().unwrap().len(), 1);
    assert_eq!(both["taskStats"]["totalSummary"]["stats"]["counts"]["running"], 1);
}

#[tokio::test]
async fn updates_multiple_apps_atomically() {
    let api = TestApi::default();
    api.app("/a", 1).await;
    let body = json!([{"id": "/a", "instances": 2}, {"id": "/b", "cmd": "sleep 1"}]);
    let missing = api.patch("/v2/apps", body.clone()).await;
    missing.expect(404, json!({"message": "App '/b' does not exist"}));
    assert_eq!(api.get("/v2/apps/a").await.json()["app"]["instances"], 1);
    let answer = api.put("/v2/apps", body).await.expect_status(200);
    assert_eq!(answer.json()["deploymentId"], answer.header("marathon-deployment-id"));
    assert_eq!(api.get("/v2/apps/a").await.json()["app"]["instances"], 2);
    api.get("/v2/apps/b").await.expect_status(200);
    let wrong = api.put("/v2/apps", json!([{"id": "/a"}, {"cmd": "x"}])).await.expect_status(422).json();
    assert_eq!(wrong["details"][0]["path"], "(1)/id");
    api.put("/v2/apps", json!([{"id": "/a"}, {"id": "a"}])).await.expect_status(422);
    api.put("/v2/apps", json!({"id": "/a"})).await.expect_status(422);
}

#[tokio::test]
async fn restart_creates_deployment_for_unchanged_app() {
    let api = TestApi::default();
    api.app("/a", 1).await;
    let answer = api.ask("POST", "/v2/apps/a/restart", &[]).await.expect_status(200);
    let deployments = api.get("/v2/deployments").await.json();
    assert_eq!(deployments[0]["id"], answer.json()["deploymentId"]);
    assert_eq!(deployments[0]["affectedApps"], json!(["/a"]));
    assert_eq!(deployments[0]["steps"][0]["actions"][0]["action"], "RestartApplication");
}

#[tokio::test]
async fn rolls_back_or_cancels_deployment() {
    let api = TestApi::default();
    api.app("/a", 1).await;
    let change = async || {
        let answer = api.put("/v2/apps/a?force=true", json!({"cmd": "sleep 7"})).await.expect_status(200);
        answer.json()["deploymentId"].as_str().unwrap().to_owned()
    };
    let first = change().await;
    let undo = api.delete(&format!("/v2/deployments/{first}")).await.expect_status(200);
    assert_ne!(undo.json()["deploymentId"], first.as_str());
    assert_eq!(api.get("/v2/apps/a").await.json()["app"]["cmd"], "sleep 100");
    let second = change().await;
    let cancelled = api.delete(&format!("/v2/deployments/{second}?force=true")).await.expect_status(202);
    assert_eq!(cancelled.text, "");
    assert_eq!(api.get("/v2/apps/a").await.json()["app"]["cmd"], "sleep 7");
    assert_eq!(api.get("/v2/deployments").await.json(), json!([]));
    api.delete(&format!("/v2/deployments/{first}")).await.expect_status(404);
}

#[tokio::test]
async fn deduplicates_requests_by_idempotency_key() {
    let api = TestApi::default();
    let send = async |key: &str, body: Value| {
        let headers = [("idempotency-key", key), ("content-type", "application/json")];
        api.send_text("POST", "/v2/apps", &headers, &body.to_string()).await
    };
    let body = json!({"id": "/a", "cmd": "sleep 1"});
    let first = send("k1", body.clone()).await.expect_status(201);
    let again = send("k1", body.clone()).await.expect_status(201);
    assert_eq!(first.json(), again.json());
    for name in ["marathon-deployment-id", "x-platformd-index", "location"] {
        assert_eq!(first.header(name), again.header(name));
    }
    let other = send("k1", json!({"id": "/b", "cmd": "sleep 1"})).await.expect_status(422).json();
    assert!(other["message"].as_str().unwrap().contains("Idempotency-Key"));
    send("k2", body.clone()).await.expect_status(409);
    for key in ["", "with space", &"k".repeat(256)] {
        send(key, body.clone()).await.expect_status(400);
    }
}

#[tokio::test]
async fn repeats_response_for_idempotency_key_after_app_deletion() {
    let api = TestApi::default();
    api.app("/a", 1).await;
    let headers = [("idempotency-key", "k"), ("content-type", "application/json")];
    let patch = async || api.send_text("PATCH", "/v2/apps/a", &headers, r#"{"instances":2}"#).await;
    let first = patch().await.expect_status(200).json();
    api.delete("/v2/apps/a").await.expect_status(200);
    patch().await.expect(200, first);
}

#[tokio::test]
async fn keeps_all_concurrent_updates_of_one_app() {
    let api = TestApi::default();
    api.app("/a", 1).await;
    let updates = [
        json!({"cmd": "sleep 9"}),
        json!({"cpus": 2.5}),
        json!({"mem": 77}),
        json!({"disk": 3}),
        json!({"instances": 4}),
        json!({"user": "ann"}),
        json!({"backoffSeconds": 5}),
        json!({"taskKillGracePeriodSeconds": 6}),
        json!({"labels": {"a": "b"}}),
        json!({"env": {"C": "d"}}),
    ];
    let send = |update: &Value| api.put("/v2/apps/a?force=true", update.clone());
    for answer in futures_util::future::join_all(updates.iter().map(send)).await {
        answer.expect_status(200);
    }
    let app = api.get("/v2/apps/a").await.json()["app"].clone();
    for (name, value) in updates.iter().flat_map(|update| update.as_object().unwrap()) {
        assert_eq!(app[name].as_f64(), value.as_f64(), "{name}");
        assert!(value.is_number() || app[name] == *value, "{name}");
    }
}

#[tokio::test]
async fn accepts_unknown_fields_with_warning() {
    let api = TestApi::default();
    let body = json!({"id": "/a", "cmd": "sleep 1", "instnces": 3, "backoff": 1,
        "portDefinitions": [{"typo": 1}]});
    let answer = api.post("/v2/apps", body).await.expect_status(201);
    let warnings: Vec<_> =
        answer.headers.get_all("warning").iter().map(|it| it.to_str().unwrap().to_owned()).collect();
    assert!(
        warnings
            .contains(&"299 platformd \"unknown field '/instnces'; did you mean 'instances'?\"".to_owned()),
        "{warnings:?}"
    );
    assert!(
        warnings.contains(&"299 platformd \"unknown field '/portDefinitions(0)/typo'\"".to_owned()),
        "{warnings:?}"
    );
}

#[tokio::test]
async fn prefers_path_id_over_body_with_warning() {
    let api = TestApi::default();
    let put = async |path: &str, id: serde_json::Value| {
        let answer = api.put(path, json!({"id": id, "cmd": "x", "instances": 0})).await;
        api.settle();
        (answer.status.as_u16(), answer.header("warning").to_owned())
    };
    let warning = |path: &str| format!("299 platformd \"field '/id' is ignored: the path names '{path}'\"");
    assert_eq!(put("/v2/apps/g/a", json!("/other")).await, (201, warning("/g/a")));
    assert_eq!(put("/v2/apps/g/a", json!(7)).await, (200, warning("/g/a")));
    for same in [json!("/g/a"), json!("g/a"), json!("a"), json!(null)] {
        assert_eq!(put("/v2/apps/g/a", same).await, (200, String::new()));
    }
    let full = json!({"id": "/other", "cmd": "y"});
    let answer = api.put("/v2/apps/g/a?partialUpdate=false", full).await.expect_status(200);
    assert_eq!(answer.header("warning"), warning("/g/a"));
    api.settle();
    let answer = api.patch("/v2/apps/g/a", json!({"id": "/other", "cmd": "z"})).await.expect_status(200);
    assert_eq!(answer.header("warning"), warning("/g/a"));
    assert_eq!(api.state().apps.len(), 1);
}

#[tokio::test]
async fn rejects_more_than_100_running_deployments() {
    let api = TestApi::default();
    for at in 0..100 {
        api.post("/v2/apps", json!({"id": format!("/a{at}"), "cmd": "x"})).await.expect_status(201);
    }
    let answer = api.post("/v2/apps", json!({"id": "/b", "cmd": "x"})).await.expect_status(403).json();
    let message = answer["message"].as_str().unwrap();
    assert!(
        message.starts_with("Max number (100) of running deployments is achieved. Wait for "),
        "{message}"
    );
}

#[tokio::test]
async fn limits_deployments_by_top_level_group_and_never_deletions_or_rollbacks() {
    let api = TestApi::default();
    let app = |id: &str| json!({"id": id, "cmd": "x"});
    for id in ["/preview/old", "/preview/fixed"] {
        api.post("/v2/apps", app(id)).await.expect_status(201);
    }
    api.settle();
    let version = api.get("/v2/apps/preview/fixed").await.json()["app"]["version"].clone();
    api.put("/v2/apps/preview/fixed", json!({"cmd": "y"})).await.expect_status(200);
    api.settle();
    for at in 0..100 {
        api.post("/v2/apps", app(&format!("/preview/p{at}/web"))).await.expect_status(201);
    }
    let refused = api.post("/v2/apps", app("/preview/more")).await.expect_status(403);
    assert!(refused.text.contains("in the group /preview"), "{}", refused.text);
    api.put("/v2/apps/preview/p0/web?force=true", json!({"cmd": "y"})).await.expect_status(200);
    api.post("/v2/apps", app("/shop/web")).await.expect_status(201);
    api.post("/v2/apps", app("/web")).await.expect_status(201);
    api.put("/v2/apps/preview/fixed", json!({"version": version})).await.expect_status(200);
    api.delete("/v2/apps/preview/old").await.expect_status(200);
    api.delete("/v2/groups/preview?force=true").await.expect_status(200);
}
