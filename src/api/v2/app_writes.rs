//! Creates, changes, restarts and deletes apps.

use std::collections::BTreeSet;
use std::sync::Arc;

use axum::extract::State;
use axum::http::{StatusCode, header};
use axum::response::Response;
use serde_json::Value;

use super::app_path::PathId;
use crate::context::Context;
use crate::error::ApiError;
use crate::extract::decoding::decode_json;
use crate::http::headers::warn;
use crate::server::write_request::{WriteRequest, deployment_response};
use crate::wire::app::{AppUpdate, created_json, decode_app, decode_id, decode_update_in, warnings_about};
use crate::wire::decode::{AppError, parse_body};
use crate::wire::deployment::result_json;
use crate::wire::limits::check_listed;
use platformd_base::env::blocking;
use platformd_core::api_types::definitions::Warning;
use platformd_core::domain::{AppId, RunSpec, SpecVersion, Violation};
use platformd_core::state::ClusterState;
use platformd_master::service::{Edit, ServiceError, StartedDeployment};

/// Maximum number of attempts to merge a request into definitions that other requests keep changing. Each time
/// an attempt fails, another request has succeeded.
const MERGE_ATTEMPTS_MAX: u32 = 100;

/// A refused request is decoded again for its warnings only up to this size and this number of apps.
const WARNED_BYTES_MAX: usize = 64 * 1024;
const WARNED_APPS_MAX: usize = 100;

/// The change that a PUT or PATCH requests.
enum Change {
    /// A full definition.
    Replace(Box<RunSpec>),
    /// Some fields; the others keep their values.
    Merge(Box<AppUpdate>),
    Rollback(SpecVersion),
}

struct ParsedChange {
    app: AppId,
    change: Change,
    warnings: Vec<String>,
}

impl ParsedChange {
    /// Reads the definition of `app` and ignores an `id` in it.
    fn parse(app: AppId, mut body: Value, is_partial: bool) -> Result<Self, AppError> {
        if let Some(fields) = body.as_object_mut() {
            fields.remove("id");
        }
        if !is_partial {
            let decoded = decode_app(&body, app.parent())?;
            let change = Change::Replace(Box::new(decoded.spec));
            return Ok(Self { app, change, warnings: Warning::messages(decoded.warnings) });
        }
        let mut update = decode_update_in(&body, app.parent())?;
        let warnings = std::mem::take(&mut update.warnings);
        let change = match update.version {
            Some(version) => Change::Rollback(SpecVersion(version)),
            None => Change::Merge(Box::new(update)),
        };
        Ok(Self { app, change, warnings })
    }

    /// As [`Self::parse`], with a warning if the body names a different app than the path.
    fn parse_at_path(app: AppId, body: Value, is_partial: bool) -> Result<Self, AppError> {
        let has_other_id = body.get("id").is_some_and(|id| !id.is_null() && !is_id_of(id, &app));
        let mut parsed = Self::parse(app, body, is_partial)?;
        if has_other_id {
            let warning = format!("field '/id' is ignored: the path names '{}'", parsed.app);
            parsed.warnings.insert(0, warning);
        }
        Ok(parsed)
    }

    /// The change as an edit of the app in `state`.
    fn edit(&self, state: &ClusterState) -> Result<Edit, AppError> {
        let update = match &self.change {
            Change::Replace(spec) => return Ok(Edit::Put(spec.clone())),
            Change::Rollback(version) => return Ok(Edit::Rollback(*version)),
            Change::Merge(update) => update,
        };
        let base = state.apps.get(&self.app).map(|row| row.version);
        let spec = match state.current(&self.app) {
            Some(current) => update.merge(&current.spec)?,
            None => update.create()?,
        };
        Ok(Edit::Update { spec: Box::new(spec), base })
    }
}

/// Whether an `id` in a body, absolute or relative to the app's group, is the app's id.
fn is_id_of(id: &Value, app: &AppId) -> bool {
    let text = id.as_str().unwrap_or_default();
    ["/", app.parent()].iter().any(|group| AppId::resolve(text, group).is_ok_and(|id| id == *app))
}

