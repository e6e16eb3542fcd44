//! The endpoints with which clients find the leader and check a master.

use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Redirect, Response};

use super::wire::MesosError;
use crate::context::Context;
use platformd_core::mesos;

/// `GET /version`
pub(super) async fn version() -> Response {
    Json(mesos::Json(&mesos::version_info())).into_response()
}

/// `GET /health`
pub(super) async fn health() -> StatusCode {
    StatusCode::OK
}

/// `GET /redirect`
pub(super) async fn redirect(State(context): State<Context>) -> Result<Response, MesosError> {
    redirect_to_leader(&context, "")
}

/// As in Mesos, the address has no scheme, unless the leader serves only HTTPS.
pub(super) fn redirect_to_leader(context: &Context, path: &str) -> Result<Response, MesosError> {
    let leader = context.leadership().leader;
    let leader =
        leader.ok_or_else(|| MesosError::new(StatusCode::SERVICE_UNAVAILABLE, "No leader elected"))?;
    let scheme = if leader.has_plain_http() { "" } else { "https:" };
    Ok(Redirect::temporary(&format!("{scheme}//{}{path}", leader.http)).into_response())
}
