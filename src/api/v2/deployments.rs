//! Lists and cancels deployments.

use axum::Json;
use axum::extract::State;
use axum::http::{StatusCode, Uri};
use axum::response::{IntoResponse, Response};
use serde_json::Value;

use crate::access::Admitted;
use crate::context::Context;
use crate::error::ApiError;
use crate::extract::{Query, is_boolean, path_after};
use crate::http::headers::INDEX;
use crate::server::write_request::deployment_response;
use crate::wire::deployment::{deployment_json, result_json};
use platformd_core::domain::{AppId, DeploymentId};
use platformd_master::service::Cancel;

/// `GET /v2/deployments`
pub(crate) async fn list(State(context): State<Context>, query: Query) -> Result<Response, ApiError> {
    let view = context.read(query.is_stale()).await?;
    let all = view.deployments.values().chain(view.failed_deployments.values());
    let deployments: Vec<Value> = all.map(|row| deployment_json(&view, row)).collect();
    Ok(Json(deployments).into_response())
}

/// `DELETE /v2/deployments/{id}`: rolls the deployment back, or with `force` only stops it.
pub(crate) async fn cancel(
    State(context): State<Context>,
    Admitted(caller): Admitted,
    uri: Uri,
    query: Query,
) -> Result<Response, ApiError> {
    let id = DeploymentId::new(path_after(&uri, "/v2/deployments/"));
    match context.service.cancel_deployment(&caller, &id, kind_of_cancel(&query)?).await? {
        Some(undo) => {
            let body = result_json(undo.version, &undo.deployment);
            Ok(deployment_response(StatusCode::OK, &body, &undo))
        }
        None => {
            Ok((StatusCode::ACCEPTED, [(INDEX, context.store().snapshot().index.to_string())])
                .into_response())
        }
    }
}

fn kind_of_cancel(query: &Query) -> Result<Cancel, ApiError> {
    if query.flag("force", false) {
        return Ok(Cancel::Force);
    }
    // Taking it for false, like other flags, would roll back a database.
    if let Some(value) = query.get("keepWriters").filter(|value| !is_boolean(value)) {
        let problem = format!("invalid keepWriters '{value}'; use true or false");
        return Err(ApiError::new(StatusCode::BAD_REQUEST, problem));
    }
    if !query.flag("keepWriters", false) {
        return Ok(Cancel::Undo);
    }
    let parse = |app: &str| {
        let invalid = |error| format!("invalid include '{app}': {error}; name an app, such as /shop/db");
        AppId::parse(app).map_err(|error| ApiError::new(StatusCode::BAD_REQUEST, invalid(error)))
    };
    Ok(Cancel::KeepWriters { include: query.all("include").map(parse).collect::<Result<_, _>>()? })
}
