//! Groups, rule by rule as Marathon's API defines them.

use std::time::Duration;

use serde_json::{Value, json};

use super::test_api::TestApi;

fn app(id: &str) -> Value {
    json!({"id": id, "cmd": "sleep 1", "instances": 0})
}

/// `/shop` with the app `db` and the subgroup `front` with the app `web`.
async fn api_with_shop() -> TestApi {
    let api = TestApi::default();
    let shop = json!({
        "id": "/shop",
        "apps": [app("db")],
        "groups": [{"id": "front", "apps": [app("web")], "dependencies": ["../db"]}],
    });
    api.post("/v2/groups", shop).await.expect_status(201);
    api
}

/// Ids of all apps, separated by spaces.
async fn app_ids(api: &TestApi) -> String {
    let apps = api.get("/v2/apps").await.json();
    let ids = apps["apps"].as_array().unwrap().iter().map(|app| app["id"].as_str().unwrap().to_owned());
    ids.collect::<Vec<_>>().join(" ")
}

/// The steps of a deployment, such as `Start /a, Start /b; Scale /a`.
fn steps(deployment: &Value) -> String {
    let action = |action: &Value| {
        let name = action["action"].as_str().unwrap().trim_end_matches("Application");
        format!("{name} {}", action["app"].as_str().unwrap())
    };
    let step =
        |step: &Value| step["actions"].as_array().unwrap().iter().map(action).collect::<Vec<_>>().join(", ");
    deployment["steps"].as_array().unwrap().iter().map(step).collect::<Vec<_>>().join("; ")
}

async fn dry_run(api: &TestApi, uri: &str, group: Value) -> String {
    let index = api.state().index;
    let plan = api.put(&format!("{uri}?dryRun=true"), group).await.expect_status(200).json();
    assert_eq!(api.state().index, index, "a dry run changes nothing");
    steps(&plan)
}

#[tokio::test]
async fn rejects_unsupported_or_misspelt_dry_run() {
    let api = api_with_shop().await;
    api.settle();
    let index = api.state().index;
    api.put("/v2/groups/shop?dryRun=1", json!({"apps": []})).await.expect_status(400);
    api.delete("/v2/groups/shop?dryRun=true").await.expect_status(400);
    api.delete("/v2/apps/shop/db?DRYRUN").await.expect_status(400);
    api.post("/v2/groups?dryRun=true", json!({"id": "/new"})).await.expect_status(400);
    api.put("/v2/apps/shop/db?dryRun=true", json!({"mem": 64})).await.expect_status(400);
    api.put("/v2/groups/shop?dryrun=true", json!({"apps": []})).await.expect_status(400);
    api.get("/v2/groups/shop?dryRun=true").await.expect_status(200);
    assert_eq!(api.state().index, index);
}

#[tokio::test]
async fn shows_nested_groups_with_plain_apps() {
    let api = api_with_shop().await;
    let version = "2020-09-13T12:26:40.000Z";
    let shop = api.get("/v2/groups/shop").await.expect_status(200).json();
    assert_eq!((&shop["id"], &shop["version"]), (&json!("/shop"), &json!(version)));
    assert_eq!((&shop["pods"], &shop["dependencies"]), (&json!([]), &json!([])));
    let db = &shop["apps"][0];
    assert_eq!((&db["id"], &db["version"]), (&json!("/shop/db"), &json!(version)));
    assert_eq!((db.get("tasksRunning"), db.get("deployments"), db.get("tasks")), (None, None, None));
    let front = &shop["groups"][0];
    assert_eq!((&front["id"], &front["dependencies"]), (&json!("/shop/front"), &json!(["/shop/db"])));
    assert_eq!(front["apps"][0]["id"], "/shop/front/web");
    let root = api.get("/v2/groups").await.expect_status(200).json();
    assert_eq!((&root["id"], &root["groups"][0]), (&json!("/"), &shop));
    assert_eq!(api.get("/v2/groups//shop/front/").await.json(), *front);
    let missing = json!({"message": "Group '/nope' does not exist", "details": []});
    api.get("/v2/groups/nope").await.expect(404, missing);
    // An app is not a group.
    api.get("/v2/groups/shop/db").await.expect_status(404);
}

#[tokio::test]
async fn root_group_always_exists() {
    let api = TestApi::default();
    let root = api.get("/v2/groups").await.expect_status(200).json();
    assert_eq!((&root["apps"], &root["groups"]), (&json!([]), &json!([])));
    api.get("/v2/groups/apps").await.expect(200, json!([]));
    api.get("/v2/groups/versions").await.expect(200, json!([]));
}

