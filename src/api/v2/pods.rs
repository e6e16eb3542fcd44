//! Pods: definitions, status, versions and instances.

use std::collections::BTreeSet;

use axum::Json;
use axum::extract::State;
use axum::http::{HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use serde_json::Value;

use super::app_path::PathId;
use super::app_writes::set_location;
use super::apps::parse_version;
use crate::context::Context;
use crate::error::ApiError;
use crate::extract::Query;
use crate::extract::decoding::decode_json;
use crate::http::headers::{DEPLOYMENT, INDEX, warn};
use crate::route::Resource;
use crate::server::write_request::{WriteRequest, deployment_response};
use crate::wire::app::Decoded;
use crate::wire::decode::AppError;
use crate::wire::embeds::all_pods;
use crate::wire::limits::check_listed;
use crate::wire::pod::{decode_pod, pod_json, status_json};
use platformd_base::env::blocking;
use platformd_core::api_types::definitions::Warning;
use platformd_core::domain::{AppId, AppVersion, InstanceId, RunSpec, SpecVersion, Violation};
use platformd_core::state::ClusterState;
use platformd_master::service::{Edit, KillMode, ServiceError, StartedDeployment};

fn missing(id: &PathId) -> ApiError {
    ApiError::missing(format!("Pod '{}' does not exist", id.as_str()))
}

fn find<'a>(state: &'a ClusterState, id: &PathId) -> Result<&'a AppVersion, ApiError> {
    let pod = id.app().and_then(|id| state.current(&id)).filter(|pod| pod.spec.pod.is_some());
    pod.ok_or_else(|| missing(id))
}

/// `GET /v2/pods`. Clients ask with HEAD whether pods are supported.
pub(crate) async fn list(State(context): State<Context>, query: Query) -> Result<Response, ApiError> {
    let view = context.read(query.is_stale()).await?;
    let work = move || Json(all_pods(&view).map(pod_json).collect::<Vec<_>>()).into_response();
    Ok(blocking(work).await)
}

pub(super) async fn show(
    State(context): State<Context>,
    id: PathId,
    query: Query,
) -> Result<Response, ApiError> {
    let view = context.read(query.is_stale()).await?;
    Ok(Json(pod_json(find(&view, &id)?)).into_response())
}

pub(super) async fn statuses(State(context): State<Context>, query: Query) -> Result<Response, ApiError> {
    let view = context.read(query.is_stale()).await?;
    let all = move || all_pods(&view).map(|pod| status_json(&view, pod)).collect();
    Ok(Json(Value::Array(blocking(all).await)).into_response())
}

pub(super) async fn status(
    State(context): State<Context>,
    id: PathId,
    query: Query,
) -> Result<Response, ApiError> {
    let view = context.read(query.is_stale()).await?;
    Ok(Json(status_json(&view, find(&view, &id)?)).into_response())
}

/// Latest first.
pub(super) async fn versions(
    State(context): State<Context>,
    id: PathId,
    query: Query,
) -> Result<Response, ApiError> {
    let view = context.read(query.is_stale()).await?;
    let pod = find(&view, &id)?;
    let mut versions: Vec<String> =
        view.app_versions(&pod.app).map(|(version, _)| version.to_string()).collect();
    versions.reverse();
    Ok(Json(versions).into_response())
}

pub(super) async fn version(
    State(context): State<Context>,
    id: PathId,
    Resource { item: version, .. }: Resource,
    query: Query,
) -> Result<Response, ApiError> {
    let view = context.read(query.is_stale()).await?;
    let (pod, at) = (find(&view, &id)?, parse_version(&version)?);
    let app_version = view.versions.get(&(pod.app.clone(), SpecVersion(at)));
    let message = format!("Pod '{}' does not exist in version {at}", pod.app);
    let app_version = app_version.filter(|app_version| app_version.spec.pod.is_some());
    Ok(Json(pod_json(app_version.ok_or_else(|| ApiError::missing(message))?)).into_response())
}

async fn decode(request: &WriteRequest) -> Result<(AppId, Decoded), ApiError> {
    let mut decoded = decode_json(request.json_bytes()?, |body| Ok(decode_pod(&body)?)).await?;
    let missing = || AppError::InvalidJson(vec![Violation::new("/id", "error.path.missing")]);
    Ok((decoded.id.take().ok_or_else(missing)?, decoded))
}

/// Responds with the pod as it was requested, and its new version.
fn started_response(
    status: StatusCode,
    id: AppId,
    spec: RunSpec,
    started: &StartedDeployment,
    warnings: Vec<Warning>,
) -> Response {
    let version = started.version;
    let pod = AppVersion { app: id, spec, last_scaling: version, last_config_change: version, keys_index: 0 };
    let mut response = deployment_response(status, &pod_json(&pod), started);
    warn(&mut response, &Warning::messages(warnings));
    response
}

/// `POST /v2/pods`
pub(crate) async fn create(
    State(context): State<Context>,
    request: WriteRequest,
) -> Result<Response, ApiError> {
    let (id, decoded) = decode(&request).await?;
    let edits = vec![(id.clone(), Edit::Create(Box::new(decoded.spec.clone())))];
    let started = match context.service.edit_apps(edits, request.options(false)).await {
        Err(ServiceError::AppExists(id)) => {
            return Err(ServiceError::Conflict(format!("A pod with id [{id}] already exists.")).into());
        }
        result => result?,
    };
    let path = id.to_string();
    let mut response = started_response(StatusCode::CREATED, id, decoded.spec, &started, decoded.warnings);
    set_location(&mut response, &request, &path);
    Ok(response)
}

