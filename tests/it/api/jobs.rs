//! Metronome's API.

use platformd::api::with_default_user;
use serde_json::{Value, json};

use super::test_api::{Response, TestApi};

async fn send(api: &TestApi, method: &str, uri: &str, body: &Value) -> Response {
    let headers = [("content-type", "application/json")];
    api.send_text(method, uri, &headers, &body.to_string()).await
}

fn backup() -> Value {
    json!({"id": "shop.db.backup", "run": {"cmd": "sleep 1", "cpus": 0.01, "mem": 32.0, "disk": 0}})
}

fn nightly(fields: &Value) -> Value {
    let mut schedule = json!({"id": "nightly", "cron": "20 0 */1 * *"});
    schedule.as_object_mut().unwrap().extend(fields.as_object().unwrap().clone());
    schedule
}

#[tokio::test]
async fn returns_job_with_defaults() {
    let api = TestApi::default();
    let complete = json!({
        "id": "shop.db.backup", "dependencies": [], "labels": {}, "schedules": [],
        "run": {
            "cpus": 0.01, "mem": 32, "disk": 0, "gpus": 0, "cmd": "sleep 1", "env": {},
            "placement": {"constraints": []}, "artifacts": [], "maxLaunchDelay": 3600, "volumes": [],
            "restart": {"policy": "NEVER"}, "secrets": {}, "networks": [],
        },
    });
    send(&api, "POST", "/v1/jobs", &backup()).await.expect(201, complete.clone());
    let exists = json!({"message": "Job with this id already exists"});
    send(&api, "POST", "/v1/jobs", &backup()).await.expect(409, exists);
    for prefix in ["", "/service/metronome"] {
        api.get(&format!("{prefix}/v1/jobs/shop.db.backup")).await.expect(200, complete.clone());
        api.get(&format!("{prefix}/v1/jobs?embed=activeRuns")).await.expect(200, json!([complete]));
    }
    // What was read can be written.
    let answer = send(&api, "PUT", "/v1/jobs/shop.db.backup", &complete).await;
    answer.expect(200, complete.clone());
    api.delete("/v1/jobs/shop.db.backup").await.expect(200, complete);
    let unknown = json!({"id": "shop.db.backup", "message": "Job not found"});
    api.get("/v1/jobs/shop.db.backup").await.expect(404, unknown);
}

#[tokio::test]
async fn keeps_schedules_when_definition_changes() {
    let api = TestApi::default();
    send(&api, "POST", "/v1/jobs", &backup()).await.expect_status(201);
    let path = "/v1/jobs/shop.db.backup/schedules";
    let schedule = nightly(&json!({"timeZone": "Europe/Vienna", "concurrencyPolicy": ""}));
    let created = send(&api, "POST", path, &schedule).await.expect_status(201).json();
    assert!(created["nextRunAt"].as_str().unwrap().ends_with(":20:00.000+0000"), "{created}");
    assert_eq!(
        (&created["cron"], &created["timezone"], &created["concurrencyPolicy"]),
        (&json!("20 0 * * *"), &json!("Europe/Vienna"), &json!("ALLOW"))
    );
    send(&api, "POST", path, &schedule).await.expect_status(409);
    send(&api, "PUT", "/v1/jobs/shop.db.backup", &backup()).await.expect_status(200);
    // One client sends two slashes.
    api.get(&format!("{path}//nightly")).await.expect(200, created);
    let replaced = send(&api, "PUT", &format!("{path}/nightly"), &nightly(&json!({"enabled": false}))).await;
    assert_eq!(replaced.expect_status(200).json()["enabled"], false);
    send(&api, "PUT", "/v0/scheduled-jobs/shop.db.backup", &backup()).await.expect_status(200);
    api.get(path).await.expect(200, json!([]));
    api.get(&format!("{path}/nightly"))
        .await
        .expect(404, json!({"id": "nightly", "message": "Schedule not found"}));
}

