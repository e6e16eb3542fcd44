//! Encodes apps for responses, with `ports` and `uris` for older clients, and the objects in their fields.

use std::time::Duration;

use serde_json::{Map, Value, json};

use super::super::decode::into_map;
use super::super::number::{millionths, scalar};
use super::definition::canonical;
use super::volumes;
use platformd_core::domain::{
    AppId, AppVersion, Canary, Constraint, Container, ContainerKind, DeploymentId, DockerImage,
    KillSelection, Network, PortDefinition, PortMapping, RolloutOptions, RunSpec, SpecVersion,
    UnreachableStrategy, UpgradeStrategy,
};

/// The app as `versions/{version}` returns it. Other responses add fields.
pub fn app_json(id: &AppId, app: &AppVersion) -> Map<String, Value> {
    let mut map = definition_json(id, &app.spec);
    // Every change updates at least one of these two versions, so the later one is the version of the app.
    let version = app.last_scaling.max(app.last_config_change);
    map.insert("version".to_owned(), json!(version.to_string()));
    map.insert(
        "versionInfo".to_owned(),
        json!({
            "lastScalingAt": app.last_scaling.to_string(),
            "lastConfigChangeAt": app.last_config_change.to_string(),
        }),
    );
    map
}

/// Response to a POST: the app as requested, without assigned service ports and `versionInfo`.
pub fn created_json(id: &AppId, spec: &RunSpec, version: SpecVersion, deployment: &DeploymentId) -> Value {
    let mut map = definition_json(id, spec);
    map.insert("version".to_owned(), json!(version.to_string()));
    for count in ["tasksStaged", "tasksRunning", "tasksHealthy", "tasksUnhealthy"] {
        map.insert(count.to_owned(), json!(0));
    }
    map.insert("deployments".to_owned(), json!([{"id": deployment.as_str()}]));
    Value::Object(map)
}

/// A definition without its version.
pub fn definition_json(id: &AppId, spec: &RunSpec) -> Map<String, Value> {
    let mut map = canonical(spec);
    map.insert("id".to_owned(), json!(id.as_str()));
    map.insert("ports".to_owned(), json!(spec.service_ports()));
    let uris: Vec<&String> = spec.fetch.iter().map(|artifact| &artifact.uri).collect();
    map.insert("uris".to_owned(), json!(uris));
    map
}

pub(crate) fn upgrade(strategy: &UpgradeStrategy) -> Value {
    let UpgradeStrategy { minimum_health_capacity, maximum_over_capacity, options } = *strategy;
    let RolloutOptions {
        deadline,
        bake,
        canary,
        auto_rollback,
        drain,
        min_ready,
        on_key_change,
        max_error_percent,
        keep_image,
        keeps_image_by_default: _,
        max_attempts,
        wait_for_data_work,
        start_period,
        healthy_deadline,
        ignore_image_check,
    } = options;
    let mut map = into_map(json!({
        "minimumHealthCapacity": millionths(minimum_health_capacity),
        "maximumOverCapacity": millionths(maximum_over_capacity),
    }));
    let seconds = |duration: Option<Duration>| duration.map(|duration| json!(duration.as_secs()));
    let canary = canary.map(|Canary { share, duration, min_requests }| {
        let mut canary = into_map(json!({"share": share}));
        canary.extend(seconds(duration).map(|seconds| ("seconds".to_owned(), seconds)));
        canary.extend(min_requests.map(|count| ("minRequests".to_owned(), json!(count))));
        Value::Object(canary)
    });
    let written = [
        ("deadlineSeconds", seconds(deadline)),
        ("bakeSeconds", seconds(bake)),
        ("canary", canary),
        ("autoRollback", auto_rollback.map(Value::Bool)),
        ("maxErrorPercent", max_error_percent.map(scalar)),
        ("drainSeconds", seconds(drain)),
        ("minReadySeconds", seconds(min_ready)),
        ("onKeyChange", on_key_change.map(|action| json!(action.as_str()))),
        ("keepImage", keep_image.map(Value::Bool)),
        ("maxAttempts", max_attempts.map(Value::from)),
        ("waitForDataWork", wait_for_data_work.map(Value::Bool)),
        ("startPeriodSeconds", seconds(start_period)),
        ("healthyDeadlineSeconds", seconds(healthy_deadline)),
        ("ignoreImageCheck", ignore_image_check.map(Value::Bool)),
    ];
    map.extend(written.into_iter().filter_map(|(name, value)| Some((name.to_owned(), value?))));
    Value::Object(map)
}

