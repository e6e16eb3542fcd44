//! The deprecated form of added agents in `POST /v1/what-if`, and the deprecated fields of its response.

use std::collections::BTreeMap;

use serde::Deserialize;
use serde_json::{Value, json};

use super::explain::short_explanation_json;
use super::{LISTED_MAX, add_list, agent_json, copy, elements, extend};
use crate::error::{ApiError, invalid};
use crate::wire::what_if::AddRequest;
use platformd_core::domain::{AgentId, PortRanges, Resources};
use platformd_core::state::{ClusterState, InstanceRow};
use platformd_core::what_if::{AppOutcome, FreeResources, Outcome, running_instances};
use platformd_master::service::AddedAgents;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct AddBody {
    count: Option<u32>,
    resources: ResourcesBody,
    attributes: Option<BTreeMap<String, String>>,
    docker: Option<bool>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ResourcesBody {
    cpus: f64,
    mem: f64,
    disk: Option<f64>,
    gpus: Option<f64>,
    ports: Option<String>,
}

/// Removes the elements of `add` that have `resources` from a request, and decodes them. Also removes fields that are
/// `null`, which means the same as a missing field.
pub(crate) fn take_added_agents(request: &mut Value) -> Result<Vec<AddedAgents>, ApiError> {
    request.as_object_mut().into_iter().for_each(|fields| fields.retain(|_, value| !value.is_null()));
    let Some(add) = request.get_mut("add").and_then(Value::as_array_mut) else { return Ok(Vec::new()) };
    add.extract_if(.., |added| added.get("resources").is_some()).map(decode_added_agents).collect()
}

fn decode_added_agents(body: Value) -> Result<AddedAgents, ApiError> {
    let AddBody { count, resources, attributes, docker } = serde_json::from_value(body).map_err(invalid)?;
    let request = AddRequest {
        count: count.unwrap_or(1),
        cpus: resources.cpus,
        mem: resources.mem,
        disk: resources.disk.unwrap_or_default(),
        gpus: resources.gpus.unwrap_or_default(),
        attributes: attributes.unwrap_or_default(),
    };
    let mut agents = request.into_agents().map_err(invalid)?;
    agents.has_docker = docker.unwrap_or(true);
    if let Some(text) = resources.ports {
        agents.resources.ports = PortRanges::parse(&text).ok_or_else(|| {
            invalid(format!("ports of added agents are {text:?}; expected ranges such as [31000-32000]"))
        })?;
    }
    Ok(agents)
}

/// `before` is the state at which the simulation started. Visits all instances of the apps that change.
pub(crate) fn extend_outcome(body: &mut Value, outcome: &Outcome, before: &ClusterState) {
    let (mut placements, mut moves, mut stops, mut stays) = (Vec::new(), Vec::new(), Vec::new(), Vec::new());
    for (fields, AppOutcome { app, .. }) in elements(body, "apps").zip(&outcome.apps) {
        let (old, new) = (running_instances(before, app), running_instances(&outcome.final_state, app));
        let mut stopped = old.iter().filter(|(task, _)| !new.contains_key(*task)).map(|(_, row)| *row);
        let started: Vec<&InstanceRow> =
            new.iter().filter(|(task, _)| !old.contains_key(*task)).map(|(_, row)| *row).collect();
        let (replaced, moved): (Vec<_>, Vec<_>) =
            started.iter().copied().zip(stopped.by_ref()).partition(|(to, from)| agent(to) == agent(from));
        let stopped: Vec<&InstanceRow> = stopped.collect();
        let counts = json!({
            "placed": started.len(), "moved": moved.len(), "replaced": replaced.len(), "stopped": stopped.len(),
        });
        extend(fields, counts);
        copy(
            fields,
            &[("desired", "wanted"), ("pendingBefore", "waitingBefore"), ("pendingAfter", "waitingAfter")],
        );
        placements.extend(started);
        moves.extend(moved);
        stops.extend(stopped);
        stays.extend(new.values().copied().filter(|row| row.is_relocating()));
    }
    for (name, rows) in [("placements", placements), ("stops", stops), ("stays", stays)] {
        add_list(body, name, &rows, LISTED_MAX, |row| instance_json(row));
    }
    add_list(body, "moves", &moves, LISTED_MAX, |(to, from)| {
        json!({
            "app": from.app.as_str(),
            "instance": from.id.as_str(),
            "replacement": to.id.as_str(),
            "from": agent_json(from),
            "to": agent_json(to),
        })
    });
    let wait_json = |app: &AppOutcome| {
        let mut wait = short_explanation_json(app.explanation.as_ref()?);
        extend(&mut wait, json!({ "index": outcome.index, "waitingBefore": app.pending_before }));
        Some(wait)
    };
    let waits: Vec<Value> = outcome.apps.iter().filter_map(wait_json).collect();
    let waiting_apps = outcome.apps.iter().filter(|app| app.pending_after > 0).count();
    let fields = json!({
        "rest": if outcome.is_complete { "reached" } else { "time-spent" },
        "wouldAllRun": outcome.all_placed(),
        "appsLeftOut": 0,
        "waitsLeftOut": waiting_apps.saturating_sub(waits.len()),
        "waits": waits,
        "free": { "before": free_json(&outcome.free_before), "after": free_json(&outcome.free_after) },
    });
    extend(body, fields);
}

fn agent(row: &InstanceRow) -> Option<&AgentId> {
    row.task.as_ref().map(|task| &task.agent)
}

fn instance_json(row: &InstanceRow) -> Value {
    let mut instance = agent_json(row);
    let ports = row.task.as_ref().map(|task| &task.ports);
    extend(&mut instance, json!({ "app": row.app.as_str(), "instance": row.id.as_str(), "ports": ports }));
    instance
}

fn free_json(free: &FreeResources) -> Value {
    let amounts = |Resources { cpus, mem, disk, gpus, .. }: &Resources| json!({ "cpus": cpus.to_f64(), "mem": mem.to_f64(), "disk": disk.to_f64(), "gpus": gpus.to_f64() });
    json!({
        "agents": free.agents,
        "sum": amounts(&free.total),
        "ports": free.ports,
        "mostOnOneAgent": amounts(&free.largest),
    })
}
