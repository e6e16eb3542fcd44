//! Shows the leader, and makes it step down.

use std::time::Duration;

use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use serde_json::json;

use crate::context::Context;
use crate::error::ApiError;
use crate::extract::Query;
use platformd_base::env;

/// Delay before the leader steps down, so that the client gets the response. Source: Marathon.
const STEP_DOWN_DELAY: Duration = Duration::from_millis(500);

fn no_leader() -> ApiError {
    ApiError::missing("There is no leader")
}

/// `GET /v2/leader`
pub(crate) async fn get(State(context): State<Context>) -> Result<Response, ApiError> {
    let leader = context.leadership().leader.ok_or_else(no_leader)?;
    Ok(Json(json!({ "leader": leader.http })).into_response())
}

/// `DELETE /v2/leader`
pub(crate) async fn step_down(State(context): State<Context>, query: Query) -> Result<Response, ApiError> {
    if let Some(name) = ["backup", "restore"].into_iter().find(|name| query.get(name).is_some()) {
        let message = format!("'{name}' is not supported. Remove it to make the leader step down.");
        return Err(ApiError::new(StatusCode::BAD_REQUEST, message));
    }
    if !context.is_leader() {
        return Err(no_leader());
    }
    let step_down = context.step_down.clone();
    env::spawn(async move {
        tokio::time::sleep(STEP_DOWN_DELAY).await;
        step_down.step_down();
    });
    Ok(Json(json!({ "message": "Leadership abdicated", "details": [] })).into_response())
}