/// `PUT /v2/pods/{id}`: creates or replaces a pod.
pub(crate) async fn put(
    State(context): State<Context>,
    path: PathId,
    request: WriteRequest,
) -> Result<Response, ApiError> {
    let (id, decoded) = decode(&request).await?;
    if id.as_str() != path.as_str() {
        let message = format!("'{}' does not match definition's id ('{id}')", path.as_str());
        return Err(ApiError::new(StatusCode::BAD_REQUEST, message));
    }
    let edits = vec![(id.clone(), request.with_parameters(Edit::Put(Box::new(decoded.spec.clone())))?)];
    let started = context.service.edit_apps(edits, request.options(false)).await?;
    Ok(started_response(StatusCode::OK, id, decoded.spec, &started, decoded.warnings))
}

pub(super) async fn kill_several(
    State(context): State<Context>,
    id: PathId,
    request: WriteRequest,
) -> Result<Response, ApiError> {
    let view = context.read(/* stale */ false).await?;
    let pod = find(&view, &id)?;
    let ids = decode_json(request.json_bytes()?, |body| Ok(parse_instances(&body)?)).await?;
    Ok(Json(kill(&context, &view, pod, &ids, &request).await?).into_response())
}

pub(super) async fn kill_one(
    State(context): State<Context>,
    id: PathId,
    Resource { item: instance, .. }: Resource,
    request: WriteRequest,
) -> Result<Response, ApiError> {
    let view = context.read(/* stale */ false).await?;
    let killed =
        kill(&context, &view, find(&view, &id)?, &[InstanceId::new(instance.as_str())].into(), &request)
            .await?;
    let missing = || ApiError::missing(format!("Instance '{instance}' does not exist"));
    Ok(Json(killed.into_iter().next().ok_or_else(missing)?).into_response())
}

/// `DELETE` with anything else after `::`. An unknown pod is reported first.
pub(super) async fn unknown_part(State(context): State<Context>, id: PathId) -> Result<Response, ApiError> {
    let view = context.read(/* stale */ false).await?;
    find(&view, &id).and(Err(ApiError::unknown_uri()))
}

/// `DELETE /v2/pods/{id}`
pub(super) async fn delete(
    State(context): State<Context>,
    id: PathId,
    request: WriteRequest,
) -> Result<Response, ApiError> {
    let view = context.read(/* stale */ false).await?;
    let pod = find(&view, &id)?;
    let edits = vec![(pod.app.clone(), Edit::Remove)];
    let started = context.service.edit_apps(edits, request.options(false)).await?;
    let mut response = StatusCode::ACCEPTED.into_response();
    if let Ok(deployment) = HeaderValue::try_from(started.deployment.as_str()) {
        response.headers_mut().insert(header::LOCATION, deployment.clone());
        response.headers_mut().insert(DEPLOYMENT, deployment);
        response.headers_mut().insert(INDEX, HeaderValue::from(started.index));
    }
    Ok(response)
}

/// A JSON array of instance ids.
fn parse_instances(body: &Value) -> Result<BTreeSet<InstanceId>, AppError> {
    check_listed(body, "/")?;
    let invalid = |path: String, code| AppError::InvalidJson(vec![Violation::new(path, code)]);
    let items = body.as_array().ok_or_else(|| invalid("/".to_owned(), "error.expected.jsarray"))?;
    let id = |(at, item): (usize, &Value)| {
        let text = item.as_str().ok_or_else(|| invalid(format!("({at})"), "error.expected.jsstring"))?;
        Ok(InstanceId::new(text))
    };
    items.iter().enumerate().map(id).collect()
}

/// Kills instances of a pod. Returns the status that they had before they were killed.
async fn kill(
    context: &Context,
    state: &ClusterState,
    pod: &AppVersion,
    ids: &BTreeSet<InstanceId>,
    request: &WriteRequest,
) -> Result<Vec<Value>, ApiError> {
    let rows = state.app_instances(&pod.app).filter(|row| !row.expunged && ids.contains(&row.id));
    let tasks: Vec<_> = rows.filter_map(|row| Some((row, row.task.as_ref()?.id.clone()))).collect();
    let mut status = status_json(state, pod);
    let all = status.get_mut("instances").map(Value::take).unwrap_or_default();
    let is_killed = |instance: &Value| {
        tasks.iter().any(|(row, _)| instance.get("id").is_some_and(|id| id == row.id.as_str()))
    };
    let killed =
        all.as_array().into_iter().flatten().filter(|instance| is_killed(instance)).cloned().collect();
    if !tasks.is_empty() {
        let mode = if request.query.flag("wipe", false) { KillMode::Wipe } else { KillMode::Relaunch };
        let tasks = tasks.iter().map(|(_, task)| task.clone()).collect();
        context.service.kill_tasks(tasks, mode, request.options(false)).await?;
    }
    Ok(killed)
}
