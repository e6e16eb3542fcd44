//! `GET /v1/backup`: the whole state as one file.

use axum::extract::State;
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};

use crate::context::Context;
use crate::error::ApiError;
use crate::extract::Query;

pub(crate) async fn download(State(context): State<Context>, query: Query) -> Result<Response, ApiError> {
    let view = context.read(query.is_stale()).await?;
    if view.cluster.is_none() {
        return Err(ApiError::new(StatusCode::CONFLICT, "The cluster has no state yet. Try again."));
    }
    let bytes = context.backups.encode(view).await.map_err(|error| {
        ApiError::new(StatusCode::INTERNAL_SERVER_ERROR, format!("Cannot make a backup: {error}."))
    })?;
    let headers = [(header::CONTENT_TYPE, "application/octet-stream"), (header::CACHE_CONTROL, "no-store")];
    Ok((headers, bytes).into_response())
}
