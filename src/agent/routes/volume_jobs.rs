//! Starts the leader's jobs on volumes, and reports how they do.

use axum::body::{Body, to_bytes};
use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};

use super::{Context, FromMaster, not_found};

/// A job may contain the state of the cluster, whose backup has at most 2 GiB.
const JOB_BYTES_MAX: usize = (2 << 30) + (1 << 20);

/// Responds at once. A leader that gets no response sends the job again, which a restarted agent would run a second time.
pub(super) async fn start(
    _: FromMaster,
    State(context): State<Context>,
    Path(id): Path<String>,
    body: Body,
) -> Response {
    // The id becomes a tag of restic.
    let is_id =
        id.len() <= 255 && id.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(&byte));
    let job = to_bytes(body, JOB_BYTES_MAX).await.ok().and_then(|bytes| rmp_serde::from_slice(&bytes).ok());
    let Some(job) = job.filter(|_| is_id) else {
        return (StatusCode::BAD_REQUEST, "cannot read the job; upgrade the agent\n").into_response();
    };
    match context.jobs.start(&id, job) {
        Some(state) => axum::Json(state).into_response(),
        None => (StatusCode::SERVICE_UNAVAILABLE, "too many jobs on volumes are running\n").into_response(),
    }
}

pub(super) async fn show(_: FromMaster, State(context): State<Context>, Path(id): Path<String>) -> Response {
    match context.jobs.poll(&id).await {
        Some(state) => axum::Json(state).into_response(),
        None => not_found("was restarted before it had finished".to_owned()),
    }
}
