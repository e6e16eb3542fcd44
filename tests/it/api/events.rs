//! `/v2/events` with Marathon's events, and `/v1/events` with ours.

use std::path::Path;
use std::time::Duration;

use axum::body::Body;
use axum::http::Request;
use http_body_util::BodyExt;
use platformd::domain::{AgentId, HealthResult, TaskState, TaskStatus};
use platformd::state::Command;
use serde_json::{Value, json};
use tower::ServiceExt;

use super::test_api::TestApi;

struct Stream {
    body: Body,
    text: String,
}

impl Stream {
    async fn open(api: &TestApi, uri: &str, headers: &[(&str, &str)]) -> Self {
        let mut request = Request::get(uri).header("accept", "text/event-stream");
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        let request = request.body(Body::empty()).unwrap();
        let response = api.router.clone().oneshot(request).await.unwrap();
        assert_eq!(response.status(), 200);
        let header = |name: &str| response.headers().get(name).map(|value| value.to_str().unwrap());
        assert_eq!(header("content-type"), Some("text/event-stream;charset=utf-8"));
        assert_eq!(header("content-encoding"), None);
        Self { body: response.into_body(), text: String::new() }
    }

    /// Adds the next part. Returns `false` at the end of the stream.
    async fn read(&mut self) -> bool {
        let frame = tokio::time::timeout(Duration::from_secs(60), self.body.frame()).await;
        let Some(frame) = frame.expect("nothing for 60 s") else { return false };
        self.text += std::str::from_utf8(frame.unwrap().data_ref().unwrap()).unwrap();
        true
    }

    async fn read_until(&mut self, part: &str) -> &str {
        while !self.text.contains(part) {
            assert!(self.read().await, "ended without '{part}': {}", self.text);
        }
        &self.text
    }
}

fn status(state: TaskState, message: &str, is_healthy: Option<bool>) -> TaskStatus {
    let at = platformd::domain::Timestamp::from_millis(super::test_api::START_MILLIS);
    let mut status = TaskStatus::new(state, at, message);
    status.health.extend(is_healthy.map(|alive| HealthResult {
        alive,
        must_replace: !alive,
        last_failure: (!alive).then_some(at),
        last_failure_cause: (!alive).then(|| "refused".to_owned()),
        ..HealthResult::default()
    }));
    status
}

/// Deploys an app with one instance, lets it become healthy, then unhealthy, and deletes it.
async fn run_through_life_of_app(api: &TestApi) {
    let app = json!({"id": "/shop/web", "cmd": "serve", "healthChecks": [{"protocol": "TCP"}]});
    api.post("/v2/apps", app).await.expect_status(201);
    let tasks = api.launch("/shop/web", "a1");
    let report = |status| {
        let statuses = vec![(tasks[0].clone(), status)];
        api.record(Command::RecordStatuses { agent: AgentId::new("a1"), statuses });
    };
    report(status(TaskState::Starting, "", None));
    report(status(TaskState::Running, "", None));
    report(status(TaskState::Running, "", Some(true)));
    api.settle();
    report(status(TaskState::Running, "", Some(false)));
    api.record(Command::ReplaceUnhealthy { tasks: tasks.clone() });
    report(status(TaskState::Killing, "failed 3 health checks", Some(false)));
    report(status(TaskState::Killed, "failed 3 health checks", Some(false)));
    api.delete("/v2/apps/shop/web").await.expect_status(200);
    api.settle();
}

/// Replaces the ids of deployments, which are random.
fn without_random_ids(api: &TestApi, text: &str) -> String {
    let history = &api.state().history;
    let mut text = text.to_owned();
    let mut known = 0;
    for past in history.after(Default::default()) {
        if let platformd::state::Event::Deployment(event) = past.event
            && text.contains(event.deployment.as_str())
        {
            known += 1;
            text = text.replace(event.deployment.as_str(), &format!("deployment-{known}"));
        }
    }
    text
}

#[tokio::test]
async fn streams_marathon_events_byte_by_byte() {
    let api = TestApi::default();
    let mut stream = Stream::open(&api, "/v2/events?plan-format=light", &[]).await;
    run_through_life_of_app(&api).await;
    stream.read_until("app_terminated_event").await;
    while !stream.text.ends_with("\r\n\r\n") || stream.text.matches("deployment_success\r").count() < 2 {
        assert!(stream.read().await);
    }
    let found = without_random_ids(&api, &stream.text);
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/it/golden/marathon-events.txt");
    if std::env::var_os("PLATFORMD_WRITE_GOLDEN").is_some() {
        std::fs::write(&path, &found).unwrap();
    }
    let expected = std::fs::read_to_string(&path).unwrap();
    for (found, expected) in found.split("\r\n").zip(expected.split("\r\n")) {
        assert_eq!(found, expected);
    }
    assert_eq!(found.len(), expected.len());
}

