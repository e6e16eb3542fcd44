//! Describes the change of a service with the keys of its Compose file.

use std::collections::BTreeSet;

use serde_json::Value;

use platformd_core::api_types::definitions::{FieldChange, PlannedChange};
use platformd_core::domain::stored_image::is_in_cluster_registry;
use platformd_core::domain::{RunSpec, secret_name};

const VALUE_CHARS_MAX: usize = 200;

/// Fields whose values mean the same in the file, by the start of their paths. A name may follow a key with a dot.
const WITH_VALUES: [(&str, &str); 10] = [
    ("/container/docker/image", "image"),
    ("/env/", "environment."),
    ("/labels/", "labels."),
    ("/args", "command"),
    ("/instances", "deploy.replicas"),
    ("/resourceLimits/cpus", "cpus"),
    ("/resourceLimits/mem", "mem_limit (MiB)"),
    ("/mem", "mem_reservation (MiB)"),
    ("/lifecycle/restart", "restart"),
    ("/user", "user"),
];

/// These come first, since some are parts of the others.
const WITHOUT_VALUES: [(&str, &str); 12] = [
    ("/labels/compose.pulled", "image"),
    ("/container/portMappings", "ports"),
    ("/portDefinitions", "ports"),
    ("/container/volumes", "volumes"),
    ("/healthChecks", "healthcheck"),
    ("/dependencies", "depends_on"),
    ("/lifecycle/dependencyTimeouts", "depends_on"),
    ("/networks", "networks"),
    ("/constraints", "deploy.placement"),
    ("/cpus", "deploy.resources"),
    ("/taskKillGracePeriodSeconds", "stop_grace_period"),
    ("/backup", "x-platformd.backup"),
];

/// They only follow from other changes.
const DERIVED: [&str; 2] = ["/secrets", "/labels/compose."];

/// The values of `change` must be hidden already where they are secret.
pub(super) fn summarize(change: &PlannedChange, spec: &RunSpec) -> Vec<String> {
    let secrets = change
        .secrets
        .iter()
        .map(|name| describe_secret(name, spec).unwrap_or_else(|| format!("secret {name}")));
    let secrets = secrets.map(|what| format!("{what}: another value"));
    Vec::from_iter(change.fields.iter().filter_map(describe_field).chain(secrets).collect::<BTreeSet<_>>())
}

fn describe_field(FieldChange { path, from, to }: &FieldChange) -> Option<String> {
    let find = |keys: &[(&str, &'static str)]| {
        keys.iter().find_map(|(start, key)| Some((*key, path.strip_prefix(start)?)))
    };
    if let Some((key, _)) = find(&WITHOUT_VALUES) {
        return Some(format!("{key}: changed"));
    }
    if DERIVED.iter().any(|start| path.starts_with(start)) {
        return None;
    }
    Some(match find(&WITH_VALUES) {
        Some(("image", _)) if to.as_str().is_some_and(is_in_cluster_registry) => {
            "build: another image".to_owned()
        }
        Some((key, name)) => {
            format!("{key}{}: {} → {}", if key.ends_with('.') { name } else { "" }, show(from), show(to))
        }
        None if path == "/env" => "environment: changed".to_owned(),
        None => "other options: changed".to_owned(),
    })
}

fn show(value: &Value) -> String {
    match value {
        Value::Null => "(not set)".to_owned(),
        Value::Object(_) => "(a secret)".to_owned(),
        Value::String(text) => format!("{text:.VALUE_CHARS_MAX$}"),
        other => format!("{:.VALUE_CHARS_MAX$}", other.to_string()),
    }
}

fn describe_secret(name: &str, spec: &RunSpec) -> Option<String> {
    let (key, _) = spec.secrets.iter().find(|(_, source)| secret_name(source) == name)?;
    if let Some((variable, _)) = spec.env_secrets.iter().find(|(_, used)| *used == key) {
        return Some(format!("environment.{variable}"));
    }
    if spec.command_secrets().any(|used| used == key) {
        return Some(key.clone());
    }
    let file = spec.container.as_ref()?.volumes.iter().find(|volume| volume.secret.as_ref() == Some(key))?;
    Some(format!("file {}", file.container_path))
}
