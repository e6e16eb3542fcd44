//! The one list of what needs attention, in `/v1/status` and `/metrics`.

use std::time::Duration;

use platformd::domain::{AgentId, AppId, DeploymentId, InstanceId, TaskState, TaskStatus};
use platformd::env::Clock as _;
use platformd::planner::{NewIds, advance_deployments};
use platformd::scheduler::{SchedulingView, run_cycle};
use platformd::state::{ClusterState, Command, InstanceRow};
use platformd::testkit::simulated_agent_updates;
use serde_json::{Value, json};

use super::test_api::TestApi;

fn api_with(agents: &[&str]) -> TestApi {
    let api = TestApi::default();
    agents.iter().for_each(|agent| api.agent(agent));
    api
}

pub(super) struct RandomIds;

impl NewIds for RandomIds {
    fn instance(&mut self, app: &AppId) -> InstanceId {
        InstanceId::new_id(app, platformd::env::random_uuid())
    }

    fn deployment(&mut self) -> DeploymentId {
        DeploymentId::new(platformd::env::random_uuid().to_string())
    }
}

/// Does the work of the leader and the agents for two minutes. `fails` says which tasks do not start.
pub(super) fn run(api: &TestApi, fails: impl Fn(&ClusterState, &InstanceRow) -> bool) {
    for _ in 0..12 {
        api.clock.advance(Duration::from_secs(10));
        let now = platformd::domain::Timestamp::from_millis(api.clock.now_millis());
        let (commands, _) = advance_deployments(&api.state(), &Default::default(), now, now, &mut RandomIds);
        commands.into_iter().for_each(|command| api.record(command));
        let placements = run_cycle(&SchedulingView::of(&api.state(), Default::default()), now).placements;
        api.record(Command::LaunchTasks { placements: placements.clone(), seen_at: api.state().index });
        let state = api.state();
        for row in placements
            .iter()
            .map(|it| state.instances.get(&it.instance).unwrap())
            .filter(|row| fails(&state, row))
        {
            let task = row.task.as_ref().unwrap();
            let statuses = vec![(task.id.clone(), TaskStatus::new(TaskState::Failed, now, "no such file"))];
            api.record(Command::RecordStatuses { agent: task.agent.clone(), statuses });
        }
        simulated_agent_updates(&api.state(), now, |_| true)
            .into_iter()
            .for_each(|update| api.record(update));
    }
}

/// Also checks that the metrics count the same.
async fn problems(api: &TestApi) -> Vec<Value> {
    let listed =
        api.get("/v1/status").await.expect_status(200).json()["problems"].as_array().unwrap().clone();
    let metrics = api.get("/metrics").await.text;
    let series = metrics
        .lines()
        .filter_map(|line| line.strip_prefix("platformd_problems{code=\"")?.split_once("\"} "));
    let codes = super::openapi::DOCUMENT["components"]["schemas"]["ProblemCode"]["enum"].as_array().unwrap();
    assert_eq!(series.clone().count(), codes.len());
    for (code, count) in series {
        assert!(codes.contains(&json!(code)), "{code}");
        assert_eq!(count, format!("{}.0", listed.iter().filter(|it| it["code"] == code).count()), "{code}");
    }
    listed
}

async fn lines(api: &TestApi) -> Vec<String> {
    let line = |it: &Value| format!("{}: {}", it["code"].as_str().unwrap(), it["message"].as_str().unwrap());
    problems(api).await.iter().map(line).collect()
}

async fn put(api: &TestApi, id: &str, cmd: &str, instances: u32) {
    let app = json!({"cmd": cmd, "cpus": 0.1, "instances": instances});
    assert!(api.put(&format!("/v2/apps/{id}"), app).await.status.is_success());
}

#[tokio::test]
async fn lists_failing_job_until_it_succeeds() {
    let api = api_with(&["a1"]);
    let job = json!({"id": "report", "run": {"cmd": "report", "cpus": 0.1, "mem": 32, "disk": 0}});
    api.post("/v1/jobs", job).await.expect_status(201);
    let start = async || api.post("/v1/jobs/report/runs", Value::Null).await.expect_status(201).json();
    let stop = format!("/v1/jobs/report/runs/{}/actions/stop", start().await["id"].as_str().unwrap());
    api.post(&stop, Value::Null).await.expect_status(200);
    assert_eq!(lines(&api).await, [""; 0], "a user has stopped it");
    for _ in 0..21 {
        start().await;
    }
    run(&api, |_, _| true);
    let expected =
        "job_failing: its last 21 runs failed: no such file; 'platformd job logs report' shows its output";
    assert_eq!(lines(&api).await, [expected]);
    start().await;
    run(&api, |_, _| false);
    let state = api.state();
    let task = state.instances.values().next().unwrap().task.as_ref().unwrap();
    let statuses = vec![(task.id.clone(), TaskStatus::new(TaskState::Finished, state.now, ""))];
    api.record(Command::RecordStatuses { agent: task.agent.clone(), statuses });
    assert_eq!(lines(&api).await, [""; 0]);
}

#[tokio::test]
async fn lists_run_that_is_retried_forever_and_retries_it_elsewhere() {
    let api = api_with(&["a1", "a2"]);
    let run_spec =
        json!({"cmd": "report", "cpus": 0.1, "mem": 32, "disk": 0, "restart": {"policy": "ON_FAILURE"}});
    api.post("/v1/jobs", json!({"id": "report", "run": run_spec})).await.expect_status(201);
    api.post("/v1/jobs/report/runs", Value::Null).await.expect_status(201);
    run(&api, |_, _| true);
    let listed = lines(&api).await;
    assert!(listed.len() == 1 && listed[0].contains("times, and is retried: no such file"), "{listed:?}");
    let state = api.state();
    let tasks = &state.runs.values().next().unwrap().tasks;
    assert_ne!(tasks[0].agent, tasks[1].agent);
    run(&api, |_, _| false);
    api.clock.advance(Duration::from_secs(600));
    assert_eq!(lines(&api).await, [""; 0], "a retry has lasted");
}

