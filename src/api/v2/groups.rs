//! Reads and changes groups.

use axum::Json;
use axum::extract::State;
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::{IntoResponse, Response};
use serde_json::{Value, json};

use super::app_path::PathId;
use super::app_writes::{set_location, started_response};
use super::apps::{parse_version, respond_from_list};
use super::group_json::{GroupEmbeds, GroupTree};
use crate::context::Context;
use crate::error::ApiError;
use crate::extract::Query;
use crate::extract::decoding::decode_json;
use crate::http::headers::{JSON, warn};
use crate::route::Resource;
use crate::server::write_request::WriteRequest;
use crate::wire::app::app_json;
use crate::wire::decode::AppError;
use crate::wire::deployment::step_json;
use crate::wire::group::{GroupUpdate, GroupUpdateKind, decode_group, decode_group_patch};
use crate::wire::pod::status_json;
use platformd_base::env::blocking;
use platformd_core::api_types::definitions::Warning;
use platformd_core::api_types::error::HazardInfo;
use platformd_core::domain::{AppId, ROOT_GROUP, SpecVersion, Violation};
use platformd_core::state::ClusterState;
use platformd_master::service::GroupEdit;

pub(super) async fn show(
    State(context): State<Context>,
    group: PathId,
    query: Query,
    headers: HeaderMap,
) -> Result<Response, ApiError> {
    let (embeds, warnings) = GroupEmbeds::of(&query);
    respond_from_list(&context, query.is_stale(), (embeds.app_embeds, warnings), move |list| {
        let (state, id) = (&*list.view, group.as_str());
        if !state.has_group(id) {
            return Err(ApiError::missing_group(id));
        }
        let version = state.groups_version();
        // The ETag covers apps and pods. The rest of the response changes only when `version` does.
        let pods = list.pods_in_group(id).filter(|_| embeds.pods);
        let pods: Vec<(AppId, String)> =
            pods.map(|pod| (pod.app.clone(), status_json(state, pod).to_string())).collect();
        let mut other_content = [&embeds.key()[..], id.as_bytes(), version.to_string().as_bytes()].concat();
        pods.iter().for_each(|(_, text)| other_content.extend_from_slice(text.as_bytes()));
        Ok(list.etag(&other_content).respond(&headers, || {
            let tree = GroupTree::new(id, list.apps_in_group(id), state.stored_groups(id));
            let text = tree.with_pods(id, &pods).json(id, version, embeds);
            ([(header::CONTENT_TYPE, JSON)], text).into_response()
        }))
    })
    .await
}

/// All apps in a group and its subgroups. The list is empty if the group does not exist.
pub(super) async fn apps(
    State(context): State<Context>,
    group: PathId,
    query: Query,
    headers: HeaderMap,
) -> Result<Response, ApiError> {
    let (embeds, warnings) = GroupEmbeds::of(&query);
    respond_from_list(&context, query.is_stale(), (embeds.app_embeds, warnings), move |list| {
        let texts: Vec<&[u8]> = list.apps_in_group(group.as_str()).map(|(_, text)| text).collect();
        Ok(list.etag(group.as_str().as_bytes()).respond(&headers, || {
            let text = [&b"["[..], &texts.join(&b','), b"]"].concat();
            ([(header::CONTENT_TYPE, JSON)], text).into_response()
        }))
    })
    .await
}

/// Versions at which the group existed, latest first.
pub(super) async fn versions(
    State(context): State<Context>,
    group: PathId,
    query: Query,
) -> Result<Response, ApiError> {
    let view = context.read(query.is_stale()).await?;
    let work = move || {
        let versions = view.versions_of_group(group.as_str());
        if versions.is_empty() && !view.has_group(group.as_str()) {
            return Err(ApiError::missing_group(group.as_str()));
        }
        let versions: Vec<String> = versions.iter().map(ToString::to_string).collect();
        Ok(Json(versions).into_response())
    };
    blocking(work).await
}

pub(super) async fn show_version(
    State(context): State<Context>,
    group: PathId,
    Resource { item: version, .. }: Resource,
    query: Query,
) -> Result<Response, ApiError> {
    let at = parse_version(&version)?;
    let view = context.read(query.is_stale()).await?;
    let (embeds, warnings) = GroupEmbeds::of(&query);
    let id = group.as_str().to_owned();
    let text = blocking(move || group_json_at_version(&view, &id, SpecVersion(at), embeds)).await;
    let missing = || ApiError::missing(format!("Group '{}' does not exist in version {at}", group.as_str()));
    let mut response = ([(header::CONTENT_TYPE, JSON)], text.ok_or_else(missing)?).into_response();
    warn(&mut response, &warnings);
    Ok(response)
}

