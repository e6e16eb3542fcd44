//! Why instances of an app are pending, and why running ones are where they are.
//!
//! [`explain`] checks every agent for one more instance, with the functions that place instances. Scheduling
//! cycles do not use it.

mod data;
mod instances;
mod placement;
mod room;
mod successor;
mod suggestions;
mod unmet_requirement;

use std::sync::Arc;

pub use self::data::{
    awaited_volume_notes, describe_backup, lost_volume_note, recovery_advice, staying_note,
};
pub use self::instances::{FailingChecks, InstanceCounts, brake_note};
pub use self::placement::{AgentScore, PlacedTask};
pub use self::successor::{stop_obstacle, successor_obstacle};
pub use self::suggestions::Suggestion;
pub use self::unmet_requirement::UnmetRequirement;

use self::unmet_requirement::AgentCheck;
use super::launch_queue::{PendingGroup, pending_of};
use super::requirements::Requirements;
use super::{HeldRoom, IneligibleAgents, every_agent_targets};
use crate::domain::{AgentInfo, AppId, Resources, Strategy, Timestamp};
use crate::state::{AgentRow, ClusterState, TaskFailure};

/// Maximum number of running tasks whose placement is explained.
pub const PLACED_MAX: usize = 10;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Explanation {
    /// Log index of the state that the explanation describes.
    pub index: u64,
    pub app: AppId,
    pub instances: InstanceCounts,
    /// When the oldest pending instance became pending.
    pub pending_since: Option<Timestamp>,
    /// End of the backoff after failures.
    pub backing_off_until: Option<Timestamp>,
    pub last_failure: Option<TaskFailure>,
    /// Resources that one instance requests, without ports.
    pub requested: Resources,
    /// Number of host ports that one instance requests.
    pub requested_ports: usize,
    /// Number of agents that can run one more instance.
    pub eligible: usize,
    /// All other agents, in id order.
    pub ineligible: Vec<InfeasibleAgent>,
    /// Ineligible agents by their first unmet requirement, the largest group first.
    pub reasons: Vec<ReasonSummary>,
    /// The agent with the fewest unmet requirements, if none is eligible.
    pub closest: Option<InfeasibleAgent>,
    /// Changes that would make an agent eligible, the most effective first. Empty unless instances are pending
    /// and no agent is eligible.
    pub suggestions: Vec<Suggestion>,
    /// Other reasons why the app is delayed or instances do not serve.
    pub notes: Vec<String>,
    /// The one of `notes` that says that the app waits for the brake.
    pub brake: Option<String>,
    /// Placed tasks with the scores of their agents, at most [`PLACED_MAX`].
    pub placed: Vec<PlacedTask>,
    pub placed_left_out: usize,
    /// The agent that would run the next instance.
    pub next_agent: Option<AgentScore>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InfeasibleAgent {
    pub info: Arc<AgentInfo>,
    /// For messages.
    pub label: String,
    /// At least one. The first is the reason that the agent is counted under.
    pub unmet: Vec<UnmetRequirement>,
}

/// Agents that are ineligible for the same reason.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReasonSummary {
    /// See [`UnmetRequirement::name`].
    pub reason: &'static str,
    pub agents: usize,
    /// `3 agents have too few free CPUs (100 requested; at most 16 free, on b)`
    pub message: String,
}

impl Explanation {
    /// Why no agent is eligible, in the format of an error message; `None` if one is.
    pub fn why_no_agent_fits(&self) -> Option<String> {
        let reasons: Vec<&str> = self.reasons.iter().map(|reason| reason.message.as_str()).collect();
        match (self.eligible, reasons.as_slice()) {
            (0, []) => Some("no agent fits: there are no agents".to_owned()),
            (0, reasons) => Some(format!("no agent fits: {}", reasons.join("; "))),
            _ => None,
        }
    }
}