#[tokio::test]
async fn run_waits_in_queue_until_stopped() {
    let api = TestApi::default();
    send(&api, "POST", "/v1/jobs", &backup()).await.expect_status(201);
    let runs = "/v1/jobs/shop.db.backup/runs";
    let run = api.send_text("POST", runs, &[("content-type", "application/json")], "").await;
    let run = run.expect_status(201).json();
    assert_eq!((&run["status"], &run["tasks"]), (&json!("INITIAL"), &json!([])));
    let id = run["id"].as_str().unwrap();
    let queue = json!([{"jobId": "shop.db.backup", "runs": [{"runId": id}]}]);
    api.get("/v1/queue").await.expect(200, queue);
    assert_eq!(api.get(runs).await.json()[0]["status"], "STARTING");
    assert_eq!(api.get("/v2/apps").await.json()["apps"], json!([]));
    api.delete("/v1/jobs/shop.db.backup").await.expect_status(409);
    let stopped = send(&api, "POST", &format!("{runs}/{id}/actions/stop"), &json!({})).await;
    assert_eq!(stopped.expect_status(200).json()["status"], "FAILED");
    let ended = json!({"jobSpec": "shop.db.backup", "id": id, "message": "Job Run not found"});
    api.get(&format!("{runs}/{id}")).await.expect(404, ended);
    let job = api.get("/v1/jobs/shop.db.backup?embed=history,activeRuns").await.json();
    assert_eq!((&job["activeRuns"], &job["history"]["failureCount"]), (&json!([]), &json!(1)));
    assert_eq!(job["history"]["failedFinishedRuns"][0]["id"], id);
    let history = api.get("/v1/jobs/shop.db.backup/history").await.json();
    assert_eq!(history["runs"][0]["reason"], "stopped by request");
}

#[tokio::test]
async fn repeated_request_starts_no_second_run() {
    let api = TestApi::default();
    send(&api, "POST", "/v1/jobs", &backup()).await.expect_status(201);
    let start = async |key: &str, body: &str| {
        let headers = [("content-type", "application/json"), ("idempotency-key", key)];
        api.send_text("POST", "/v1/jobs/shop.db.backup/runs", &headers, body).await
    };
    let first = start("one", "").await.expect_status(201).json();
    assert_eq!(start("one", "").await.expect_status(201).json(), first);
    start("one", "{}").await.expect_status(422);
    start("not valid", "").await.expect_status(400);
    let id = first["id"].as_str().unwrap();
    let stop = format!("/v1/jobs/shop.db.backup/runs/{id}/actions/stop");
    send(&api, "POST", &stop, &json!({})).await.expect_status(200);
    assert_eq!(start("one", "").await.expect_status(201).json(), first, "also when it has ended");
    let as_ann = TestApi { router: with_default_user(api.router.clone(), Some("ann".into())), ..api.clone() };
    let by_user = as_ann.ask("POST", "/v1/jobs/shop.db.backup/runs", &[("idempotency-key", "one")]).await;
    assert_eq!(by_user.expect_status(201).json(), first, "also when a user is recorded");
    assert_ne!(start("two", "").await.expect_status(201).json()["id"], first["id"]);
    assert_eq!(api.get("/v1/jobs/shop.db.backup/runs").await.json().as_array().unwrap().len(), 1);
}

#[tokio::test]
async fn explains_why_run_waits_and_when_next_one_starts() {
    let api = TestApi::default();
    api.agent("a1");
    let mut large = backup();
    large["run"]["cpus"] = json!(1_000);
    send(&api, "POST", "/v1/jobs", &large).await.expect_status(201);
    let path = "/v1/jobs/shop.db.backup/explain";
    let idle = api.get(path).await.expect_status(200).json();
    assert_eq!((&idle["run"], &idle["nextStart"]), (&Value::Null, &json!("on request only")));
    let run = send(&api, "POST", "/v1/jobs/shop.db.backup/runs", &json!({})).await.expect_status(201).json();
    let waiting = api.get(path).await.expect_status(200).json();
    assert_eq!((&waiting["waitingRuns"], &waiting["run"]), (&json!(1), &run["id"]));
    let explanation = &waiting["explanation"];
    assert_eq!((&explanation["pending"], &explanation["eligible"]), (&json!(1), &json!(0)));
    assert_eq!(explanation["reasons"][0]["reason"], "cpus", "{explanation}");
    api.get("/v1/jobs/nope/explain").await.expect_status(404);
    let child = json!({"id": "child", "dependencies": [{"id": "shop.db.backup"}], "run": backup()["run"]});
    send(&api, "POST", "/v1/jobs", &child).await.expect_status(201);
    let next = api.get("/v1/jobs/child/explain").await.json()["nextStart"].clone();
    assert_eq!(next, "after the next success of shop.db.backup");
}