pub(super) fn constraint(constraint: &Constraint) -> Value {
    match &constraint.operand {
        Some(operand) => json!([constraint.field, constraint.operator.as_str(), operand]),
        None => json!([constraint.field, constraint.operator.as_str()]),
    }
}

pub(crate) fn network(network: &Network) -> Value {
    match network {
        Network::Host => json!({"mode": "host"}),
        Network::Bridge => json!({"mode": "container/bridge"}),
        Network::Project { aliases, membership } => {
            let fields = [
                ("mode", json!("project"), true),
                ("aliases", json!(aliases), !aliases.is_empty()),
                ("segments", json!(membership.segments), !membership.segments.is_empty()),
                ("internal", json!(true), membership.is_internal),
            ];
            fields.into_iter().filter_map(|(name, value, is_set)| is_set.then_some((name, value))).collect()
        }
        Network::Named { name, labels } if labels.is_empty() => json!({"mode": "container", "name": name}),
        Network::Named { name, labels } => json!({"mode": "container", "name": name, "labels": labels}),
    }
}

pub(super) fn port_definition(definition: &PortDefinition) -> Value {
    let mut map = into_map(json!({"port": definition.port, "protocol": definition.transport.as_str()}));
    if let Some(name) = &definition.name {
        map.insert("name".to_owned(), json!(name));
    }
    if !definition.labels.is_empty() {
        map.insert("labels".to_owned(), json!(definition.labels));
    }
    Value::Object(map)
}

pub(super) fn container(container: &Container, is_host: bool) -> Value {
    let Container { kind, docker, volumes, port_mappings } = container;
    let kind = match kind {
        ContainerKind::Docker => "DOCKER",
        ContainerKind::Mesos => "MESOS",
    };
    let volumes: Vec<Value> = volumes.iter().map(volumes::write).collect();
    let mut map = into_map(json!({"type": kind, "volumes": volumes}));
    if let Some(DockerImage { image, force_pull, privileged, parameters, pull_secret }) = docker {
        let parameters: Vec<Value> =
            parameters.iter().map(|(key, value)| json!({"key": key, "value": value})).collect();
        let mut written = into_map(json!({
            "image": image,
            "forcePullImage": force_pull,
            "privileged": privileged,
            "parameters": parameters,
        }));
        if let Some(secret) = pull_secret {
            written.insert("pullConfig".to_owned(), json!({"secret": secret}));
        }
        map.insert("docker".to_owned(), Value::Object(written));
    }
    if !is_host {
        let mappings = port_mappings.iter().map(port_mapping).collect();
        map.insert("portMappings".to_owned(), mappings);
    }
    Value::Object(map)
}

fn port_mapping(mapping: &PortMapping) -> Value {
    let mut map = into_map(json!({
        "containerPort": mapping.container_port,
        "servicePort": mapping.service_port,
        "protocol": mapping.transport.as_str(),
        "labels": mapping.labels,
    }));
    if let Some(port) = mapping.host_port {
        map.insert("hostPort".to_owned(), json!(port));
    }
    if let Some(name) = &mapping.name {
        map.insert("name".to_owned(), json!(name));
    }
    if !mapping.network_names.is_empty() {
        map.insert("networkNames".to_owned(), json!(mapping.network_names));
    }
    Value::Object(map)
}

pub(crate) fn kill_selection(selection: KillSelection) -> &'static str {
    match selection {
        KillSelection::YoungestFirst => "YOUNGEST_FIRST",
        KillSelection::OldestFirst => "OLDEST_FIRST",
    }
}

pub(crate) fn unreachable(strategy: UnreachableStrategy) -> Value {
    match strategy {
        UnreachableStrategy::Disabled => json!("disabled"),
        UnreachableStrategy::After { inactive, expunge } => json!({
            "inactiveAfterSeconds": inactive.as_secs(),
            "expungeAfterSeconds": expunge.as_secs(),
        }),
    }
}
