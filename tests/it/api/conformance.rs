//! Walks through Marathon's API section by section, on one cluster. Each response is validated against Marathon's JSON
//! schemas. `marathon/README.md` says which other tests belong to a section.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde_json::{Value, json};

use super::marathon_schemas::MarathonSchemas;
use super::test_api::{Response, TestApi};

struct Walk {
    api: TestApi,
    schemas: MarathonSchemas,
    section: &'static str,
    /// Requests, and apps and groups in responses, by section.
    counts: BTreeMap<&'static str, (usize, usize)>,
}

impl Walk {
    /// Sends a request such as `GET /v2/apps`, checks the response, and finishes the deployment.
    async fn send(&mut self, request: &str, body: &str, status: u16) -> Response {
        let (method, uri) = request.split_once(' ').unwrap();
        let headers = [("content-type", "application/json")];
        let response = self.api.send_text(method, uri, &headers, body).await;
        assert_eq!(response.status.as_u16(), status, "{request} {body}: {}", response.text);
        let (requests, definitions) = self.counts.entry(self.section).or_default();
        *requests += 1;
        if response.header("content-type") == "application/json" && method != "HEAD" {
            *definitions += self.schemas.check(&response.json());
            let has_message = response.json()["message"].is_string();
            assert!(has_message || status < 400, "{request}: {}", response.text);
        }
        response
    }

    async fn send_all(&mut self, section: &'static str, requests: &[(&str, &str, u16)]) {
        self.section = section;
        for (request, body, status) in requests {
            self.send(request, body, *status).await;
            self.api.settle();
        }
    }

    async fn get(&mut self, uri: &str) -> Value {
        self.send(&format!("GET {uri}"), "", 200).await.json()
    }

    /// The steps of the deployment that a change of `/fields` starts, such as `RestartApplication`.
    async fn steps_of(&mut self, change: &Value) -> String {
        self.api.clock.advance(Duration::from_secs(1));
        let response = self.send("PUT /v2/apps/fields", &change.to_string(), 200).await;
        assert_eq!(response.header("marathon-deployment-id"), response.json()["deploymentId"], "{change}");
        let deployments = self.get("/v2/deployments").await;
        let steps = deployments[0]["steps"].as_array().into_iter().flatten();
        let actions = steps.flat_map(|step| step["actions"].as_array().unwrap());
        let actions: Vec<&str> = actions.map(|action| action["action"].as_str().unwrap()).collect();
        let actions = actions.join(" ");
        self.api.settle();
        actions
    }
}

