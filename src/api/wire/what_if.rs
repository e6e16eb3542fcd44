//! JSON of `/v1/what-if`: the changes to simulate, and their outcome.

use std::collections::BTreeMap;

use serde::Deserialize;
use serde_json::Value;

use platformd_core::api_types::definitions::Warning;
use platformd_core::api_types::what_if::{
    AgentName, AppOutcome, FreeResources, InstanceChange, Outcome, Preemption,
};
use platformd_core::domain::{AppId, AttributeValue, PortRanges, Resources, Scalar};
use platformd_core::what_if;
use platformd_master::service::AddedAgents;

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
        Ok(AddedAgents { count: self.count, resources, attributes: attributes.collect() })
    }
}

pub fn outcome(outcome: &what_if::Outcome, warnings: Vec<Warning>) -> Outcome {
    let app = |app: &what_if::AppOutcome| AppOutcome {
        app: app.app.to_string(),
        desired: app.desired as usize,
        running_before: app.running_before,
        running_after: app.running_after,
        pending_before: app.pending_before,
        pending_after: app.pending_after,
        not_relocated: app.not_relocated,
        not_updated: app.not_updated,
        lost: app.lost,
        data_warning: app.data_warning.clone(),
        newly_unplaced: Some(app.newly_unplaced),
        reason: app.reason.clone(),
    };
    let change = |change: &what_if::InstanceChange| InstanceChange {
        app: change.app.to_string(),
        from: change.from.as_ref().map(agent_name),
        to: change.to.as_ref().map(agent_name),
        instances: change.instances,
    };
    let preemption = |((app, other), instances): (&(AppId, AppId), &usize)| Preemption {
        app: app.to_string(),
        stopped_for: other.to_string(),
        instances: *instances,
    };
    let free = |what_if::FreeResources { agents, total, .. }: &what_if::FreeResources| {
        let [cpus, mem, disk, gpus] = [total.cpus, total.mem, total.disk, total.gpus].map(Scalar::to_f64);
        FreeResources { agents: *agents, cpus, mem, disk, gpus }
    };
    Outcome {
        index: outcome.index,
        is_complete: outcome.is_complete,
        all_placed: outcome.all_placed(),
        apps: outcome.apps.iter().map(app).collect(),
        changes: outcome.changes.iter().take(CHANGES_MAX).map(change).collect(),
        changes_omitted: outcome.changes.len().saturating_sub(CHANGES_MAX),
        running_deployments: outcome.deployments.iter().map(ToString::to_string).collect(),
        preemptions: outcome.stopped_for.iter().take(CHANGES_MAX).map(preemption).collect(),
        free_before: free(&outcome.free_before),
        free_after: free(&outcome.free_after),
        warnings,
    }
}

pub fn agent_name(agent: &what_if::AgentName) -> AgentName {
    AgentName { id: agent.id.to_string(), hostname: agent.hostname.clone() }
}
