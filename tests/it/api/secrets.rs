//! Secrets of the cluster: their routes, and the upgrades that new values cause.

use platformd::domain::{AppId, TaskId, TaskState, TaskStatus, Timestamp};
use platformd::keyring::Keyring;
use platformd::state::Command;
use serde_json::{Value, json};

use super::leader::Leader;
use super::test_api::{Response, TestApi};

async fn set(api: &TestApi, name: &str, value: &str) -> Response {
    api.send_text("PUT", &format!("/v1/secrets/{name}"), &[], value).await
}

fn app() -> Value {
    json!({
        "cmd": "serve", "cpus": 0.1, "mem": 32, "instances": 2,
        "secrets": {"db": {"source": "shop/db"}}, "env": {"DB": {"secret": "db"}},
    })
}

/// A leader whose app `/shop/api` runs with the value `one`.
async fn leader_with(app: Value) -> Leader {
    let leader = Leader::start().await;
    set(&leader.api, "shop/db", "one").await.expect_status(201);
    assert_eq!(leader.api.put("/v2/apps/shop/api", app).await.expect_status(201).header("warning"), "");
    leader.pass(5).await;
    assert_eq!(values(&leader), ["one", "one"]);
    leader
}

/// What each running task has of `/shop/db`; `file` for the file of its agent.
fn values(leader: &Leader) -> Vec<String> {
    let state = leader.api.state();
    let value = |task| {
        let version = state.app_version_of(state.task(&task).unwrap().0).unwrap();
        let Some(revision) = version.spec.secret_revisions.get("/shop/db") else { return "file".to_owned() };
        let sealed = state.secret_value("/shop/db", *revision).unwrap();
        let opened = Keyring::default().open_secret(&state, "/shop/db", sealed).unwrap();
        String::from_utf8(opened.expose().to_vec()).unwrap()
    };
    task_ids(leader).into_iter().map(value).collect()
}

fn task_ids(leader: &Leader) -> Vec<TaskId> {
    leader.tasks(TaskState::Running).into_iter().map(|task| task.id).collect()
}

fn version(leader: &Leader) -> String {
    leader.api.state().apps.get(&AppId::parse("/shop/api").unwrap()).unwrap().version.to_string()
}

#[tokio::test]
async fn stores_bytes_and_rejects_bad_input() {
    let api = TestApi::default();
    let created = set(&api, "shop%2Fdb", "hunter2\n").await.expect_status(201).json();
    assert_eq!((&created["name"], &created["result"]), (&json!("/shop/db"), &json!("created")));
    let warnings = created["warnings"].to_string();
    assert!(warnings.contains("in the clear") && warnings.contains("ends with a newline"), "{warnings}");
    let index = api.state().index;
    assert_eq!(set(&api, "shop/db", "hunter2\n").await.expect_status(200).json()["result"], "unchanged");
    for (name, value) in
        [("a", ""), ("a", &"x".repeat(65_537)), ("a//b", "x"), ("a/%2E%2E", "x"), ("a=hunter2", "x")]
    {
        assert!(!set(&api, name, value).await.expect_status(422).text.contains("hunter2"));
    }
    api.get("/v1/secrets/shop/db").await.expect_status(405);
    api.delete("/v1/secrets/other").await.expect_status(404);
    api.send_text("POST", "/v1/recovery-key", &[], "").await.expect_status(409);
    assert_eq!(api.state().index, index);
    assert_eq!(set(&api, "shop/db", "hunter2").await.expect_status(200).json()["result"], "changed");
    set(&api, "large", &"x".repeat(65_536)).await.expect_status(201);
    let list = api.get("/v1/secrets").await.expect_status(200);
    assert!(
        list.json()["secrets"][1]["storage"] == "clear" && !list.text.contains("hunter2"),
        "{}",
        list.text
    );
}

#[tokio::test(start_paused = true)]
async fn warns_about_missing_secret_and_switches_from_file_once_it_is_set() {
    let leader = Leader::start().await;
    let (api, secrets) = (&leader.api, json!({"db": {"source": "/shop/db"}}));
    let idle = json!({"cmd": "serve", "instances": 0, "secrets": secrets});
    let run = json!({"cmd": "x", "cpus": 0.1, "mem": 32, "disk": 0, "secrets": secrets, "env": {"A": {"secret": "db"}}});
    let container =
        json!({"name": "a", "resources": {"cpus": 0.1, "mem": 32}, "exec": {"command": {"shell": "x"}}});
    let pod = json!({"id": "/pod", "scaling": {"kind": "fixed", "instances": 0}, "secrets": secrets, "containers": [container]});
    let mut member = idle.clone();
    member["id"] = json!("/group/member");
    for response in [
        api.put("/v2/apps/shop/api", app()).await,
        api.post("/v2/pods", pod).await,
        api.post("/v2/groups", json!({"id": "/group", "apps": [member]})).await,
        api.post("/v1/jobs", json!({"id": "job", "run": run})).await,
    ] {
        assert!(
            response.expect_status(201).header("warning").contains("secret /shop/db is not in the cluster")
        );
    }
    for is_dry_run in [true, false] {
        let body = json!({"definitions": [member], "dryRun": is_dry_run});
        let warnings = &api.post("/v1/definitions", body).await.expect_status(200).json()["warnings"];
        assert_eq!(warnings[0]["path"], "/definitions(0)/secrets", "{warnings}");
    }
    leader.pass(5).await;
    assert_eq!(values(&leader), ["file", "file"]);
    set(api, "shop/db", "one").await.expect_status(201);
    leader.pass(10).await;
    assert_eq!(values(&leader), ["one", "one"]);
    let listed = &api.get("/v1/secrets").await.json()["secrets"][0];
    assert_eq!(
        (&listed["apps"], &listed["jobs"]),
        (&json!(["/group/member", "/pod", "/shop/api"]), &json!(["job"]))
    );
}

