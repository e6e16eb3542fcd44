//! `/v1/projects`: shows, stops, starts, rolls back and deletes a project or a group.

use std::collections::BTreeSet;

use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use serde_json::json;

use super::definitions::check_length;
use super::invalid;
use crate::access::Admitted;
use crate::context::Context;
use crate::error::ApiError;
use crate::extract::Query;
use crate::route::Resource;
use crate::server::write_request::{WriteRequest, deployment_response};
use crate::wire::changes::{describe_preview, describe_start, left_apps, release_changes};
use crate::wire::decode::parse_body;
use platformd_base::env::blocking;
use platformd_base::store::View;
use platformd_core::api_types::definitions::{DeployResponse, Warning};
use platformd_core::api_types::projects::{
    AppRollbackRequest, MESSAGE_BYTES_MAX, ProjectInfo, RollbackRequest,
};
use platformd_core::domain::{ActionKind, AppId, AppVersion, Object, Permission, SpecVersion, Timestamp};
use platformd_master::service::{
    ProjectEdit, RollbackChoice, StartedDeployment, choose_rollback, project_info,
};

/// Of the names in `include`, and of warnings.
const LISTED_MAX: usize = 256;

fn parse_id(resource: &Resource) -> Result<AppId, ApiError> {
    AppId::parse(&resource.id)
        .map_err(|error| ApiError::new(StatusCode::BAD_REQUEST, format!("invalid id: {error}")))
}

pub(super) async fn show(
    State(context): State<Context>,
    Admitted(caller): Admitted,
    resource: Resource,
    query: Query,
) -> Result<Json<ProjectInfo>, ApiError> {
    let (id, view) = (parse_id(&resource)?, context.read(query.is_stale()).await?);
    let missing = ApiError::new(StatusCode::NOT_FOUND, format!("Project '{id}' does not exist"));
    let release = query.get("release").map(str::parse::<u32>).transpose();
    let release = release
        .map_err(|_| ApiError::new(StatusCode::BAD_REQUEST, "invalid 'release'; expected its number"))?;
    let work = move || {
        let changes = release.map(|number| release_changes(&view, &id, number, caller.access.reads_values()));
        Some(ProjectInfo { changes, ..project_info(&view, &id)? })
    };
    blocking(work).await.map(Json).ok_or(missing)
}

pub(super) async fn stop(
    State(context): State<Context>,
    resource: Resource,
    request: WriteRequest,
) -> Result<Response, ApiError> {
    change(context, parse_id(&resource)?, ProjectEdit::Stop, request).await
}

pub(super) async fn start(
    State(context): State<Context>,
    resource: Resource,
    request: WriteRequest,
) -> Result<Response, ApiError> {
    change(context, parse_id(&resource)?, ProjectEdit::Start, request).await
}

pub(super) async fn delete(
    State(context): State<Context>,
    resource: Resource,
    request: WriteRequest,
) -> Result<Response, ApiError> {
    change(context, parse_id(&resource)?, ProjectEdit::Delete, request).await
}

pub(super) async fn roll_back(
    State(context): State<Context>,
    resource: Resource,
    request: WriteRequest,
) -> Result<Response, ApiError> {
    let body: RollbackRequest =
        serde_json::from_value(parse_body(request.json_bytes()?)?).map_err(invalid)?;
    check_length("message", body.message.as_deref(), MESSAGE_BYTES_MAX)?;
    if body.include.len() > LISTED_MAX {
        return Err(invalid(format!("'include' has {} names; use at most {LISTED_MAX}", body.include.len())));
    }
    let (id, is_dry_run, edit) = (parse_id(&resource)?, body.dry_run, ProjectEdit::Rollback(body));
    if is_dry_run {
        preview(context, id, edit, request).await
    } else {
        change(context, id, edit, request).await
    }
}

