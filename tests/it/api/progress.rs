//! The verdicts of `/v1/apps` and `/v1/progress`, and the codes of errors.

use std::time::Duration;

use platformd::domain::{AgentId, Evidence, Resources, TaskId, TaskState, TaskStatus};
use platformd::state::{Command, Placement};
use platformd::testkit::TestCluster;
use serde_json::{Value, json};

use super::test_api::TestApi;

/// Creates or changes `/web`, and returns the change to follow.
async fn deploy(api: &TestApi, cmd: &str) -> Value {
    let app = json!({"cmd": cmd, "portDefinitions": [], "upgradeStrategy": {"minReadySeconds": 0}});
    let response = api.put("/v2/apps/web?force=true", app).await;
    json!({"app": "web", "deployment": response.header("marathon-deployment-id"), "version": response.json()["version"]})
}

/// Reads the progress of a change, and keeps the cursor.
async fn follow(api: &TestApi, change: &mut Value) -> Value {
    let response = api.post("/v1/progress", json!({"changes": [change]})).await.expect_status(200);
    let progress = response.json()["changes"][0].take();
    ["deployment", "version", "cursor"].iter().for_each(|name| change[name] = progress[name].clone());
    progress
}

fn report(api: &TestApi, task: &TaskId, state: TaskState) {
    api.clock.advance(Duration::from_secs(1));
    let at = api.state().now.plus(Duration::from_secs(1));
    let statuses = vec![(task.clone(), TaskStatus::new(state, at, "exit 1"))];
    api.record(Command::RecordStatuses { agent: AgentId::new("a1"), statuses });
}

/// Runs the next task of an instance.
fn relaunch(api: &TestApi, task: &TaskId) -> TaskId {
    let (instance, attempt) = task.parts().unwrap();
    let next = TaskId::of(&instance, attempt + 1);
    let (agent, resources) = (AgentId::new("a1"), Resources::default());
    let placement = Placement {
        instance,
        attempt: attempt + 1,
        agent,
        resources,
        reserved_part: Default::default(),
        ports: Vec::new(),
    };
    api.clock.advance(Duration::from_secs(10));
    api.record(Command::LaunchTasks { placements: vec![placement], seen_at: api.state().index });
    report(api, &next, TaskState::Running);
    next
}

#[tokio::test]
async fn list_of_apps_and_list_of_problems_agree() {
    let api = TestApi::default();
    let check = async |status: &str, problem: Option<&str>| {
        let app = api.get("/v1/apps").await.expect_status(200).json()["apps"][0].take();
        let listed = api.get("/v1/status").await.json()["problems"][0]["code"].clone();
        assert_eq!(
            (&app["status"], &app["problem"], &listed),
            (&json!(status), &json!(problem), &json!(problem))
        );
    };
    deploy(&api, "serve").await;
    let task = api.run("/web", "a1").remove(0);
    check("deploying", None).await;
    api.settle();
    check("running", None).await;
    report(&api, &task, TaskState::Failed);
    check("failing", Some("app_failing")).await;
    let task = relaunch(&api, &task);
    check("running", Some("app_recovering")).await;
    report(&api, &task, TaskState::Failed);
    relaunch(&api, &task);
    check("failing", Some("app_failing")).await;
    api.clock.advance(Duration::from_secs(120));
    check("running", None).await;
    api.patch("/v2/apps/web", json!({"instances": 2})).await.expect_status(200);
    check("deploying", None).await;
}

#[tokio::test]
async fn lists_the_most_urgent_apps_and_counts_the_rest() {
    let api = TestApi::default();
    for app in (0..21).map(|number| format!("/app-{number}")) {
        api.app(&app, 1).await;
        api.create_pending(&app);
    }
    api.clock.advance(Duration::from_secs(4));
    deploy(&api, "serve").await;
    report(&api, &api.run("/web", "a1")[0], TaskState::Failed);
    let status = api.get("/v1/status").await.json();
    assert_eq!(
        (&status["problems"][0]["app"], &status["problems"][1]["code"]),
        (&json!("/web"), &json!("app_pending"))
    );
    assert_eq!(status["problemsLeftOut"], 2);
}

#[tokio::test]
async fn app_does_not_start_after_three_failures_since_the_first_request() {
    let api = TestApi::default();
    let first = deploy(&api, "exit 1").await;
    let (mut change, mut task) = (first.clone(), api.run("/web", "a1").remove(0));
    for (round, expected) in ["running", "running", "does_not_start"].into_iter().enumerate() {
        if round > 0 {
            task = relaunch(&api, &task);
        }
        report(&api, &task, TaskState::Failed);
        assert_eq!(follow(&api, &mut change).await["failure"], Value::Null, "its output has not arrived");
        let evidence = Evidence { output: "why".to_owned(), ..Evidence::default() };
        api.record(Command::RecordEvidence { agent: AgentId::new("a1"), task: task.clone(), evidence });
        let progress = follow(&api, &mut change).await;
        assert_eq!(
            (&progress["outcome"], &progress["failure"]["output"]),
            (&json!(expected), &json!(["why"]))
        );
        assert_eq!(follow(&api, &mut change).await["failure"], Value::Null, "it is reported once");
    }
    assert_eq!(follow(&api, &mut first.clone()).await["outcome"], "running");
}

