//! Encodes definitions of pods.

use std::time::Duration;

use serde_json::{Map, Value, json};

use super::super::app::{encode, health, inputs, lifecycle};
use super::super::decode::into_map;
use super::super::number::{millionths, scalar};
use platformd_core::domain::{
    AppVersion, Constraint, ContainerSpec, HealthCheck, HealthProtocol, PodSpec, PodVolume, PodVolumeSource,
    RunSpec, Scalar, VolumeMount,
};

/// The definition of a pod with its version.
pub fn pod_json(pod: &AppVersion) -> Value {
    let mut map = definition_json(pod.app.as_str(), &pod.spec);
    let version = pod.last_scaling.max(pod.last_config_change);
    map.insert("version".to_owned(), json!(version.to_string()));
    Value::Object(map)
}

/// A definition without its version.
pub fn definition_json(id: &str, spec: &RunSpec) -> Map<String, Value> {
    #[rustfmt::skip]
    let RunSpec {
        pod, labels, networks, instances, backoff, upgrade, constraints, accepted_resource_roles,
        kill_selection, unreachable, role, user,
        // Written by `inputs`.
        env: _, env_secrets: _, env_keys: _, secrets: _,
        // Set by the masters, or derived from the containers.
        secret_revisions: _, cpus: _, mem: _, disk: _, gpus: _, container: _, port_definitions: _,
        health_checks: _, kill_grace: _, checks_name_host: _, port_origins: _, completion: _, backup: _,
        lifecycle: _,
        // Only jobs have these.
        like: _, has_console: _,
        // Only containers or apps have these.
        cmd: _, args: _, fetch: _, limits: _, tty: _, require_ports: _, executor: _, placement: _,
        readiness_checks: _, dependencies: _, residency: _,
    } = spec;
    let default = PodSpec::default();
    let pod = pod.as_ref().unwrap_or(&default);
    let mut map = into_map(json!({
        "id": id,
        "labels": labels,
        "environment": inputs::write_env(spec),
        "containers": containers_json(pod),
        "volumes": pod.volumes.iter().map(volume).collect::<Vec<_>>(),
        "networks": networks.iter().map(encode::network).collect::<Vec<_>>(),
        "scaling": { "kind": "fixed", "instances": instances },
        "scheduling": {
            "backoff": {
                "backoff": seconds(backoff.initial),
                "backoffFactor": millionths(backoff.factor),
                "maxLaunchDelay": seconds(backoff.max),
            },
            "upgrade": encode::upgrade(upgrade),
            "placement": {
                "constraints": constraints.iter().map(constraint).collect::<Vec<_>>(),
                "acceptedResourceRoles": accepted_resource_roles,
            },
            "killSelection": encode::kill_selection(*kill_selection),
            "unreachableStrategy": encode::unreachable(*unreachable),
        },
        "role": role,
    }));
    put(&mut map, "user", user.as_ref().map(|user| json!(user)));
    put(&mut map, "secrets", inputs::write_secrets(spec));
    map.extend(lifecycle::write_priority(spec));
    map
}

fn put(map: &mut Map<String, Value>, name: &str, value: Option<Value>) {
    if let Some(value) = value {
        map.insert(name.to_owned(), value);
    }
}

/// Omits an empty list or object.
fn put_non_empty(map: &mut Map<String, Value>, name: &str, value: Value) {
    let is_empty =
        value.as_array().is_some_and(Vec::is_empty) || value.as_object().is_some_and(Map::is_empty);
    put(map, name, (!is_empty).then_some(value));
}

fn seconds(duration: Duration) -> Value {
    scalar(Scalar::from_thousandths(u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)))
}

fn constraint(constraint: &Constraint) -> Value {
    let mut map =
        into_map(json!({ "fieldName": constraint.field, "operator": constraint.operator.as_str() }));
    put(&mut map, "value", constraint.operand.as_ref().map(|operand| json!(operand)));
    Value::Object(map)
}

fn volume(volume: &PodVolume) -> Value {
    match &volume.source {
        PodVolumeSource::Ephemeral => json!({ "name": volume.name }),
        PodVolumeSource::Host(path) => json!({ "name": volume.name, "host": path }),
        PodVolumeSource::Secret(secret) => crate::app::volumes::with_file_mode(
            json!({ "name": volume.name, "secret": secret }),
            volume.file_mode,
        ),
    }
}

pub(crate) fn containers_json(pod: &PodSpec) -> Vec<Value> {
    pod.containers.iter().map(container).collect()
}

pub(super) fn resources(spec: &RunSpec) -> Value {
    json!({
        "cpus": scalar(spec.cpus),
        "mem": scalar(spec.mem),
        "disk": scalar(spec.disk),
        "gpus": scalar(spec.gpus),
    })
}

