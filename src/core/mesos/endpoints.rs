//! The JSON of Mesos' older endpoints, such as `/state`, which differs from that of its messages.

use std::collections::BTreeMap;

use serde_json::{Map, Value, json};

use super::{Attribute, Json, Labels, Message, Range, Resource, Task, TaskStatus};

/// The fields of a message, to which an endpoint adds its own.
pub fn fields(message: &dyn Message) -> Map<String, Value> {
    match json!(Json(message)) {
        Value::Object(fields) => fields,
        _ => Map::new(),
    }
}

/// `fields`, changed by the object `more`. `null` removes a field.
pub fn merged(mut fields: Map<String, Value>, more: Value) -> Value {
    if let Value::Object(more) = more {
        fields.extend(more);
    }
    fields.retain(|_, value| !value.is_null());
    Value::Object(fields)
}

pub fn list<M: Message>(messages: &[M]) -> Value {
    messages.iter().map(|message| json!(Json(message))).collect()
}

fn ranges_text<'a>(ranges: impl IntoIterator<Item = &'a Range>) -> String {
    let mut ranges: Vec<&Range> = ranges.into_iter().collect();
    ranges.sort_by_key(|range| range.begin);
    let parts: Vec<String> = ranges.iter().map(|range| format!("{}-{}", range.begin, range.end)).collect();
    format!("[{}]", parts.join(", "))
}

/// One object with the sums, which always has the four amounts.
pub fn resources<'a>(resources: impl IntoIterator<Item = &'a Resource>) -> Value {
    let mut sums = BTreeMap::from(["cpus", "disk", "gpus", "mem"].map(|name| (name, 0.0_f64)));
    let mut ports = Vec::new();
    for resource in resources {
        if let Some(scalar) = &resource.scalar {
            *sums.entry(resource.name.as_str()).or_default() += scalar.value;
        }
        ports.extend(resource.ranges.iter().flat_map(|ranges| &ranges.range));
    }
    let sums = sums.into_iter().map(|(name, sum)| (name.to_owned(), json!((sum * 1000.0).round() / 1000.0)));
    merged(sums.collect(), json!({ "ports": (!ports.is_empty()).then(|| ranges_text(ports)) }))
}

/// The role for which a resource is reserved.
pub fn reserved_role(resource: &Resource) -> Option<&str> {
    resource.reservations.last()?.role.as_deref()
}

/// The fields that describe the resources of an agent.
pub fn agent_resources(all: &[Resource]) -> Map<String, Value> {
    let of_role = |role: Option<&str>| resources(all.iter().filter(|it| reserved_role(it) == role));
    let reserved: BTreeMap<&str, Value> =
        all.iter().filter_map(reserved_role).map(|role| (role, of_role(Some(role)))).collect();
    Map::from_iter([
        ("resources".to_owned(), resources(all)),
        ("unreserved_resources".to_owned(), of_role(None)),
        ("reserved_resources".to_owned(), json!(reserved)),
    ])
}

pub fn attributes(attributes: &[Attribute]) -> Value {
    let value = |attribute: &Attribute| match attribute {
        Attribute { scalar: Some(scalar), .. } => json!(scalar.value),
        Attribute { ranges: Some(ranges), .. } => json!(ranges_text(&ranges.range)),
        Attribute { set: Some(set), .. } => json!(format!("{{{}}}", set.item.join(", "))),
        Attribute { text, .. } => json!(text.as_ref().map(|text| &text.value)),
    };
    Value::Object(attributes.iter().map(|attribute| (attribute.name.clone(), value(attribute))).collect())
}

pub fn labels(labels: Option<&Labels>) -> Option<Value> {
    labels.map(|labels| list(&labels.labels))
}

/// The role that a task or an executor counts for.
pub fn allocated_role(resources: &[Resource]) -> Option<&str> {
    resources.first()?.allocation_info.as_ref()?.role.as_deref()
}

pub fn task(task: &Task) -> Value {
    let status = |status: &TaskStatus| {
        let more = json!({
            "state": status.state.name(),
            "timestamp": status.timestamp,
            "labels": labels(status.labels.as_ref()),
            "container_status": status.container_status.as_ref().map(|it| Json(it)),
            "healthy": status.healthy,
        });
        merged(Map::new(), more)
    };
    let more = json!({
        "id": task.task_id.value,
        "name": task.name,
        "framework_id": task.framework_id.value,
        "executor_id": task.executor_id.as_ref().map_or("", |id| id.value.as_str()),
        "slave_id": task.agent_id.value,
        "state": task.state.name(),
        "resources": resources(&task.resources),
        "role": allocated_role(&task.resources),
        "statuses": task.statuses.iter().map(status).collect::<Value>(),
        "labels": labels(task.labels.as_ref()),
        "discovery": task.discovery.as_ref().map(|it| Json(it)),
        "container": task.container.as_ref().map(|it| Json(it)),
        "user": task.user,
    });
    merged(Map::new(), more)
}

/// The metrics of a master or an agent. `amounts` are the name, the total and the used part of each resource.
pub fn metrics(
    prefix: &str,
    counts: &[(&str, usize)],
    amounts: &[(&str, f64, f64)],
) -> BTreeMap<String, f64> {
    let mut metrics = BTreeMap::new();
    for (name, count) in counts {
        metrics.insert(format!("{prefix}/{name}"), u32::try_from(*count).unwrap_or(u32::MAX).into());
    }
    for &(name, total, used) in amounts {
        // Despite its name, `percent` is at most 1.
        let share = if total > 0.0 { used / total } else { 0.0 };
        for (suffix, value) in [("total", total), ("used", used), ("percent", share)] {
            metrics.insert(format!("{prefix}/{name}_{suffix}"), value);
        }
    }
    metrics
}