#[tokio::test]
async fn embeds_only_what_is_requested() {
    let api = api_with_shop().await;
    let get = async |query: &str| api.get(&format!("/v2/groups/shop?{query}")).await.json();
    let skeleton = get("embed=group.groups").await;
    assert_eq!((&skeleton["apps"], &skeleton["groups"][0]["apps"]), (&json!([]), &json!([])));
    assert_eq!(skeleton["groups"][0]["id"], "/shop/front");
    let apps = get("embed=group.apps&embed=group.apps.counts&embed=group.apps.tasks").await;
    assert_eq!(apps["groups"], json!([]));
    assert_eq!((&apps["apps"][0]["tasksRunning"], &apps["apps"][0]["tasks"]), (&json!(0), &json!([])));
    // The prefix is mandatory here.
    let plain = api.get("/v2/groups/shop?embed=group.apps&embed=apps.counts").await;
    assert!(plain.header("warning").contains("apps.counts"), "{plain:?}");
    assert_eq!(plain.json()["apps"][0].get("tasksRunning"), None);
}

#[tokio::test]
async fn lists_all_apps_below_group() {
    let api = api_with_shop().await;
    for (uri, expected) in [("shop/apps", 2), ("apps", 2), ("shop/front/apps", 1), ("nope/apps", 0)] {
        let apps = api.get(&format!("/v2/groups/{uri}")).await.expect_status(200).json();
        assert_eq!(apps.as_array().unwrap().len(), expected, "{uri}");
    }
}

#[tokio::test]
async fn answers_304_until_group_changes() {
    let api = api_with_shop().await;
    let etag = api.get("/v2/groups").await.header("etag").to_owned();
    let again = async |uri: &str| api.ask("GET", uri, &[("if-none-match", &etag)]).await.status.as_u16();
    assert_eq!(again("/v2/groups").await, 304);
    assert_eq!(again("/v2/groups/shop").await, 200);
    assert_eq!(again("/v2/groups?embed=group.groups").await, 200);
    api.put("/v2/groups/empty", json!({})).await.expect_status(200);
    assert_eq!(again("/v2/groups").await, 200);
}

#[tokio::test]
async fn post_creates_group_once() {
    let api = TestApi::default();
    let created = api.post("/v2/groups/a", json!({"id": "b", "apps": [app("web")]})).await;
    let created = created.expect_status(201);
    let body = created.json();
    assert_eq!(body["deploymentId"], created.header("marathon-deployment-id"));
    assert_eq!(created.header("location"), "http://127.0.0.1:8080/a/b");
    assert_eq!(app_ids(&api).await, "/a/b/web");
    let exists =
        |id| json!({"message": format!("Group {id} is already created. Use PUT to change this group.")});
    api.post("/v2/groups/a/b", json!({})).await.expect(409, exists("/a/b"));
    api.post("/v2/groups", json!({"id": "/a"})).await.expect(409, exists("/a"));
    let app_exists = json!({"message": "An app with the path /a/b/web already exists."});
    api.post("/v2/groups", json!({"id": "/a/b/web"})).await.expect(409, app_exists);
}

#[tokio::test]
async fn put_removes_what_a_list_does_not_name() {
    let api = api_with_shop().await;
    let put = async |body: Value| api.put("/v2/groups/shop", body).await.expect_status(200).json();
    // Missing lists keep what there is.
    put(json!({"dependencies": []})).await;
    put(json!({"apps": [app("db"), app("cache")]})).await;
    assert_eq!(app_ids(&api).await, "/shop/cache /shop/db /shop/front/web");
    put(json!({"apps": [app("cache")], "groups": [{"id": "front"}, {"id": "back", "apps": [app("job")]}]}))
        .await;
    assert_eq!(app_ids(&api).await, "/shop/back/job /shop/cache /shop/front/web");
    put(json!({"groups": []})).await;
    assert_eq!(app_ids(&api).await, "/shop/cache");
    api.get("/v2/groups/shop/front").await.expect_status(404);
    api.put("/v2/groups", json!({"id": "/", "apps": [app("alone")], "groups": []})).await.expect_status(200);
    assert_eq!(app_ids(&api).await, "/alone");
}

