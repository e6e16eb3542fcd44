//! Definitions as editors save them, as earlier versions of Marathon accepted them, and with slips.

use axum::body::Body;
use axum::http::Request;
use platformd::domain::{ImageName, Pattern};
use serde_json::{Value, json};

use super::test_api::{Response, TestApi};

macro_rules! files {
    ($($name:literal),*) => { &[$(($name, include_bytes!(concat!("inputs/", $name, ".json")))),*] };
}

pub const FILES: &[(&str, &[u8])] = files![
    "app-bom",
    "app-half-strategy",
    "app-public-role",
    "app-utf16",
    "app-word-regex",
    "app-wrong-choice",
    "group-dependencies-text",
    "group-empty-subgroup",
    "group-enforce-role",
    "group-typo",
    "group-with-pods",
    "job-no-disk",
    "job-schedule-typos",
    "job-slow-refusal",
    "pod"
];

pub fn file(name: &str) -> Vec<u8> {
    FILES.iter().find(|(known, _)| *known == name).unwrap().1.to_vec()
}

/// Sends a request such as `POST /v2/apps`.
pub async fn send(api: &TestApi, request: &str, body: impl Into<Body>) -> Response {
    let (method, uri) = request.split_once(' ').unwrap();
    let request = Request::builder().method(method).uri(uri).header("content-type", "application/json");
    api.send(request.body(body.into()).unwrap()).await
}

fn json_file(name: &str) -> Value {
    serde_json::from_slice(&file(name)).unwrap()
}

fn warnings(response: &Response) -> Vec<&str> {
    let values = response.headers.get_all("warning").iter().map(|value| value.to_str().unwrap());
    values.map(|value| value.trim_start_matches("299 platformd ").trim_matches('"')).collect()
}

/// Creates an app with these fields, and returns the response.
async fn create(fields: Value) -> Response {
    let mut app = json!({"id": "/shop/web", "cmd": "x"});
    app.as_object_mut().unwrap().append(&mut fields.as_object().unwrap().clone());
    TestApi::default().post("/v2/apps", app).await
}

#[tokio::test]
async fn reads_apps_that_windows_saved() {
    for name in ["app-bom", "app-utf16"] {
        let app = send(&TestApi::default(), "POST /v2/apps", file(name)).await.expect_status(201).json();
        assert_eq!((&app["cmd"], &app["mem"]), (&json!("sleep 600"), &json!(32)), "{name}");
    }
}

