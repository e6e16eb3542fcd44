//! `/v1/settings` and `/v1/registries`.

use axum::Json;
use axum::extract::{Path, State};
use axum::http::StatusCode;
use serde::de::DeserializeOwned;

use crate::access::Admitted;
use crate::context::Context;
use crate::error::ApiError;
use crate::extract::{JsonBytes, Query};
use platformd_core::api_types::settings::{
    RegistryInfo, RegistryList, RegistryRequest, SettingInfo, SettingList, SettingRequest,
};
use platformd_core::domain::{Setting, parse_registry};
use platformd_core::state::{ClusterState, SettingRow};

pub(super) async fn list(
    State(context): State<Context>,
    query: Query,
) -> Result<Json<SettingList>, ApiError> {
    let view = context.read(query.is_stale()).await?;
    Ok(Json(SettingList { settings: Setting::ALL.map(|setting| info(&context, &view, setting)).into() }))
}

pub(super) async fn put(
    State(context): State<Context>,
    Admitted(caller): Admitted,
    Path(name): Path<String>,
    JsonBytes(bytes): JsonBytes,
) -> Result<Json<SettingInfo>, ApiError> {
    let setting = setting(&name)?;
    caller.note_object(setting.name());
    let SettingRequest { value } = decode(&bytes, r#"{"value": "..."}"#)?;
    if setting == Setting::AcmeCaFile {
        platformd_base::transport::HttpsConnector::trusting(&value).map_err(|error| {
            ApiError::new(StatusCode::UNPROCESSABLE_ENTITY, format!("Invalid value of {setting}: {error}."))
        })?;
    }
    context.service.set_setting(&caller, setting, value.trim()).await?;
    Ok(Json(info(&context, &context.store().snapshot(), setting)))
}

pub(super) async fn delete(
    State(context): State<Context>,
    Admitted(caller): Admitted,
    Path(name): Path<String>,
) -> Result<Json<SettingInfo>, ApiError> {
    let setting = setting(&name)?;
    caller.note_object(setting.name());
    context.service.unset_setting(&caller, setting).await?;
    Ok(Json(info(&context, &context.store().snapshot(), setting)))
}

pub(super) async fn list_logins(
    State(context): State<Context>,
    query: Query,
) -> Result<Json<RegistryList>, ApiError> {
    Ok(Json(RegistryList { registries: logins(&*context.read(query.is_stale()).await?).collect() }))
}

pub(super) async fn log_in(
    State(context): State<Context>,
    Admitted(caller): Admitted,
    Path(name): Path<String>,
    JsonBytes(bytes): JsonBytes,
) -> Result<Json<RegistryInfo>, ApiError> {
    let registry = registry(&name)?;
    caller.note_object(registry.as_str());
    let request: RegistryRequest = decode(&bytes, r#"{"username": "...", "password": "..."}"#)?;
    context.service.log_in(&caller, &registry, request).await?;
    Ok(Json(logins(&context.store().snapshot()).find(|it| it.registry == registry).unwrap_or_default()))
}

pub(super) async fn log_out(
    State(context): State<Context>,
    Admitted(caller): Admitted,
    Path(name): Path<String>,
) -> Result<Json<RegistryInfo>, ApiError> {
    let registry = registry(&name)?;
    caller.note_object(registry.as_str());
    let before = context.service.log_out(&caller, &registry).await?;
    Ok(Json(logins(&before).find(|it| it.registry == registry).unwrap_or_default()))
}

fn setting(name: &str) -> Result<Setting, ApiError> {
    Setting::parse(name)
        .map_err(|advice| ApiError::missing(format!("The cluster has no such setting; {advice}.")))
}

fn registry(name: &str) -> Result<String, ApiError> {
    parse_registry(name)
        .map_err(|expected| ApiError::new(StatusCode::BAD_REQUEST, format!("Invalid registry; {expected}.")))
}

/// The parser's own message may quote a password.
pub(super) fn decode<T: DeserializeOwned>(bytes: &[u8], expected: &str) -> Result<T, ApiError> {
    serde_json::from_slice(bytes).map_err(|error| {
        let status = if error.is_data() { StatusCode::UNPROCESSABLE_ENTITY } else { StatusCode::BAD_REQUEST };
        let (line, column) = (error.line(), error.column());
        ApiError::new(status, format!("Invalid body at line {line}, column {column}; expected {expected}."))
    })
}

fn info(context: &Context, state: &ClusterState, setting: Setting) -> SettingInfo {
    let row = state.settings.get(setting.name());
    let mut masters = context.members.known();
    masters.retain(|it| {
        it.report.as_ref().is_some_and(|report| report.own_settings.contains_key(setting.name()))
    });
    let is_closed =
        setting == Setting::TrustedNetworks && state.setting(Setting::AssignedPorts) == Some("closed");
    SettingInfo {
        name: setting.name().to_owned(),
        value: row.map(|row| row.text.clone()),
        default: if is_closed { "none" } else { setting.default_text() }.to_owned(),
        changed_at: row.map(|row| row.changed_at.to_string()),
        changed_by: row.and_then(|row| row.changed_by.as_deref()).map(str::to_owned),
        overridden_on: masters.into_iter().map(|it| it.master.http).collect(),
    }
}

fn logins(state: &ClusterState) -> impl Iterator<Item = RegistryInfo> {
    state.registry_logins().map(|(registry, row): (&str, &SettingRow)| RegistryInfo {
        registry: registry.to_owned(),
        username: row.text.clone(),
        changed_at: row.changed_at.to_string(),
        changed_by: row.changed_by.as_deref().map(str::to_owned),
    })
}