#[tokio::test]
async fn put_of_unchanged_group_restarts_nothing() {
    let api = TestApi::default();
    let group = json!({
        "id": "/shop", "dependencies": ["/other"],
        "apps": [{"id": "db", "cmd": "sleep 1", "portDefinitions": [{"port": 0, "name": "sql"}],
                  "constraints": [["hostname", "UNIQUE"]], "env": {"A": "b"}}],
        "groups": [{"id": "front", "apps": [{
            "id": "web", "args": ["a"], "instances": 2, "networks": [{"mode": "container/bridge"}],
            "container": {"type": "DOCKER", "docker": {"image": "web"}, "portMappings": [{"containerPort": 80}]},
            "healthChecks": [{"protocol": "HTTP", "path": "/"}],
        }]}],
    });
    api.post("/v2/groups", group).await.expect_status(201);
    api.settle();
    for uri in ["/v2/groups/shop", "/v2/groups"] {
        let shown = api.get(uri).await.json();
        assert_eq!(dry_run(&api, uri, shown.clone()).await, "", "{uri}");
        api.put(uri, shown.clone()).await.expect_status(200);
        assert!(api.state().deployments.is_empty(), "{uri}");
        assert_eq!(api.get(uri).await.json()["groups"][0]["apps"], shown["groups"][0]["apps"]);
    }
    let shown = api.get("/v2/apps/shop/front/web").await.json()["app"].clone();
    api.put("/v2/apps/shop/front/web?partialUpdate=false", shown).await.expect_status(200);
    assert!(api.state().deployments.is_empty());
}

#[tokio::test]
async fn one_deployment_follows_dependencies_between_groups() {
    let api = TestApi::default();
    let group = json!({"id": "/a", "groups": [
        {"id": "web", "dependencies": ["../service"], "apps": [app("one"), app("two")]},
        {"id": "service", "apps": [{"id": "s", "cmd": "x", "dependencies": ["/a/db"]}]},
        {"id": "db", "apps": [app("x"), app("y")]},
    ]});
    let expected = "Start /a/db/x, Start /a/db/y, Start /a/service/s, Start /a/web/one, Start /a/web/two; \
                    Scale /a/db/x, Scale /a/db/y; Scale /a/service/s; Scale /a/web/one, Scale /a/web/two";
    assert_eq!(dry_run(&api, "/v2/groups", group.clone()).await, expected);
    let index = api.state().index;
    api.put("/v2/groups", group).await.expect_status(200);
    assert_eq!(api.state().index, index + 1);
    let deployments = api.get("/v2/deployments").await.json();
    assert_eq!(deployments.as_array().unwrap().iter().map(steps).collect::<Vec<_>>(), [expected]);
}

#[tokio::test]
async fn rejects_cyclic_dependencies() {
    let api = TestApi::default();
    let groups = json!({"id": "/a", "groups": [
        {"id": "b", "dependencies": ["/a/c"], "apps": [app("x")]},
        {"id": "c", "dependencies": ["/a/b"], "apps": [app("y")]},
    ]});
    let apps = json!({"id": "/a", "apps": [
        {"id": "x", "cmd": "x", "dependencies": ["y"]}, {"id": "y", "cmd": "y", "dependencies": ["x"]},
    ]});
    for body in [groups, apps] {
        let error = api.put("/v2/groups", body).await.expect_status(422).json();
        assert_eq!(error["details"][0]["path"], "/");
        assert_eq!(error["details"][0]["errors"][0], "Dependency graph has cyclic dependencies.");
    }
    // Also if only the groups change.
    let fine = json!({"id": "/a", "groups": [
        {"id": "b", "dependencies": ["/a/c"], "apps": [app("x")]}, {"id": "c", "apps": [app("y")]},
    ]});
    api.put("/v2/groups", fine).await.expect_status(200);
    api.put("/v2/groups/a/c", json!({"dependencies": ["/a/b"]})).await.expect_status(422);
}

