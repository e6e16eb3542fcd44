//! Lists and kills the tasks of an app or group.

use axum::Json;
use axum::extract::State;
use axum::http::HeaderMap;
use axum::response::{IntoResponse, Response};
use serde_json::Value;

use super::app_path::PathId;
use super::apps::{find_app, with_name};
use super::tasks::{TasksToKill, kill, prefers_text, text_response};
use crate::context::Context;
use crate::error::ApiError;
use crate::extract::Query;
use crate::route::Resource;
use crate::server::write_request::WriteRequest;
use crate::wire::embeds::{visible_task_json, visible_tasks};
use crate::wire::task::TaskContext;
use platformd_core::domain::{AppVersion, TaskId};
use platformd_core::state::ClusterState;

/// `GET /v2/apps/{id}/tasks`
pub(super) async fn list(
    State(context): State<Context>,
    id: PathId,
    query: Query,
    headers: HeaderMap,
) -> Result<Response, ApiError> {
    let view = context.read(query.is_stale()).await?;
    Ok(tasks_response(&view, &[find_app(&view, &id)?], &headers))
}

/// `GET /v2/apps/{group}/*/tasks`
pub(super) async fn list_group(
    State(context): State<Context>,
    Resource { id: group, .. }: Resource,
    query: Query,
    headers: HeaderMap,
) -> Result<Response, ApiError> {
    let view = context.read(query.is_stale()).await?;
    if !view.has_group(&group) {
        return Err(ApiError::missing_group(&group));
    }
    let apps: Vec<&AppVersion> = view.apps_in_group(&group).filter_map(|app| view.current(app)).collect();
    Ok(tasks_response(&view, &apps, &headers))
}

fn tasks_response(state: &ClusterState, apps: &[&AppVersion], headers: &HeaderMap) -> Response {
    if prefers_text(headers) {
        return text_response(state, apps);
    }
    let shown = apps.iter().flat_map(|app| visible_tasks(state, &app.app));
    let tasks: Vec<Value> =
        shown.map(|(row, task)| visible_task_json(state, row, task, TaskContext::default())).collect();
    Json(with_name("tasks", tasks)).into_response()
}

/// `DELETE /v2/apps/{id}/tasks`
pub(super) async fn kill_all(
    State(context): State<Context>,
    id: PathId,
    request: WriteRequest,
) -> Result<Response, ApiError> {
    let view = context.read(/* stale */ false).await?;
    let app = &find_app(&view, &id)?.app;
    let host = request.query.get("host").filter(|host| *host != "*");
    let on_host = visible_tasks(&view, app).filter(|(_, task)| host.is_none_or(|host| task.hostname == host));
    let ids: Vec<TaskId> = on_host.map(|(_, task)| task.id.clone()).collect();
    kill(&context, &view, TasksToKill::Several(ids), &request).await
}

/// `DELETE /v2/apps/{id}/tasks/{task}`
pub(super) async fn kill_one(
    State(context): State<Context>,
    id: PathId,
    Resource { item, .. }: Resource,
    request: WriteRequest,
) -> Result<Response, ApiError> {
    let task = TaskId::new(item);
    let view = context.read(/* stale */ false).await?;
    let app = &find_app(&view, &id)?.app;
    if !visible_tasks(&view, app).any(|(_, shown)| shown.id == task) {
        return Err(ApiError::missing(format!("Task '{task}' does not exist")));
    }
    kill(&context, &view, TasksToKill::One(task), &request).await
}
