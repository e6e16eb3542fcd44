//! The leader says what a command follows and which version a rollback restores, and the client claims no more than it knows.

use std::future::ready;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use axum::http::StatusCode;
use axum::routing::{get, post, put};
use axum::{Json, Router};
use platformd::domain::{AppId, Level, TaskState};
use platformd::planner::record_unsuccessful;
use platformd::state::Command;
use platformd::testkit::{TestCluster, an_agent};
use serde_json::{Value, json};

use super::app_data::run_command;
use super::test_api::{START_MILLIS, TestApi};
use crate::spawned::platformd;

struct Apps(TestCluster);

impl Apps {
    fn new() -> Self {
        let mut cluster = TestCluster::default();
        cluster.advance_time(Duration::from_millis(START_MILLIS.unsigned_abs()));
        cluster.record(vec![Command::RaiseLevel { level: Level::LATEST }, an_agent("a1").register()]);
        Self(cluster)
    }

    fn api(&self) -> TestApi {
        TestApi::with_state(self.0.state.clone())
    }

    /// Returns when no deployment is left. Tasks with the command `bad` fail.
    async fn deploy(&mut self, id: &str, cmd: &str) {
        let (api, app) = (self.api(), json!({"id": id, "cmd": cmd, "cpus": 0.1, "portDefinitions": []}));
        api.post("/v1/definitions", json!({"definitions": [app]})).await.expect_status(200);
        let cluster = &mut self.0;
        cluster.state = (*api.state()).clone();
        for _ in 0..200 {
            cluster.advance_time(Duration::from_secs(2));
            cluster.plan();
            cluster.place();
            let state = cluster.state.clone();
            for row in state.instances.values().filter(|row| row.is_live()) {
                if state.app_version_of(row).unwrap().spec.cmd.as_deref() == Some("bad") {
                    cluster.report_state(&row.id, TaskState::Failed);
                }
            }
            if cluster.apply_agent_updates() == 0 && cluster.state.deployments.is_empty() {
                cluster.record(record_unsuccessful(&cluster.state).into_iter().collect());
                return;
            }
        }
        panic!("still deploying: {:#?}", cluster.state.deployments);
    }

    /// Pushes deployments out of the list of ended ones.
    async fn change_another_app(&mut self, times: usize) {
        let api = self.api();
        for _ in 0..times {
            let app = json!({"cmd": api.state().index.to_string(), "instances": 0});
            api.put("/v2/apps/other", app).await;
            api.settle();
        }
        self.0.state = (*api.state()).clone();
    }

    async fn expect(&self, line: &str, parts: &[&str]) {
        let text = run_command(&self.api(), line).await;
        parts.iter().for_each(|part| assert!(text.contains(part), "{line}: no {part:?} in\n{text}"));
    }
}

#[tokio::test]
async fn wait_reports_a_failure_that_has_left_the_list_of_deployments() {
    for (id, names, failure) in [
        ("/shop/web", &["shop", "shop/web"][..], "release 2 of /shop has failed"),
        ("/web", &["web"], "has failed or was cancelled"),
    ] {
        let mut apps = Apps::new();
        apps.deploy(id, "one").await;
        apps.deploy(id, "bad").await;
        // At first, the automatic rollback is still in the list.
        for changes in [99, 11] {
            apps.change_another_app(changes).await;
            for name in names {
                apps.expect(&format!("wait {name}"), &[failure, "exit 6"]).await;
            }
        }
        apps.deploy(id, "two").await;
        for changes in [0, 110] {
            apps.change_another_app(changes).await;
            for name in names {
                apps.expect(&format!("wait {name}"), &["exit 0"]).await;
            }
        }
    }
}

