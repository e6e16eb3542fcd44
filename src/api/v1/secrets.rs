//! `/v1/secrets` and `/v1/recovery-key`.

use std::collections::BTreeMap;

use axum::Json;
use axum::extract::State;
use axum::http::{Method, StatusCode, Uri, header};
use axum::response::{IntoResponse, Response};
use base64::prelude::{BASE64_STANDARD, Engine as _};

use crate::access::Admitted;
use crate::context::Context;
use crate::error::ApiError;
use crate::extract::{Query, path_after};
use crate::route::{Resource, Route, Selection, Unmatched, Wildcard};
use crate::server::write_request::WriteRequest;
use platformd_base::env::blocking;
use platformd_core::api_types::secrets::{
    NEW_SECRETS_MAX, NewRecoveryKey, NewSecret, NewSecrets, SecretInfo, SecretList, SecretResult,
    SecretResultKind, SecretResults, SecretStorage,
};
use platformd_core::domain::{AccessRole, Object, parse_secret_name, secret_name};
use platformd_core::state::ClusterState;
use platformd_master::keyring::{KeyringError, Plaintext};
use platformd_master::service::{Caller, Replace, SecretOutcome, SecretUser, secret_storage, secret_users};

/// Maximum number of apps and jobs that are listed for one secret.
const USERS_MAX: usize = 20;

pub(super) const WILDCARD: Wildcard =
    Wildcard { prefix: "/v1/secrets/", patterns: &["/v1/secrets/{*rest}"], select };