#[tokio::test]
async fn lists_rolled_back_upgrade_until_next_change() {
    let api = api_with(&["a1"]);
    let is_bad = |state: &ClusterState, row: &InstanceRow| {
        state.app_version_of(row).unwrap().spec.cmd.as_deref() == Some("bad")
    };
    for cmd in ["good", "bad"] {
        put(&api, "web", cmd, 1).await;
        run(&api, is_bad);
    }
    let expected = "upgrade_rolled_back: its upgrade was rolled back, because new instances failed 3 times; the last one \
                    on a1: no such file";
    assert_eq!(lines(&api).await, [expected]);
    put(&api, "web", "good", 2).await;
    run(&api, is_bad);
    assert_eq!(lines(&api).await, [expected], "scaling repairs nothing");
    put(&api, "web", "better", 2).await;
    run(&api, is_bad);
    assert_eq!(lines(&api).await, [""; 0]);
}

#[tokio::test]
async fn lists_cancelled_upgrade_until_it_is_finished_or_undone() {
    for cmd in ["new", "old"] {
        let api = api_with(&["a1"]);
        put(&api, "web", "old", 1).await;
        run(&api, |_, _| false);
        put(&api, "web", "new", 1).await;
        assert_eq!(lines(&api).await, [""; 0], "the upgrade is running");
        let deployment = api.state().deployments.values().next().unwrap().id.clone();
        api.delete(&format!("/v2/deployments/{deployment}?force=true")).await.expect_status(202);
        run(&api, |_, _| false);
        let expected = "upgrade_cancelled: 1 desired; its upgrade was cancelled, and instances still have an earlier \
                        definition; repeat the change to finish it, or undo it with 'platformd rollback /web'";
        assert_eq!(lines(&api).await, [expected]);
        put(&api, "web", cmd, 1).await;
        run(&api, |_, _| false);
        assert_eq!(lines(&api).await, [""; 0], "{cmd}");
    }
}

#[tokio::test]
async fn lists_agent_on_which_different_apps_fail() {
    let api = api_with(&["a1", "a2", "a3"]);
    let is_on_a2 = |_: &ClusterState, row: &InstanceRow| row.task.as_ref().unwrap().agent.as_str() == "a2";
    put(&api, "one", "serve", 3).await;
    run(&api, is_on_a2);
    assert_eq!(lines(&api).await, [""; 0], "the fault may be that of the app");
    put(&api, "two", "serve", 3).await;
    run(&api, is_on_a2);
    let expected = "agent_failing_starts: 2 apps fail to start here and run elsewhere, such as /one, /two; last failure of \
                    /two: no such file; repair it, or run 'platformd agents drain a2'";
    assert_eq!(lines(&api).await, [expected]);
}

#[tokio::test]
async fn blames_no_agent_for_apps_that_fail_everywhere() {
    let api = api_with(&["a1", "a2"]);
    put(&api, "one", "serve", 2).await;
    put(&api, "two", "serve", 2).await;
    run(&api, |_, _| true);
    let codes: Vec<Value> = problems(&api).await.into_iter().map(|mut it| it["code"].take()).collect();
    assert_eq!(codes, ["app_failing", "app_failing"]);
}

#[tokio::test]
async fn lists_app_on_one_host_once_there_is_another() {
    let api = api_with(&["a1"]);
    put(&api, "web", "serve", 2).await;
    run(&api, |_, _| false);
    assert_eq!(lines(&api).await, [""; 0]);
    api.agent("a2");
    assert_eq!(
        lines(&api).await,
        ["app_on_one_host: all its instances are on a1; 'platformd rebalance --apply' spreads them"]
    );
    assert_eq!(api.get("/v1/rebalance").await.json()["moves"][0]["to"]["hostname"], "a2");
}

#[tokio::test]
async fn lists_brake_first() {
    let api = api_with(&["a1"]);
    let (agent, now) = (AgentId::new("a1"), api.state().now);
    api.record(Command::MarkAgentUnreachable { agent: agent.clone(), run: 1, since: now });
    api.record(Command::EngageBrake { agents: [agent].into(), until: now.plus(Duration::from_secs(600)) });
    let listed = problems(&api).await;
    assert_eq!(
        (&listed[0]["code"], &listed[0]["cluster"], listed.len()),
        (&json!("brake_on"), &json!("brake"), 2)
    );
}

#[tokio::test]
async fn shows_instance_that_does_not_listen_without_calling_it_a_problem() {
    let api = TestApi::default();
    api.app("/worker", 1).await;
    let task = api.run("/worker", "a1").remove(0);
    let before = api.get("/v1/instances").await;
    api.clock.advance(Duration::from_secs(10));
    let table = api
        .ask("GET", "/v1/instances", &[("if-none-match", before.header("etag"))])
        .await
        .expect_status(200)
        .json();
    let position = usize::try_from(table["instances"][0][2].as_u64().unwrap()).unwrap();
    assert_eq!(table["states"][position], "not_listening");
    let status = api.get("/v1/status").await.json();
    assert_eq!((&status["instances"]["notListening"], &status["appsNotListening"]), (&json!(1), &json!(1)));
    assert_eq!((&status["problems"], &status["appsNotReady"]), (&json!([]), &json!(0)));
    let app = api.get("/v1/apps?app=/worker").await.json()["apps"][0].take();
    assert_eq!((&app["status"], &app["notListeningTasks"]), (&json!("running"), &json!([task])));
}