fn container(container: &ContainerSpec) -> Value {
    let spec = &container.spec;
    #[rustfmt::skip]
    let RunSpec {
        cmd, args, user, limits, health_checks, kill_grace, tty, labels, fetch,
        // Written by other functions, or below as `image`.
        cpus: _, mem: _, disk: _, gpus: _, env: _, env_secrets: _, container: _, port_definitions: _,
        // Only the pod or apps have these.
        env_keys: _, secrets: _, secret_revisions: _, instances: _, executor: _, constraints: _, placement: _,
        accepted_resource_roles: _, role: _, networks: _, require_ports: _, backoff: _, readiness_checks: _,
        dependencies: _, upgrade: _, kill_selection: _, unreachable: _, residency: _, pod: _, checks_name_host: _, port_origins: _, completion: _, backup: _,
        lifecycle: _,
        // Only jobs have these.
        like: _, has_console: _,
    } = spec;
    let mut map = into_map(json!({ "name": container.name, "resources": resources(spec) }));
    let command = match cmd {
        Some(shell) => Some(json!({ "shell": shell })),
        None => (!args.is_empty()).then(|| json!({ "argv": args })),
    };
    put(&mut map, "exec", command.map(|command| json!({ "command": command })));
    let image = spec.container.as_ref().and_then(|container| container.docker.as_ref());
    put(
        &mut map,
        "image",
        image.map(|docker| {
            let mut image =
                into_map(json!({ "kind": "DOCKER", "id": docker.image, "forcePull": docker.force_pull }));
            let secret = docker.pull_secret.as_ref();
            put(&mut image, "pullConfig", secret.map(|secret| json!({ "secret": secret })));
            Value::Object(image)
        }),
    );
    put(&mut map, "user", user.as_ref().map(|user| json!(user)));
    put(&mut map, "resourceLimits", inputs::write_limits(*limits));
    put(&mut map, "healthCheck", health_checks.first().map(|check| health_check(check, container)));
    let grace = kill_grace.map(|grace| json!({ "killGracePeriodSeconds": seconds(grace) }));
    put(&mut map, "lifecycle", grace);
    put(&mut map, "init", container.is_init.then_some(Value::Bool(true)));
    put(&mut map, "tty", tty.then_some(Value::Bool(true)));
    put_non_empty(&mut map, "endpoints", endpoints(container));
    put_non_empty(&mut map, "environment", inputs::write_env(spec));
    put_non_empty(&mut map, "labels", json!(labels));
    put_non_empty(&mut map, "volumeMounts", container.mounts.iter().map(mount).collect());
    put_non_empty(&mut map, "artifacts", fetch.iter().map(inputs::write_artifact).collect());
    Value::Object(map)
}

fn mount(mount: &VolumeMount) -> Value {
    json!({ "name": mount.volume, "mountPath": mount.path, "readOnly": mount.read_only })
}

fn endpoints(container: &ContainerSpec) -> Value {
    let spec = &container.spec;
    let on_host = spec.port_definitions.iter().map(|port| {
        let map = into_map(json!({ "name": port.name, "hostPort": port.port }));
        (port.name.as_ref(), map, &port.labels)
    });
    let mapped = spec.container.iter().flat_map(|container| &container.port_mappings).map(|port| {
        let mut map = into_map(json!({ "name": port.name, "containerPort": port.container_port }));
        put(&mut map, "hostPort", port.host_port.map(|port| json!(port)));
        put_non_empty(&mut map, "networkNames", json!(port.network_names));
        (port.name.as_ref(), map, &port.labels)
    });
    let ports = on_host.chain(mapped);
    ports
        .map(|(name, mut map, labels)| {
            let protocols = name.and_then(|name| container.protocols.get(name));
            put(&mut map, "protocol", protocols.map(|protocols| json!(protocols)));
            put_non_empty(&mut map, "labels", json!(labels));
            Value::Object(map)
        })
        .collect()
}

fn health_check(check: &HealthCheck, container: &ContainerSpec) -> Value {
    let mut map = health::write_timing(check);
    let names = container.host_port_names();
    let index = check.port_index.and_then(|index| usize::try_from(index).ok());
    let endpoint = index.and_then(|index| names.get(index).copied()).unwrap_or_default();
    let (name, target) = match check.protocol {
        HealthProtocol::Command => ("exec", json!({ "command": { "shell": check.command } })),
        HealthProtocol::Tcp | HealthProtocol::MesosTcp => ("tcp", json!({ "endpoint": endpoint })),
        protocol => {
            let is_https = matches!(protocol, HealthProtocol::Https | HealthProtocol::MesosHttps);
            let scheme = if is_https { "HTTPS" } else { "HTTP" };
            let mut target = into_map(json!({ "endpoint": endpoint, "scheme": scheme }));
            put(&mut target, "path", check.path.as_ref().map(|path| json!(path)));
            ("http", Value::Object(target))
        }
    };
    map.insert(name.to_owned(), target);
    Value::Object(map)
}
