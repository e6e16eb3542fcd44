//! JSON of `/v1/what-if`: the changes to simulate, and their outcome.

use std::collections::BTreeMap;

use serde::Deserialize;
use serde_json::{Value, json};

use crate::domain::{AttributeValue, DeploymentId, PortRanges, Resources, Scalar};
use crate::service::AddedAgents;
use crate::what_if::{AgentName, AppOutcome, FreeResources, InstanceChange, Outcome};

/// Maximum number of changes that a response lists. The rest are only counted.
const CHANGES_MAX: usize = 1_000;

/// Host ports of added agents: the default of `platformd agent`.
const PORTS: (u16, u16) = (31_000, 32_000);

#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct WhatIfRequest {
    /// Ids or host names of agents.
    pub lose: Vec<String>,
    /// Ids or host names of agents.
    pub drain: Vec<String>,
    pub add: Vec<AddRequest>,
    /// Numbers of instances by app.
    pub scale: BTreeMap<String, u32>,
    /// Apps as in `PUT /v2/apps`, and whatever `POST /v1/definitions` takes.
    pub put: Vec<Value>,
    pub delete: Vec<String>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct AddRequest {
    pub count: u32,
    pub cpus: f64,
    pub mem: f64,
    #[serde(default)]
    pub disk: f64,
    #[serde(default)]
    pub gpus: f64,
    #[serde(default)]
    pub attributes: BTreeMap<String, String>,
}

impl AddRequest {
    /// # Errors
    /// If an amount is negative or too large.
    pub fn into_agents(self) -> Result<AddedAgents, &'static str> {
        let amount =
            |value| Scalar::from_f64(value).ok_or("resources of added agents must be from 0 to 1e12");
        let resources = Resources {
            cpus: amount(self.cpus)?,
            mem: amount(self.mem)?,
            disk: amount(self.disk)?,
            gpus: amount(self.gpus)?,
            ports: PortRanges::new([PORTS]),
        };
        let attributes = self.attributes.into_iter().map(|(name, text)| (name, AttributeValue::parse(&text)));
        Ok(AddedAgents { count: self.count, resources, attributes: attributes.collect(), has_docker: true })
    }
}

pub fn outcome_json(outcome: &Outcome) -> Value {
    json!({
        "index": outcome.index,
        "isComplete": outcome.is_complete,
        "allPlaced": outcome.all_placed(),
        "apps": outcome.apps.iter().map(app_json).collect::<Vec<_>>(),
        "changes": outcome.changes.iter().take(CHANGES_MAX).map(change_json).collect::<Vec<_>>(),
        "changesOmitted": outcome.changes.len().saturating_sub(CHANGES_MAX),
        "runningDeployments": outcome.deployments.iter().map(DeploymentId::as_str).collect::<Vec<_>>(),
        "freeBefore": free_json(&outcome.free_before),
        "freeAfter": free_json(&outcome.free_after),
    })
}

fn app_json(app: &AppOutcome) -> Value {
    json!({
        "app": app.app.as_str(),
        "desired": app.desired,
        "runningBefore": app.running_before,
        "runningAfter": app.running_after,
        "pendingBefore": app.pending_before,
        "pendingAfter": app.pending_after,
        "notRelocated": app.not_relocated,
        "notUpdated": app.not_updated,
        "lost": app.lost,
        "newlyUnplaced": app.newly_unplaced,
        "reason": app.reason,
    })
}

fn change_json(change: &InstanceChange) -> Value {
    json!({
        "app": change.app.as_str(),
        "from": change.from.as_ref().map(agent_name_json),
        "to": change.to.as_ref().map(agent_name_json),
        "instances": change.instances,
    })
}

pub fn agent_name_json(agent: &AgentName) -> Value {
    json!({ "id": agent.id.as_str(), "hostname": agent.hostname })
}

fn free_json(free: &FreeResources) -> Value {
    json!({
        "agents": free.agents,
        "cpus": free.total.cpus.to_f64(),
        "mem": free.total.mem.to_f64(),
        "disk": free.total.disk.to_f64(),
        "gpus": free.total.gpus.to_f64(),
    })
}
