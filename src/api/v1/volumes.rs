//! `/v1/volumes`: lists, purges, restores, exports and imports persistent volumes.

use std::sync::Arc;
use std::time::Duration;

use axum::Json;
use axum::body::Body;
use axum::extract::{Path, Request, State};
use axum::http::{HeaderValue, Method, StatusCode, header};
use axum::response::{IntoResponse, Response};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde::de::DeserializeOwned;

use super::{agent_client, invalid, logs};
use crate::access::Admitted;
use crate::context::Context;
use crate::error::ApiError;
use crate::extract::{JsonBytes, Query};
use crate::wire::decode::parse_body;
use platformd_base::env::{blocking, random_uuid};
use platformd_core::api_types::volumes::{PurgeRequest, RestoreRequest, TAR, VolumeInfo, VolumeList};
use platformd_core::domain::validate::project::{DIRECTORY_RULE, is_directory_name};
use platformd_core::domain::{AppId, InstanceId};
use platformd_core::state::ClusterState;
use platformd_master::service::{RestoreMode, check_restore, find_volume, restore_agent, volume_agent};

const IMPORT_TIMEOUT: Duration = Duration::from_secs(24 * 3600);

pub(super) fn bad_request(message: impl Into<String>) -> ApiError {
    ApiError::new(StatusCode::BAD_REQUEST, message)
}

pub(super) fn parse_app(id: &str) -> Result<AppId, ApiError> {
    AppId::parse(id).map_err(|error| bad_request(format!("invalid app '{id}': {error}")))
}

pub(super) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, ApiError> {
    serde_json::from_value(parse_body(bytes)?).map_err(invalid)
}

pub(super) fn restore_mode(replace: Option<&str>, add: bool) -> Result<RestoreMode, ApiError> {
    match (replace, add) {
        (None, false) => Ok(RestoreMode::IfMissing),
        (None, true) => Ok(RestoreMode::Add),
        (Some(name), false) => Ok(RestoreMode::Replace(name.to_owned())),
        (Some(_), true) => Err(bad_request("Use either 'replace' or 'add'")),
    }
}

/// As [`restore_mode`], for a volume that has only some directories of a project.
fn merge_mode(replace: Option<&str>, add: bool) -> Result<RestoreMode, ApiError> {
    if add {
        return Err(bad_request("A project has one volume; leave out 'add'"));
    }
    Ok(replace.map_or(RestoreMode::Directories, |name| RestoreMode::Replace(name.to_owned())))
}

fn agent_path(instance: &InstanceId) -> String {
    format!("/v1/volumes/{}", utf8_percent_encode(instance.as_str(), NON_ALPHANUMERIC))
}

/// The parameter `app` may name a deleted app.
pub(crate) async fn list(State(context): State<Context>, query: Query) -> Result<Response, ApiError> {
    let app = query.get("app").map(parse_app).transpose()?;
    let view = context.read(query.is_stale()).await?;
    let work = move || {
        let project = app.as_ref().filter(|app| !view.apps.contains(*app));
        let directories = project.map(|project| view.directories_of_project(project));
        let mut list = VolumeList::of(&view, &view.persistent_volumes(app.as_ref()));
        let usage = super::machines::of_agents(&context);
        for volume in &mut list.volumes {
            volume.measured_bytes = usage.get(&volume.agent).and_then(|it| it.volume_bytes(&volume.id));
        }
        VolumeList { directories, ..list }
    };
    Ok(Json(blocking(work).await).into_response())
}

pub(crate) async fn purge(
    State(context): State<Context>,
    Admitted(caller): Admitted,
    JsonBytes(bytes): JsonBytes,
) -> Result<Response, ApiError> {
    let request: PurgeRequest = decode(&bytes)?;
    let purged = context.service.purge_volumes(&caller, &request.volumes).await?;
    Ok(Json(VolumeList::of(&context.store().snapshot(), &purged)).into_response())
}

