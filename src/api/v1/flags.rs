//! `/v1/flags`: feature flags.

use axum::Json;
use axum::extract::{Path, State};
use axum::http::{HeaderMap, StatusCode};
use axum::response::{IntoResponse, Response};
use serde_json::{Map, Value, json};

use crate::context::Context;
use crate::error::ApiError;
use crate::extract::Query;
use crate::extract::decoding::decode_bytes;
use crate::http::accept;
use crate::http::accept::accept_header;
use crate::http::headers::JSON;
use crate::server::write_request::WriteRequest;
use crate::wire::decode::parse_body;
use platformd_master::service::{Flag, FlagType, FlagUpdate, find_flag, flags, is_on_for};

/// `GET /v1/flags`: all flags. The plain text format has one line per flag: name, type and JSON value.
/// With `user`, the JSON format also says whether each flag of type `share` is on for this user.
pub(crate) async fn list(
    State(context): State<Context>,
    query: Query,
    headers: HeaderMap,
) -> Result<Response, ApiError> {
    let view = context.read(query.is_stale()).await?;
    if accept::best(accept_header(&headers), &[JSON, "text/plain"]) == Some("text/plain") {
        // For shells, and languages that cannot read JSON without a library.
        let line = |(name, flag): (&str, Flag)| format!("{name} {} {}\n", flag.kind.as_str(), flag.value);
        return Ok(flags(&view).map(line).collect::<String>().into_response());
    }
    let flag_json = |(name, flag): (&str, Flag)| {
        let mut json = json!({ "type": flag.kind, "value": flag.value, "description": flag.description });
        let share = flag.value.as_f64().filter(|_| flag.kind == FlagType::Share);
        if let (Some(share), Some(user), Some(json)) = (share, query.get("user"), json.as_object_mut()) {
            json.insert("isOn".to_owned(), is_on_for(name, share, user).into());
        }
        (name.to_owned(), json)
    };
    let flags: Map<String, Value> = flags(&view).map(flag_json).collect();
    Ok(Json(json!({ "index": view.index, "flags": flags })).into_response())
}

/// `GET /v1/flags/NAME`: a flag with its history, even if the flag was deleted.
pub(crate) async fn show(
    State(context): State<Context>,
    Path(name): Path<String>,
    query: Query,
) -> Result<Response, ApiError> {
    let view = context.read(query.is_stale()).await?;
    let flag = find_flag(&view, &name)
        .ok_or_else(|| ApiError::new(StatusCode::NOT_FOUND, format!("Flag '{name}' does not exist")))?;
    Ok(Json(flag).into_response())
}

/// `PUT /v1/flags/NAME`: creates or changes a flag. Like `/v1/kv`, it ignores the content type.
pub(crate) async fn put(
    State(context): State<Context>,
    Path(name): Path<String>,
    request: WriteRequest,
) -> Result<Response, ApiError> {
    let decode = |bytes: &[u8]| {
        let body = parse_body(bytes).map_err(|error| error.to_string())?;
        serde_json::from_value::<FlagUpdate>(body).map_err(|error| error.to_string())
    };
    let update = decode_bytes(request.any_bytes(), decode).await.map_err(|error| {
        let message = format!("invalid flag: {error}; expected {{\"type\": \"bool\", \"value\": true}}");
        ApiError::new(StatusCode::BAD_REQUEST, message)
    })?;
    let flag = context.service.set_flag(&request.caller, &name, Some(update)).await?;
    Ok(Json(flag).into_response())
}

/// `DELETE /v1/flags/NAME`. The history stays.
pub(crate) async fn delete(
    State(context): State<Context>,
    Path(name): Path<String>,
    request: WriteRequest,
) -> Result<Response, ApiError> {
    let flag = context.service.set_flag(&request.caller, &name, None).await?;
    Ok(Json(flag).into_response())
}
