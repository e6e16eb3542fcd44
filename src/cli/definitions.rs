//! Reads, compares and replaces the definitions of apps and pods. They are the user's, so unknown fields are kept.

use std::collections::BTreeSet;

use hyper::{Method, StatusCode};
use serde_json::{Map, Value};

use super::apps::{self, api_path};
use super::client::http::{MasterClient, error_message, send_change};
use super::client::json::Json;
use super::client::marathon::{App, OneApp};
use super::documents::print_warnings;
use super::follow::{Change, ChangeKind};
use super::{ExitError, exit_code};
use crate::follow::accepted::accepted;
use platformd_core::domain::AppId;

/// Fields that masters add to the definition of an app.
const DERIVED_FIELDS: [&str; 4] = ["version", "versionInfo", "ports", "uris"];

/// The definition of one version, without the number of instances and the fields that masters add.
pub(super) async fn definition(master: &MasterClient, id: &AppId, version: &str) -> Result<Json, ExitError> {
    let mut fields: Map<String, Value> = apps::get(master, id, &format!("/versions/{version}")).await?;
    fields.retain(|name, _| name != "instances" && !DERIVED_FIELDS.contains(&name.as_str()));
    Ok(Json::of(&fields))
}

/// The names of the fields that differ. None do if a definition is missing.
pub(super) fn changed_fields(earlier: &Json, later: &Json) -> BTreeSet<String> {
    let [earlier, later]: [Map<String, Value>; 2] = [earlier, later].map(Json::decode_or_default);
    let names = earlier.keys().chain(later.keys()).filter(|_| !earlier.is_empty() && !later.is_empty());
    names
        .filter(|name| !DERIVED_FIELDS.contains(&name.as_str()) && earlier.get(*name) != later.get(*name))
        .cloned()
        .collect()
}

/// Replaces the definition of `app`, and keeps its number of instances.
pub(super) async fn replace(
    master: &MasterClient,
    id: &AppId,
    app: &App,
    definition: &Json,
    force: bool,
) -> Result<Change, ExitError> {
    if app.is_pod() {
        let text = format!("{id} is a pod; change its file, and then use 'platformd deploy FILE'");
        return Err(ExitError::new(exit_code::USAGE, text));
    }
    let path = format!("{}?partialUpdate=false&keepInstances=true&force={force}", api_path(id));
    let response = send_change(master, Method::PUT, &path, Some(definition.clone())).await?;
    accepted(master, id.clone(), response, ChangeKind::Definition).await
}

/// Creates or changes a pod. Without `scaling`, it keeps its number of instances.
pub(super) async fn put_pod(
    master: &MasterClient,
    id: &AppId,
    pod: &Value,
    force: bool,
) -> Result<Change, ExitError> {
    let path = format!("/v2/pods{id}?force={force}&keepInstances={}", pod.get("scaling").is_none());
    let mut response = send_change(master, Method::PUT, &path, Some(Json::of(pod))).await?;
    print_warnings(&std::mem::take(&mut response.warnings))?;
    if response.status == StatusCode::UNPROCESSABLE_ENTITY {
        return Err(ExitError::new(exit_code::USAGE, format!("{id}: {}", error_message(&response.body))));
    }
    if response.status.is_success() {
        // The response has the pod, but not its deployment.
        response.body = apps::get::<OneApp<Json>>(master, id, "").await?.app;
    }
    accepted(master, id.clone(), response, ChangeKind::Definition).await
}
