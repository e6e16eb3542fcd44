//! Adds and removes masters.

use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use serde_json::json;

use crate::context::{Context, ReplaceError};
use crate::error::ApiError;
use crate::extract::JsonBytes;
use platformd_core::api_types::members::MemberIds;

/// More than a cluster has.
const IDS_MAX: usize = 16;

/// `POST /v1/members/add`. Repeating the request is harmless.
pub(crate) async fn add(
    State(context): State<Context>,
    JsonBytes(bytes): JsonBytes,
) -> Result<Response, ApiError> {
    respond("added", context.members.add(decode_ids(&bytes)?).await)
}

/// `POST /v1/members/remove`
pub(crate) async fn remove(
    State(context): State<Context>,
    JsonBytes(bytes): JsonBytes,
) -> Result<Response, ApiError> {
    respond("removed", context.members.remove(decode_ids(&bytes)?).await)
}

fn respond(message: &str, outcome: Result<(), ReplaceError>) -> Result<Response, ApiError> {
    match outcome {
        Ok(()) => Ok(Json(json!({ "message": message })).into_response()),
        Err(ReplaceError::NotAMember(why)) => Err(ApiError::new(StatusCode::UNPROCESSABLE_ENTITY, why)),
        Err(error) => Err(error.into()),
    }
}

fn decode_ids(bytes: &[u8]) -> Result<Vec<u64>, ApiError> {
    let invalid = |status, problem: &dyn std::fmt::Display| {
        let usage = "send {\"ids\": [\"4711\"]} with ids from 'platformd members list'";
        ApiError::new(status, format!("invalid request: {problem}; {usage}"))
    };
    let MemberIds { ids } = serde_json::from_slice(bytes).map_err(|error| {
        invalid(
            if error.is_data() { StatusCode::UNPROCESSABLE_ENTITY } else { StatusCode::BAD_REQUEST },
            &error,
        )
    })?;
    if !(1..=IDS_MAX).contains(&ids.len()) {
        return Err(invalid(StatusCode::UNPROCESSABLE_ENTITY, &format!("expected 1 to {IDS_MAX} ids")));
    }
    let parse = |(at, id): (usize, &String)| {
        id.parse().map_err(|_| {
            invalid(StatusCode::UNPROCESSABLE_ENTITY, &format!("/ids/{at} is not the id of a master"))
        })
    };
    ids.iter().enumerate().map(parse).collect()
}