#[tokio::test]
async fn failures_on_one_agent_do_not_end_a_start_on_others() {
    let api = TestApi::default();
    let response =
        api.put("/v2/apps/web", json!({"cmd": "serve", "instances": 3, "portDefinitions": []})).await;
    let deployment = response.header("marathon-deployment-id");
    let mut change = json!({"app": "web", "deployment": deployment, "version": response.json()["version"]});
    let (failing, starting) = (api.launch("/web", "a1"), api.launch("/web", "a2"));
    let mut fail = async |agent: &str, task: &TaskId| {
        api.clock.advance(Duration::from_secs(1));
        let (agent, at) = (AgentId::new(agent), api.state().now.plus(Duration::from_secs(1)));
        let statuses = vec![(task.clone(), TaskStatus::new(TaskState::Failed, at, "no secret"))];
        api.record(Command::RecordStatuses { agent: agent.clone(), statuses });
        api.record(Command::RecordEvidence { agent, task: task.clone(), evidence: Evidence::default() });
        follow(&api, &mut change).await["outcome"].take()
    };
    for task in &failing {
        assert_eq!(fail("a1", task).await, "running");
    }
    assert_eq!(fail("a2", &starting[0]).await, "does_not_start");
}

#[tokio::test]
async fn tells_replaced_cancelled_and_deleted_changes_apart() {
    let api = TestApi::default();
    let mut first = deploy(&api, "one").await;
    api.run("/web", "a1");
    assert_eq!(follow(&api, &mut first).await["outcome"], "running");
    api.settle();
    assert_eq!(follow(&api, &mut first).await["outcome"], "succeeded");
    let mut second = deploy(&api, "two").await;
    assert_eq!(follow(&api, &mut first).await["outcome"], "replaced");
    assert_eq!(follow(&api, &mut second).await["instances"]["outdated"], 1);
    api.delete(&format!("/v2/deployments/{}?force=true", second["deployment"].as_str().unwrap()))
        .await
        .expect_status(202);
    assert_eq!(follow(&api, &mut second).await["outcome"], "cancelled");
    api.delete("/v2/apps/web").await.expect_status(200);
    assert_eq!(follow(&api, &mut second).await["outcome"], "deleted");
}

#[tokio::test]
async fn release_is_not_replaced_if_an_app_that_it_leaves_alone_is_scaled_or_restarted() {
    for (method, path, body, outcome) in [
        ("PATCH", "/v2/apps/web", json!({"instances": 2}), "succeeded"),
        ("POST", "/v2/apps/web/restart", json!({}), "succeeded"),
        ("PATCH", "/v2/apps/web", json!({"instances": 0}), "replaced"),
        ("PATCH", "/v2/apps/web", json!({"cmd": "two"}), "replaced"),
    ] {
        let api = TestApi::default();
        deploy(&api, "one").await;
        api.run("/web", "a1");
        api.settle();
        let response = api.put("/v2/apps/other", json!({"cmd": "other"})).await;
        let mut change = json!({"app": "web", "deployment": response.header("marathon-deployment-id"), "version": response.json()["version"]});
        let headers = [("content-type", "application/json")];
        api.send_text(method, path, &headers, &body.to_string()).await.expect_status(200);
        let meanwhile = if outcome == "succeeded" { "running" } else { outcome };
        assert_eq!(follow(&api, &mut change).await["outcome"], meanwhile, "{path} {body}");
        let mut cluster = TestCluster::default();
        cluster.state = (*api.state()).clone();
        cluster.advance_time(api.state().now.since(cluster.now()));
        for _ in 0..10 {
            cluster.advance_time(Duration::from_secs(5));
            cluster.settle();
        }
        let api = TestApi::with_state(cluster.state);
        assert_eq!(follow(&api, &mut change).await["outcome"], outcome, "{path} {body}");
    }
}

#[tokio::test]
async fn waits_until_there_is_news() {
    let api = TestApi::default();
    let change = deploy(&api, "serve").await;
    let tag = api.post("/v1/progress", json!({"changes": [change]})).await.json()["tag"].take();
    let wait = async |millis: u64| {
        api.post("/v1/progress", json!({"changes": [change], "after": tag, "waitMillis": millis})).await
    };
    let started = std::time::Instant::now();
    assert_eq!(wait(600).await.json()["tag"], tag);
    assert!(started.elapsed() >= Duration::from_millis(600));
    let (news, _) = tokio::join!(wait(4_000), async { api.create_pending("/web") });
    assert_eq!(news.json()["changes"][0]["instances"]["pending"], 1);
    assert!(wait(4_001).await.expect_status(422).text.contains("at most 4000"));
    let invalid = api.post("/v1/progress", json!({"changes": [{"app": "/web", "version": "v1"}]})).await;
    assert!(invalid.expect_status(422).text.contains("/changes(0)/version"));
}

#[tokio::test]
async fn errors_have_codes() {
    let api = TestApi::default();
    deploy(&api, "one").await;
    assert_eq!(api.put("/v2/apps/web", json!({"cmd": "two"})).await.header("x-platformd-error"), "locked");
    for (path, code) in [
        ("/v2/apps/x", "app_not_found"),
        ("/v1/jobs/x", "job_not_found"),
        ("/v1/x", "unknown_route"),
        ("/v1/apps?x", "invalid_request"),
    ] {
        assert_eq!(api.get(path).await.header("x-platformd-error"), code, "{path}");
    }
}