/// Every endpoint with its documented outcomes, in this order.
const ENDPOINTS: &[(&str, &str, u16)] = &[
    ("POST /v2/apps", r#"{"id":"web","cmd":"x","healthChecks":[{"portIndex":0}]}"#, 201),
    ("POST /v2/apps", r#"{"id":"/web","cmd":"x"}"#, 409),
    ("POST /v2/apps", r#"{"id":"/web","cmd":"x""#, 400),
    ("POST /v2/apps", r#"{"id":"/web","cmd":1}"#, 422),
    ("PUT /v2/apps", r#"[{"id":"/web","instances":2},{"id":"/shop/db","cmd":"x"}]"#, 200),
    ("PUT /v2/apps", r#"[{"instances":2}]"#, 422),
    ("PATCH /v2/apps", r#"[{"id":"/web","cpus":0.5}]"#, 200),
    ("PATCH /v2/apps", r#"[{"id":"/none","cpus":0.5}]"#, 404),
    ("GET /v2/apps", "", 200),
    ("GET /v2/apps?cmd=x&id=web&label=a&embed=apps.tasks&embed=apps.readiness", "", 200),
    ("GET /v2/apps?label=a===", "", 422),
    ("GET /v2/apps//web/?embed=app.taskStats", "", 200),
    ("GET /v2/apps/none", "", 404),
    ("GET /v2/apps/shop/*", "", 200),
    ("GET /v2/apps/none/*", "", 404),
    ("PUT /v2/apps/new", r#"{"cmd":"x"}"#, 201),
    ("PUT /v2/apps/new", r#"{"cmd":"y"}"#, 200),
    ("PUT /v2/apps/new?partialUpdate=False", r#"{"cmd":"y"}"#, 200),
    ("PUT /v2/apps/new", r#"{"version":"soon"}"#, 422),
    ("PUT /v2/apps/new", r#"{"version":"2019-01-01T00:00:00.000Z"}"#, 404),
    ("PATCH /v2/apps/new", r#"{"mem":64}"#, 200),
    ("PATCH /v2/apps/none", r#"{"mem":64}"#, 404),
    ("POST /v2/apps/new/restart", "", 200),
    ("POST /v2/apps/none/restart", "", 404),
    ("GET /v2/apps/new/versions", "", 200),
    ("GET /v2/apps/none/versions", "", 404),
    ("GET /v2/apps/new/versions/2019-01-01T00:00:00.000Z", "", 404),
    ("GET /v2/apps/new/versions/soon", "", 422),
    ("GET /v2/apps/new/tasks", "", 200),
    ("GET /v2/apps/none/tasks", "", 404),
    ("GET /v2/apps/shop/*/tasks", "", 200),
    ("DELETE /v2/apps/new/tasks?host=*", "", 200),
    ("DELETE /v2/apps/new/tasks?scale=true", "", 200),
    ("DELETE /v2/apps/new/tasks?scale=true&wipe=true", "", 400),
    ("DELETE /v2/apps/none/tasks", "", 404),
    ("DELETE /v2/apps/new/tasks/none", "", 404),
    ("DELETE /v2/apps/new/restart", "", 404),
    ("DELETE /v2/apps/new", "", 200),
    ("DELETE /v2/apps/new", "", 404),
    ("POST /v2/groups", r#"{"id":"team","apps":[{"id":"api","cmd":"x"}]}"#, 201),
    ("POST /v2/groups", r#"{"id":"/team"}"#, 409),
    ("PUT /v2/groups/team", r#"{"groups":[{"id":"in","dependencies":["../api"]}]}"#, 200),
    ("PUT /v2/groups/team?dryRun=true", r#"{"apps":[]}"#, 200),
    ("PUT /v2/groups/team", r#"{"scaleBy":2}"#, 200),
    ("PUT /v2/groups/team", r#"{"scaleBy":2,"id":"/team"}"#, 422),
    ("PUT /v2/groups/team", r#"{"version":"2019-01-01T00:00:00.000Z"}"#, 422),
    ("PATCH /v2/groups/team", r#"{"enforceRole":false}"#, 200),
    ("PATCH /v2/groups/team/in", r#"{"enforceRole":false}"#, 422),
    ("GET /v2/groups", "", 200),
    ("GET /v2/groups/team?embed=group.apps&embed=group.apps.counts", "", 200),
    ("GET /v2/groups/none", "", 404),
    ("GET /v2/groups/team/apps", "", 200),
    ("GET /v2/groups/none/apps", "", 200),
    ("GET /v2/groups/team/versions", "", 200),
    ("GET /v2/groups/team/versions/2019-01-01T00:00:00.000Z", "", 404),
    ("DELETE /v2/groups/team", "", 200),
    ("DELETE /v2/groups/team", "", 404),
    ("GET /v2/deployments", "", 200),
    ("DELETE /v2/deployments/none", "", 404),
    ("GET /v2/tasks?status=running&status[]=staging", "", 200),
    ("POST /v2/tasks/delete", r#"{"ids":[]}"#, 200),
    ("POST /v2/tasks/delete", r#"{"ids":["x"]}"#, 400),
    ("POST /v2/tasks/delete?scale=true&wipe=true", r#"{"ids":[]}"#, 400),
    ("GET /v2/queue?embed=lastUnusedOffers", "", 200),
    ("DELETE /v2/queue/web/delay", "", 404),
    ("GET /v2/info", "", 200),
    ("GET /v2/leader", "", 200),
    ("GET /v2/plugins", "", 200),
    ("GET /v2/plugins/none/x", "", 404),
    ("HEAD /v2/pods", "", 200),
    ("POST /v2/pods", r#"{"id":"/pod","containers":[]}"#, 422),
    ("GET /ping", "", 200),
    ("GET /metrics", "", 200),
    ("GET /v2/none", "", 404),
    ("DELETE /v2/groups", "", 200),
    ("GET /v2/apps", "", 200),
];

/// Changes of one field, in this order. Each replaces all instances.
fn restarting_changes() -> Vec<Value> {
    vec![
        json!({"cmd": "sleep 2"}),
        json!({"user": "root"}),
        json!({"env": {"A": "b"}}),
        json!({"cpus": 0.2}),
        json!({"mem": 33}),
        json!({"disk": 1}),
        json!({"executor": "//cmd"}),
        json!({"constraints": [["hostname", "UNIQUE"]]}),
        json!({"fetch": [{"uri": "http://files/a.tar.gz"}]}),
        json!({"portDefinitions": [{"port": 10_100, "name": "http"}]}),
        json!({"requirePorts": true}),
        json!({"backoffSeconds": 2}),
        json!({"backoffFactor": 2}),
        json!({"maxLaunchDelaySeconds": 30}),
        json!({"healthChecks": [{"protocol": "HTTP"}]}),
        json!({"readinessChecks": [{"portName": "http"}]}),
        json!({"taskKillGracePeriodSeconds": 5}),
        json!({"dependencies": ["/db"]}),
        json!({"upgradeStrategy": {"minimumHealthCapacity": 0.5, "maximumOverCapacity": 0}}),
        json!({"labels": {"a": "b"}}),
        json!({"acceptedResourceRoles": ["*"]}),
        json!({"secrets": {"password": {"source": "/db/password"}}}),
        json!({"unreachableStrategy": "disabled"}),
        json!({"killSelection": "OLDEST_FIRST"}),
        json!({"resourceLimits": {"cpus": "unlimited"}}),
    ]
}

fn marathon(directory: &str) -> Vec<(PathBuf, String)> {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/it/api/marathon").join(directory);
    let mut paths: Vec<PathBuf> =
        std::fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path()).collect();
    paths.sort();
    paths.into_iter().map(|path| (path.clone(), std::fs::read_to_string(path).unwrap())).collect()
}

/// Section 2: definitions of Marathon's own tests are accepted or refused as a whole, and sending a definition back as
/// the API returned it changes nothing.
async fn walk_definitions(walk: &mut Walk) {
    walk.section = "2 app definitions";
    for (path, body) in marathon("apps") {
        let headers = [("content-type", "application/json")];
        let created = walk.api.send_text("POST", "/v2/apps", &headers, &body).await;
        if created.status == 422 {
            // `accepts_marathon_examples_except_unsupported_fields` lists these.
            assert!(created.text.contains("Object is not valid"), "{}: {}", path.display(), created.text);
            walk.send("POST /v2/apps", &body, 422).await;
            continue;
        }
        let id = created.expect_status(201).json()["id"].as_str().unwrap().to_owned();
        walk.send("POST /v2/apps", &body, 409).await;
        walk.api.settle();
        expect_unchanged(walk, &id, &body).await;
    }
}

/// Sends the definition of an app again, in all forms that clients use.
async fn expect_unchanged(walk: &mut Walk, id: &str, created_from: &str) {
    let uri = format!("/v2/apps{id}");
    let before = walk.get(&uri).await;
    let complete = before["app"].clone();
    let mut without_version = complete.clone();
    without_version.as_object_mut().unwrap().remove("version");
    for (query, body) in [
        ("", without_version.to_string()),
        ("?partialUpdate=false", complete.to_string()),
        ("", "{}".to_owned()),
        ("", created_from.to_owned()),
    ] {
        walk.api.clock.advance(Duration::from_secs(1));
        walk.send(&format!("PUT {uri}{query}"), &body, 200).await;
        walk.api.settle();
        assert_eq!(walk.get(&uri).await, before, "after PUT {uri}{query} {body}");
    }
    // Some of the definitions have the same id.
    walk.send(&format!("DELETE {uri}"), "", 200).await;
    walk.api.settle();
}

/// Section 5: which changes replace instances, and the versions that result.
async fn walk_deployments(walk: &mut Walk) {
    walk.section = "5 deployments";
    walk.send("POST /v2/apps", r#"{"id":"/fields","cmd":"sleep 1"}"#, 201).await;
    walk.api.settle();
    let versions = async |walk: &mut Walk| {
        let app = walk.get("/v2/apps/fields").await["app"].clone();
        let info = &app["versionInfo"];
        [&app["version"], &info["lastScalingAt"], &info["lastConfigChangeAt"]]
            .map(|version| version.as_str().unwrap().to_owned())
    };
    for change in restarting_changes() {
        assert_eq!(walk.steps_of(&change).await, "RestartApplication", "{change}");
        let [version, scaled, configured] = versions(walk).await;
        assert_eq!((&scaled, &configured), (&version, &version), "{change}");
        assert_eq!(walk.steps_of(&change).await, "", "again: {change}");
        assert_eq!(versions(walk).await, [version, scaled, configured], "again: {change}");
    }
    let [before, _, configured] = versions(walk).await;
    assert_eq!(walk.steps_of(&json!({"instances": 3})).await, "ScaleApplication");
    let [version, scaled, still_configured] = versions(walk).await;
    assert!(version > before && scaled == version && still_configured == configured);
    walk.api.clock.advance(Duration::from_secs(1));
    walk.send("POST /v2/apps/fields/restart", "", 200).await;
    walk.api.settle();
    let [restarted, still_scaled, reconfigured] = versions(walk).await;
    assert!(restarted > version && still_scaled == scaled && reconfigured == restarted);
    // Without instances there would be nothing to do.
    walk.api.run("/fields", "host-2");
    assert_eq!(walk.steps_of(&json!({"instances": 0, "cmd": "sleep 3"})).await, "ScaleApplication");

    for version in walk.get("/v2/apps/fields/versions").await["versions"].as_array().unwrap() {
        let version = version.as_str().unwrap();
        assert_eq!(walk.get(&format!("/v2/apps/fields/versions/{version}")).await["version"], version);
    }

    let both = r#"[{"id":"/fields","cmd":"sleep 4"},{"id":"/other","cmd":"x"}]"#;
    let first = walk.send("PUT /v2/apps", both, 200).await.json()["deploymentId"].clone();
    let locked = walk.send("PUT /v2/apps/other", r#"{"cmd":"y"}"#, 409).await.json();
    assert_eq!(locked["deployments"], json!([{"id": first}]));
    walk.send("PUT /v2/apps/other?force=true", r#"{"cmd":"y"}"#, 200).await;
    assert!(walk.get("/v2/deployments").await.as_array().unwrap().iter().all(|it| it["id"] != first));
    walk.send("DELETE /v2/apps/fields?force=true", "", 200).await;
    walk.api.settle();
}

/// Section 8: a group that is sent back as the API returned it does not change.
async fn walk_groups(walk: &mut Walk) {
    walk.section = "8 groups";
    for (_, body) in marathon("groups") {
        let id: Value = serde_json::from_str(&body).unwrap();
        let uri = format!("/v2/groups{}", id["id"].as_str().unwrap());
        walk.send("POST /v2/groups", &body, 201).await;
        walk.api.settle();
        for uri in [uri.as_str(), "/v2/groups"] {
            let before = walk.get(uri).await;
            for body in [&before.to_string(), "{}"] {
                walk.api.clock.advance(Duration::from_secs(1));
                let plan = walk.send(&format!("PUT {uri}?dryRun=true"), body, 200).await.json();
                assert_eq!(plan, json!({"steps": []}), "{uri}");
                walk.send(&format!("PUT {uri}"), body, 200).await;
                walk.api.settle();
                assert_eq!(walk.get(uri).await["apps"], before["apps"], "{uri}");
                assert_eq!(walk.get("/v2/apps/*").await["*"][0]["deployments"], json!([]));
            }
        }
        walk.send(&format!("PUT {uri}"), &body, 200).await;
        walk.api.settle();
    }
}

/// Section 1.10: a pod that is sent back as the API returned it does not change.
async fn walk_pods(walk: &mut Walk) {
    walk.section = "1.10 pods";
    for (path, body) in marathon("pods") {
        let headers = [("content-type", "application/json")];
        let created = walk.api.send_text("POST", "/v2/pods", &headers, &body).await;
        if created.status == 422 {
            // `accepts_marathon_pods_except_unsupported_fields` lists these.
            assert!(created.text.contains("Object is not valid"), "{}: {}", path.display(), created.text);
            continue;
        }
        let uri = format!("/v2/pods{}", created.expect_status(201).json()["id"].as_str().unwrap());
        walk.api.settle();
        let before = walk.get(&uri).await;
        for body in [&before.to_string(), &body] {
            walk.api.clock.advance(Duration::from_secs(1));
            walk.send(&format!("PUT {uri}"), body, 200).await;
            walk.api.settle();
            assert_eq!(walk.get(&uri).await, before, "after PUT {uri} {body}");
        }
        walk.get(&format!("{uri}::status")).await;
        walk.send(&format!("DELETE {uri}"), "", 202).await;
        walk.api.settle();
    }
}

/// Section 9: tasks in all states that clients see.
async fn walk_tasks(walk: &mut Walk) {
    walk.section = "9 tasks";
    walk.send("POST /v2/apps", r#"{"id":"/busy/web","cmd":"x","instances":2}"#, 201).await;
    walk.api.settle();
    let tasks = walk.api.run("/busy/web", "host-1");
    let own = walk.get("/v2/apps/busy/web").await["app"].clone();
    assert_eq!((&own["tasksRunning"], &own["tasksHealthy"]), (&json!(2), &json!(0)));
    let all = walk.get("/v2/tasks").await;
    let task = all["tasks"].as_array().unwrap().iter().find(|task| task["id"] == tasks[0].as_str()).unwrap();
    for list in ["healthCheckResults", "ipAddresses", "ports", "servicePorts", "localVolumes"] {
        assert!(task[list].is_array(), "{list}: {task}");
    }
    for text in ["id", "appId", "host", "slaveId", "state", "stagedAt", "startedAt", "version", "role"] {
        assert!(task[text].is_string(), "{text}: {task}");
    }
    let killed = walk.send(&format!("DELETE /v2/apps/busy/web/tasks/{}", tasks[0]), "", 200).await.json();
    assert_eq!(killed["task"]["state"], "TASK_RUNNING");
    let left = walk.get("/v2/tasks").await;
    let states: Vec<&Value> = left["tasks"].as_array().unwrap().iter().map(|task| &task["state"]).collect();
    assert!(states.iter().any(|state| *state == "TASK_KILLING"), "{left}");
    assert!(states.iter().any(|state| *state == "TASK_RUNNING"), "{left}");
}

/// Section 10: service ports stay when a definition with port 0 is sent again.
async fn walk_ports(walk: &mut Walk) {
    walk.section = "10 ports";
    let ports = async |walk: &mut Walk, ports: Value| {
        let body = json!({"cmd": "x", "instances": 0, "ports": ports}).to_string();
        let status = if walk.api.get("/v2/apps/ports").await.status == 200 { 200 } else { 201 };
        walk.send("PUT /v2/apps/ports", &body, status).await;
        walk.api.settle();
        walk.get("/v2/apps/ports").await["app"]["ports"].clone()
    };
    let first = ports(walk, json!([0, 0])).await;
    assert_eq!(ports(walk, json!([0, 0])).await, first);
    let with_new = ports(walk, json!([first[0], 0, first[1]])).await;
    assert_eq!((&with_new[0], &with_new[2]), (&first[0], &first[1]));
    assert!(with_new[1].as_u64().unwrap() >= 10_000 && with_new[1] != first[0] && with_new[1] != first[1]);
    assert_eq!(ports(walk, json!([80])).await, json!([80]));
}

#[tokio::test]
async fn conforms_to_marathon() {
    let (api, schemas) = (TestApi::default(), MarathonSchemas::load());
    let mut walk = Walk { api, schemas, section: "", counts: BTreeMap::new() };
    walk.send_all("1 endpoints", ENDPOINTS).await;
    walk_definitions(&mut walk).await;
    walk_deployments(&mut walk).await;
    walk_groups(&mut walk).await;
    walk_pods(&mut walk).await;
    walk_tasks(&mut walk).await;
    walk_ports(&mut walk).await;
    for (section, (requests, definitions)) in &walk.counts {
        println!("section {section}: {requests} requests, {definitions} apps and groups match the schema");
    }
}
