//! The HTTP API: Marathon's under `/v2`, platformd's own under `/v1`, and Metronome's for jobs.
//!
//! A request passes `pipeline` on the way to its handler. Handlers decode it, call `service` or read the state, and encode the
//! response. `wire` defines the JSON formats.

mod accept;
mod allowed_hosts;
mod app_path;
mod body_memory;
mod client_stream;
mod connections;
mod consul;
mod context;
mod credentials;
mod cross_origin;
mod docs;
mod error;
mod etag;
mod event_feed;
mod event_stream;
mod extract;
mod group_path;
mod headers;
mod jobs;
mod leader_proxy;
mod openapi;
mod ops;
mod pipeline;
mod response_memory;
mod serve;
mod ui;
mod v1;
mod v2;
pub mod wire;
mod write_request;

use axum::Router;
use axum::http::StatusCode;
use axum::middleware;
use axum::routing::{any, delete, get, post};
use tower_http::CompressionLevel;
use tower_http::compression::CompressionLayer;
use tower_http::compression::predicate::{DefaultPredicate, Predicate, SizeAbove};

pub use allowed_hosts::AllowedHosts;
pub use consul::BlockingQueries;
pub use context::{
    ApiState, AvailabilitySource, Context, Member, Members, Readiness, ReplaceError, ReplaceOutcome, StepDown,
};
pub use credentials::{Credentials, CredentialsError, require_credentials, with_default_user};
pub use error::ApiError;
pub use event_feed::EventFeed;
pub use extract::BODY_BYTES_MAX;
pub use leader_proxy::LEADER_WAIT;
pub use openapi::openapi;
pub use serve::{serve, serve_for_hosts};
pub use v2::AppLists;

/// Minimum size of responses that are compressed.
const COMPRESSED_BYTES_MIN: u64 = 2_048;

pub fn router(state: ApiState) -> Router {
    let context = Context::new(state);
    Router::new()
        .route("/", get(ui::home))
        .route("/ui", get(ui::home))
        .route("/ui/", get(ui::page))
        .route("/ui/{*path}", get(ui::file))
        .route("/ui/docs", get(docs::redirect))
        .route("/ui/docs/", get(docs::home))
        .route("/ui/docs/{*path}", get(docs::file))
        .route("/ping", get(ops::ping))
        .route("/ready", get(ops::ready))
        .route("/metrics", get(ops::metrics))
        .route("/metrics/prometheus", get(ops::metrics_prometheus))
        .route("/v1/offers", get(v1::offers))
        .route("/v1/agents", get(v1::agents))
        .route("/v1/agents/{agent}", delete(v1::drain::remove))
        .route("/v1/agents/{agent}/drain", get(v1::drain::show).post(v1::drain::start).delete(v1::drain::end))
        .route("/v1/deployments", get(v1::deployments::list))
        .route("/v1/events", get(v1::events::list_or_stream))
        .route("/v1/deployments/{id}", get(v1::deployments::show))
        .route("/v1/deployments/{id}/promote", post(v1::deployments::promote))
        .route("/v1/deployments/{id}/pause", post(v1::deployments::pause))
        .route("/v1/deployments/{id}/resume", post(v1::deployments::resume))
        .route("/v1/endpoints", get(v1::endpoints::list))
        .route("/v1/flags", get(v1::flags::list))
        .route("/v1/flags/{name}", get(v1::flags::show).put(v1::flags::put).delete(v1::flags::delete))
        .route("/v1/images", get(v1::images::list))
        .route("/v1/index", get(v1::index))
        .route("/v1/instances", get(v1::instances::list))
        .route("/v1/resilience", get(v1::resilience::show))
        .route("/v1/status", get(v1::status::show))
        .route("/v1/usage", get(v1::usage::show))
        .route(
            "/v1/rebalance",
            get(v1::rebalance::plan).post(v1::rebalance::apply).delete(v1::rebalance::cancel),
        )
        .route("/v1/apps/{*rest}", get(v1::app_logs::stream))
        .route("/v1/tasks/{id}/exec", post(v1::exec::run))
        .route("/v1/tasks/{id}/files", get(v1::files::read))
        .route("/v1/tasks/{id}/logs", get(v1::logs::stream))
        .route("/v1/what-if", post(v1::what_if::simulate))
        .route("/v1/members", get(v1::members))
        .route("/v1/members/replace", post(v1::replace_member))
        .merge(consul::routes())
        .merge(v2_routes())
        .merge(job_routes())
        .fallback(unknown_uri)
        .method_not_allowed_fallback(method_not_allowed)
        // One layer: axum copies all inner layers for each layer that a request passes.
        .layer((compression(), middleware::from_fn_with_state(context.clone(), pipeline::handle)))
        .with_state(context)
}

