//! The command line with masters before the last release, which ignore what they do not know.

use std::future::ready;

use axum::http::StatusCode;
use axum::routing::get;
use axum::{Json, Router};
use platformd::domain::Level;
use serde_json::json;
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;

use crate::spawned::platformd;

#[tokio::test(flavor = "multi_thread")]
async fn sends_no_definition_and_asks_for_an_upgrade() {
    let dir = tempfile::tempdir().unwrap();
    std::fs::write(dir.path().join("app.yaml"), "{id: web, cmd: serve}").unwrap();
    std::fs::write(dir.path().join("compose.yaml"), "{name: shop, services: {web: {image: web}}}").unwrap();
    for index in [json!({"index": 9}), json!({"index": 9, "level": Level::MIN.0 - 1})] {
        // Any other request would end with another message.
        let master = Router::new()
            .route("/v1/index", get(move || ready(Json(index.clone()))))
            .fallback(|| ready(StatusCode::IM_A_TEAPOT));
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let (address, stop) = (listener.local_addr().unwrap().to_string(), CancellationToken::new());
        platformd::env::spawn(platformd::api::serve(listener, master, 16, stop.clone()));
        let _stop = stop.drop_guard();
        for line in
            ["run --name web -- serve", "update web --private", "deploy app.yaml", "deploy compose.yaml"]
        {
            let mut command = platformd(&line.split(' ').collect::<Vec<_>>());
            command.env("PLATFORMD_URL", &address).current_dir(dir.path());
            let output = tokio::task::spawn_blocking(move || command.output().unwrap()).await.unwrap();
            let text = String::from_utf8(output.stderr).unwrap();
            assert!(
                output.status.code() == Some(1) && text.contains("upgrade the masters first"),
                "{line}: {text}"
            );
        }
    }
}