#[tokio::test(start_paused = true)]
async fn rolls_back_value_that_fails_and_keeps_it_until_restart() {
    let leader = leader_with(app()).await;
    let (api, first_tasks) = (&leader.api, task_ids(&leader));
    set(api, "shop/db", "bad").await.expect_status(200);
    leader.step().await;
    assert_eq!(api.get("/v2/apps/shop/api/explain").await.json()["hasPendingKeys"], true);
    for _ in 0..200 {
        leader.step().await;
        for task in leader.tasks(TaskState::Staging) {
            let statuses =
                vec![(task.id, TaskStatus::new(TaskState::Failed, leader.now(), "wrong password"))];
            api.record(Command::RecordStatuses { agent: task.agent, statuses });
        }
    }
    leader.pass(10).await;
    assert_eq!((values(&leader), task_ids(&leader)), (vec!["one".to_owned(); 2], first_tasks.clone()));
    let events = api.get("/v1/events?kind=change").await.text;
    assert!(events.contains("because secret /shop/db changed") && events.contains("rolled back"), "{events}");

    api.put("/v2/apps/shop/api", app()).await.expect_status(200);
    leader.pass(5).await;
    assert_eq!(task_ids(&leader), first_tasks);
    api.post("/v2/apps/shop/api/restart", json!({})).await.expect_status(200);
    leader.pass(10).await;
    assert_eq!(values(&leader), ["bad", "bad"]);
}

#[tokio::test(start_paused = true)]
async fn only_rollback_of_nothing_else_restores_earlier_value() {
    let leader = leader_with(app()).await;
    let (api, first) = (&leader.api, version(&leader));
    let definition = api.get(&format!("/v2/apps/shop/api/versions/{first}")).await.json();
    let put_back = format!("/v2/apps/shop/api?partialUpdate=false&imagesOf={first}");
    set(api, "shop/db", "two").await.expect_status(200);
    leader.pass(10).await;
    assert_eq!(api.get("/v1/versions?app=/shop/api").await.json()["versions"][1]["hasOtherSecrets"], true);
    api.put("/v2/apps/shop/api", json!({"cmd": "other"})).await.expect_status(200);
    leader.pass(10).await;
    api.put(&put_back, definition.clone()).await.expect_status(200);
    leader.pass(10).await;
    assert_eq!(values(&leader), ["two", "two"]);
    api.put(&put_back, definition).await.expect_status(200);
    leader.pass(10).await;
    assert_eq!(values(&leader), ["one", "one"]);

    let tasks = task_ids(&leader);
    set(api, "shop/db", "one").await.expect_status(200);
    leader.pass(10).await;
    assert_eq!(task_ids(&leader), tasks, "they have this value already");
}

#[tokio::test(start_paused = true)]
async fn signals_instances_instead_of_replacing_them() {
    let mut app = app();
    app["upgradeStrategy"] = json!({"onKeyChange": "signal"});
    let leader = leader_with(app).await;
    let tasks = task_ids(&leader);
    set(&leader.api, "shop/db", "two").await.expect_status(200);
    leader.pass(10).await;
    assert_eq!((values(&leader), task_ids(&leader)), (vec!["two".to_owned(); 2], tasks));
}

#[tokio::test(start_paused = true)]
async fn keeps_values_while_versions_or_runs_refer_to_them() {
    let leader = leader_with(app()).await;
    let api = &leader.api;
    let refused = api.delete("/v1/secrets/shop/db").await.expect_status(409);
    assert!(refused.text.contains("is used by /shop/api"), "{}", refused.text);
    api.delete("/v1/secrets/shop/db?force=true").await.expect_status(200);
    let collect = || api.record(Command::CollectGarbage { requests_before: Timestamp::default() });
    collect();
    api.post("/v2/apps/shop/api/restart", json!({})).await.expect_status(200);
    leader.pass(10).await;
    assert_eq!(values(&leader), ["one", "one"]);
    assert!(api.put("/v2/apps/shop/api", app()).await.header("warning").contains("was deleted"));

    set(api, "report", "first").await.expect_status(201);
    let secrets = json!({"a": {"source": "report"}});
    let run = json!({"cmd": "x", "cpus": 0.1, "mem": 32, "disk": 0, "secrets": secrets, "env": {"A": {"secret": "a"}}});
    api.post("/v1/jobs", json!({"id": "report", "run": run})).await.expect_status(201);
    api.post("/v1/jobs/report/runs", json!({})).await.expect_status(201);
    for value in ["second", "third"] {
        set(api, "report", value).await.expect_status(200);
    }
    collect();
    assert_eq!(api.state().secret_revisions("/report").count(), 2, "that of the run, and the current one");
    api.delete("/v1/jobs/report?stopCurrentJobRuns=true").await.expect_status(200);
    api.delete("/v1/secrets/report").await.expect_status(200);
    leader.pass(10).await;
    collect();
    assert_eq!(api.state().secret_revisions("/report").count(), 0);
}