/// Merges changes into the current definitions and records the result. Repeats this when another request
/// changed one of the apps in between.
async fn write_changes(
    context: &Context,
    request: &WriteRequest,
    changes: Vec<ParsedChange>,
    may_create: bool,
) -> Result<StartedDeployment, ApiError> {
    context.service.authorize_apps(&request.caller, changes.iter().map(|change| &change.app))?;
    let options = request.options(false);
    let changes = Arc::new(changes);
    let mut attempts = 0;
    loop {
        // Retries with the same idempotency key get the result of the first request.
        if let Some(earlier) = context.service.idempotent_result(&options)? {
            return Ok(earlier);
        }
        let (state, changes) = (context.store().snapshot(), Arc::clone(&changes));
        let merge = move || changes.iter().map(|change| merged(&state, change, may_create)).collect();
        let edits: Result<Vec<(AppId, Edit)>, ApiError> = blocking(merge).await;
        let edits = edits?.into_iter().map(|(app, edit)| Ok((app, request.with_parameters(edit)?)));
        let edits = edits.collect::<Result<_, ApiError>>()?;
        attempts += 1;
        match context.service.edit_apps(edits, options.clone()).await {
            Err(ServiceError::VersionConflict(_)) if attempts < MERGE_ATTEMPTS_MAX => {}
            result => return Ok(result?),
        }
    }
}

fn merged(state: &ClusterState, change: &ParsedChange, may_create: bool) -> Result<(AppId, Edit), ApiError> {
    let app = &change.app;
    let needs_app = match change.change {
        Change::Replace(_) => false,
        Change::Merge(_) => !may_create,
        // Versions of removed apps are kept only to roll back deployments and groups, not single apps.
        Change::Rollback(_) => true,
    };
    if needs_app && !state.apps.contains(app) {
        return Err(ServiceError::NotFound(format!("App '{app}' does not exist")).into());
    }
    Ok((app.clone(), change.edit(state)?))
}

/// # Errors
/// 404 if the id is not valid, since no app can have it.
fn parse_id(id: &PathId) -> Result<AppId, ApiError> {
    id.app().ok_or_else(|| ApiError::missing_app(id.as_str()))
}

pub(super) fn started_response(status: StatusCode, started: &StartedDeployment) -> Response {
    deployment_response(status, &result_json(started.version, &started.deployment), started)
}

pub(super) fn set_location(response: &mut Response, request: &WriteRequest, id: &str) {
    if let Some(location) = request.location_of(id) {
        response.headers_mut().insert(header::LOCATION, location);
    }
}

/// Adds warnings about ignored fields to a validation error.
fn with_warnings(error: ApiError, request: &WriteRequest) -> ApiError {
    if error.status() != StatusCode::UNPROCESSABLE_ENTITY {
        return error;
    }
    let body = request.json_bytes().ok().filter(|bytes| bytes.len() <= WARNED_BYTES_MAX);
    let warnings = match body.map(|bytes| parse_body(bytes)) {
        Some(Ok(Value::Array(bodies))) => bodies
            .iter()
            .take(WARNED_APPS_MAX)
            .flat_map(|body| {
                let app = body.get("id").and_then(Value::as_str).unwrap_or_default();
                warnings_about(body).into_iter().map(move |warning| format!("{app}: {}", warning.message))
            })
            .collect(),
        Some(Ok(body)) => Warning::messages(warnings_about(&body)),
        _ => Vec::new(),
    };
    error.with_warnings(warnings)
}

/// `POST /v2/apps`
pub(crate) async fn create(
    State(context): State<Context>,
    request: WriteRequest,
) -> Result<Response, ApiError> {
    create_app(&context, &request).await.map_err(|error| with_warnings(error, &request))
}

async fn create_app(context: &Context, request: &WriteRequest) -> Result<Response, ApiError> {
    let decoded = decode_json(request.json_bytes()?, |body| Ok(decode_app(&body, "/")?)).await?;
    let missing = || AppError::InvalidJson(vec![Violation::new("/id", "error.path.missing")]);
    let app = decoded.id.ok_or_else(missing)?;
    let edit = Edit::Create(Box::new(decoded.spec.clone()));
    let started = context.service.edit_apps(vec![(app.clone(), edit)], request.options(false)).await?;
    // A retry with the same idempotency key has the same body, and so the same definition.
    let spec = started.app.as_ref().map_or(&decoded.spec, |app| &app.spec);
    let body = created_json(&app, spec, started.version, &started.deployment);
    let mut response = deployment_response(StatusCode::CREATED, &body, &started);
    set_location(&mut response, request, app.as_str());
    warn(&mut response, &Warning::messages(decoded.warnings));
    Ok(response)
}

/// `PUT /v2/apps/{id}`
pub(super) async fn put(
    State(context): State<Context>,
    id: PathId,
    request: WriteRequest,
) -> Result<Response, ApiError> {
    put_app(&context, &id, &request).await.map_err(|error| with_warnings(error, &request))
}

