//! Says for each role of a framework why it gets no offer of each agent, and what would change that.

use std::collections::{BTreeMap, BTreeSet};

use super::availability::{Availability, Obstacle};
use super::manager::Manager;
use platformd_core::api_types::frameworks::{
    FrameworkExplanation, OfferReason, OfferReasonCode, RoleExplanation,
};
use platformd_core::domain::{Access, Object, Scalar, Timestamp};
use platformd_core::state::frameworks::FrameworkRow;
use platformd_core::state::{AgentRow, RoleLimit};

const HOSTS_MAX: usize = 10;

impl Manager {
    /// Names only other frameworks that `access` may see.
    pub(super) fn explain(
        &self,
        row: &FrameworkRow,
        access: &Access,
        now: Timestamp,
    ) -> FrameworkExplanation {
        let shares: BTreeSet<u64> =
            self.wanted_roles().into_iter().map(|role| self.state.role_share(role)).collect();
        let explain_role = |role: &String| {
            let mut reasons: BTreeMap<OfferReasonCode, OfferReason> = BTreeMap::new();
            for agent in self.state.agents.values() {
                let obstacle = self.obstacle(row, role, agent, now);
                let reason = reasons.entry(code_of(obstacle.as_ref())).or_insert_with_key(|code| {
                    let (message, suggestion) = self.describe(obstacle.as_ref(), role, access);
                    OfferReason {
                        code: *code,
                        agents: 0,
                        hosts: Vec::new(),
                        message,
                        suggestion: suggestion.to_owned(),
                    }
                });
                reason.agents += 1;
                reason.hosts.extend((reason.agents <= HOSTS_MAX).then(|| agent.info.hostname.clone()));
            }
            let share = self.state.role_share(role);
            let own_limits = self.state.role_limits(role).filter(|limit| limit.role == role);
            RoleExplanation {
                role: role.clone(),
                share: Scalar::from_thousandths(share / 1_000).to_f64(),
                weight: self.state.role_weight(role).to_f64(),
                place: shares.range(..share).count() + 1,
                limits: own_limits
                    .map(|limit| (limit.kind.as_str().to_owned(), limit.limit.to_f64()))
                    .collect(),
                reasons: reasons.into_values().collect(),
            }
        };
        let roles = row.info.roles.iter().map(explain_role).collect();
        FrameworkExplanation { id: row.id.to_string(), name: row.info.name.clone(), roles }
    }

    fn obstacle(&self, row: &FrameworkRow, role: &str, agent: &AgentRow, now: Timestamp) -> Option<Obstacle> {
        if !self.subscriptions.contains_key(&row.id) {
            return Some(Obstacle::NotSubscribed);
        }
        if row.suppressed.contains(role) {
            return Some(Obstacle::Suppressed);
        }
        let availability = Availability::of(&self.state, &self.ineligible, &self.allocator.held, agent);
        let resources = match availability.offerable(role, row.info.abilities) {
            Ok(resources) => resources,
            Err(obstacle) => return Some(obstacle),
        };
        let offers = self.allocator.agent(&agent.info.id)?;
        let last = offers.last_offer(&row.id, role).filter(|_| offers.lease_of(&row.id).is_none());
        let filtered_until = last.and_then(|last| last.filtered_until(&resources, now));
        let cut_to = Some(resources).filter(|resources| *resources != availability.free(role));
        filtered_until
            .map(|until| Obstacle::Filtered { until, cut_to })
            .or_else(|| offers.obstacle(&row.id, now))
    }

    /// The message and the suggestion.
    fn describe(&self, obstacle: Option<&Obstacle>, role: &str, access: &Access) -> (String, &'static str) {
        let Some(obstacle) = obstacle else { return ("an offer is about to be made".to_owned(), "") };
        match obstacle {
            Obstacle::NotSubscribed => ("the framework is not subscribed".to_owned(), "Start its scheduler."),
            Obstacle::Suppressed => {
                ("the framework has suppressed the role".to_owned(), "It has to send REVIVE.")
            }
            Obstacle::Filtered { until, cut_to: Some(left) } => (
                format!(
                    "the quota cuts the offer to {} CPUs and {} MiB, which the framework has refused until {until}",
                    left.cpus, left.mem
                ),
                "If its tasks need more, raise the quota with 'platformd quota set'.",
            ),
            Obstacle::Filtered { until, cut_to: None } => (
                format!("the framework has refused these resources until {until}"),
                "It gets them then, after REVIVE, or when more is free.",
            ),
            Obstacle::Quota => {
                let limit = self.state.role_limits(role).min_by_key(RoleLimit::left);
                let amounts = limit
                    .map(|it| format!(": {} uses {} of {} {}", it.role, it.used, it.limit, it.kind.unit()));
                (
                    format!("the role is at its quota{}", amounts.unwrap_or_default()),
                    "Raise it with 'platformd quota set', or wait until tasks end.",
                )
            }
            Obstacle::AgentUnavailable(problem) => (problem.clone(), "Check 'platformd agents list'."),
            Obstacle::Gpus => (
                "the agent has GPUs".to_owned(),
                "The framework has to subscribe with the capability GPU_RESOURCES.",
            ),
            Obstacle::Reserved { role } => (
                format!("what is free is reserved for the role {role}"),
                "Give the framework that role, or add agents.",
            ),
            Obstacle::TooLittleFree => {
                ("less than 0.01 CPUs and 32 MiB are free".to_owned(), "Add agents, or wait until tasks end.")
            }
            Obstacle::OfferedToOther { framework, until, is_exclusive } => {
                let other = self
                    .state
                    .frameworks
                    .active(framework)
                    .filter(|it| access.can_see(Object::App(&it.owner)));
                let name = other.map_or_else(
                    || "another framework".to_owned(),
                    |it| format!("framework {}", it.info.name),
                );
                let kind = if *is_exclusive { "an exclusive" } else { "a recent" };
                (format!("{name} has {kind} offer until {until}"), "Wait until then.")
            }
            Obstacle::Offered { at } => (
                format!("offered at {at}, without an answer yet"),
                "The framework has to accept or decline the offer.",
            ),
        }
    }
}

fn code_of(obstacle: Option<&Obstacle>) -> OfferReasonCode {
    match obstacle {
        Some(Obstacle::NotSubscribed) => OfferReasonCode::NotSubscribed,
        Some(Obstacle::Suppressed) => OfferReasonCode::Suppressed,
        Some(Obstacle::Filtered { .. }) => OfferReasonCode::Filtered,
        Some(Obstacle::Quota) => OfferReasonCode::Quota,
        Some(Obstacle::AgentUnavailable(_)) => OfferReasonCode::AgentUnavailable,
        Some(Obstacle::Gpus) => OfferReasonCode::Gpus,
        Some(Obstacle::Reserved { .. }) => OfferReasonCode::Reserved,
        Some(Obstacle::TooLittleFree) => OfferReasonCode::TooLittleFree,
        Some(Obstacle::OfferedToOther { .. }) => OfferReasonCode::OfferedToOther,
        Some(Obstacle::Offered { .. }) => OfferReasonCode::Offered,
        None => OfferReasonCode::Pending,
    }
}
