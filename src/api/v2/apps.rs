//! Reads apps and their versions.

use std::sync::Arc;

use axum::Json;
use axum::extract::State;
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::{IntoResponse, Response};
use serde_json::{Value, json};

use super::app_lists::respond_from_list;
use super::app_path::PathId;
use super::encoded_apps::EncodedApp;
use crate::context::Context;
use crate::error::ApiError;
use crate::router::Resource;
use crate::server::extract::{JSON, Query};
use crate::server::write_request::{unknown_value, warn};
use crate::wire::app::{AppInfo, Embeds, app_json, readiness_results_json};
use crate::wire::counts::{Counts, task_stats};
use crate::wire::selector::Selector;
use crate::wire::task::{TaskContext, ip_addresses, task_addresses, task_json};
use platformd_base::env::blocking;
use platformd_base::store::View;
use platformd_core::domain::group::is_in_group;
use platformd_core::domain::{AppId, AppVersion, SpecVersion, Timestamp};
use platformd_core::state::{ClusterState, InstanceRow, TaskRow};

/// Apps with more instances are encoded on another thread, because that takes longer than a millisecond.
const INLINE_INSTANCES_MAX: usize = 100;

/// Optional parts of an app in a response.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct EmbedOptions {
    counts: bool,
    deployments: bool,
    tasks: bool,
    last_task_failure: bool,
    readiness: bool,
    pub(super) task_stats: bool,
    /// Whether a list of apps includes pods. Not part of Marathon's API.
    pub(super) pods: bool,
}

impl EmbedOptions {
    /// Reads the `embed` parameters. Returns warnings for unknown values, which Marathon ignores.
    fn of(query: &Query) -> (Self, Vec<String>) {
        let mut embed_options = Self { counts: true, deployments: true, ..Self::default() };
        let mut warnings = Vec::new();
        for embed in query.all("embed") {
            let prefixes = ["group.apps.", "apps.", "app."];
            let name = prefixes.iter().find_map(|prefix| embed.strip_prefix(prefix)).unwrap_or(embed);
            if !embed_options.add(name) {
                warnings.push(unknown_value("embed", embed));
            }
        }
        (embed_options, warnings)
    }

    /// Adds a part by the name that clients use. Returns whether there is such a part.
    pub(super) fn add(&mut self, name: &str) -> bool {
        match name {
            "counts" => self.counts = true,
            "deployments" => self.deployments = true,
            "tasks" => (self.tasks, self.deployments) = (true, true),
            "lastTaskFailure" => self.last_task_failure = true,
            "failures" => {
                (self.tasks, self.last_task_failure, self.deployments) = (true, true, true);
            }
            "readiness" => self.readiness = true,
            "taskStats" => self.task_stats = true,
            "pods" => self.pods = true,
            _ => return false,
        }
        true
    }
}

/// The app's instances that are not expunged and have a task, each with that task.
pub(super) fn visible_tasks<'a>(
    state: &'a ClusterState,
    app: &'a AppId,
) -> impl Iterator<Item = (&'a InstanceRow, &'a TaskRow)> {
    let shown = state.app_instances(app).filter(|instance| !instance.expunged);
    shown.filter_map(|instance| Some((instance, instance.task.as_ref()?)))
}

pub(super) fn visible_task_json(
    state: &ClusterState,
    instance: &InstanceRow,
    task: &TaskRow,
    context: TaskContext,
) -> Value {
    let spec = state.app_version_of(instance).map(|app_version| &app_version.spec);
    let mut json = task_json(instance, task, spec, context);
    if task.started_at.is_some()
        && let Some(shown) = json.get_mut("ipAddresses")
    {
        *shown = ip_addresses(task_addresses(state, &task.agent, spec, &task.status.ip_addresses)).into();
    }
    json
}

pub(super) fn app_info_json(
    state: &ClusterState,
    app: &AppVersion,
    embed_options: EmbedOptions,
    now: Timestamp,
) -> Value {
    let id = &app.app;
    let instances: Vec<&InstanceRow> = state.app_instances(id).collect();
    let tasks = || {
        let shown = visible_tasks(state, id);
        shown.map(|(row, task)| visible_task_json(state, row, task, TaskContext::default())).collect()
    };
    let deployments = || state.app_deployments(id).map(|row| row.id.clone()).collect();
    let failure = || state.apps.get(id).and_then(|row| row.last_failure.clone());
    let embeds = Embeds {
        counts: embed_options.counts.then(|| Counts::of(instances.iter().copied())),
        deployments: embed_options.deployments.then(deployments),
        tasks: embed_options.tasks.then(tasks),
        last_task_failure: embed_options.last_task_failure.then(failure),
        task_stats: embed_options.task_stats.then(|| task_stats(&instances, app, now)),
        readiness: embed_options.readiness.then(|| readiness_results_json(state, id)),
    };
    AppInfo { id, app, embeds: &embeds }.json()
}

/// All apps in id order.
pub(super) fn all_apps(state: &ClusterState) -> impl Iterator<Item = &AppVersion> {
    state.apps.iter().filter_map(|(id, _)| state.current(id))
}

/// # Errors
/// 404 if the app does not exist.
pub(super) fn find_app<'a>(state: &'a ClusterState, id: &PathId) -> Result<&'a AppVersion, ApiError> {
    let app = id.app().and_then(|app| state.current(&app));
    app.ok_or_else(|| ApiError::missing_app(id.as_str()))
}

