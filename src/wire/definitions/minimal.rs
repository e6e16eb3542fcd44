//! Writes a definition without its defaults.
//!
//! The decoder alone knows them: a field is left out if the definition means the same without it.

use serde_json::Value;

use super::full_json;
use crate::app::decode_app;
use crate::pod::decode_pod;
use platformd_core::domain::SERVICE_PORTS;
use platformd_core::domain::{AppId, ROOT_GROUP, RunSpec};

/// Most bytes that are decoded for one definition. A huge definition keeps the defaults that were not tried by then.
const DECODED_BYTES_MAX: usize = 16 << 20;

/// Objects whose fields users name, so that none is a default.
const USERS_MAPS: [&str; 4] = ["env", "environment", "labels", "secrets"];

pub fn minimal_json(id: &AppId, spec: &RunSpec) -> Value {
    let mut definition = full_json(id, spec);
    let decode = |value: &Value| {
        let decoded = if spec.pod.is_some() { decode_pod(value) } else { decode_app(value, ROOT_GROUP) };
        decoded.ok().map(|decoded| (decoded.spec, decoded.warnings.len()))
    };
    // A stored definition may exceed today's limits.
    let Some((expected, warnings)) = decode(&definition) else { return definition };
    // An app without `portDefinitions` has one port, and keeps the service port that it was assigned.
    let mut unassigned = expected.clone();
    let assignable = SERVICE_PORTS.0..=SERVICE_PORTS.1;
    unassigned.service_ports_mut().into_iter().filter(|it| assignable.contains(&**it)).for_each(|it| *it = 0);
    let mut implied = definition.clone();
    remove(&mut implied, "", "portDefinitions");
    let has_implied_port = spec.pod.is_none() && decode(&implied).is_some_and(|(it, _)| it == unassigned);
    let expected = if has_implied_port { unassigned } else { expected };
    if has_implied_port {
        definition = implied;
    }
    if spec.is_on_every_agent() {
        remove(&mut definition, "", "instances");
    }
    let instances = decode(&definition).map_or(expected.instances, |(it, _)| it.instances);
    let expected = RunSpec { instances, ..expected };

    let mut trials = DECODED_BYTES_MAX / definition.to_string().len();
    let mut pending = vec![String::new()];
    while let Some(pointer) = pending.pop() {
        let names: Vec<String> = match definition.pointer(&pointer) {
            Some(Value::Object(fields)) => fields.keys().cloned().collect(),
            Some(Value::Array(items)) => {
                pending.extend((0..items.len()).map(|index| format!("{pointer}/{index}")));
                continue;
            }
            _ => continue,
        };
        for name in names.into_iter().filter(|name| name != "id") {
            let Some(left) = trials.checked_sub(1) else { return definition };
            trials = left;
            let mut shorter = definition.clone();
            remove(&mut shorter, &pointer, &name);
            if decode(&shorter).is_some_and(|(it, count)| it == expected && count <= warnings) {
                definition = shorter;
            } else if !USERS_MAPS.contains(&name.as_str()) {
                pending.push(format!("{pointer}/{name}"));
            }
        }
    }
    definition
}

fn remove(definition: &mut Value, pointer: &str, name: &str) {
    if let Some(fields) = definition.pointer_mut(pointer).and_then(Value::as_object_mut) {
        fields.remove(name);
    }
}
