//! Apps and jobs with `"placement": {"everyAgent": true}`: one instance on each agent that their constraints allow.

use super::{Constraint, Millionths, Operator, RunSpec, Violation};

impl RunSpec {
    pub fn is_on_every_agent(&self) -> bool {
        self.placement.as_ref().is_some_and(|placement| placement.every_agent)
    }

    /// Sets `instances` to the number of agents. No agent runs a second instance, not even during an upgrade.
    pub fn fit_to_agents(&mut self, agents: u32) {
        self.instances = agents;
        self.upgrade.maximum_over_capacity = Millionths(0);
    }

    /// Replaces `everyAgent` with a constraint that allows only `host`.
    pub fn pin_to_host(&mut self, host: &str) {
        self.placement = None;
        let (field, operand) = ("hostname".to_owned(), Some(host.to_owned()));
        self.constraints.push(Constraint { field, operator: Operator::Cluster, operand });
    }

    /// The violation for an attempt to scale the app. `None` if the app can be scaled.
    pub fn scaling_violation(&self) -> Option<Violation> {
        let message = "is the number of agents, because placement.everyAgent is set; \
                       to choose a number, send it together with \"placement\": {}";
        self.is_on_every_agent().then(|| Violation::new("/instances", message))
    }
}

/// Reports settings that conflict with `everyAgent`.
pub(super) fn violations(spec: &RunSpec) -> Vec<Violation> {
    let Some(placement) = spec.placement.as_ref().filter(|placement| placement.every_agent) else {
        return Vec::new();
    };
    let mut violations = Vec::new();
    if placement.has_any() || placement.strategy.is_some() {
        let message = "chooses all agents, so remove strategy, preferences, spread and affinity";
        violations.push(Violation::new("/placement/everyAgent", message));
    }
    if spec.is_resident() {
        let message = "cannot be combined with persistent volumes; use a volume with a hostPath";
        violations.push(Violation::new("/placement/everyAgent", message));
    }
    for (at, constraint) in spec.constraints.iter().enumerate().filter(|(_, it)| limits_instance_count(it)) {
        let message = format!(
            "{constraint} limits the number of instances, which contradicts placement.everyAgent; \
             use IS, LIKE, UNLIKE, or CLUSTER with a value"
        );
        violations.push(Violation::new(format!("/constraints({at})"), message));
    }
    violations
}

fn limits_instance_count(constraint: &Constraint) -> bool {
    match constraint.operator {
        Operator::Unique | Operator::GroupBy | Operator::MaxPer => true,
        Operator::Cluster => constraint.operand.as_deref().unwrap_or_default().is_empty(),
        Operator::Like | Operator::Unlike | Operator::Is => false,
    }
}