#[tokio::test]
async fn rejects_invalid_jobs_with_path() {
    let api = TestApi::default();
    let check = async |change: Value, path: &str, part: &str| {
        let mut job = backup();
        for (pointer, value) in change.as_object().unwrap() {
            let (parent, name) = pointer.rsplit_once('/').unwrap();
            let object = job.pointer_mut(parent).unwrap().as_object_mut().unwrap();
            object.insert(name.to_owned(), value.clone());
        }
        let answer = send(&api, "POST", "/v1/jobs", &job).await.expect_status(422).json();
        assert_eq!(answer["message"], "Object is not valid");
        let details = answer["details"].as_array().unwrap();
        let found = details.iter().find(|detail| detail["path"] == path);
        assert!(found.is_some_and(|found| found["errors"].to_string().contains(part)), "{part}: {answer}");
    };
    let with_schedule = |fields: Value| json!({"/schedules": [nightly(&fields)]});
    check(json!({"/run/mem": 16}), "/run/mem", "required minimum value of 32").await;
    check(json!({"/run/mem": null}), "/run/mem", "is missing").await;
    check(json!({"/run/cmd": ""}), "/run", "must be specified").await;
    check(json!({"/id": "Bad_Id"}), "/id", "lower case letters").await;
    check(json!({"/nope": 1}), "/nope", "unknown").await;
    check(json!({"/run/env": {"A": 1}}), "/run/env/A", "").await;
    check(json!({"/run/env": {"A": {"kv": "a"}}}), "/run/env/A/kv", "not supported in jobs").await;
    check(json!({"/run/placement": {}}), "/run/placement/constraints", "is missing").await;
    check(with_schedule(json!({"cron": "0 0 31 2 *"})), "/schedules(0)/cron", "matches no date").await;
    check(with_schedule(json!({"cron": "@daily"})), "/schedules(0)/cron", "Can not read cron expression")
        .await;
    check(with_schedule(json!({"timezone": "Mars"})), "/schedules(0)/timezone", "No time zone found").await;
    let mut two = with_schedule(json!({}));
    two["/schedules"].as_array_mut().unwrap().push(nightly(&json!({"id": "b"})));
    check(two, "/schedules", "has size 2, expected 1 or less").await;

    let message = async |method: &str, uri: &str, body: &str| {
        let answer = api.send_text(method, uri, &[("content-type", "application/json")], body).await;
        (answer.status.as_u16(), answer.json()["message"].as_str().unwrap().to_owned())
    };
    assert_eq!(message("GET", "/v1/jobs/Bad_Id", "").await, (400, "Not a valid id: Bad_Id".into()));
    assert_eq!(message("PATCH", "/v1/jobs/a", "{}").await, (404, "Unknown route.".into()));
    assert_eq!(message("POST", "/v1/jobs", "{").await.0, 400);
    assert!(message("GET", "/v1/jobs?embed=x", "").await.1.starts_with("Unknown embed options"));
    let depends = json!({"id": "b", "dependencies": [{"id": "a"}], "run": backup()["run"]}).to_string();
    let unknown = "Dependencies contain unknown jobs. unknown=[a]";
    assert_eq!(message("POST", "/v1/jobs", &depends).await, (422, unknown.into()));
}
