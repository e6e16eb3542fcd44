//! Health and metrics of this master: `/ping`, `/ready`, `/metrics`.

use axum::extract::State;
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::{IntoResponse, Response};
use serde_json::json;

use crate::access::Admitted;
use crate::context::Context;
use crate::http::accept;
use crate::http::accept::accept_header;
use crate::http::headers::JSON;
use crate::route::Permission::{Public, View};
use crate::route::Scoping::Handler;
use crate::route::ServedBy::AnyMaster;
use crate::route::{Route, TEXT, route, unlisted};
use crate::ui;
use platformd_core::domain::AppId;
use platformd_master::service::Caller;

/// Media type of Prometheus' text format.
const PROMETHEUS_TEXT: &str = "text/plain; version=0.0.4";

/// The routes that are about this master, and those of the web UI.
pub(super) fn routes() -> Vec<Route> {
    vec![
        route("GET /ping", Public, ping, "Check whether this master is up")
            .ok(TEXT)
            .or(204, "The Accept header allows no text response", "")
            .served_by(AnyMaster)
            .reserved(),
        route("GET /ready", Public, ready, "Check whether this master can serve")
            .ok("Ready")
            .served_by(AnyMaster)
            .reserved(),
        route("GET /metrics", View, metrics, "Read metrics for Prometheus")
            .scoped(Handler)
            .ok(TEXT)
            .served_by(AnyMaster)
            .reserved(),
        route(
            "GET /metrics/prometheus",
            View,
            metrics_prometheus,
            "Read metrics in Prometheus format, whatever the Accept header",
        )
        .scoped(Handler)
        .ok(TEXT)
        .served_by(AnyMaster)
        .reserved(),
        unlisted("GET /", Public, ui::home).served_by(AnyMaster),
        unlisted("GET /ui", Public, ui::home).served_by(AnyMaster),
        unlisted("GET /ui/", Public, ui::page).served_by(AnyMaster),
        unlisted("GET /ui/{*path}", Public, ui::file).served_by(AnyMaster),
        unlisted("GET /ui/docs", Public, ui::docs_redirect).served_by(AnyMaster),
        unlisted("GET /ui/docs/", Public, ui::docs_home).served_by(AnyMaster),
        unlisted("GET /ui/docs/{*path}", Public, ui::docs_file).served_by(AnyMaster),
    ]
}

/// `GET /ping`: whether the process is up, in the media type that the client prefers.
async fn ping(State(context): State<Context>, headers: HeaderMap) -> Response {
    let media_type = accept::best(accept_header(&headers), &["text/plain", JSON, "text/html"]);
    let (status, text) = match context.ready.not_ready_reason() {
        None => (StatusCode::OK, "pong".to_owned()),
        Some(reason) => (StatusCode::SERVICE_UNAVAILABLE, format!("not ready: {reason}")),
    };
    match media_type {
        None if status == StatusCode::OK => StatusCode::NO_CONTENT.into_response(),
        Some(JSON) => (status, [(header::CONTENT_TYPE, JSON)], json!(text).to_string()).into_response(),
        Some("text/html") => (status, [(header::CONTENT_TYPE, "text/html")], text).into_response(),
        _ => (status, [(header::CONTENT_TYPE, "text/plain")], text).into_response(),
    }
}

/// `GET /ready`: whether this master can handle requests. A master that waits to become a member is not
/// ready, although `/ping` succeeds.
async fn ready(State(context): State<Context>) -> Response {
    // Until its first leader has given it an id and a level, a cluster refuses backups and newer features.
    let is_new = context.store().snapshot().cluster.is_none();
    let starting = || is_new.then(|| "The cluster is starting. Try again.".to_owned());
    let (status, body) = match context.not_ready_reason().or_else(starting) {
        None => (StatusCode::OK, json!({ "ready": true })),
        Some(reason) => (StatusCode::SERVICE_UNAVAILABLE, json!({ "ready": false, "message": reason })),
    };
    (status, [(header::CONTENT_TYPE, JSON)], body.to_string()).into_response()
}

/// `GET /metrics`: Marathon's JSON, OpenMetrics or Prometheus' text, depending on `Accept`.
async fn metrics(State(context): State<Context>, Admitted(caller): Admitted, headers: HeaderMap) -> Response {
    metrics_response(&context, caller, accept_header(&headers))
}

/// `GET /metrics/prometheus`: always Prometheus' text.
async fn metrics_prometheus(State(context): State<Context>, Admitted(caller): Admitted) -> Response {
    metrics_response(&context, caller, Some(PROMETHEUS_TEXT))
}

fn metrics_response(context: &Context, caller: Caller, accept: Option<&str>) -> Response {
    let page = match caller.access.scope {
        None => context.metrics.render(accept),
        Some(scope) => {
            let is_shown = move |app: &str| AppId::parse(app).is_ok_and(|app| scope.covers_app(&app));
            context.metrics.render_apps(accept, is_shown)
        }
    };
    ([(header::CONTENT_TYPE, page.content_type)], page.body).into_response()
}
