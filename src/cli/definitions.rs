//! Reads, compares and replaces the definitions of apps and pods. They are the user's, so unknown fields are kept.

use std::collections::BTreeSet;

use hyper::{Method, StatusCode};
use serde_json::{Map, Value, json};

use super::apps::{self, api_path};
use super::client::http::{MasterClient, error_message, get, get_optional, send_change};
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

/// Replaces the definition of `app`, and keeps its number of instances. With `images_of`, runs the images of that version.
pub(super) async fn replace(
    master: &MasterClient,
    id: &AppId,
    app: &App,
    definition: &Json,
    force: bool,
    images_of: Option<&str>,
) -> Result<Change, ExitError> {
    if app.is_pod() {
        let text = format!("{id} is a pod; change its file, and then use 'platformd deploy FILE'");
        return Err(ExitError::new(exit_code::USAGE, text));
    }
    let mut fields: Map<String, Value> = definition.decode(master)?;
    // For older masters, which ignore `keepInstances`.
    fields.insert("instances".to_owned(), json!(app.instances));
    let images_of = images_of.map(|version| format!("&imagesOf={version}")).unwrap_or_default();
    let path = format!("{}?partialUpdate=false&keepInstances=true&force={force}{images_of}", api_path(id));
    let response = send_change(master, Method::PUT, &path, Some(Json::of(&fields))).await?;
    accepted(master, id.clone(), response, ChangeKind::Definition).await
}

/// Gives a pod the definition and the images of an earlier version, and keeps its number of instances.
pub(super) async fn restore_pod(
    master: &MasterClient,
    id: &AppId,
    version: &str,
) -> Result<Change, ExitError> {
    let mut pod: Map<String, Value> = get(master, &format!("/v2/pods{id}::versions/{version}")).await?;
    pod.remove("scaling");
    put_pod(master, id, pod.into(), true, Some(version)).await
}

/// The number of instances of an app or pod, if it exists.
pub(super) async fn instances_now(master: &MasterClient, id: &AppId) -> Result<Option<u32>, ExitError> {
    let found: Option<OneApp<App>> = get_optional(master, &api_path(id)).await?;
    Ok(found.and_then(|it| it.app.instances.try_into().ok()))
}

/// Creates or changes a pod. Without `scaling`, it keeps its number of instances.
pub(super) async fn put_pod(
    master: &MasterClient,
    id: &AppId,
    mut pod: Value,
    force: bool,
    images_of: Option<&str>,
) -> Result<Change, ExitError> {
    let mut path = format!("/v2/pods{id}?force={force}");
    if let Some(fields) = pod.as_object_mut().filter(|fields| !fields.contains_key("scaling")) {
        path.push_str("&keepInstances=true");
        // For older masters, which ignore the parameter.
        let scaling =
            instances_now(master, id).await?.map(|count| json!({ "kind": "fixed", "instances": count }));
        fields.extend(scaling.map(|scaling| ("scaling".to_owned(), scaling)));
    }
    path.extend(images_of.map(|version| format!("&imagesOf={version}")));
    let mut response = send_change(master, Method::PUT, &path, Some(Json::of(&pod))).await?;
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