#[tokio::test]
async fn names_app_and_field_of_invalid_definition() {
    let api = TestApi::default();
    let check = async |body: Value, path: &str, error: &str| {
        let answer = api.put("/v2/groups/g", body).await.expect_status(422).json();
        assert_eq!(answer["details"], json!([{"path": path, "errors": [error]}]));
    };
    let ports = json!([{"port": 80}, {"port": 80}]);
    let twice = json!({"apps": [{"id": "x", "cmd": "x", "portDefinitions": ports}]});
    check(twice, "/apps//g/x/portDefinitions", "Ports must be unique.").await;
    check(json!({"apps": [{"id": "x", "cmd": 1}]}), "/apps(0)/cmd", "error.expected.jsstring").await;
    check(json!({"apps": [{"id": "/h/x", "cmd": "x"}]}), "/apps(0)/id", "Identifier is not child of '/g'")
        .await;
    let alone = "not allowed in conjunction with other properties.";
    check(json!({"scaleBy": 2, "apps": []}), "/scaleBy", alone).await;
    check(json!({"version": "2020-01-01T00:00:00Z", "id": "/g"}), "/version", alone).await;
    check(json!({"scaleBy": -1}), "/scaleBy", "error.min").await;
}

#[tokio::test]
async fn app_and_group_cannot_share_a_path() {
    let api = api_with_shop().await;
    let error = json!({"message": "Object is not valid", "details": [
        {"path": "/id", "errors": ["Groups and Applications may not have the same identifier."]},
    ]});
    api.put("/v2/groups/shop/db", json!({"apps": [app("x")]})).await.expect(422, error.clone());
    api.put("/v2/groups/shop/db/sub", json!({})).await.expect(422, error.clone());
    api.post("/v2/apps", app("/shop/front")).await.expect(422, error.clone());
    let both = json!({"apps": [app("x")], "groups": [{"id": "x"}]});
    api.put("/v2/groups/new", both).await.expect_status(422);
    // An app replaces an empty group.
    api.put("/v2/groups/empty", json!({"groups": [{"id": "inner"}]})).await.expect_status(200);
    api.post("/v2/apps", app("/empty")).await.expect_status(201);
    api.get("/v2/groups/empty").await.expect_status(404);
}

#[tokio::test]
async fn group_stays_when_last_app_is_removed() {
    let api = TestApi::default();
    api.post("/v2/apps", app("/a/b/web")).await.expect_status(201);
    let version = api.get("/v2/apps/a/b/web").await.json()["app"]["version"].clone();
    api.delete("/v2/apps/a/b/web").await.expect_status(200);
    api.put("/v2/apps/a/b/web", json!({"version": version})).await.expect_status(404);
    let group = api.get("/v2/groups/a").await.expect_status(200).json();
    assert_eq!((&group["apps"], &group["groups"][0]["id"]), (&json!([]), &json!("/a/b")));
    api.get("/v2/apps/a/b/*").await.expect(200, json!({"*": []}));
}

#[tokio::test]
async fn delete_removes_group_with_everything_in_it() {
    let api = api_with_shop().await;
    api.post("/v2/apps", app("/shop-2/web")).await.expect_status(201);
    api.delete("/v2/groups/shop/front").await.expect_status(200);
    assert_eq!(app_ids(&api).await, "/shop-2/web /shop/db");
    api.delete("/v2/groups/shop/front")
        .await
        .expect(404, json!({"message": "Group '/shop/front' does not exist"}));
    api.delete("/v2/groups/shop").await.expect_status(200);
    api.get("/v2/groups/shop").await.expect_status(404);
    api.delete("/v2/groups").await.expect_status(200);
    assert_eq!(app_ids(&api).await, "");
    assert_eq!(api.get("/v2/groups").await.json()["groups"], json!([]));
}

#[tokio::test]
async fn changes_of_locked_groups_need_force() {
    let api = TestApi::default();
    api.put("/v2/groups/g", json!({"apps": [{"id": "x", "cmd": "x"}]})).await.expect_status(200);
    let deployment = api.get("/v2/deployments").await.json()[0]["id"].clone();
    let locked = api.delete("/v2/groups/g").await.expect_status(409).json();
    assert_eq!(locked["deployments"], json!([{"id": deployment}]));
    api.put("/v2/groups/g", json!({"scaleBy": 2})).await.expect_status(409);
    api.put("/v2/groups/g?force=true", json!({"scaleBy": 2})).await.expect_status(200);
    api.delete("/v2/groups/g?force=true").await.expect_status(200);
}

#[tokio::test]
async fn scales_all_apps_of_group() {
    let api = TestApi::default();
    let group = json!({
        "apps": [{"id": "x", "cmd": "x", "instances": 3}, {"id": "off", "cmd": "x", "instances": 0}],
        "groups": [{"id": "in", "apps": [{"id": "y", "cmd": "y"}]}],
    });
    api.put("/v2/groups/g", group).await.expect_status(200);
    api.settle();
    api.put("/v2/groups/g", json!({"scaleBy": 1.5})).await.expect_status(200);
    let state = api.state();
    let instances: Vec<u32> =
        state.apps.values().map(|app| state.current(&app.id).unwrap().spec.instances).collect();
    assert_eq!(instances, [2, 0, 5]);
    api.put("/v2/groups/nope", json!({"scaleBy": 2})).await.expect_status(404);
}