async fn put_app(context: &Context, id: &PathId, request: &WriteRequest) -> Result<Response, ApiError> {
    let app = AppId::parse(id.as_str())
        .map_err(|error| AppError::NotValid(vec![Violation::new("/id", error.to_string())]))?;
    let (id, is_partial) = (app.clone(), request.query.flag("partialUpdate", true));
    let parse = move |body| Ok(ParsedChange::parse_at_path(id, body, is_partial)?);
    let mut change = decode_json(request.json_bytes()?, parse).await?;
    let warnings = std::mem::take(&mut change.warnings);
    let started = write_changes(context, request, vec![change], true).await?;
    let status = if started.created { StatusCode::CREATED } else { StatusCode::OK };
    let mut response = started_response(status, &started);
    if started.created {
        set_location(&mut response, request, app.as_str());
    }
    warn(&mut response, &warnings);
    Ok(response)
}

/// `PATCH /v2/apps/{id}`
pub(super) async fn patch(
    State(context): State<Context>,
    id: PathId,
    request: WriteRequest,
) -> Result<Response, ApiError> {
    patch_app(&context, &id, &request).await.map_err(|error| with_warnings(error, &request))
}

async fn patch_app(context: &Context, id: &PathId, request: &WriteRequest) -> Result<Response, ApiError> {
    let app = parse_id(id);
    let parse = move |body| Ok(ParsedChange::parse_at_path(app?, body, true)?);
    let mut change = decode_json(request.json_bytes()?, parse).await?;
    let warnings = std::mem::take(&mut change.warnings);
    let started = write_changes(context, request, vec![change], false).await?;
    let mut response = started_response(StatusCode::OK, &started);
    warn(&mut response, &warnings);
    Ok(response)
}

/// `PUT /v2/apps`
pub(crate) async fn put_all(
    State(context): State<Context>,
    request: WriteRequest,
) -> Result<Response, ApiError> {
    change_all(&context, &request, true).await.map_err(|error| with_warnings(error, &request))
}

/// `PATCH /v2/apps`
pub(crate) async fn patch_all(
    State(context): State<Context>,
    request: WriteRequest,
) -> Result<Response, ApiError> {
    change_all(&context, &request, false).await.map_err(|error| with_warnings(error, &request))
}

async fn change_all(
    context: &Context,
    request: &WriteRequest,
    may_create: bool,
) -> Result<Response, ApiError> {
    let is_partial = !may_create || request.query.flag("partialUpdate", true);
    let (changes, warnings) =
        decode_json(request.json_bytes()?, move |body| parse_list(body, is_partial)).await?;
    let started = write_changes(context, request, changes, may_create).await?;
    let mut response = started_response(StatusCode::OK, &started);
    warn(&mut response, &warnings);
    Ok(response)
}

/// Returns the changes and warnings.
fn parse_list(body: Value, is_partial: bool) -> Result<(Vec<ParsedChange>, Vec<String>), ApiError> {
    check_listed(&body, "/").map_err(AppError::from)?;
    let Value::Array(bodies) = body else {
        return Err(AppError::InvalidJson(vec![Violation::new("/", "error.expected.jsarray")]).into());
    };
    let (mut changes, mut warnings, mut apps) = (Vec::new(), Vec::new(), BTreeSet::new());
    for (index, body) in bodies.into_iter().enumerate() {
        let path = format!("({index})");
        let app = decode_id(&body).map_err(|error| error.below(&path))?;
        if !apps.insert(app.clone()) {
            let message = format!("'{app}' is named twice; each app may appear once");
            let repeated = AppError::NotValid(vec![Violation::new("/id", message)]);
            return Err(repeated.below(&path).into());
        }
        let change = ParsedChange::parse(app, body, is_partial).map_err(|error| error.below(&path))?;
        warnings.extend(change.warnings.iter().map(|warning| format!("{}: {warning}", change.app)));
        changes.push(change);
    }
    Ok((changes, warnings))
}

/// Parses a partial definition that contains the id of its app.
pub(crate) fn parse_listed_app(state: &ClusterState, body: Value) -> Result<(AppId, Edit), AppError> {
    let change = ParsedChange::parse(decode_id(&body)?, body, true)?;
    let edit = change.edit(state)?;
    Ok((change.app, edit))
}

/// `POST /v2/apps/{id}/restart`
pub(super) async fn restart(
    State(context): State<Context>,
    id: PathId,
    request: WriteRequest,
) -> Result<Response, ApiError> {
    let edits = vec![(parse_id(&id)?, Edit::Restart)];
    let started = context.service.edit_apps(edits, request.options(false)).await?;
    Ok(started_response(StatusCode::OK, &started))
}

/// `DELETE /v2/apps/{id}`. As in Marathon, `force` is on by default.
pub(super) async fn remove(
    State(context): State<Context>,
    id: PathId,
    request: WriteRequest,
) -> Result<Response, ApiError> {
    let edits = vec![(parse_id(&id)?, Edit::Remove)];
    let started = context.service.edit_apps(edits, request.options(true)).await?;
    Ok(started_response(StatusCode::OK, &started))
}
