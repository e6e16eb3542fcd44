//! `/v1/definitions` and `/v1/versions`: what `platformd deploy` and `status` ask for.

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};

use super::definition_extras::Extras;
use super::{invalid, read_for_optional_app};
use crate::context::Context;
use crate::error::ApiError;
use crate::extract::Query;
use crate::extract::decoding::decode_json;
use crate::server::write_request::{WriteRequest, deployment_response};
use crate::wire::changes::{describe_preview, describe_start};
use crate::wire::decode::AppError;
use crate::wire::definitions::{Decoder, minimal_json, with_warnings};
use crate::wire::limits::check_listed;
use platformd_base::env::blocking;
use platformd_base::store::View;
use platformd_core::api_types::definitions::{
    DefinitionList, DeployRequest, DeployResponse, Preview, VersionList, Warning,
};
use platformd_core::api_types::projects::{COMMIT_BYTES_MAX, MESSAGE_BYTES_MAX};
use platformd_core::domain::AppId;
use platformd_master::keyring::Plaintext;
use platformd_master::service::{Caller, Definitions, ServiceError, version_outcomes};

/// Maximum number of secrets that one request sets. Services that share an `env_file` each have their own.
const SECRETS_MAX: usize = 4_096;

/// Maximum number of warnings about missing secrets in one response.
const APP_WARNINGS_MAX: usize = 100;

/// `POST /v1/definitions`: creates or replaces apps, pods and groups in one deployment, with jobs and policies.
pub(crate) async fn deploy(
    State(context): State<Context>,
    request: WriteRequest,
) -> Result<Response, ApiError> {
    let (own_context, caller) = (Arc::clone(&context), request.caller.clone());
    let decode = move |mut body: Value| {
        body.get("definitions")
            .map_or(Ok(()), |list| check_listed(list, "/definitions"))
            .map_err(AppError::from)?;
        let secrets = decode_secrets(body.as_object_mut().and_then(|body| body.remove("secrets")))?;
        let body: DeployRequest = serde_json::from_value(body).map_err(invalid)?;
        check_length("commit", body.commit.as_deref(), COMMIT_BYTES_MAX)?;
        check_length("message", body.message.as_deref(), MESSAGE_BYTES_MAX)?;
        let (definitions, mut warnings) = Decoder::of(&body.definitions).finish();
        let extras = Extras::decode(&own_context, &caller, (body.jobs, &body.autoscaling), &mut warnings);
        let extras = extras.map_err(|violations| not_valid(&AppError::NotValid(violations), &warnings))?;
        let definitions = (extras.is_empty() || !body.definitions.is_empty()).then_some(definitions);
        let definitions = definitions.transpose().map_err(|error| not_valid(&error, &warnings))?;
        let definitions = definitions.map(|it| Definitions {
            keep: body.keep,
            directories: body.directories,
            commit: body.commit,
            message: body.message,
            ..it
        });
        Ok((definitions, extras, warnings, secrets, (body.dry_run, body.prune)))
    };
    let (mut definitions, mut extras, warnings, secrets, (is_dry_run, prune)) =
        decode_json(request.json_bytes()?, decode).await?;
    if prune && definitions.as_ref().is_none_or(|it| it.groups.is_empty()) {
        return Err(invalid("only groups can be pruned, and none is defined; give the group its \"id\""));
    }
    match &mut definitions {
        Some(definitions) => {
            definitions.prune = prune;
            context.service.add_secrets(&request.caller, &secrets, definitions).await?;
        }
        None if secrets.is_empty() => {}
        None => return Err(invalid("'secrets' are set with a deployment; add the apps that use them")),
    }
    let apps = definitions.iter().flat_map(|it| &it.apps).map(|(id, _)| id.clone()).collect();
    let mut response = DeployResponse { apps, warnings, ..DeployResponse::default() };
    let (definitions, extras, mut response) = if is_dry_run || !extras.is_empty() {
        let (view, context) = (context.read(/* stale */ false).await?, Arc::clone(&context));
        // A preview tells the audit log that nothing has changed.
        let notes = if is_dry_run { Arc::clone(&request.caller.notes) } else { Arc::default() };
        let caller = Caller { notes, ..request.caller.clone() };
        let work = move || {
            add_preview(
                &context,
                &caller,
                &view,
                (definitions.as_ref(), &mut extras),
                &mut response,
                is_dry_run,
            )?;
            Ok::<_, ApiError>((definitions, extras, response))
        };
        blocking(work).await?
    } else {
        (definitions, extras, response)
    };
    if is_dry_run {
        return Ok(Json(response).into_response());
    }
    let Some(mut definitions) = definitions else {
        extras.apply(&context, &request.caller, &response.extras).await?;
        return Ok(Json(response).into_response());
    };
    definitions.extras = extras.changes;
    let paths = definitions.paths.clone();
    let result = context.service.define(definitions, request.options(false)).await;
    let deployment = result.map_err(|error| refused(error, &response.warnings))?;
    add_warnings(&mut response.warnings, &deployment.warnings, &paths);
    let state = context.store().snapshot();
    describe_start(&state, &deployment, &mut response);
    Ok(deployment_response(StatusCode::OK, &json!(response), &deployment))
}