#[tokio::test]
async fn restores_earlier_version_of_group() {
    let api = api_with_shop().await;
    let first = api.get("/v2/groups/shop").await.json();
    let version = first["version"].as_str().unwrap().to_owned();
    let later = async || {
        api.clock.advance(Duration::from_secs(1));
        api.settle();
    };
    later().await;
    api.put("/v2/apps/shop/db", json!({"cmd": "sleep 2"})).await.expect_status(200);
    later().await;
    api.delete("/v2/groups/shop/front").await.expect_status(200);
    later().await;
    api.put("/v2/groups/shop", json!({"apps": [app("new")]})).await.expect_status(200);
    let versions = api.get("/v2/groups/shop/versions").await.expect_status(200).json();
    let expected = ["43", "42", "41", "40"].map(|second| format!("2020-09-13T12:26:{second}.000Z"));
    assert_eq!(versions, json!(expected));
    assert_eq!(api.get("/v2/groups/shop/front/versions").await.json(), json!(expected[2..]));
    let uri = format!("/v2/groups/shop/versions/{version}");
    api.get(&uri).await.expect(200, first.clone());
    api.get("/v2/groups/shop/versions/2019-01-01T00:00:00Z").await.expect_status(404);
    api.get("/v2/groups/nope/versions").await.expect_status(404);
    let unavailable = json!({"message": "Group /shop not available in version 2019-01-01T00:00:00.000Z"});
    api.put("/v2/groups/shop", json!({"version": "2019-01-01T00:00:00Z"})).await.expect(422, unavailable);
    later().await;
    api.put("/v2/groups/shop", json!({"version": version})).await.expect_status(200);
    assert_eq!(app_ids(&api).await, "/shop/db /shop/front/web");
    let back = api.get("/v2/groups/shop").await.json();
    assert_eq!(
        (&back["apps"][0]["cmd"], &back["groups"][0]["dependencies"]),
        (&json!("sleep 1"), &json!(["/shop/db"]))
    );
}

#[tokio::test]
async fn enforced_role_applies_to_new_apps() {
    let api = TestApi::default();
    api.put("/v2/groups/db", json!({"apps": [app("old")]})).await.expect_status(200);
    assert_eq!(api.get("/v2/groups/db").await.json().get("enforceRole"), None);
    let both = json!({"enforceRole": true, "apps": [app("new")]});
    api.put("/v2/groups/db", both).await.expect_status(422);
    api.patch("/v2/groups/db", json!({"enforceRole": true})).await.expect_status(200);
    assert_eq!(api.get("/v2/groups/db").await.json()["enforceRole"], true);
    api.post("/v2/apps", app("/db/in/new")).await.expect_status(201);
    api.put("/v2/apps/db/old", json!({"cmd": "other"})).await.expect_status(200);
    let role = async |id: &str| api.get(&format!("/v2/apps{id}")).await.json()["app"]["role"].clone();
    assert_eq!((role("/db/in/new").await, role("/db/old").await), (json!("db"), json!("*")));
    api.patch("/v2/groups/db/in", json!({"enforceRole": true}))
        .await
        .expect(422, json!({"message": "Path needs to be top-level"}));
}

#[tokio::test]
async fn rollback_of_deployment_restores_groups() {
    let api = api_with_shop().await;
    api.settle();
    let change =
        json!({"dependencies": ["/other"], "groups": [{"id": "new", "apps": [{"id": "x", "cmd": "x"}]}]});
    let started = api.put("/v2/groups/shop", change).await.expect_status(200).json();
    api.delete(&format!("/v2/deployments/{}", started["deploymentId"].as_str().unwrap()))
        .await
        .expect_status(200);
    assert_eq!(app_ids(&api).await, "/shop/db /shop/front/web");
    let shop = api.get("/v2/groups/shop").await.json();
    assert_eq!((&shop["dependencies"], &shop["groups"][0]["id"]), (&json!([]), &json!("/shop/front")));
    assert_eq!(shop["groups"].as_array().unwrap().len(), 1);
}
