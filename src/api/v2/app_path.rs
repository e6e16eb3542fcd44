//! Routes requests below `/v2/apps/` to their handlers.

use axum::extract::{FromRequestParts, State};
use axum::http::request::Parts;
use axum::http::{HeaderMap, StatusCode};
use axum::response::Response;

use super::{app_tasks, app_writes, apps, explain};
use crate::api::app_path::AppPath;
use crate::api::context::Context;
use crate::api::error::ApiError;
use crate::api::extract::{Query, path_after};
use crate::api::write_request::WriteRequest;

const PREFIX: &str = "/v2/apps/";

impl<S: Sync> FromRequestParts<S> for AppPath {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, ApiError> {
        Ok(Self::parse(&path_after(&parts.uri, PREFIX)))
    }
}

fn not_allowed() -> ApiError {
    ApiError::from_status(StatusCode::METHOD_NOT_ALLOWED)
}

pub(in crate::api) async fn get(
    State(context): State<Context>,
    path: AppPath,
    query: Query,
    headers: HeaderMap,
) -> Result<Response, ApiError> {
    match path {
        AppPath::App(id) => apps::show(&context, &id, &query, &headers).await,
        AppPath::Group(group) => apps::list_group(&context, &group, &query, &headers).await,
        AppPath::Tasks(id) => app_tasks::list(&context, &id, &query, &headers).await,
        AppPath::GroupTasks(group) => app_tasks::list_group(&context, &group, &query, &headers).await,
        AppPath::Versions(id) => apps::versions(&context, &id, &query).await,
        AppPath::Version(id, version) => apps::version(&context, &id, &version, &query).await,
        AppPath::Explain(id) => explain::show(&context, &id, &query, &headers).await,
        AppPath::Task(..) | AppPath::Restart(_) => {
            apps::show(&context, &path.as_app().ok_or_else(not_allowed)?, &query, &headers).await
        }
    }
}

pub(in crate::api) async fn post(
    State(context): State<Context>,
    path: AppPath,
    request: WriteRequest,
) -> Result<Response, ApiError> {
    match path {
        AppPath::Restart(id) => app_writes::restart(&context, &id, &request).await,
        _ => Err(not_allowed()),
    }
}

pub(in crate::api) async fn put(
    State(context): State<Context>,
    path: AppPath,
    request: WriteRequest,
) -> Result<Response, ApiError> {
    let result = app_writes::put(&context, &path.as_app().ok_or_else(not_allowed)?, &request).await;
    result.map_err(|error| app_writes::with_warnings(error, &request))
}

pub(in crate::api) async fn patch(
    State(context): State<Context>,
    path: AppPath,
    request: WriteRequest,
) -> Result<Response, ApiError> {
    let result = app_writes::patch(&context, &path.as_app().ok_or_else(not_allowed)?, &request).await;
    result.map_err(|error| app_writes::with_warnings(error, &request))
}

pub(in crate::api) async fn delete(
    State(context): State<Context>,
    path: AppPath,
    request: WriteRequest,
) -> Result<Response, ApiError> {
    match path {
        AppPath::Tasks(id) => app_tasks::kill_all(&context, &id, &request).await,
        AppPath::Task(id, task) => app_tasks::kill_one(&context, &id, &task, &request).await,
        other => app_writes::remove(&context, &other.as_app().ok_or_else(not_allowed)?, &request).await,
    }
}
