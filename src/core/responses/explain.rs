//! Encodes an explanation: why instances are pending, and why running instances are on their agents.

use serde_json::Number;

use crate::api_types::explain::{
    Explanation, IneligibleAgent, InstanceCounts, Reason, Requested, Score, ScoreComponent, UnmetRequirement,
};
use crate::api_types::failure::TaskFailure;
use crate::scheduler::{self, AgentScore, InfeasibleAgent, PlacedTask, ReasonSummary};

/// Maximum number of ineligible agents in a response; `reasons` counts all of them.
pub const INELIGIBLE_MAX: usize = 1_000;

impl Explanation {
    /// Without what the scheduler does not know: `last_failure` and `has_pending_keys`.
    pub fn of(it: &scheduler::Explanation) -> Self {
        Self {
            ineligible_agents: it.ineligible.iter().take(INELIGIBLE_MAX).map(ineligible_agent).collect(),
            ineligible_agents_left_out: it.ineligible.len().saturating_sub(INELIGIBLE_MAX),
            ..Self::summary(it)
        }
    }

    /// Also without the list of ineligible agents.
    pub fn summary(it: &scheduler::Explanation) -> Self {
        let placed = |it: &PlacedTask| Score { task: Some(it.task.to_string()), ..score(&it.score) };
        let reason = |it: &ReasonSummary| Reason {
            reason: it.reason.to_owned(),
            agents: it.agents,
            message: it.message.clone(),
        };
        Self {
            index: it.index,
            app: it.app.to_string(),
            instances: it.instances.into(),
            pending_since: it.pending_since.map(|at| at.to_string()),
            backoff_until: it.backing_off_until.map(|at| at.to_string()),
            last_task_failure: it.last_failure.as_ref().map(|failure| TaskFailure::of(&it.app, failure)),
            requested: Requested {
                cpus: it.requested.cpus.to_f64(),
                mem: it.requested.mem.to_f64(),
                disk: it.requested.disk.to_f64(),
                gpus: it.requested.gpus.to_f64(),
                ports: it.requested_ports,
            },
            agents: it.eligible + it.ineligible.len(),
            eligible: it.eligible,
            reasons: it.reasons.iter().map(reason).collect(),
            closest_agent: it.closest.as_ref().map(ineligible_agent),
            suggestions: it.suggestions.iter().map(|suggestion| suggestion.text.clone()).collect(),
            notes: it.notes.clone(),
            brake: it.brake.clone(),
            placed: it.placed.iter().map(placed).collect(),
            placed_left_out: it.placed_left_out,
            next_agent: it.next_agent.as_ref().map(score),
            ..Self::default()
        }
    }
}

impl From<scheduler::InstanceCounts> for InstanceCounts {
    fn from(it: scheduler::InstanceCounts) -> Self {
        Self {
            desired: it.desired as usize,
            pending: it.pending,
            pending_replacements: it.replacements,
            running: it.running,
            starting: it.starting,
            unreachable: it.unreachable,
            outdated: it.outdated,
            unhealthy: it.unhealthy,
            stopping: it.stopping,
            below_min_ready: it.below_min_ready,
            unknown: it.unknown,
            finished: it.finished,
        }
    }
}

fn ineligible_agent(agent: &InfeasibleAgent) -> IneligibleAgent {
    let unmet = |unmet: &scheduler::UnmetRequirement| {
        let (requested, free) = match unmet {
            scheduler::UnmetRequirement::Resource { requested, free, .. } => {
                (Number::from_f64(requested.to_f64()), Number::from_f64(free.to_f64()))
            }
            scheduler::UnmetRequirement::Ports { requested, free } => {
                (Some((*requested).into()), Some((*free).into()))
            }
            _ => (None, None),
        };
        UnmetRequirement { reason: unmet.name().to_owned(), message: unmet.message(), requested, free }
    };
    let reasons = agent.unmet.iter().map(unmet).collect();
    IneligibleAgent { agent: agent.info.id.to_string(), hostname: agent.info.hostname.clone(), reasons }
}

fn score(score: &AgentScore) -> Score {
    #[expect(clippy::cast_precision_loss, reason = "at most a few millions")]
    let decimal = |value: i64, unit: f64| value as f64 / unit;
    let component = |part: &scheduler::ScoreComponent| ScoreComponent {
        preference: part.preference.clone(),
        reason: part.why.clone(),
        points: decimal(part.points, 1_000.0),
    };
    Score {
        task: None,
        agent: score.agent.id.to_string(),
        hostname: score.agent.hostname.clone(),
        instances_on_agent: score.instances_on_agent,
        load: decimal(i64::try_from(score.load).unwrap_or(i64::MAX), 1_000_000.0),
        score: score.points().map(|points| decimal(points, 1_000.0)),
        components: score.components.as_ref().map(|parts| parts.iter().map(component).collect()),
    }
}