#[tokio::test(start_paused = true)]
async fn any_upgrade_takes_the_value_that_a_rollback_has_held_back() {
    let leader = leader_with(app()).await;
    let (api, secrets) =
        (&leader.api, json!({"db": {"source": "shop/db"}, "other": {"source": "shop/other"}}));
    api.put("/v2/apps/shop/api", json!({"secrets": secrets})).await.expect_status(200);
    leader.pass(10).await;
    let hold_back = async |value: &str| {
        let before = version(&leader);
        set(api, "shop/db", value).await.expect_status(200);
        leader.pass(10).await;
        api.put("/v2/apps/shop/api", json!({"version": before})).await.expect_status(200);
        leader.pass(10).await;
        assert_ne!(values(&leader)[0], value);
    };
    hold_back("two").await;
    set(api, "shop/other", "belongs to two").await.expect_status(201);
    leader.pass(10).await;
    assert_eq!(values(&leader), ["two", "two"]);
    hold_back("three").await;
    api.put("/v2/apps/shop/api", json!({"instances": 1})).await.expect_status(200);
    leader.pass(10).await;
    assert_eq!(values(&leader), ["two"], "scaling replaces nothing");
    api.put("/v2/apps/shop/api", json!({"cmd": "other"})).await.expect_status(200);
    leader.pass(10).await;
    assert_eq!(values(&leader), ["three"]);
}

#[tokio::test(start_paused = true)]
async fn rollback_uses_the_value_of_a_secret_that_was_deleted() {
    let leader = leader_with(app()).await;
    let (api, first) = (&leader.api, version(&leader));
    let definition = api.get(&format!("/v2/apps/shop/api/versions/{first}")).await.json();
    set(api, "shop/next", "two").await.expect_status(201);
    api.put("/v2/apps/shop/api", json!({"secrets": {"db": {"source": "shop/next"}}}))
        .await
        .expect_status(200);
    leader.pass(10).await;
    api.delete("/v1/secrets/shop/db").await.expect_status(200);
    api.put(&format!("/v2/apps/shop/api?partialUpdate=false&imagesOf={first}"), definition)
        .await
        .expect_status(200);
    leader.pass(10).await;
    assert_eq!(values(&leader), ["one", "one"]);
}

#[tokio::test]
async fn sets_several_secrets_in_one_entry_or_none() {
    let api = TestApi::default();
    let secret = |name: &str, value: &str| json!({"name": name, "value": value});
    let index = api.state().index;
    for (second, status) in
        [(secret("b", "hunter2!"), 400), (secret("b", ""), 422), (secret("/a", "eQ=="), 422)]
    {
        let refused = api.post("/v1/secrets", json!({"secrets": [secret("a", "eA=="), second]})).await;
        assert!(!refused.expect_status(status).text.contains("hunter2"));
    }
    let body = json!({"secrets": [secret("a", "77u/eA=="), secret("b", "//54AA==")]});
    let results = api.post("/v1/secrets", body).await.expect_status(200).json()["results"].take();
    assert!(results[0]["warnings"].to_string().contains("byte order mark"), "{results}");
    assert!(results[1]["warnings"].to_string().contains("UTF-16"), "{results}");
    assert_eq!((api.state().index, api.state().secrets.len()), (index + 1, 2));
}

#[tokio::test]
async fn file_mode_must_be_an_octal_text() {
    let api = TestApi::default();
    let with_mode = |mode: Value| {
        let mut app = app();
        app["container"] =
            json!({"type": "MESOS", "volumes": [{"containerPath": "key", "secret": "db", "fileMode": mode}]});
        app
    };
    for mode in [json!(600), json!("0200"), json!("4755"), json!("rw")] {
        let refused = api.put("/v2/apps/b", with_mode(mode)).await.expect_status(422).json();
        assert_eq!(refused["details"][0]["path"], "/container/volumes(0)/fileMode");
        assert!(refused["details"][0]["errors"].to_string().contains("octal mode"), "{refused}");
    }
    api.put("/v2/apps/a", with_mode(json!("440"))).await.expect_status(201);
    api.put("/v2/apps/a?force=true", json!({"instances": 3})).await.expect_status(200);
    let mut stored = api.get("/v2/apps/a").await.json()["app"].take();
    assert_eq!(stored["container"]["volumes"][0]["fileMode"], "0440");
    stored.as_object_mut().unwrap().remove("version");
    api.put("/v2/apps/a?force=true&partialUpdate=false", stored).await.expect_status(200);
}
