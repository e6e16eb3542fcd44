//! `/v1/deployments`: running deployments with the progress of each upgrade, and the latest ones that have ended.

use axum::Json;
use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};

use crate::access::Admitted;
use crate::context::Context;
use crate::error::ApiError;
use crate::extract::Query;
use platformd_base::env::blocking;
use platformd_core::api_types::deployments::{Deployment, DeploymentList};
use platformd_core::api_types::failure::FailedTask;
use platformd_core::domain::{DeploymentId, Timestamp};
use platformd_core::state::{ClusterState, DeploymentRow};

/// `GET /v1/deployments`: running deployments, or with `ended=true` the latest that have ended.
pub(crate) async fn list(State(context): State<Context>, query: Query) -> Result<Response, ApiError> {
    let view = context.read(query.is_stale()).await?;
    let (now, are_ended) = (context.now().max(view.now), query.flag("ended", false));
    let work = move || {
        let deployments = if are_ended {
            view.ended_deployments.values().map(|row| Deployment::ended(row)).collect()
        } else {
            view.deployments.values().map(|row| running(&context, &view, row, now)).collect()
        };
        Json(DeploymentList { index: view.index, deployments }).into_response()
    };
    Ok(blocking(work).await)
}

/// `GET /v1/deployments/{id}`: a running deployment, or one of the latest that have ended.
pub(crate) async fn show(
    State(context): State<Context>,
    Path(id): Path<String>,
    query: Query,
) -> Result<Response, ApiError> {
    let view = context.read(query.is_stale()).await?;
    let now = context.now().max(view.now);
    let body = find(&context, &view, &DeploymentId::new(&*id), now).ok_or_else(|| missing(&id))?;
    Ok(Json(body).into_response())
}

/// `POST /v1/deployments/{id}/promote`: promotes a canary, or stops the old instances that a blue-green upgrade still keeps.
pub(crate) async fn promote(
    State(context): State<Context>,
    Admitted(caller): Admitted,
    Path(id): Path<String>,
) -> Result<Response, ApiError> {
    context.service.promote(&caller, &DeploymentId::new(&*id)).await?;
    respond_with_deployment(&context, &id)
}

/// `POST /v1/deployments/{id}/pause`: stops the upgrade until it is resumed.
pub(crate) async fn pause(
    State(context): State<Context>,
    Admitted(caller): Admitted,
    Path(id): Path<String>,
) -> Result<Response, ApiError> {
    context.service.set_paused(&caller, &DeploymentId::new(&*id), true).await?;
    respond_with_deployment(&context, &id)
}

/// `POST /v1/deployments/{id}/resume`
pub(crate) async fn resume(
    State(context): State<Context>,
    Admitted(caller): Admitted,
    Path(id): Path<String>,
) -> Result<Response, ApiError> {
    context.service.set_paused(&caller, &DeploymentId::new(&*id), false).await?;
    respond_with_deployment(&context, &id)
}

fn respond_with_deployment(context: &Context, id: &str) -> Result<Response, ApiError> {
    let view = context.store().snapshot();
    let now = context.now().max(view.now);
    let body = find(context, &view, &DeploymentId::new(id), now).ok_or_else(|| missing(id))?;
    Ok(Json(body).into_response())
}

fn running(context: &Context, state: &ClusterState, row: &DeploymentRow, now: Timestamp) -> Deployment {
    let mut deployment = Deployment::running(state, row, now);
    deployment
        .apps
        .iter_mut()
        .for_each(|app| crate::progress::error_rates::add_version_errors(context, state, app));
    deployment
}

/// Includes the failures of its tasks, which are kept for longer than other details of ended deployments.
fn find(context: &Context, state: &ClusterState, id: &DeploymentId, now: Timestamp) -> Option<Deployment> {
    let failures = state.failures.get(id);
    let ended = || state.ended_deployments.values().find(|ended| ended.deployment.id == *id);
    let found = match state.deployments.get(id) {
        Some(row) => Some(running(context, state, row, now)),
        None => ended().map(|ended| Deployment::ended(ended)),
    };
    let from_failures = || {
        Some(Deployment {
            id: id.to_string(),
            version: failures?.version.to_string(),
            ..Deployment::default()
        })
    };
    let tasks = failures.iter().flat_map(|failures| &failures.tasks);
    Some(Deployment {
        failure_count: Some(failures.map_or(0, |failures| failures.count)),
        failures: Some(tasks.map(|task| FailedTask::of(state, task)).collect()),
        ..found.or_else(from_failures)?
    })
}

fn missing(id: &str) -> ApiError {
    let message = format!("deployment '{id}' is not running and has not ended recently");
    ApiError::new(StatusCode::NOT_FOUND, message)
}