/// A group at an earlier version, without the status of its apps, and without pods.
fn group_json_at_version(
    state: &ClusterState,
    group: &str,
    version: SpecVersion,
    embeds: GroupEmbeds,
) -> Option<Vec<u8>> {
    let earlier = state.groups_at(version)?;
    let (apps, groups) = (earlier.apps(state, group), earlier.groups(state, group));
    if apps.is_empty() && groups.is_empty() && group != ROOT_GROUP {
        return None;
    }
    let text = |(app, version): (&AppId, &SpecVersion)| {
        let app_version = state.versions.get(&(app.clone(), *version)).filter(|it| it.spec.pod.is_none())?;
        Some((app.clone(), Value::Object(app_json(app, app_version)).to_string()))
    };
    let texts: Vec<(AppId, String)> = apps.iter().filter_map(text).collect();
    let apps = texts.iter().map(|(app, text)| (app, text.as_bytes()));
    Some(GroupTree::new(group, apps, groups.iter()).json(group, version, embeds))
}

/// Decodes a body, whose id may be relative to the path.
async fn parse(id: &PathId, request: &WriteRequest) -> Result<GroupUpdate, ApiError> {
    let base = valid_id(id)?;
    decode_json(request.any_bytes(), move |body| Ok(decode_group(&body, &base)?)).await
}

/// # Errors
/// 422 if no group can have the id.
fn valid_id(id: &PathId) -> Result<String, ApiError> {
    if id.as_str() == ROOT_GROUP {
        return Ok(ROOT_GROUP.to_owned());
    }
    let id = AppId::parse(id.as_str());
    Ok(id.map_err(|error| AppError::NotValid(vec![Violation::new("/id", error.to_string())]))?.to_string())
}

/// `POST /v2/groups/{parent}`
pub(crate) async fn post(
    State(context): State<Context>,
    id: PathId,
    request: WriteRequest,
) -> Result<Response, ApiError> {
    let GroupUpdate { group, change, warnings } = parse(&id, &request).await?;
    let edit = match change {
        GroupUpdateKind::Define(definition) => GroupEdit::Create(definition),
        other => to_group_edit(group.clone(), other),
    };
    let started = context.service.edit_group(edit, request.options(false)).await?;
    let mut response = started_response(StatusCode::CREATED, &started);
    set_location(&mut response, &request, &group);
    warn(&mut response, &Warning::messages(warnings));
    Ok(response)
}

/// `PUT /v2/groups/{id}`. With `dryRun`, returns the steps of the deployment and changes nothing.
pub(crate) async fn put(
    State(context): State<Context>,
    id: PathId,
    request: WriteRequest,
) -> Result<Response, ApiError> {
    let GroupUpdate { group, change, warnings } = parse(&id, &request).await?;
    let edit = to_group_edit(group, change);
    let mut response = if request.query.flag("dryRun", false) {
        let (plan, hazards) = context.service.plan_group(&request.caller, edit).await?;
        let state = context.store().snapshot();
        let steps: Vec<Value> = plan.steps.iter().map(|step| step_json(&state, step)).collect();
        // Without hazards, the body is Marathon's.
        let body = match HazardInfo::list(&hazards) {
            hazards if hazards.is_empty() => json!({ "steps": steps }),
            hazards => json!({ "steps": steps, "hazards": hazards }),
        };
        Json(body).into_response()
    } else {
        let started = context.service.edit_group(edit, request.options(false)).await?;
        started_response(StatusCode::OK, &started)
    };
    warn(&mut response, &Warning::messages(warnings));
    Ok(response)
}

fn to_group_edit(group: String, change: GroupUpdateKind) -> GroupEdit {
    match change {
        GroupUpdateKind::Define(definition) => GroupEdit::Put(definition),
        GroupUpdateKind::Scale(factor) => GroupEdit::Scale { group, factor },
        GroupUpdateKind::Rollback(version) => GroupEdit::Rollback { group, version: SpecVersion(version) },
    }
}

/// `PATCH /v2/groups/{id}`: changes only `enforceRole`.
pub(crate) async fn patch(
    State(context): State<Context>,
    id: PathId,
    request: WriteRequest,
) -> Result<Response, ApiError> {
    let group = valid_id(&id)?;
    let (enforce, warnings) = decode_json(request.any_bytes(), |body| Ok(decode_group_patch(&body)?)).await?;
    if group == ROOT_GROUP || group.rfind('/') != Some(0) {
        return Err(ApiError::new(StatusCode::UNPROCESSABLE_ENTITY, "Path needs to be top-level"));
    }
    context.service.edit_group(GroupEdit::EnforceRole { group, enforce }, request.options(false)).await?;
    let mut response = StatusCode::OK.into_response();
    warn(&mut response, &Warning::messages(warnings));
    Ok(response)
}

/// `DELETE /v2/groups/{id}`: removes the group with everything in it.
pub(crate) async fn delete(
    State(context): State<Context>,
    id: PathId,
    request: WriteRequest,
) -> Result<Response, ApiError> {
    let group = id.as_str().to_owned();
    let started = context.service.edit_group(GroupEdit::Remove { group }, request.options(false)).await?;
    Ok(started_response(StatusCode::OK, &started))
}