fn select(routes: &[&'static Route], method: &Method, uri: &Uri) -> Selection {
    let route = routes.iter().find(|route| route.accepts(method)).ok_or(Unmatched::Method)?;
    Ok((route, Resource { id: path_after(uri, WILDCARD.prefix), item: String::new() }))
}

/// `GET /v1/secrets`
pub(crate) async fn list(
    State(context): State<Context>,
    Admitted(caller): Admitted,
    query: Query,
) -> Result<Response, ApiError> {
    let view = context.read(query.is_stale()).await?;
    let is_locked = context.service.keyring().is_locked(&view);
    let work = move || {
        let secrets = describe(&view, &caller, is_locked);
        let mut warnings = Vec::from_iter(is_locked.then(|| KeyringError::Locked.to_string()));
        warnings.extend(storage_warning(&view, &caller, secrets.iter().map(|secret| secret.storage)));
        SecretList { secrets, warnings }
    };
    Ok(Json(blocking(work).await).into_response())
}

fn describe(state: &ClusterState, caller: &Caller, is_locked: bool) -> Vec<SecretInfo> {
    let mut users = secret_users(state);
    let visible = state.secrets.iter().filter(|(name, _)| caller.access.can_see(Object::Secret(name)));
    let infos = visible.map(|(name, row)| {
        let mut users = users.remove(name).unwrap_or_default();
        users.retain(|user| user.is_visible_to(caller));
        let mut info = SecretInfo {
            name: name.clone(),
            storage: secret_storage(state, name, is_locked),
            changed_at: row.changed_at.to_string(),
            changed_by: row.changed_by.as_deref().map(str::to_owned),
            apps: Vec::new(),
            apps_with_earlier_value: Vec::new(),
            apps_with_volumes: Vec::new(),
            protected_apps: Vec::new(),
            jobs: Vec::new(),
            users_omitted: users.len().saturating_sub(USERS_MAX),
        };
        for user in users.into_iter().take(USERS_MAX) {
            match user {
                SecretUser::App(app) if state.current(app).is_some_and(|it| !it.spec.has_secret(name)) => {
                    info.protected_apps.push(app.to_string());
                    info.apps.push(app.to_string());
                }
                SecretUser::App(app) => {
                    let is_earlier =
                        state.current(app).is_some_and(|it| state.keeps_earlier_secret(it, name));
                    info.apps_with_earlier_value.extend(is_earlier.then(|| app.to_string()));
                    // Since its release, this field leaves out the apps of projects. `/v1/app-data` has all kinds.
                    let has_volumes = state.current(app).is_some_and(|it| it.spec.is_resident());
                    info.apps_with_volumes.extend(has_volumes.then(|| app.to_string()));
                    info.apps.push(app.to_string());
                }
                SecretUser::Job(job) => info.jobs.push(job.to_string()),
            }
        }
        info
    });
    infos.collect()
}

fn storage_warning(
    state: &ClusterState,
    caller: &Caller,
    storages: impl IntoIterator<Item = SecretStorage>,
) -> Option<String> {
    let warning = storages.into_iter().find_map(|storage| match storage {
        SecretStorage::Clear => Some(
            "secrets are stored in the clear in the masters' data directories and in backups; start the masters \
             with --cluster-secret-file to encrypt them",
        ),
        SecretStorage::Encrypted if !state.has_recovery_key() && caller.access.role == AccessRole::Admin => Some(
            "the secrets in a backup can only be restored with today's cluster secret; an admin creates a key for \
             that with 'platformd secret recovery-key'",
        ),
        SecretStorage::Encrypted | SecretStorage::Unreadable => None,
    });
    warning.map(str::to_owned)
}

/// `PUT /v1/secrets/NAME`. The body is the value, whatever its content type.
pub(crate) async fn put(
    State(context): State<Context>,
    resource: Resource,
    request: WriteRequest,
) -> Result<Response, ApiError> {
    let value = Plaintext::new(request.any_bytes().to_vec());
    let result = set(&context, &request.caller, &[(resource.id, value)]).await?.pop();
    let is_created = result.as_ref().is_some_and(|it| it.result == SecretResultKind::Created);
    Ok((if is_created { StatusCode::CREATED } else { StatusCode::OK }, Json(result)).into_response())
}

/// `POST /v1/secrets`
pub(crate) async fn put_several(
    State(context): State<Context>,
    request: WriteRequest,
) -> Result<Json<SecretResults>, ApiError> {
    // The message of a decoder could repeat a value.
    let invalid = || {
        let expected = format!(
            "Expected 'secrets' with 1 to {NEW_SECRETS_MAX} objects, each with 'name' and a 'value' in Base64."
        );
        ApiError::new(StatusCode::BAD_REQUEST, expected)
    };
    let NewSecrets { secrets } = serde_json::from_slice(request.any_bytes()).map_err(|_| invalid())?;
    let decode = |it: NewSecret| Some((it.name, Plaintext::new(BASE64_STANDARD.decode(it.value).ok()?)));
    let secrets: Option<Vec<_>> = secrets.into_iter().map(decode).collect();
    let secrets = secrets.filter(|it| (1..=NEW_SECRETS_MAX).contains(&it.len())).ok_or_else(invalid)?;
    request.caller.note_objects(secrets.iter().filter_map(|(name, _)| parse_secret_name(name).ok()));
    Ok(Json(SecretResults { results: set(&context, &request.caller, &secrets).await? }))
}

async fn set(
    context: &Context,
    caller: &Caller,
    secrets: &[(String, Plaintext)],
) -> Result<Vec<SecretResult>, ApiError> {
    let outcomes = context.service.set_secrets(caller, secrets).await?;
    let state = context.store().snapshot();
    let has_changed = outcomes.iter().any(|it| matches!(it, SecretOutcome::Changed));
    let users = if has_changed { secret_users(&state) } else { BTreeMap::new() };
    let describe = |((name, value), outcome): (&(String, Plaintext), SecretOutcome)| {
        let result = match outcome {
            SecretOutcome::Created => SecretResultKind::Created,
            SecretOutcome::Changed => SecretResultKind::Changed,
            SecretOutcome::Unchanged => SecretResultKind::Unchanged,
        };
        let name = secret_name(name);
        let storage = storage_warning(&state, caller, [secret_storage(&state, &name, false)]);
        let of_value = value_warning(value.expose()).map(str::to_owned);
        let of_data = users.get(&name).filter(|_| result == SecretResultKind::Changed);
        let of_data = of_data.and_then(|users| data_warning(&state, caller, users));
        let warnings = [storage, of_value, of_data].into_iter().flatten().collect();
        SecretResult { name, result, warnings }
    };
    Ok(secrets.iter().zip(outcomes).map(describe).collect())
}

fn data_warning(state: &ClusterState, caller: &Caller, users: &[SecretUser<'_>]) -> Option<String> {
    users.iter().filter(|user| user.is_visible_to(caller)).find_map(|user| {
        let SecretUser::App(app) = user else { return None };
        state.current(app).filter(|it| it.spec.is_writing_service())?;
        Some(format!("{app} has data; a database keeps its old password until you change it there"))
    })
}

/// Nobody can read the value later to find these.
fn value_warning(value: &[u8]) -> Option<&'static str> {
    match value {
        _ if platformd_core::domain::parse_password_file(value).is_ok() => None,
        [0xef, 0xbb, 0xbf, ..] => Some(
            "the value starts with a byte order mark, which tasks get, too; save it as UTF-8 without one",
        ),
        [0xff, 0xfe, ..] | [0xfe, 0xff, ..] | [1..=0x7f, 0, 1..=0x7f, 0, ..] => {
            Some("the value looks like UTF-16, which cannot be a variable; save it as UTF-8")
        }
        // Files of several lines, such as keys in PEM, are expected to end with one.
        [line @ .., b'\n'] if !line.contains(&b'\n') => {
            Some("the value ends with a newline, which tasks get, too; to omit it, use printf %s")
        }
        _ => None,
    }
}

/// `DELETE /v1/secrets/NAME`
pub(crate) async fn delete(
    State(context): State<Context>,
    resource: Resource,
    request: WriteRequest,
) -> Result<Response, ApiError> {
    let force = request.query.flag("force", false);
    let name = context.service.delete_secret(&request.caller, &resource.id, force).await?;
    Ok(Json(SecretResult { name, result: SecretResultKind::Deleted, warnings: Vec::new() }).into_response())
}

/// `POST /v1/recovery-key`
pub(crate) async fn create_recovery_key(
    State(context): State<Context>,
    request: WriteRequest,
) -> Result<Response, ApiError> {
    let replace = match ["replace", "discardSecrets"].map(|name| request.query.flag(name, false)) {
        [_, true] => Replace::LostDataKey,
        [true, false] => Replace::RecoveryKey,
        [false, false] => Replace::Nothing,
    };
    let key = context.service.create_recovery_key(&request.caller, replace).await?;
    let status = if key.is_some() { StatusCode::CREATED } else { StatusCode::OK };
    let body = NewRecoveryKey { recovery_key: key.map(|key| key.expose()) };
    Ok((status, [(header::CACHE_CONTROL, "no-store")], Json(body)).into_response())
}
