//! Commands that repeat a change for which masters store no idempotency key.

use std::future::ready;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use axum::http::StatusCode;
use axum::routing::post;
use axum::{Json, Router};
use serde_json::json;
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;

use crate::spawned::platformd;

const TASK: &str = "web.instance-00000000-0000-0000-0000-000000000001._app.1";

#[tokio::test(flavor = "multi_thread")]
async fn restart_of_instance_succeeds_if_lost_attempt_has_killed_it() {
    let is_first = Arc::new(AtomicBool::new(true));
    let kill = move || {
        let is_lost = is_first.swap(false, Ordering::SeqCst);
        ready((if is_lost { StatusCode::BAD_GATEWAY } else { StatusCode::OK }, Json(json!({ "tasks": [] }))))
    };
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (address, stop) = (listener.local_addr().unwrap().to_string(), CancellationToken::new());
    let master = Router::new().route("/v2/tasks/delete", post(kill));
    platformd::env::spawn(platformd::api::serve(listener, master, 16, stop.clone()));
    let restart = async || {
        let mut command = platformd(&["restart", TASK, "--url", &address]);
        let output = tokio::task::spawn_blocking(move || command.output().unwrap()).await.unwrap();
        (output.status.code(), String::from_utf8([output.stdout, output.stderr].concat()).unwrap())
    };
    assert_eq!(restart().await, (Some(0), format!("instance {TASK} is no longer running\n")));
    let (code, output) = restart().await;
    assert!(code == Some(1) && output.contains("is not running"), "{code:?} {output}");
    stop.cancel();
}

#[tokio::test(flavor = "multi_thread")]
async fn change_is_repeated_after_a_slow_refusal() {
    let is_first = Arc::new(AtomicBool::new(true));
    let respond = async |is_first: bool| {
        if is_first {
            tokio::time::sleep(std::time::Duration::from_millis(10_100)).await;
            return (StatusCode::SERVICE_UNAVAILABLE, Json(json!({ "message": "Nothing was changed." })));
        }
        (StatusCode::OK, Json(json!({ "tasks": [] })))
    };
    let kill = move || respond(is_first.swap(false, Ordering::SeqCst));
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (address, stop) = (listener.local_addr().unwrap().to_string(), CancellationToken::new());
    let master = Router::new().route("/v2/tasks/delete", post(kill));
    platformd::env::spawn(platformd::api::serve(listener, master, 16, stop.clone()));
    let mut command = platformd(&["restart", TASK, "--url", &address]);
    let output = tokio::task::spawn_blocking(move || command.output().unwrap()).await.unwrap();
    assert!(output.status.success(), "{output:?}");
    stop.cancel();
}