/// Explains an app or a run of a job. `ineligible_agents` get no new tasks of any app. `strategy` applies to apps that do not
/// set one. Returns `None` for an unknown app, and for a run without a pending instance.
pub fn explain(
    state: &ClusterState,
    app: &AppId,
    ineligible_agents: &IneligibleAgents,
    now: Timestamp,
    strategy: Strategy,
) -> Option<Explanation> {
    let pending = pending_of(state, app, now);
    // Explain the current version, even if instances are pending with an earlier one. A run of a job has only the
    // version of its pending instance.
    let app_version = state.current(app).or_else(|| pending.first().map(|group| group.app_version))?;
    let requirements = Requirements::of(state, app_version);
    let longest_pending = pending.first().and_then(|group| group.instances.first());
    let returning = longest_pending.and_then(|row| row.returning_task());
    let held = if pending.is_empty() { HeldRoom::default() } else { HeldRoom::of(state, now) };
    let check = AgentCheck::new(state, app_version, &requirements, ineligible_agents, returning, &held);
    let (mut eligible, mut ineligible): (Vec<&AgentRow>, Vec<InfeasibleAgent>) = (Vec::new(), Vec::new());
    for agent in state.agents.values() {
        let unmet = match requirements.only_agent.as_ref().and_then(|only| state.agents.get(only)) {
            Some(only) if only.info.id != agent.info.id => {
                vec![UnmetRequirement::VolumesElsewhere { hostname: only.label() }]
            }
            _ => check.unmet(agent),
        };
        if unmet.is_empty() {
            eligible.push(agent);
        } else {
            ineligible.push(InfeasibleAgent { info: Arc::clone(&agent.info), label: agent.label(), unmet });
        }
    }
    let live = instances::live_instances(state, app);
    let is_stuck = !pending.is_empty() && eligible.is_empty();
    let instances = InstanceCounts::of(state, app, &live, now);
    let placed = placement::placed_tasks(state, app, &live, strategy);
    let volume_note =
        pending.first().filter(|group| group.app_version.spec.needs_project_volume()).and_then(|group| {
            super::project_volume::note(
                state,
                group.app_version,
                &ineligible_agents.keys().cloned().collect(),
            )
        });
    Some(Explanation {
        index: state.index,
        app: app.clone(),
        instances,
        pending_since: pending.iter().map(PendingGroup::since).min(),
        backing_off_until: pending.iter().filter_map(|group| group.backing_off_until).max(),
        last_failure: state.apps.get(app).and_then(|row| row.last_failure.clone()),
        requested: requirements.resources(&[]),
        requested_ports: requirements.ports.len(),
        eligible: eligible.len(),
        reasons: count_reasons(&ineligible),
        closest: ineligible
            .iter()
            .filter(|_| eligible.is_empty())
            .min_by_key(|agent| agent.distance())
            .cloned(),
        suggestions: if is_stuck {
            let another_agent_helps = returning.is_none()
                && requirements.only_agent.is_none()
                && !requirements.one_per_agent
                && check.quota.is_none();
            let mut candidates = ineligible.clone();
            // Suggest changes only for agents on which the app has to run.
            if requirements.one_per_agent {
                let agents = every_agent_targets(state, &app_version.spec);
                candidates.retain(|agent| agents.contains(&agent.info.id));
            }
            suggestions::suggestions(
                state,
                app_version,
                &requirements,
                &candidates,
                &live,
                another_agent_helps,
            )
        } else {
            Vec::new()
        },
        notes: data::notes(state, app, now)
            .into_iter()
            .chain(volume_note)
            .chain(room::notes(state, app, &held, is_stuck))
            .chain(instances::notes(state, app, &live, now))
            .collect(),
        brake: brake_note(state, app),
        placed_left_out: (instances.running + instances.starting).saturating_sub(placed.len()),
        placed,
        next_agent: placement::next_agent(state, app_version, &eligible, strategy, now),
        ineligible,
    })
}

impl InfeasibleAgent {
    /// Sort key for how far the agent is from eligible: the number of unmet requirements, then the largest shortage.
    pub fn distance(&self) -> (usize, u64) {
        (self.unmet.len(), self.unmet.iter().map(UnmetRequirement::shortage).max().unwrap_or(0))
    }
}

fn count_reasons(ineligible: &[InfeasibleAgent]) -> Vec<ReasonSummary> {
    let mut reasons: Vec<ReasonSummary> = group_by_reason(ineligible)
        .into_iter()
        .filter_map(|group| {
            let (agent, unmet) = group.iter().min_by_key(|(_, unmet)| unmet.shortage())?;
            let agents = group.len();
            let details = unmet.details(agents);
            let details = details.map(|details| format!(" ({details}, on {})", agent.label));
            let message = format!(
                "{} {}{}",
                pluralize(agents, "agent", "agents"),
                unmet.predicate(agents),
                details.unwrap_or_default()
            );
            Some(ReasonSummary { reason: unmet.name(), agents, message })
        })
        .collect();
    reasons.sort_by_key(|reason| std::cmp::Reverse(reason.agents));
    reasons
}

type AgentGroup<'a> = Vec<(&'a InfeasibleAgent, &'a UnmetRequirement)>;

/// Groups agents by their first unmet requirement.
fn group_by_reason(ineligible: &[InfeasibleAgent]) -> Vec<AgentGroup<'_>> {
    let mut groups: Vec<AgentGroup<'_>> = Vec::new();
    for agent in ineligible {
        let Some(unmet) = agent.unmet.first() else { continue };
        let is_same =
            |group: &&mut AgentGroup<'_>| group.first().is_some_and(|(_, other)| other.is_same_reason(unmet));
        match groups.iter_mut().find(is_same) {
            Some(group) => group.push((agent, unmet)),
            None => groups.push(vec![(agent, unmet)]),
        }
    }
    groups
}

/// `1 agent`, `2 agents`
fn pluralize(count: usize, one: &str, many: &str) -> String {
    format!("{count} {}", if count == 1 { one } else { many })
}

#[cfg(test)]
mod tests;