/// `POST /v1/apps/{app}/rollback`
pub(super) async fn roll_back_app(
    State(context): State<Context>,
    resource: Resource,
    request: WriteRequest,
) -> Result<Response, ApiError> {
    let body: AppRollbackRequest =
        serde_json::from_value(parse_body(request.json_bytes()?)?).map_err(invalid)?;
    let id = parse_id(&resource)?;
    let version = if let Some(version) = &body.version {
        let invalid = || invalid("invalid 'version'; expected one such as 2026-01-31T12:00:00.000Z");
        SpecVersion(Timestamp::parse(version).ok_or_else(invalid)?)
    } else {
        request.caller.note_object(id.as_str());
        request.caller.authorize(Permission::Deploy, Object::App(&id))?;
        let view = context.read(/* stale */ false).await?;
        // The first attempt has changed the versions from which to choose.
        if let Some(started) = context.service.idempotent_result(&request.options(false))? {
            return Ok(respond(&context, &started, None));
        }
        match choose_version(view, id.clone()).await? {
            RollbackChoice::Version(version) => version,
            RollbackChoice::AlreadyUndone(version) => {
                request.caller.note_unchanged();
                let already_undone = Some(version.to_string());
                return Ok(
                    Json(DeployResponse { already_undone, ..DeployResponse::default() }).into_response()
                );
            }
        }
    };
    let edit = ProjectEdit::RollbackApp(version);
    if body.dry_run {
        preview(context, id, edit, request).await
    } else {
        change(context, id, edit, request).await
    }
}

async fn choose_version(view: View, id: AppId) -> Result<RollbackChoice, ApiError> {
    if !view.apps.contains(&id) {
        return Err(ApiError::missing_app(&id));
    }
    let none = format!(
        "{id} has no earlier definition that worked; 'platformd status {id}' lists its versions for --to VERSION"
    );
    blocking(move || choose_rollback(&view, &id))
        .await
        .ok_or_else(|| ApiError::new(StatusCode::CONFLICT, none))
}

fn restored_version(edit: &ProjectEdit) -> Option<String> {
    if let ProjectEdit::RollbackApp(version) = edit { Some(version.to_string()) } else { None }
}

fn with_notes(notes: &[(AppId, String)]) -> DeployResponse {
    let warning = |(app, message): &(AppId, String)| Warning::new(app.to_string(), message.clone());
    DeployResponse {
        warnings: notes.iter().take(LISTED_MAX).map(warning).collect(),
        ..DeployResponse::default()
    }
}

async fn preview(
    context: Context,
    id: AppId,
    edit: ProjectEdit,
    request: WriteRequest,
) -> Result<Response, ApiError> {
    let view = context.read(/* stale */ false).await?;
    let work = move || -> Result<DeployResponse, ApiError> {
        let preview = context.service.preview_project(&request.caller, &view, &id, &edit)?;
        let mut response =
            DeployResponse { restores_version: restored_version(&edit), ..with_notes(&preview.warnings) };
        response.warnings.extend(left_apps(&view, &request.caller.access, &preview));
        describe_preview(&view, &preview, &mut response);
        Ok(response)
    };
    Ok(Json(blocking(work).await?).into_response())
}

async fn change(
    context: Context,
    id: AppId,
    edit: ProjectEdit,
    request: WriteRequest,
) -> Result<Response, ApiError> {
    let restores_version = restored_version(&edit);
    let started = context.service.edit_project(id, edit, request.options(false)).await?;
    Ok(respond(&context, &started, restores_version))
}

fn respond(context: &Context, started: &StartedDeployment, restores_version: Option<String>) -> Response {
    let state = context.store().snapshot();
    let mut response = DeployResponse { restores_version, ..with_notes(&started.warnings) };
    describe_start(&state, started, &mut response);
    if let Some(row) = state.find_deployment(&started.deployment) {
        let defined = row.changes.iter().filter(|change| change.after.is_some());
        let mut apps: BTreeSet<AppId> = defined.map(|change| change.app.clone()).collect();
        let waited_for = row.actions().filter(|action| row.is_rollback && !apps.contains(&action.app));
        let waited_for = waited_for.filter(|action| action.kind != ActionKind::Stop);
        let (migrations, services): (BTreeSet<AppId>, BTreeSet<AppId>) = waited_for
            .map(|action| action.app.clone())
            .partition(|app| state.current(app).is_some_and(AppVersion::is_migration));
        response.awaited = migrations.into_iter().collect();
        // A database that keeps its new version holds up the rollback until it is ready.
        apps.extend(services);
        response.apps = apps.into_iter().collect();
    }
    deployment_response(StatusCode::OK, &json!(response), started)
}