/// Checks the whole request, and changes nothing. Call it on a blocking thread.
fn add_preview(
    context: &Context,
    caller: &Caller,
    view: &View,
    (definitions, extras): (Option<&Definitions>, &mut Extras),
    response: &mut DeployResponse,
    is_dry_run: bool,
) -> Result<(), ApiError> {
    caller.note_unchanged();
    let preview = definitions.map(|it| context.service.preview(caller, view, it)).transpose();
    let preview = preview.map_err(|error| refused(error, &response.warnings))?;
    let checked = extras.check(context, caller, view, preview.as_ref());
    response.extras =
        checked.map_err(|violations| not_valid(&AppError::NotValid(violations), &response.warnings))?;
    if is_dry_run {
        response.preview = Some(Preview::default());
        if let (Some(preview), Some(definitions)) = (preview, definitions) {
            add_warnings(&mut response.warnings, &preview.warnings, &definitions.paths);
            describe_preview(view, &preview, response);
        }
    }
    Ok(())
}

/// The error quotes no value.
fn decode_secrets(secrets: Option<Value>) -> Result<Vec<(String, Plaintext)>, ApiError> {
    let Some(secrets) = secrets else { return Ok(Vec::new()) };
    let decode = |(name, value): (&String, &Value)| {
        Some((name.clone(), Plaintext::new(STANDARD.decode(value.as_str()?).ok()?)))
    };
    let secrets = secrets.as_object().filter(|secrets| secrets.len() <= SECRETS_MAX);
    secrets.and_then(|secrets| secrets.iter().map(decode).collect()).ok_or_else(|| {
        invalid(format!("'secrets' must be an object with at most {SECRETS_MAX} values in base64"))
    })
}

/// `paths` has the place of each app in the request.
fn add_warnings(warnings: &mut Vec<Warning>, of_apps: &[(AppId, String)], paths: &BTreeMap<AppId, String>) {
    warnings.extend(of_apps.iter().take(APP_WARNINGS_MAX).map(|(app, message)| {
        Warning::new(format!("{}/secrets", paths.get(app).map_or("", String::as_str)), message.clone())
    }));
}

pub(super) fn check_length(field: &str, text: Option<&str>, bytes_max: usize) -> Result<(), ApiError> {
    match text.map_or(0, str::len) {
        bytes if bytes > bytes_max => {
            Err(invalid(format!("'{field}' has {bytes} bytes; use at most {bytes_max}")))
        }
        _ => Ok(()),
    }
}

pub(super) fn not_valid(error: &AppError, warnings: &[Warning]) -> ApiError {
    ApiError::with_body(StatusCode::UNPROCESSABLE_ENTITY, with_warnings(error.body(), warnings))
}

pub(super) fn refused(error: ServiceError, warnings: &[Warning]) -> ApiError {
    match error {
        ServiceError::Violations(violations) => not_valid(&AppError::NotValid(violations), warnings),
        other => other.into(),
    }
}

async fn read_for_app(context: &Context, query: &Query) -> Result<(View, AppId), ApiError> {
    let (view, app) = read_for_optional_app(context, query).await?;
    let missing = || ApiError::new(StatusCode::BAD_REQUEST, "the query parameter 'app' is missing");
    Ok((view, app.ok_or_else(missing)?))
}

/// `GET /v1/definitions`: the definition of an app or pod, without defaults.
pub(crate) async fn show(State(context): State<Context>, query: Query) -> Result<Response, ApiError> {
    let (view, app) = read_for_app(&context, &query).await?;
    let work = move || view.current(&app).map(|current| minimal_json(&app, &current.spec));
    Ok(Json(DefinitionList { definitions: Vec::from_iter(blocking(work).await) }).into_response())
}

/// `GET /v1/versions`: the stored versions of an app or pod, and which of them did not work.
pub(crate) async fn versions(State(context): State<Context>, query: Query) -> Result<Response, ApiError> {
    let (view, app) = read_for_app(&context, &query).await?;
    let versions = version_outcomes(&view, &app);
    Ok(Json(VersionList { versions }).into_response())
}
