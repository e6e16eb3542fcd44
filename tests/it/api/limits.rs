//! Limits of bodies and definitions: each refusal names its limit, and no limit hinders a stored definition.

use std::time::Duration;

use futures_util::FutureExt;
use platformd::domain::{AppId, DeploymentId, Network, PortDefinition};
use platformd::testkit::an_app;
use serde_json::{Map, Value, json};

use super::ordinary_input::{file, send};
use super::test_api::TestApi;

/// A JSON list that repeats `item`.
fn list(item: &str, count: usize) -> String {
    format!("[{}]", vec![item; count].join(","))
}

fn labels(count: usize) -> Value {
    Value::Object((0..count).map(|at| (format!("l{at}"), json!(""))).collect::<Map<_, _>>())
}

fn app(fields: &str) -> String {
    format!(r#"{{"id": "/a", "cmd": "x", {fields}}}"#)
}

fn job(fields: &str, of_run: &str) -> String {
    format!(r#"{{"id": "j", {fields} "run": {{{of_run} "cmd": "x", "cpus": 1, "mem": 32, "disk": 0}}}}"#)
}

/// Expects a short refusal for one reason, and no change.
async fn expect_refusal(request: &str, body: impl Into<String>, path: &str, limit: &str) {
    let api = TestApi::default();
    let before = api.state();
    let response = send(&api, request, body.into()).await.expect_status(422);
    assert!(response.text.len() < 1_500, "{request} {path}: {} bytes", response.text.len());
    let details = &response.json()["details"];
    assert_eq!((&details[0]["path"], &details[1]), (&json!(path), &Value::Null), "{request}: {details}");
    assert!(details[0]["errors"][0].as_str().unwrap().contains(limit), "{request}: {details}");
    assert_eq!(api.state(), before);
}

#[tokio::test]
async fn counts_values_of_body_before_keeping_them() {
    let ports = app(&format!(r#""ports": {}"#, list("0", 450_000)));
    for request in ["POST /v2/apps", "PUT /v2/groups", "POST /v1/jobs", "POST /v1/what-if"] {
        expect_refusal(request, &ports, "/ports", "more than 400000 JSON values").await;
    }
    expect_refusal("PUT /v2/apps", list(r#"{"":0}"#, 75_001), "/", "more than 75000 JSON objects").await;
}

#[tokio::test]
async fn limits_lists_and_maps_of_apps() {
    let cases = [
        (format!(r#""ports": {}"#, list("0", 257)), "/ports", "256 entries, has 257"),
        (format!(r#""healthChecks": {}"#, list(r#"{"path": "/"}"#, 30_000)), "/healthChecks", "32 entries"),
        (format!(r#""networks": {}"#, list("{}", 17)), "/networks", "16 entries"),
        (format!(r#""uris": {}"#, list(r#""/a""#, 129)), "/uris", "128 entries"),
        (
            format!(r#""acceptedResourceRoles": {}"#, list(r#""*""#, 1_025)),
            "/acceptedResourceRoles",
            "1024 entries",
        ),
        (
            format!(r#""portDefinitions": [{{"labels": {}}}]"#, labels(1_025)),
            "/portDefinitions(0)/labels",
            "1024",
        ),
        (format!(r#""other": {}"#, list("0", 25_000)), "/", "25000 JSON values"),
        (format!(r#""env": {{"{}=": ""}}"#, "A".repeat(600_000)), "/", "524288 bytes"),
        (format!(r#""user": "{}""#, "a".repeat(1_100_000)), "/", "524288 bytes"),
    ];
    for (fields, path, limit) in cases {
        for request in ["POST /v2/apps", "PUT /v2/apps/a"] {
            expect_refusal(request, app(&fields), path, limit).await;
        }
    }
}

#[tokio::test]
async fn accepts_app_at_limits_and_with_its_tasks() {
    let (ports, tasks) = (list("0", 256), list(r#"{"id": "t"}"#, 20_000));
    let body = app(&format!(r#""ports": {ports}, "labels": {}, "tasks": {tasks}"#, labels(1_024)));
    send(&TestApi::default(), "PUT /v2/apps/a", body).await.expect_status(201);
}

#[tokio::test]
async fn limits_number_of_things_in_one_request() {
    let (many, limit) = (list("{}", 10_001), "10000 entries, has 10001");
    expect_refusal("PUT /v2/apps", &many, "/", limit).await;
    for (request, name) in [
        ("PUT /v2/groups", "apps"),
        ("PUT /v2/groups", "groups"),
        ("POST /v1/what-if", "put"),
        ("POST /v1/what-if", "lose"),
        ("POST /v1/definitions", "definitions"),
    ] {
        expect_refusal(request, format!(r#"{{"{name}": {many}}}"#), &format!("/{name}"), limit).await;
    }
    let groups = |count: usize, inner: &[Value]| -> Vec<Value> {
        (0..count).map(|at| json!({"id": format!("g{at}"), "groups": inner})).collect()
    };
    let nested = json!({"groups": groups(100, &groups(100, &[]))});
    expect_refusal("PUT /v2/groups", nested.to_string(), "/", "more than 10000 groups").await;
}

#[tokio::test]
async fn limits_what_pods_and_added_agents_repeat() {
    let pod = |name: &str, value: Value| {
        let mut pod: Value = serde_json::from_slice(&file("pod")).unwrap();
        pod["containers"] = json!(vec![pod["containers"][0].clone(); 32]);
        pod[name] = value;
        pod.to_string()
    };
    let request = "POST /v2/pods";
    expect_refusal(request, pod("containers", json!(vec![json!({}); 33])), "/containers", "32 entries").await;
    let network = json!([{"name": "n", "labels": {"a": "x".repeat(100_000)}}]);
    expect_refusal(request, pod("networks", network), "/", "524288 bytes").await;
    let volume = json!([{"name": "v", "host": "/".repeat(4_097)}]);
    expect_refusal(request, pod("volumes", volume), "/volumes(0)/host", "4096 bytes").await;

    let add = |attributes: Value| json!({"add": [{"count": 10_000, "cpus": 1, "mem": 1, "attributes": attributes}]});
    for (attributes, limit) in
        [(labels(257), "at most 256"), (labels(21), "200000"), (json!({"a": "x".repeat(1_000)}), "4 MiB")]
    {
        expect_refusal("POST /v1/what-if", add(attributes).to_string(), "/add", limit).await;
    }
}

#[tokio::test]
async fn limits_jobs_and_schedules() {
    let request = "POST /v1/jobs";
    let slow = String::from_utf8(file("job-slow-refusal")).unwrap();
    expect_refusal(request, slow, "/schedules", "has size 12, expected 1 or less").await;
    for bytes in [600_000, 7 << 20] {
        let description = format!(r#""description": "{}","#, "x".repeat(bytes));
        expect_refusal(request, job(&description, ""), "/", "524288 bytes").await;
    }
    let volumes = format!(r#""volumes": {},"#, list("{}", 129));
    expect_refusal(request, job("", &volumes), "/run/volumes", "128 entries").await;
    let schedule = json!({"id": "s", "cron": "1,".repeat(600)}).to_string();
    expect_refusal("POST /v1/jobs/j/schedules", schedule, "/cron", "1024 bytes").await;
}

#[tokio::test]
async fn refuses_patterns_that_take_long_to_compile() {
    let like = |pattern: &str| app(&format!(r#""constraints": {}"#, json!([["rack", "LIKE", pattern]])));
    for pattern in [r"(?i)[\s\S]", r"(?i:\p{Any})", r"(?i)[a-\x{10ffff}]", r"(?i)[a[^b]]"] {
        expect_refusal("POST /v2/apps", like(pattern), "/", "must not combine (?i)").await;
    }
    expect_refusal("POST /v2/apps", like(&r"\pL".repeat(17)), "/", "16 Unicode classes").await;
    expect_refusal("POST /v2/apps", like(r"\w{50000}"), "/constraints(0)", "128 KiB").await;
    let placement = json!({"constraints": [{"attribute": "a", "operator": "LIKE", "value": r"(?i)[\S]"}]});
    expect_refusal("POST /v1/jobs", job("", &format!(r#""placement": {placement},"#)), "/run", "(?i)").await;
    send(&TestApi::default(), "POST /v2/apps", like(r"(?i)[^a-z]\S[\w.-]+.*")).await.expect_status(201);
}

#[tokio::test]
async fn limits_consul_bodies() {
    let api = TestApi::default();
    let long = "0".repeat(5_000);
    let cases = [
        ("PUT /v1/session/create", format!(r#"{{"TTL": "{long}15s"}}"#), 400, "at most 4096 bytes"),
        ("PUT /v1/session/create", list("0", 400_000), 413, "400000 JSON values"),
        ("PUT /v1/session/create", list("0", 5_000), 400, "expected an object"),
        (
            "PUT /v1/txn",
            format!(r#"[{{"KV": {{"Verb": "lock", "Key": "k", "Session": "{long}"}}}}]"#),
            400,
            "4096",
        ),
        ("PUT /v1/txn", " ".repeat(3 << 20), 413, "2097152 byte limit"),
    ];
    for (request, body, status, limit) in cases {
        let text = send(&api, request, body).await.expect_status(status).text;
        assert!(text.contains(limit) && text.len() < 1_500, "{request}: {text}");
    }
}

#[tokio::test]
async fn stored_definition_beyond_limits_scales_restarts_and_rolls_back() {
    let api = TestApi::default();
    let labels = (0..1_500).map(|at| (format!("l{at}"), String::new())).collect();
    let mut stored = an_app("/old").instances(0).constraint("a", "LIKE", Some(r"(?i)\p{Greek}"));
    stored = stored
        .with(|spec| spec.port_definitions = vec![PortDefinition { labels, ..PortDefinition::default() }]);
    api.record(stored.put(&api.state(), DeploymentId::new("earlier")));
    api.settle();
    let first = api.get("/v2/apps/old").await.json()["app"]["version"].clone();
    let changes = [
        ("PUT /v2/apps/old", json!({"instances": 2})),
        ("PUT /v2/groups/", json!({"scaleBy": 2})),
        ("POST /v2/apps/old/restart", json!({})),
        ("PUT /v2/apps/old", json!({"portDefinitions": [], "constraints": []})),
        ("PUT /v2/apps/old", json!({"version": first})),
    ];
    for (request, body) in changes {
        api.clock.advance(Duration::from_secs(1));
        send(&api, request, body.to_string()).await.expect_status(200);
        api.settle();
    }
    let state = api.state();
    let restored = &state.current(&AppId::parse("/old").unwrap()).unwrap().spec;
    assert_eq!((restored.port_definitions[0].labels.len(), restored.constraints.len()), (1_500, 1));
}

#[tokio::test]
async fn stored_app_with_invalid_network_name_scales() {
    let api = TestApi::default();
    let network = Network::Named { name: "n".repeat(64), labels: Default::default() };
    let stored = an_app("/old").bridged("web", &[]).with(|spec| spec.networks = vec![network]);
    api.record(stored.put(&api.state(), DeploymentId::new("earlier")));
    api.put("/v2/apps/old?force=true", json!({"instances": 2})).await.expect_status(200);
}

#[tokio::test]
async fn stored_patterns_do_not_count_when_group_scales() {
    let api = TestApi::default();
    for app in 0..5 {
        let rules: Vec<Value> = (0..64).map(|at| json!(["rack", "LIKE", format!("r{app}-{at}")])).collect();
        let body = json!({"id": format!("/g/a{app}"), "cmd": "x", "constraints": rules});
        api.post("/v2/apps", body).await.expect_status(201);
    }
    api.settle();
    api.put("/v2/groups/g", json!({"scaleBy": 2})).await.expect_status(200);
}

/// The runtime has one thread, and its only other one is occupied. A handler that decodes in place would respond.
#[test]
fn answers_other_requests_while_body_waits_for_decoding() {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().max_blocking_threads(1).build();
    runtime.unwrap().block_on(async {
        let api = TestApi::default();
        let large = format!("[{}x", " ".repeat(20_000));
        for (request, body) in [
            ("POST /v2/apps", large.as_str()),
            ("PUT /v2/apps", &large),
            ("PUT /v2/groups", &large),
            ("POST /v2/pods", &large),
            ("PUT /v1/txn", &large),
            ("POST /v1/what-if", "x"),
            ("POST /v1/jobs", "x"),
        ] {
            let (release, released) = std::sync::mpsc::channel::<()>();
            tokio::task::spawn_blocking(move || released.recv());
            let mut response = Box::pin(send(&api, request, body.to_owned()));
            assert!((&mut response).now_or_never().is_none(), "{request}");
            api.get("/ping").await.expect_status(200);
            drop(release);
            response.await.expect_status(400);
        }
    });
}