#[tokio::test]
async fn rollback_without_a_version_restores_the_last_other_one_that_worked() {
    const PATH: &str = "/v1/apps/web/rollback";
    let mut apps = Apps::new();
    apps.api().post(PATH, json!({})).await.expect_status(404);
    apps.deploy("/web", "one").await;
    let first = apps.0.state.apps.get(&AppId::parse("/web").unwrap()).unwrap().version.to_string();
    assert!(apps.api().post(PATH, json!({})).await.expect_status(409).text.contains("no earlier definition"));

    apps.deploy("/web", "bad").await;
    let api = apps.api();
    let response = api.post(PATH, json!({})).await.expect_status(200).json();
    assert!(response["alreadyUndone"].is_string() && response["started"].is_null(), "{response}");
    assert_eq!(api.state().index, apps.0.state.index);

    apps.deploy("/web", "two").await;
    let api = apps.api();
    let planned = api.post(PATH, json!({"dryRun": true})).await.expect_status(200).json();
    assert!(planned["restoresVersion"].as_str().unwrap() > first.as_str(), "{planned}");
    let headers = [("content-type", "application/json"), ("idempotency-key", "once")];
    let mut started = Vec::new();
    for _ in 0..2 {
        started.push(
            api.send_text("POST", PATH, &headers, "{}").await.expect_status(200).json()["started"].take(),
        );
        assert_eq!(api.get("/v2/apps/web").await.json()["app"]["cmd"], "one");
    }
    assert!(started[0].is_object() && started[0] == started[1], "{started:?}");
}

/// The output of a command whose first attempt gets `first`, and whose later ones are refused with `code`.
async fn output_after(line: &'static str, first: (StatusCode, &'static str), code: &'static str) -> String {
    let is_first = Arc::new(AtomicBool::new(true));
    let later = if code == "hazard" { StatusCode::CONFLICT } else { StatusCode::SERVICE_UNAVAILABLE };
    let respond = move || {
        let (status, code) = if is_first.swap(false, Ordering::SeqCst) { first } else { (later, code) };
        let hazards = json!([{"kind": "startsEmpty", "app": "/web", "message": "it starts empty"}]);
        let body: Value = json!({"message": "Nothing was changed.", "hazards": hazards});
        ready((status, [(platformd::api_types::error::ERROR_CODE_HEADER, code)], Json(body)))
    };
    let master = Router::new()
        .route("/v2/tasks/delete", post(respond.clone()))
        .route("/v1/secrets/key", put(respond))
        .route("/v1/secrets", get(|| ready(Json(json!({"secrets": [], "warnings": []})))));
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let mut command = platformd(&line.split(' ').collect::<Vec<_>>());
    command.env("PLATFORMD_URL", listener.local_addr().unwrap().to_string());
    let server = tokio::spawn(axum::serve(listener, master).into_future());
    let output = tokio::task::spawn_blocking(move || command.output().unwrap()).await.unwrap();
    server.abort();
    assert_eq!(output.status.code(), Some(1), "{output:?}");
    String::from_utf8(output.stderr).unwrap()
}

#[tokio::test]
async fn says_that_nothing_was_changed_only_if_no_attempt_can_have_been_applied() {
    const RESTART: &str = "restart web.instance-00000000-0000-0000-0000-000000000001._app.1";
    const SET: &str = "secret set /key --generate";
    let unknown = (StatusCode::SERVICE_UNAVAILABLE, "outcome_unknown");
    let lost = (StatusCode::BAD_GATEWAY, "unavailable");
    let refused = (StatusCode::SERVICE_UNAVAILABLE, "unavailable");
    let cases = [
        (RESTART, unknown, "unavailable"),
        (RESTART, lost, "unavailable"),
        (RESTART, lost, "hazard"),
        (RESTART, refused, "unavailable"),
        (SET, unknown, "unavailable"),
        (SET, refused, "unavailable"),
    ];
    let outputs =
        futures_util::future::join_all(cases.map(|(line, first, code)| output_after(line, first, code)));
    for (case, text) in cases.iter().zip(outputs.await) {
        let claims = (text.contains("Nothing was changed"), text.contains("may or may not have happened"));
        assert_eq!(claims, (case.1 == refused, case.1 != refused), "{case:?}: {text}");
    }
}
