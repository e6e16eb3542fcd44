//! `/v1/definitions` and `/v1/versions`: what `platformd deploy`, `status -o yaml` and `rollback` ask for.

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};

use super::{invalid, read_for_optional_app};
use crate::context::Context;
use crate::error::ApiError;
use crate::extract::Query;
use crate::extract::decoding::decode_json;
use crate::server::write_request::{WriteRequest, deployment_response};
use crate::wire::changes::changes_of;
use crate::wire::decode::AppError;
use crate::wire::definitions::{Decoder, minimal_json, with_warnings};
use crate::wire::limits::check_listed;
use platformd_base::env::blocking;
use platformd_base::store::View;
use platformd_core::api_types::definitions::{
    DefinitionList, DeployRequest, DeployResponse, Preview, Started, VersionList, VersionOutcome, Warning,
};
use platformd_core::domain::{AppId, DeploymentId};
use platformd_core::state::ClusterState;
use platformd_master::keyring::Plaintext;
use platformd_master::service::{ServiceError, unsuccessful_versions};

/// Maximum number of secrets that one request sets.
const SECRETS_MAX: usize = 256;

/// Maximum number of warnings about missing secrets in one response.
const APP_WARNINGS_MAX: usize = 100;

/// `POST /v1/definitions`: creates or replaces apps, pods and groups in one deployment.
pub(crate) async fn deploy(
    State(context): State<Context>,
    request: WriteRequest,
) -> Result<Response, ApiError> {
    let decode = |mut body: Value| {
        body.get("definitions")
            .map_or(Ok(()), |list| check_listed(list, "/definitions"))
            .map_err(AppError::from)?;
        let secrets = decode_secrets(body.as_object_mut().and_then(|body| body.remove("secrets")))?;
        let body: DeployRequest = serde_json::from_value(body).map_err(invalid)?;
        Ok((Decoder::of(&body.definitions).finish(), body.dry_run, body.prune, secrets))
    };
    let ((definitions, warnings), is_dry_run, prune, secrets) =
        decode_json(request.json_bytes()?, decode).await?;
    let mut definitions = definitions.map_err(|error| not_valid(&error, &warnings))?;
    definitions.prune = prune;
    if prune && definitions.groups.is_empty() {
        return Err(invalid("only groups can be pruned, and none is defined; give the group its \"id\""));
    }
    context.service.add_secrets(&request.caller, &secrets, &mut definitions).await?;
    let apps = definitions.apps.iter().map(|(id, _)| id.clone()).collect();
    if is_dry_run {
        let (view, service) = (context.read(/* stale */ false).await?, Arc::clone(&context.service));
        let work = move || {
            let preview = service
                .preview(&request.caller, &view, &definitions)
                .map_err(|error| refused(error, &warnings))?;
            let warnings = add_warnings(warnings, &preview.warnings, &definitions.paths);
            let locked_by = preview.locked_by.iter().map(ToString::to_string).collect();
            let preview = Some(Preview { changes: changes_of(&view, &preview), locked_by });
            Ok(Json(DeployResponse { apps, warnings, started: None, preview }).into_response())
        };
        return blocking(work).await;
    }
    let paths = definitions.paths.clone();
    let result = context.service.define(definitions, request.options(false)).await;
    let deployment = result.map_err(|error| refused(error, &warnings))?;
    let warnings = add_warnings(warnings, &deployment.warnings, &paths);
    let started = Some(Started {
        deployment_id: deployment.deployment.to_string(),
        version: deployment.version.to_string(),
        deleted: deleted_by(&context.store().snapshot(), &deployment.deployment),
    });
    let body = json!(DeployResponse { apps, warnings, started, preview: None });
    Ok(deployment_response(StatusCode::OK, &body, &deployment))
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
fn add_warnings(
    mut warnings: Vec<Warning>,
    of_apps: &[(AppId, String)],
    paths: &BTreeMap<AppId, String>,
) -> Vec<Warning> {
    warnings.extend(of_apps.iter().take(APP_WARNINGS_MAX).map(|(app, message)| Warning {
        path: format!("{}/secrets", paths.get(app).map_or("", String::as_str)),
        message: message.clone(),
    }));
    warnings
}

fn deleted_by(state: &ClusterState, id: &DeploymentId) -> Vec<AppId> {
    let ended = state.ended_deployments.values().map(|ended| &ended.deployment);
    let row = state.deployments.values().map(|row| &**row).chain(ended).find(|row| row.id == *id);
    let changes = row.into_iter().flat_map(|row| &row.changes);
    changes.filter(|change| change.after.is_none()).map(|change| change.app.clone()).collect()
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
    let unsuccessful = unsuccessful_versions(&view, &app);
    let secrets = view.current(&app).map(|current| &current.spec.secret_revisions);
    let outcomes = view.app_versions(&app).map(|(version, content)| VersionOutcome {
        has_other_secrets: Some(&content.spec.secret_revisions) != secrets,
        version: version.to_string(),
        is_unsuccessful: unsuccessful.contains(&version),
    });
    let mut versions: Vec<VersionOutcome> = outcomes.collect();
    versions.reverse();
    Ok(Json(VersionList { versions }).into_response())
}