pub(crate) async fn restore(
    State(context): State<Context>,
    Path(name): Path<String>,
    Admitted(caller): Admitted,
    JsonBytes(bytes): JsonBytes,
) -> Result<Response, ApiError> {
    let request: RestoreRequest = if bytes.is_empty() { RestoreRequest::default() } else { decode(&bytes)? };
    let app = request.app.as_deref().map(parse_app).transpose()?;
    let (replace, add) = (request.replace.as_deref(), request.add);
    let mode = if request.merge { merge_mode(replace, add)? } else { restore_mode(replace, add)? };
    let volume = context.service.restore_volume(&caller, &name, app, &mode).await?;
    Ok(Json(VolumeInfo::of(&context.store().snapshot(), &volume)).into_response())
}

pub(crate) async fn export(
    State(context): State<Context>,
    Path(name): Path<String>,
) -> Result<Response, ApiError> {
    let permit = logs::permit()?;
    let view = context.read(/* stale */ true).await?;
    let volume = find_volume(&view, &name)?;
    if volume.has_task {
        let message = volume.unknown_user_note().unwrap_or_else(|| {
            format!("Volume '{name}' is in use; stop it first with 'platformd stop {}'", volume.app)
        });
        return Err(ApiError::new(StatusCode::CONFLICT, message));
    }
    let agent = Arc::clone(&volume_agent(&view, &volume.agent)?.info);
    drop(view);
    let path = agent_path(&volume.instance);
    let archive = agent_client::request(&context, &agent, Method::GET, &path, None).await?;
    let mut response = logs::continuing(Body::new(archive.into_body()).into_data_stream(), permit);
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static(TAR));
    Ok(response)
}

/// Finds what would fail the import of one directory only after its upload.
fn check_directory(
    state: &ClusterState,
    app: &AppId,
    directory: &str,
    mode: &RestoreMode,
) -> Result<(), ApiError> {
    if !is_directory_name(directory) {
        return Err(bad_request(format!("The directory {DIRECTORY_RULE}")));
    }
    if *mode == RestoreMode::Directories
        && let Some(present) = state.project_volumes.get(app)
        && let Some(content) =
            state.persistent_volume(&present.agent, &present.volume).and_then(|it| it.content)
        && content.paths.iter().any(|path| path == directory)
    {
        let message = format!(
            "Project '{app}' already has the directory '{directory}'. Pass --replace {} to replace it; the others stay",
            present.volume.short()
        );
        return Err(ApiError::new(StatusCode::CONFLICT, message));
    }
    Ok(())
}

/// Creates an unclaimed volume, if `app` could then get it. With `dryRun`, only checks that.
pub(crate) async fn import(
    State(context): State<Context>,
    query: Query,
    request: Request,
) -> Result<Response, ApiError> {
    let app = parse_app(query.get("app").ok_or_else(|| bad_request("The parameter 'app' is missing"))?)?;
    let (directory, replace, add) = (query.get("directory"), query.get("replace"), query.flag("add", false));
    let view = context.read(/* stale */ true).await?;
    let is_merged = directory.is_some() && !view.apps.contains(&app);
    let mode = if is_merged { merge_mode(replace, add)? } else { restore_mode(replace, add)? };
    let agent = restore_agent(&view, query.get("agent"), &app, &mode)?;
    check_restore(&view, &agent, &app, &mode)?;
    let agent = Arc::clone(&volume_agent(&view, &agent)?.info);
    if let Some(directory) = directory {
        check_directory(&view, &app, directory, &mode)?;
    }
    drop(view);
    if query.flag("dryRun", false) {
        return Ok(Json(VolumeList::default()).into_response());
    }
    if request.headers().get(header::CONTENT_TYPE).is_none_or(|kind| kind != TAR) {
        return Err(ApiError::new(
            StatusCode::UNSUPPORTED_MEDIA_TYPE,
            format!("Expected Content-Type: {TAR}"),
        ));
    }
    let _permit = logs::permit()?;
    let instance = InstanceId::new_id(&app, random_uuid());
    let parameters = directory.map(|directory| format!("?directory={directory}")).unwrap_or_default();
    let upload = Request::put(agent_path(&instance) + &parameters).body(request.into_body());
    let upload = upload.map_err(|error| bad_request(error.to_string()))?;
    context.agents().send(&agent, upload, IMPORT_TIMEOUT).await?;
    let volume = context.service.wait_for_volume(&agent.id, &instance).await?;
    Ok(Json(VolumeList::of(&context.store().snapshot(), &[volume])).into_response())
}