#[tokio::test]
async fn every_json_body_may_have_byte_order_mark_or_be_utf16() {
    let job =
        r#"{"id": "j", "description": "Zürich 🚀", "run": {"cmd": "x", "cpus": 1, "mem": 32, "disk": 0}}"#;
    let pod = String::from_utf8(file("pod")).unwrap();
    let requests = [
        ("POST /v2/apps", r#"{"id": "/a", "cmd": "x", "instances": 0}"#, 201),
        ("PUT /v2/apps", r#"[{"id": "/b", "cmd": "x", "instances": 0}]"#, 200),
        ("PATCH /v2/apps/a", r#"{"mem": 64}"#, 200),
        ("POST /v2/groups", r#"{"id": "/g"}"#, 201),
        ("PATCH /v2/groups/g", r#"{"enforceRole": true}"#, 200),
        ("POST /v2/pods", pod.as_str(), 201),
        ("POST /v2/tasks/delete", r#"{"ids": []}"#, 200),
        ("POST /v1/jobs", job, 201),
        ("POST /v1/jobs/j/schedules", r#"{"id": "s", "cron": "0 3 * * *"}"#, 201),
        ("POST /v1/what-if", r#"{"scale": {"/a": 2}}"#, 200),
        ("PUT /v1/flags/f", r#"{"type": "bool", "value": true}"#, 200),
        ("POST /v1/members/replace", r#"{"old": 1, "new": 7}"#, 200),
        ("PUT /v1/session/create", r#"{"TTL": "15s"}"#, 200),
        ("PUT /v1/txn", r#"[{"KV": {"Verb": "set", "Key": "k", "Value": "eA=="}}]"#, 200),
    ];
    let encodings: [fn(&str) -> Vec<u8>; 3] = [
        |text| format!("\u{feff}{text}\r\n").into_bytes(),
        |text| format!("\u{feff}{text}\r\n").encode_utf16().flat_map(u16::to_le_bytes).collect(),
        |text| format!("\u{feff}{text}").encode_utf16().flat_map(u16::to_be_bytes).collect(),
    ];
    for encode in encodings {
        let api = TestApi::default();
        for (request, body, status) in requests {
            let response = send(&api, request, encode(body)).await;
            assert_eq!(response.status.as_u16(), status, "{request}: {}", response.text);
        }
        assert_eq!(api.get("/v1/jobs/j").await.json()["description"], "Zürich 🚀");
    }
}

#[tokio::test]
async fn names_cause_and_line_of_unreadable_body() {
    let api = TestApi::default();
    let latin1 = send(&api, "POST /v2/apps", &b"{\n\"cmd\": \"Z\xfcrich\"}"[..]).await.expect_status(400);
    assert!(latin1.text.contains("line 2 is not valid UTF-8"), "{}", latin1.text);
    let comment = send(&api, "POST /v2/apps", "{\n\n// web\n}").await.expect_status(400);
    assert!(comment.text.contains("line 3") && comment.text.contains("no comments"), "{}", comment.text);
}

#[tokio::test]
async fn keeps_values_of_keys_as_they_are() {
    let api = TestApi::default();
    send(&api, "PUT /v1/kv/k", "\u{feff}a\r\n").await.expect_status(200);
    assert_eq!(api.get("/v1/kv/k?raw").await.text, "\u{feff}a\r\n");
}

#[tokio::test]
async fn drops_roles_of_other_clusters_with_warning() {
    let public = send(&TestApi::default(), "POST /v2/apps", file("app-public-role")).await.expect_status(201);
    assert_eq!(public.json()["acceptedResourceRoles"], json!(["*"]));
    assert_eq!(
        warnings(&public),
        ["'slave_public' is not the app's role, ignored in '/acceptedResourceRoles'"]
    );

    let mixed = json!({"role": "shop", "acceptedResourceRoles": ["shop", "gold", "shop"]});
    assert_eq!(create(mixed).await.expect_status(201).json()["acceptedResourceRoles"], json!(["shop"]));
    let dcos = create(json!({"role": "slave_public"})).await.expect_status(201);
    assert_eq!((&dcos.json()["role"], warnings(&dcos).len()), (&json!("*"), 1));
    let forgotten = create(json!({"acceptedResourceRoles": ["shop"]})).await.expect_status(422);
    assert!(forgotten.text.contains("remove 'shop', or make it the 'role'"), "{}", forgotten.text);

    let api = TestApi::default();
    let mut pod = json_file("pod");
    pod["scheduling"] = json!({"placement": {"acceptedResourceRoles": ["slave_public"]}});
    let pod = api.post("/v2/pods", pod).await.expect_status(201);
    assert_eq!(pod.json()["scheduling"]["placement"]["acceptedResourceRoles"], json!(["*"]));
    assert_eq!(warnings(&pod).len(), 1);
}

#[tokio::test]
async fn keeps_role_of_group_in_partial_update() {
    let api = TestApi::default();
    api.post("/v2/apps", json!({"id": "/db/a", "cmd": "x", "role": "db", "instances": 0}))
        .await
        .expect_status(201);
    let changed = api.put("/v2/apps/db/a", json!({"acceptedResourceRoles": ["db"]})).await.expect_status(200);
    assert_eq!(warnings(&changed), [""; 0]);
    assert_eq!(api.get("/v2/apps/db/a").await.json()["app"]["acceptedResourceRoles"], json!(["db"]));
}

#[tokio::test]
async fn completes_half_an_upgrade_strategy() {
    let app = send(&TestApi::default(), "POST /v2/apps", file("app-half-strategy")).await.expect_status(201);
    assert_eq!(
        app.json()["upgradeStrategy"],
        json!({"minimumHealthCapacity": 0.5, "maximumOverCapacity": 1})
    );
    let other = create(json!({"upgradeStrategy": {"maximumOverCapacity": 0}})).await.expect_status(201);
    assert_eq!(
        other.json()["upgradeStrategy"],
        json!({"minimumHealthCapacity": 1, "maximumOverCapacity": 0})
    );
}

#[tokio::test]
async fn legacy_network_decides_beside_networks() {
    let check = async |legacy: &str, given: Value, expected: Value, warning: &str| {
        let container = json!({"docker": {"image": "web", "network": legacy}});
        let app = create(json!({"container": container, "networks": [given]})).await.expect_status(201);
        assert_eq!((&app.json()["networks"], warnings(&app)), (&json!([expected]), vec![warning]));
    };
    let (host, bridge) = (json!({"mode": "host"}), json!({"mode": "container/bridge"}));
    let named = json!({"mode": "container", "name": "back"});
    let redundant = "no effect beside 'networks': '/container/docker/network'";
    check("BRIDGE", bridge.clone(), bridge.clone(), redundant).await;
    check("USER", named.clone(), named, redundant).await;
    check("BRIDGE", host, bridge, "ignored, since it contradicts 'container.docker.network': '/networks'")
        .await;
}

#[tokio::test]
async fn unnamed_container_network_is_dockers_default() {
    let expected = json!([{"mode": "container", "name": "bridge"}]);
    let mut pod = json_file("pod");
    pod["networks"] = json!([{"mode": "container"}]);
    pod["containers"][0]["image"] = json!({"kind": "DOCKER", "id": "web"});
    let pod = TestApi::default().post("/v2/pods", pod).await.expect_status(201);
    assert_eq!(pod.json()["networks"], expected);
    assert_eq!(
        warnings(&pod),
        ["Docker's network 'bridge' is used, since no name is given in '/networks(0)'"]
    );
    let app =
        create(json!({"container": {"docker": {"image": "web"}}, "ipAddress": {}})).await.expect_status(201);
    assert_eq!((&app.json()["networks"], warnings(&app).len()), (&expected, 1));
}

#[tokio::test]
async fn app_scales_with_every_network_name_that_is_accepted() {
    let app = |name: &str| json!({"id": "/a", "container": {"docker": {"image": "web"}}, "ipAddress": {"networkName": name}});
    let api = TestApi::default();
    for name in ["container:other", &"n".repeat(64)] {
        let refused = api.post("/v2/apps", app(name)).await.expect_status(422).json();
        assert_eq!(refused["details"][0]["path"], "/ipAddress/networkName");
    }
    api.post("/v2/apps", app("Back.End")).await.expect_status(201);
    api.put("/v2/apps/a?force=true", json!({"instances": 2})).await.expect_status(200);
}

#[tokio::test]
async fn accepts_patterns_with_many_word_classes() {
    let api = TestApi::default();
    send(&api, "POST /v2/apps", file("app-word-regex")).await.expect_status(201);
    let matches = |pattern: &str, text: &str| Pattern::parse(pattern).unwrap().matches(text);
    assert!(matches(r"\w+-\w+-\w+", "eu-west_1-a") && !matches(r"\w+-\w+-\w+", "eu-west"));
    assert!(matches(r"[\w-]{1,63}\.\d{1,3}\s\W\\w", "a-b.12 !\\w"));
    assert!(matches(r"[^\W\d]{1,63}", "ab") && !matches(r"[^\W\d]{1,63}", "a1"));
    assert!(matches(r"\w+", "Zürich"), "a pattern that was accepted before keeps its meaning");
}

#[tokio::test]
async fn lists_choices_after_wrong_one() {
    let api = TestApi::default();
    let app = send(&api, "POST /v2/apps", file("app-wrong-choice")).await.expect_status(422).json();
    let detail = &app["details"][0];
    assert_eq!(
        (&detail["path"], &detail["errors"][0]),
        (&json!("/healthChecks(0)/protocol"), &json!("error.unknown.enum.literal"))
    );
    let choices = detail["errors"][1].as_str().unwrap();
    assert!(["'HTTP'", "'MESOS_TCP'", "'COMMAND'"].iter().all(|name| choices.contains(name)), "{choices}");
    let mut job = json_file("job-schedule-typos");
    job["schedules"][0]["concurrencyPolicy"] = json!("NEVER");
    let job = api.post("/v1/jobs", job).await.expect_status(422);
    assert!(job.text.contains("expected one of 'ALLOW', 'FORBID', 'REPLACE'"), "{}", job.text);
}

#[tokio::test]
async fn warns_about_what_groups_ignore() {
    let api = TestApi::default();
    let typo = send(&api, "POST /v2/groups", file("group-typo")).await.expect_status(201);
    assert_eq!(warnings(&typo), ["unknown field '/dependancies'; did you mean 'dependencies'?"]);
    let pods = send(&api, "PUT /v2/groups", file("group-with-pods")).await.expect_status(200);
    assert!(warnings(&pods)[0].contains("/v2/pods"), "{:?}", warnings(&pods));
    for (request, body, expected) in [
        (
            "PUT /v2/groups/lab",
            r#"{"scaleBy": 2, "Apps": []}"#,
            "unknown field '/Apps'; did you mean 'apps'?",
        ),
        (
            "PUT /v2/groups/lab",
            r#"{"groups": [{"id": "a", "scaleBy": 2}]}"#,
            "no effect in a nested group: '/groups(0)/scaleBy'",
        ),
        ("PATCH /v2/groups/lab", r#"{"enforceRole": false, "apps": []}"#, "unknown field '/apps'"),
    ] {
        assert_eq!(warnings(&send(&api, request, body).await.expect_status(200)), [expected]);
    }
}

#[tokio::test]
async fn reads_groups_whole() {
    let text = send(&TestApi::default(), "POST /v2/groups", file("group-dependencies-text")).await;
    assert_eq!(text.expect_status(422).json()["details"][0]["path"], "/dependencies");
    let api = TestApi::default();
    send(&api, "POST /v2/groups", file("group-empty-subgroup")).await.expect_status(201);
    api.get("/v2/groups/lab/later").await.expect_status(200);
    let api = TestApi::default();
    send(&api, "POST /v2/groups", file("group-enforce-role")).await.expect_status(201);
    assert_eq!(api.get("/v2/apps/lab/api").await.json()["app"]["role"], "lab");
}

#[tokio::test]
async fn warns_about_unknown_fields_of_schedules() {
    let api = TestApi::default();
    let expected = |path: &str| {
        [("Enabled", "enabled"), ("time_zone", "timezone")]
            .map(|(given, known)| format!("unknown field '{path}/{given}'; did you mean '{known}'?"))
    };
    let job = send(&api, "POST /v1/jobs", file("job-schedule-typos")).await.expect_status(201);
    assert_eq!(warnings(&job), expected("/schedules(0)"));
    let (uri, schedule) =
        ("/v1/jobs/tidy/schedules/nightly", &json_file("job-schedule-typos")["schedules"][0]);
    assert_eq!(warnings(&api.put(uri, schedule.clone()).await.expect_status(200)), expected(""));
    let shown = api.get(uri).await.json();
    assert_eq!(warnings(&api.put(uri, shown).await.expect_status(200)), [""; 0]);
    api.delete(uri).await.expect_status(200);
    let added = api.post("/v1/jobs/tidy/schedules", schedule.clone()).await.expect_status(201);
    assert_eq!(warnings(&added), expected(""));
}

#[tokio::test]
async fn warns_about_what_jobs_and_apps_ignore() {
    let api = TestApi::default();
    let refused = send(&api, "POST /v1/jobs", file("job-no-disk")).await.expect_status(422).json();
    assert_eq!(refused["details"], json!([{"path": "/run/disk", "errors": ["is missing"]}]));
    let mut job = json_file("job-no-disk");
    job["run"]["disk"] = json!(0);
    job["run"]["placement"] = json!({"constraints": [{"attribute": "rack", "operator": "IS"}]});
    job["run"]["docker"] =
        json!({"image": "web", "parameters": [{"key": "init", "value": "true", "vaule": ""}]});
    let job = api.post("/v1/jobs", job).await.expect_status(201);
    let found = warnings(&job);
    assert_eq!(found[0], "no effect without a value: '/run/placement/constraints(0)'");
    assert!(found[1].ends_with("parameters(0)/vaule'; did you mean 'value'?"), "{found:?}");
    let stored = create(json!({"storeUrls": ["http://localhost/a"]})).await.expect_status(201);
    assert_eq!(warnings(&stored), ["not supported, ignored: '/storeUrls'"]);
}

#[test]
fn image_name_has_at_most_one_tag() {
    assert_eq!(ImageName::parse("shop/web:1:2"), None);
    assert_eq!(ImageName::parse("[::1]:5000/web:1").unwrap().tag, Some("1"));
}

#[tokio::test]
async fn suggests_fields_that_other_tools_name_differently() {
    let app = json!({"id": "/web", "cmd": "serve", "command": "serve", "Replicas": 2});
    let response = TestApi::default().post("/v2/apps", app).await.expect_status(201);
    let warnings = format!("{:?}", response.headers);
    for expected in ["'/command'; did you mean 'cmd'?", "'/Replicas'; did you mean 'instances'?"] {
        assert!(warnings.contains(expected), "{warnings}");
    }
}