#[tokio::test]
async fn reports_changes_of_pods_like_marathon() {
    let api = TestApi::default();
    let mut stream = Stream::open(&api, "/v2/events?plan-format=light", &[]).await;
    let pod = |command: &str| {
        let exec = json!({"command": {"shell": command}});
        let container = json!({"name": "a", "exec": exec, "resources": {"cpus": 0.1, "mem": 32}});
        json!({"id": "/pod", "containers": [container]})
    };
    api.post("/v2/pods", pod("x")).await.expect_status(201);
    api.settle();
    api.put("/v2/pods/pod", pod("y")).await.expect_status(200);
    api.settle();
    api.delete("/v2/pods/pod").await.expect_status(202);
    let text = stream.read_until("pod_deleted_event").await;
    let position = |part: &str| text.find(part).unwrap_or_else(|| panic!("no {part}: {text}"));
    assert!(position("pod_created_event") < position("pod_updated_event"));
    assert!(text.contains(r#""uri":"/v2/pods/pod""#) && text.contains(r#""action":"StartPod","pod":"/pod""#));
    assert!(!text.contains("api_post_event"), "{text}");
}

#[tokio::test]
async fn reports_address_of_agent_with_host_networking() {
    let api = TestApi::default();
    let mut stream = Stream::open(&api, "/v2/events", &[]).await;
    let exec = json!({"command": {"shell": "serve"}});
    let container = json!({"name": "a", "exec": exec, "resources": {"cpus": 0.1, "mem": 32}});
    api.post("/v2/pods", json!({"id": "/pod", "containers": [container]})).await.expect_status(201);
    let statuses = vec![(api.launch("/pod", "10.0.0.7").remove(0), status(TaskState::Running, "", None))];
    api.record(Command::RecordStatuses { agent: AgentId::new("10.0.0.7"), statuses });
    stream.read_until(r#""ipAddresses":[{"ipAddress":"10.0.0.7","protocol":"IPv4"}]"#).await;
    let pod = api.get("/v2/pods/pod::status").await.expect_status(200).json();
    assert_eq!(pod["instances"][0]["networks"], json!([{"addresses": ["10.0.0.7"]}]));
}

#[tokio::test]
async fn reports_step_of_cancelled_deployment_as_failed() {
    let api = TestApi::default();
    let mut stream = Stream::open(&api, "/v2/events", &[]).await;
    api.post("/v2/apps", json!({"id": "/web", "cmd": "serve"})).await.expect_status(201);
    api.delete("/v2/apps/web").await.expect_status(200);
    let text = stream.read_until("deployment_failed").await;
    let failure = text.lines().find(|line| line.contains(r#""eventType":"deployment_step_failure""#));
    assert!(failure.is_some_and(|line| line.contains(r#""currentStep":{"actions":[{"#)), "{text}");
}

#[tokio::test]
async fn filters_marathon_events_by_type() {
    let api = TestApi::default();
    let uri = "/v2/events?event_type=app_terminated_event&event_type=api_post_event&event_type=no_such_event";
    let mut stream = Stream::open(&api, uri, &[]).await;
    run_through_life_of_app(&api).await;
    let text = stream.read_until("app_terminated_event").await;
    let names: Vec<&str> = text.lines().filter_map(|line| line.strip_prefix("event: ")).collect();
    assert_eq!(names, ["api_post_event", "app_terminated_event"]);
}

#[tokio::test]
async fn rejects_event_requests_without_accept_header_like_marathon() {
    let api = TestApi::default();
    for headers in [&[][..], &[("accept", "application/json")], &[("accept", "*/*")]] {
        let answer = api.ask("GET", "/v2/events", headers).await.expect_status(405);
        assert!(answer.header("content-type").starts_with("text/html"));
    }
}

#[tokio::test(start_paused = true)]
async fn sends_comment_at_least_every_10_s_and_ends_without_leader() {
    let api = TestApi::default();
    for uri in ["/v2/events?event_type=none", "/v1/events"] {
        let mut stream = Stream::open(&api, uri, &[]).await;
        let started_at = tokio::time::Instant::now();
        stream.read_until(":\r\n").await;
        assert!(started_at.elapsed() <= Duration::from_secs(10));
        api.store.leadership.send_modify(|leadership| leadership.leader = None);
        stream.read_until("no contact with a leader").await;
        assert!(!stream.read().await);
        api.store.leadership.send_modify(|leadership| {
            leadership.leader = Some(super::test_api::master(1, "127.0.0.1:8080"));
        });
    }
}

fn ids(events: &[Value]) -> Vec<String> {
    events.iter().map(|event| event["id"].as_str().unwrap().to_owned()).collect()
}

#[tokio::test]
async fn lists_own_events_with_filters() {
    let api = TestApi::default();
    run_through_life_of_app(&api).await;
    api.app("/other", 0).await;
    let list = async |query: &str| {
        let body = api.get(&format!("/v1/events?{query}")).await.expect_status(200).json();
        body["events"].as_array().unwrap().clone()
    };
    let types = |events: &[Value]| -> Vec<String> {
        events.iter().map(|event| event["eventType"].as_str().unwrap().to_owned()).collect()
    };
    let all = list("").await;
    assert!(all.len() > 15, "{all:?}");
    assert_eq!(types(&list("app=/shop&kind=change").await), ["app_deleted", "app_created"]);
    let failures = list("app=/shop/web&kind=failure").await;
    assert_eq!(types(&failures), ["instance_replaced", "instance_unhealthy"]);
    assert_eq!(
        types(&list("kind=agent,failure").await),
        ["instance_replaced", "instance_unhealthy", "agent_joined"]
    );
    assert_eq!(ids(&list("limit=3").await), ids(&all)[..3]);
    assert_eq!(ids(&list(&format!("since={}", ids(&all)[4])).await), ids(&all)[..4]);
    assert_eq!(list("since=2030-01-01T00:00:00Z").await, Vec::<Value>::new());
    assert_eq!(list("since=2020-01-01T00:00:00Z").await.len(), all.len());
    let unhealthy = &failures[1];
    assert_eq!(unhealthy["message"], json!("instance on a1 is unhealthy: refused"));
    assert_eq!((&unhealthy["appId"], &unhealthy["host"]), (&json!("/shop/web"), &json!("a1")));
    for bad in ["kind=x", "limit=0", "limit=x", "since=x", "app=!", "nope=1"] {
        api.get(&format!("/v1/events?{bad}")).await.expect_status(400);
    }
}

#[tokio::test]
async fn names_what_an_update_changed() {
    let api = TestApi::default();
    let app = |image: &str, env: Value| {
        let container = json!({"type": "DOCKER", "docker": {"image": image}});
        json!({"id": "/web", "instances": 0, "env": env, "container": container})
    };
    api.post("/v2/apps", app("web:1", json!({}))).await.expect_status(201);
    for (change, expected) in [
        (app("web:2", json!({"A": "1"})), "was changed: image web:2, env"),
        (app("web:2", json!({"A": "2"})), "was changed: env"),
    ] {
        api.put("/v2/apps/web?force=true", change).await.expect_status(200);
        let list = api.get("/v1/events?kind=change&limit=1").await.expect_status(200).json();
        assert_eq!(list["events"][0]["message"], json!(expected));
    }
}

#[tokio::test]
async fn resumes_marathon_stream_only_for_clients_that_ask_for_ids() {
    let api = TestApi::default();
    let uri = "/v2/events?event_type=api_post_event";
    let mut plain = Stream::open(&api, uri, &[]).await;
    let mut stream = Stream::open(&api, uri, &[("last-event-id", "now")]).await;
    api.app("/first", 0).await;
    assert!(!plain.read_until("/first").await.contains("\nid:"), "{}", plain.text);
    let text = stream.read_until("/first").await;
    let id = text.lines().find_map(|line| line.strip_prefix("id: ")).unwrap().to_owned();
    drop(stream);
    api.app("/second", 0).await;
    let mut resumed = Stream::open(&api, uri, &[("last-event-id", &id)]).await;
    let text = resumed.read_until("/second").await;
    assert!(!text.contains("/first"), "{text}");
}

#[tokio::test]
async fn resumes_own_stream_after_last_event_id() {
    let api = TestApi::default();
    api.app("/first", 0).await;
    let mut stream = Stream::open(&api, "/v1/events?kind=change", &[]).await;
    api.app("/second", 0).await;
    let text = stream.read_until("/second").await.to_owned();
    assert!(!text.contains("/first"), "{text}");
    let id = text.lines().find_map(|line| line.strip_prefix("id: ")).unwrap().to_owned();
    let data: Value =
        serde_json::from_str(text.lines().find_map(|line| line.strip_prefix("data: ")).unwrap()).unwrap();
    assert_eq!((data["id"].as_str(), &data["message"]), (Some(id.as_str()), &json!("was created")));
    drop(stream);
    api.app("/third", 0).await;
    let mut resumed = Stream::open(&api, "/v1/events?kind=change", &[("last-event-id", &id)]).await;
    let text = resumed.read_until("/third").await;
    assert!(!text.contains("/second"), "{text}");
}