/// `GET /v2/apps`
pub(crate) async fn list(
    State(context): State<Context>,
    query: Query,
    headers: HeaderMap,
) -> Result<Response, ApiError> {
    let labels = query.get("label").map(Selector::parse).transpose();
    let labels =
        labels.map_err(|error| ApiError::new(StatusCode::UNPROCESSABLE_ENTITY, error.to_string()))?;
    respond_from_list(&context, query.is_stale(), EmbedOptions::of(&query), move |list| {
        let (id, cmd) = (query.get("id"), query.get("cmd"));
        if id.is_none() && cmd.is_none() && labels.is_none() {
            return Ok(list.response(&headers));
        }
        let contains = |text: &str, part: &str| text.to_lowercase().contains(&part.to_lowercase());
        Ok(list.selection("apps", &headers, |app| {
            id.is_none_or(|part| contains(app.app.as_str(), part))
                && cmd.is_none_or(|part| contains(app.spec.cmd.as_deref().unwrap_or(""), part))
                && labels.as_ref().is_none_or(|labels| labels.matches(&app.spec.labels))
        }))
    })
    .await
}

/// `GET /v2/apps/{id}`
pub(super) async fn show(
    State(context): State<Context>,
    id: PathId,
    query: Query,
    headers: HeaderMap,
) -> Result<Response, ApiError> {
    let view = context.read(query.is_stale()).await?;
    let (embedded, warnings) = EmbedOptions::of(&query);
    let embeds = EmbedOptions { tasks: true, last_task_failure: true, ..embedded };
    let app = find_app(&view, &id)?;
    let encoded = match context.encoded_apps.get(view.index, &app.app, embeds) {
        Some(encoded) => encoded,
        None => encode_app(&context, &view, app, embeds).await,
    };
    let respond = || ([(header::CONTENT_TYPE, JSON)], encoded.text.clone()).into_response();
    let mut response = encoded.tag.clone().respond(&headers, respond);
    warn(&mut response, &warnings);
    Ok(response)
}

async fn encode_app(context: &Context, view: &View, app: &AppVersion, embeds: EmbedOptions) -> EncodedApp {
    let now = context.now();
    if view.app_instances(&app.app).nth(INLINE_INSTANCES_MAX).is_some() {
        let (view, id) = (Arc::clone(view), app.app.clone());
        let text = blocking(move || view.current(&id).map(|app| one_app(&view, app, embeds, now))).await;
        return EncodedApp::new(text.unwrap_or_default());
    }
    let encoded = EncodedApp::new(one_app(view, app, embeds, now));
    // The statistics change with time.
    if !embeds.task_stats {
        context.encoded_apps.insert(view.index, &app.app, embeds, encoded.clone());
    }
    encoded
}

fn one_app(state: &ClusterState, app: &AppVersion, embeds: EmbedOptions, now: Timestamp) -> String {
    serde_json::to_string(&with_name("app", app_info_json(state, app, embeds, now))).unwrap_or_default()
}

/// `{"name": value}`. `json!` would copy the value.
pub(super) fn with_name(name: &str, value: impl Into<Value>) -> Value {
    Value::from_iter([(name, value)])
}

/// `GET /v2/apps/{group}/*`
pub(super) async fn list_group(
    State(context): State<Context>,
    Resource { id: group, .. }: Resource,
    query: Query,
    headers: HeaderMap,
) -> Result<Response, ApiError> {
    respond_from_list(&context, query.is_stale(), EmbedOptions::of(&query), move |list| {
        if !list.view.has_group(&group) {
            return Err(ApiError::missing_group(&group));
        }
        Ok(list.selection("*", &headers, |app| is_in_group(app.app.as_str(), &group)))
    })
    .await
}

/// `GET /v2/apps/{id}/versions`
pub(super) async fn versions(
    State(context): State<Context>,
    id: PathId,
    query: Query,
) -> Result<Response, ApiError> {
    let view = context.read(query.is_stale()).await?;
    let app = &find_app(&view, &id)?.app;
    let mut versions: Vec<String> = view.app_versions(app).map(|(version, _)| version.to_string()).collect();
    versions.reverse();
    Ok(Json(json!({ "versions": versions })).into_response())
}

/// Parses a version from a URL path.
pub(super) fn parse_version(text: &str) -> Result<Timestamp, ApiError> {
    Timestamp::parse(text).ok_or_else(|| {
        let message = format!("Invalid timestamp provided '{text}'. Expecting ISO-8601 datetime string.");
        ApiError::new(StatusCode::UNPROCESSABLE_ENTITY, message)
    })
}

/// `GET /v2/apps/{id}/versions/{version}`
pub(super) async fn version(
    State(context): State<Context>,
    id: PathId,
    Resource { item: version, .. }: Resource,
    query: Query,
) -> Result<Response, ApiError> {
    let at = parse_version(&version)?;
    let view = context.read(query.is_stale()).await?;
    let app = &find_app(&view, &id)?.app;
    let app_version = view.versions.get(&(app.clone(), SpecVersion(at)));
    let app_version = app_version
        .ok_or_else(|| ApiError::missing(format!("App '{app}' does not exist in version {at}")))?;
    Ok(Json(Value::Object(app_json(app, app_version))).into_response())
}