fn v2_routes() -> Router<Context> {
    let below_apps = get(v2::app_path::get)
        .post(v2::app_path::post)
        .put(v2::app_path::put)
        .patch(v2::app_path::patch)
        .delete(v2::app_path::delete);
    let all_apps = get(v2::apps::list)
        .post(v2::app_writes::create)
        .put(v2::app_writes::put_all)
        .patch(v2::app_writes::patch_all);
    let groups = get(v2::groups::get)
        .post(v2::groups::post)
        .put(v2::groups::put)
        .patch(v2::groups::patch)
        .delete(v2::groups::delete);
    let fixed = [
        ("/v2/apps", all_apps),
        ("/v2/groups", groups.clone()),
        ("/v2/tasks", get(v2::tasks::list)),
        ("/v2/tasks/delete", post(v2::tasks::delete)),
        ("/v2/deployments", get(v2::deployments::list)),
        ("/v2/pods", get(v2::pods::list).post(v2::pods::create)),
        ("/v2/queue", get(v2::queue::list)),
        ("/v2/events", get(v2::events::stream)),
        ("/v2/info", get(v2::info::info)),
        ("/v2/leader", get(v2::leader::get).delete(v2::leader::step_down)),
        ("/v2/openapi.json", get(openapi::document)),
        ("/v2/plugins", get(v2::info::plugins)),
    ];
    let mut routes = Router::new()
        .route("/v2/apps/{*rest}", below_apps)
        .route("/v2/groups/{*rest}", groups)
        .route("/v2/deployments/{id}", delete(v2::deployments::cancel))
        .route("/v2/queue/{*rest}", delete(v2::queue::reset_delay))
        .route("/v2/plugins/{plugin}/{*rest}", any(v2::info::plugin))
        .route("/v2/pods/{*rest}", get(v2::pods::get).put(v2::pods::put).delete(v2::pods::delete));
    for (path, methods) in fixed {
        // Marathon accepts a trailing slash, so some clients send one.
        routes = routes.route(path, methods.clone()).route(&format!("{path}/"), methods);
    }
    routes
}

fn job_routes() -> Router<Context> {
    let paths = [
        "/v0/scheduled-jobs",
        "/v0/scheduled-jobs/{*rest}",
        "/v1/jobs",
        "/v1/jobs/",
        "/v1/jobs/{*rest}",
        "/v1/queue",
        "/v1/metrics",
        "/info",
        "/leader",
        "/service/metronome/{*rest}",
    ];
    paths.into_iter().fold(Router::new(), |routes, path| routes.route(path, any(jobs::handle)))
}

/// Compressing takes more time than it saves for responses that fit into a few packets.
fn compression() -> CompressionLayer<impl Predicate> {
    let predicate =
        DefaultPredicate::new().and(SizeAbove::new(COMPRESSED_BYTES_MIN)).and(v1::logs::is_compressible);
    CompressionLayer::new().quality(CompressionLevel::Fastest).compress_when(predicate)
}

async fn unknown_uri() -> ApiError {
    ApiError::unknown_uri()
}

async fn method_not_allowed() -> ApiError {
    ApiError::from_status(StatusCode::METHOD_NOT_ALLOWED)
}
