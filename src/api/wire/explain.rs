//! JSON of an explanation: why instances are pending, and why running instances are on their agents.

use serde_json::{Map, Value, json};

use super::app::failure_json;
use crate::domain::ResourceKind;
use crate::scheduler::{
    AgentScore, Explanation, InfeasibleAgent, ReasonSummary, ScoreComponent, UnmetRequirement,
};

/// Maximum number of ineligible agents in a response; `reasons` counts all of them.
pub const INELIGIBLE_MAX: usize = 1_000;

/// `GET /v2/apps/{id}/explain`
pub fn explanation_json(explanation: &Explanation) -> Map<String, Value> {
    let mut fields = summary_json(explanation);
    let agents = explanation.ineligible.iter().take(INELIGIBLE_MAX).map(agent_json);
    fields.insert("ineligibleAgents".to_owned(), agents.collect());
    let left_out = explanation.ineligible.len().saturating_sub(INELIGIBLE_MAX);
    fields.insert("ineligibleAgentsLeftOut".to_owned(), json!(left_out));
    fields
}

/// Like [`explanation_json`], but without the list of ineligible agents.
pub fn summary_json(explanation: &Explanation) -> Map<String, Value> {
    let instances = &explanation.instances;
    let mut requested: Map<String, Value> = ResourceKind::ALL
        .into_iter()
        .map(|kind| (kind.as_str().to_owned(), json!(explanation.requested.amount(kind).to_f64())))
        .collect();
    requested.insert("ports".to_owned(), json!(explanation.requested_ports));
    let placed = explanation.placed.iter().map(|placed| {
        let mut fields = score_json(&placed.score);
        fields.insert("task".to_owned(), json!(placed.task.as_str()));
        Value::Object(fields)
    });
    let last_failure = explanation.last_failure.as_ref();
    let fields = [
        ("index", json!(explanation.index)),
        ("app", json!(explanation.app.as_str())),
        ("desired", json!(instances.desired)),
        ("pending", json!(instances.pending)),
        ("pendingReplacements", json!(instances.replacements)),
        ("running", json!(instances.running)),
        ("starting", json!(instances.starting)),
        ("unreachable", json!(instances.unreachable)),
        ("outdated", json!(instances.outdated)),
        ("unhealthy", json!(instances.unhealthy)),
        ("stopping", json!(instances.stopping)),
        ("belowMinReady", json!(instances.below_min_ready)),
        ("unknown", json!(instances.unknown)),
        ("pendingSince", json!(explanation.pending_since.map(|at| at.to_string()))),
        ("backoffUntil", json!(explanation.backing_off_until.map(|at| at.to_string()))),
        ("lastTaskFailure", json!(last_failure.map(|failure| failure_json(&explanation.app, failure)))),
        ("requested", Value::Object(requested)),
        ("agents", json!(explanation.eligible + explanation.ineligible.len())),
        ("eligible", json!(explanation.eligible)),
        ("reasons", explanation.reasons.iter().map(reason_json).collect()),
        ("closestAgent", json!(explanation.closest.as_ref().map(agent_json))),
        ("suggestions", json!(explanation.suggestions)),
        ("notes", json!(explanation.notes)),
        ("brake", json!(explanation.brake)),
        ("placed", placed.collect()),
        ("placedLeftOut", json!(explanation.placed_left_out)),
        ("nextAgent", json!(explanation.next_agent.as_ref().map(score_json))),
    ];
    fields.into_iter().map(|(name, value)| (name.to_owned(), value)).collect()
}

fn reason_json(reason: &ReasonSummary) -> Value {
    json!({ "reason": reason.reason, "agents": reason.agents, "message": reason.message })
}

fn agent_json(agent: &InfeasibleAgent) -> Value {
    json!({
        "agent": agent.info.id.as_str(),
        "hostname": agent.info.hostname,
        "reasons": agent.unmet.iter().map(unmet_json).collect::<Vec<_>>(),
    })
}

fn unmet_json(unmet: &UnmetRequirement) -> Value {
    let (reason, message) = (unmet.name(), unmet.message());
    match unmet {
        UnmetRequirement::Resource { requested, free, .. } => {
            let (requested, free) = (requested.to_f64(), free.to_f64());
            json!({ "reason": reason, "message": message, "requested": requested, "free": free })
        }
        UnmetRequirement::Ports { requested, free } => {
            json!({ "reason": reason, "message": message, "requested": requested, "free": free })
        }
        _ => json!({ "reason": reason, "message": message }),
    }
}

/// `load` is a fraction from 0 to 1.
fn score_json(score: &AgentScore) -> Map<String, Value> {
    #[expect(clippy::cast_precision_loss, reason = "at most a few millions")]
    let decimal = |value: i64, unit: f64| json!(value as f64 / unit);
    let component = |part: &ScoreComponent| json!({ "preference": part.preference, "reason": part.why, "points": decimal(part.points, 1_000.0) });
    let mut fields = Map::from_iter([
        ("agent".to_owned(), json!(score.agent.id.as_str())),
        ("hostname".to_owned(), json!(score.agent.hostname)),
        ("instancesOnAgent".to_owned(), json!(score.instances_on_agent)),
        ("load".to_owned(), decimal(i64::try_from(score.load).unwrap_or(i64::MAX), 1_000_000.0)),
    ]);
    if let (Some(points), Some(components)) = (score.points(), &score.components) {
        fields.insert("score".to_owned(), decimal(points, 1_000.0));
        fields.insert("components".to_owned(), components.iter().map(component).collect());
    }
    fields
}
