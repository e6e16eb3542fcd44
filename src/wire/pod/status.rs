//! The status of a pod, of its instances and of their containers.

use serde_json::{Map, Value, json};

use super::super::decode::into_map;
use super::super::task::{state_name, task_addresses};
use super::encode::{pod_json, resources};
use platformd_core::domain::{AppVersion, RunSpec, Timestamp};
use platformd_core::state::{ClusterState, InstanceRow, TaskFailure, TaskRow};

pub fn status_json(state: &ClusterState, pod: &AppVersion) -> Value {
    let instances = state.app_instances(&pod.app).filter(|row| !row.expunged);
    let instances: Vec<Value> = instances
        .filter_map(|row| {
            let spec = &state.app_version_of(row)?.spec;
            Some(instance(state, row, row.task.as_ref()?, spec))
        })
        .collect();
    let is_stable = |instance: &&Value| instance.get("status").is_some_and(|status| status == "STABLE");
    let stable = instances.iter().filter(is_stable).count();
    let is_complete = u32::try_from(stable).unwrap_or(u32::MAX) >= pod.spec.instances;
    let version = pod.last_scaling.max(pod.last_config_change).to_string();
    // Times in this format sort as text.
    let changes = instances.iter().filter_map(|instance| instance.get("statusSince")?.as_str());
    let since = changes.max().unwrap_or_default().to_owned().max(version);
    let failure = state.apps.get(&pod.app).and_then(|row| row.last_failure.as_ref());
    json!({
        "id": pod.app.as_str(),
        "spec": pod_json(pod),
        "status": if is_complete { "STABLE" } else { "DEGRADED" },
        "statusSince": since,
        "instances": instances,
        "terminationHistory": failure.into_iter().map(termination).collect::<Vec<_>>(),
        "lastUpdated": since,
        "lastChanged": since,
    })
}

/// An entry of `terminationHistory`. Unlike in Marathon, that list has only the last failure.
fn termination(failure: &TaskFailure) -> Value {
    let instance = failure.task.parts().map(|(instance, _)| instance.to_string());
    json!({
        "instanceID": instance,
        "terminatedAt": failure.at.to_string(),
        "message": failure.message,
    })
}

/// Status of an instance, and the reason if it is degraded.
fn instance_status(
    row: &InstanceRow,
    task: &TaskRow,
    spec: &RunSpec,
) -> (&'static str, Option<&'static str>) {
    match state_name(task) {
        "TASK_STAGING" | "TASK_STARTING" => ("STAGING", None),
        "TASK_RUNNING" if row.is_serving(spec.health_checks.len()) => ("STABLE", None),
        "TASK_RUNNING" => ("DEGRADED", Some("at least one container is not healthy")),
        "TASK_UNREACHABLE" => ("DEGRADED", Some("pod instance has become unreachable")),
        _ => ("TERMINAL", None),
    }
}

fn since(task: &TaskRow) -> Timestamp {
    task.unreachable_since.unwrap_or(task.status.at).max(task.staged_at)
}

fn instance(state: &ClusterState, row: &InstanceRow, task: &TaskRow, spec: &RunSpec) -> Value {
    let ((status, message), since) = (instance_status(row, task, spec), since(task).to_string());
    let (mut ports, mut check_index) = (task.ports.as_slice(), 0);
    let pod = spec.pod.as_ref();
    let containers = pod.into_iter().flat_map(|pod| &pod.containers).map(|container| {
        let names = container.host_port_names();
        let (container_ports, remaining_ports) = ports.split_at_checked(names.len()).unwrap_or((&[], &[]));
        ports = remaining_ports;
        let has_check = !container.spec.health_checks.is_empty();
        let healthy = has_check.then(|| {
            let result = task.status.health.iter().find(|result| result.check == check_index);
            check_index += 1;
            result.map(|result| result.alive)
        });
        let checked_port_index = container.spec.health_checks.first().and_then(|check| check.port_index);
        let endpoints = names.iter().zip(container_ports).enumerate().map(|(at, (name, port))| {
            let mut endpoint = into_map(json!({ "name": name, "allocatedHostPort": port }));
            let is_checked = checked_port_index.is_some_and(|index| usize::try_from(index) == Ok(at));
            if let Some(healthy) = healthy.flatten().filter(|_| is_checked) {
                endpoint.insert("healthy".to_owned(), json!(healthy));
            }
            Value::Object(endpoint)
        });
        let endpoints: Vec<Value> = if task.is_live() { endpoints.collect() } else { Vec::new() };
        let condition = healthy.filter(|_| task.started_at.is_some()).map(|healthy| {
            let reason =
                if healthy.is_some() { "health-reported-by-mesos" } else { "health-unreported-by-mesos" };
            json!({
                "name": "healthy",
                "value": healthy.unwrap_or_default().to_string(),
                "reason": reason,
                "lastChanged": since,
                "lastUpdated": since,
            })
        });
        let mut map = into_map(json!({
            "name": container.name,
            "status": state_name(task),
            "statusSince": since,
            "containerId": task.id.marathon_container_id(&container.name),
            "endpoints": endpoints,
            "conditions": condition.into_iter().collect::<Vec<_>>(),
            "resources": resources(&container.spec),
            "lastUpdated": since,
            "lastChanged": since,
        }));
        if !task.is_live() {
            let message = task.status.message.as_str();
            let mut end = into_map(json!({ "message": message }));
            end.extend(
                task.status.exit.and_then(|exit| exit.code).map(|code| ("exitCode".to_owned(), json!(code))),
            );
            map.insert("termination".to_owned(), Value::Object(end));
        }
        Value::Object(map)
    });
    let containers: Vec<Value> = containers.collect();
    let mut map = into_map(json!({
        "id": row.id.as_str(),
        "status": status,
        "statusSince": since,
        "agentHostname": task.hostname,
        "agentId": task.agent.as_str(),
        "resources": resources(spec),
        "networks": networks(state, task, spec),
        "containers": containers,
        "specReference": format!("/v2/pods{}::versions/{}", row.app, row.version),
        "localVolumes": [],
        "role": spec.role,
        "lastUpdated": since,
        "lastChanged": since,
    }));
    let attributes = state.agents.get(&task.agent).map(|agent| &agent.info.attributes);
    for (field, attribute) in [("agentRegion", "region"), ("agentZone", "zone")] {
        let value = attributes.and_then(|attributes| attributes.get(attribute));
        map.extend(value.map(|value| (field.to_owned(), json!(value.to_string()))));
    }
    map.extend(message.map(|message| ("message".to_owned(), json!(message))));
    Value::Object(map)
}

fn networks(state: &ClusterState, task: &TaskRow, spec: &RunSpec) -> Vec<Map<String, Value>> {
    let addresses = task_addresses(state, &task.agent, Some(spec), &task.status.ip_addresses);
    let network = (!addresses.is_empty()).then(|| into_map(json!({ "addresses": addresses })));
    network.into_iter().collect()
}
