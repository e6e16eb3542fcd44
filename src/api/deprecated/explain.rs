//! The deprecated fields of `GET /v2/apps/{id}/explain`.

use std::borrow::Cow;
use std::cmp::Reverse;
use std::collections::BTreeMap;

use serde_json::{Value, json};

use super::{LISTED_MAX, elements, extend};
use platformd_core::api_types;
use platformd_core::domain::AgentInfo;
use platformd_core::domain::Sorting as _;
use platformd_core::scheduler::{
    Explanation, IneligibleReason, InfeasibleAgent, Remedy, Suggestion, UnmetRequirement, tie_breaker,
};
use platformd_core::state::ClusterState;

/// Fields that the releases have in common, besides `placed`.
const UNCHANGED: [&str; 7] =
    ["app", "running", "starting", "unhealthy", "unreachable", "lastTaskFailure", "agents"];

/// `explanation` must describe `state`.
pub(crate) fn extend_explanation(body: &mut Value, explanation: &Explanation, state: &ClusterState) {
    let summary = renamed_fields(body, explanation);
    extend(body, summary);
    let is_eligible = |info: &&AgentInfo| {
        explanation.ineligible.binary_search_by(|agent| agent.info.id.cmp(&info.id)).is_err()
    };
    let eligible = state.agents.values().map(|row| &*row.info).filter(is_eligible);
    let ineligible = explanation.ineligible.iter().map(|agent| verdict_json(&agent.info, &agent.unmet));
    let verdicts: Value =
        ineligible.chain(eligible.map(|info| verdict_json(info, &[]))).take(LISTED_MAX).collect();
    if let Some(fields) = body.as_object_mut() {
        fields.insert("verdicts".to_owned(), verdicts);
        fields.insert("verdictsLeftOut".to_owned(), state.agents.len().saturating_sub(LISTED_MAX).into());
    }
    for (fields, placed) in elements(body, "placed").zip(&explanation.placed) {
        let agent = &placed.score.agent;
        let mut here = json!({
            "agent": agent.id.as_str(),
            "hostname": agent.hostname,
            "siblings": placed.score.instances_on_agent,
            "load": fields.get("load"),
            "lot": tie_breaker(&agent.id),
        });
        if let Some(parts) = fields.get("components").and_then(Value::as_array) {
            let part = |it: &Value| {
                let wish = it.get("preference").and_then(Value::as_str);
                let wish = wish.map(|name| if name == "instancesOnAgent" { "siblings" } else { name });
                json!({ "wish": wish, "why": it.get("reason"), "points": it.get("points") })
            };
            let parts: Value = parts.iter().map(part).collect();
            extend(&mut here, json!({ "points": fields.get("score"), "parts": parts }));
        }
        let at = state.task(&placed.task).map(|(_, task)| task.staged_at.to_string());
        extend(fields, json!({ "at": at, "here": here, "runnersUp": [] }));
    }
}

/// An explanation without the lists of agents and tasks, as in `waits` of `POST /v1/what-if`.
pub(super) fn short_explanation_json(explanation: &Explanation) -> Value {
    let current = json!(api_types::explain::Explanation::summary(explanation));
    let mut body = renamed_fields(&current, explanation);
    extend(&mut body, UNCHANGED.iter().map(|name| (*name, current.get(name).cloned())).collect());
    body
}

/// `current` is the encoded `explanation`.
fn renamed_fields(current: &Value, explanation: &Explanation) -> Value {
    let instances = &explanation.instances;
    json!({
        "wanted": instances.desired,
        "waiting": instances.pending + instances.replacements,
        "older": instances.outdated,
        "note": (!explanation.notes.is_empty()).then(|| explanation.notes.join("\n")),
        "since": current.get("pendingSince"),
        "backingOffUntil": current.get("backoffUntil"),
        "needs": current.get("requested"),
        "suitable": explanation.eligible,
        "obstacles": obstacles_json(&explanation.ineligible),
        "held": [],
        "changes": explanation.suggestions.iter().map(|it| change_json(it, current)).collect::<Value>(),
        "contradiction": null,
    })
}

fn change_json(Suggestion { text, agents, remedy }: &Suggestion, current: &Value) -> Value {
    let lower =
        |what: &str, from: f64, to: f64| json!({ "change": "lower", "what": what, "from": from, "to": to });
    let mut change = match remedy {
        Remedy::LowerResource { kind, from, to } => lower(kind.as_str(), from.to_f64(), to.to_f64()),
        Remedy::LowerHealthCapacity { from, to } => {
            lower("upgradeStrategy.minimumHealthCapacity", from.to_f64(), to.to_f64())
        }
        Remedy::DropConstraint(at) => {
            json!({ "change": "drop", "what": format!("constraints({at})"), "positions": [at] })
        }
        Remedy::AnyPorts(fixed) => json!({ "change": "any", "what": "ports", "fixed": fixed }),
        Remedy::RestoreAgents => json!({ "change": "return", "what": "agent" }),
        Remedy::RaiseQuota => json!({ "change": "raise", "what": "quota" }),
        Remedy::UseImage => json!({ "change": "add", "what": "image" }),
        Remedy::AddAgent(facts) => {
            let needs = current.get("requested");
            return json!({ "change": "add", "what": "agent", "needs": needs, "facts": facts, "sentence": text });
        }
    };
    extend(&mut change, json!({ "agents": agents, "sentence": text }));
    change
}

/// Groups agents by all of their unmet requirements, the largest group first.
fn obstacles_json(ineligible: &[InfeasibleAgent]) -> Value {
    let mut groups: BTreeMap<Vec<Cow<'_, str>>, (usize, &InfeasibleAgent)> = BTreeMap::new();
    for agent in ineligible {
        let (count, nearest) = groups.entry(agent.unmet.iter().map(name).collect()).or_insert((0, agent));
        *count += 1;
        if agent.distance() < nearest.distance() {
            *nearest = agent;
        }
    }
    let mut groups: Vec<_> = groups.into_iter().collect();
    groups.order_by_key(|(_, (count, _))| Reverse(*count));
    let to_json = |(lacks, (count, nearest)): (Vec<Cow<'_, str>>, (usize, &InfeasibleAgent))| {
        let messages: Vec<String> = nearest.unmet.iter().map(UnmetRequirement::message).collect();
        let others = if count > 1 { format!("; {} more like it", count - 1) } else { String::new() };
        json!({
            "lacks": lacks,
            "sentence": format!("{} {}{others}", nearest.info.hostname, messages.join(" and ")),
            "agents": count,
            "nearest": verdict_json(&nearest.info, &nearest.unmet),
        })
    };
    groups.into_iter().map(to_json).collect()
}

fn verdict_json(agent: &AgentInfo, unmet: &[UnmetRequirement]) -> Value {
    let mut verdict =
        json!({ "agent": agent.id.as_str(), "hostname": agent.hostname, "suits": unmet.is_empty() });
    if let Some(fields) = verdict.as_object_mut() {
        fields.insert("lacks".to_owned(), unmet.iter().map(lack_json).collect());
    }
    verdict
}

fn lack_json(unmet: &UnmetRequirement) -> Value {
    let mut lack = match unmet {
        UnmetRequirement::Unreachable { since } => json!({ "since": since.to_string() }),
        UnmetRequirement::Resource { requested, free, .. } => {
            let short = requested.minus(*free).to_f64();
            json!({ "needed": requested.to_f64(), "spare": free.to_f64(), "short": short })
        }
        UnmetRequirement::Ports { requested, free } => {
            json!({ "needed": requested, "spare": free, "taken": [] })
        }
        UnmetRequirement::FixedPorts { in_use, not_offered } => {
            let taken = [in_use.as_slice(), not_offered].concat();
            json!({ "needed": taken.len(), "spare": 0, "taken": taken })
        }
        _ => json!({}),
    };
    extend(&mut lack, json!({ "what": name(unmet), "why": unmet.message() }));
    lack
}

fn name(unmet: &UnmetRequirement) -> Cow<'static, str> {
    Cow::Borrowed(match unmet {
        UnmetRequirement::Constraint { position, .. } => return format!("constraints({position})").into(),
        UnmetRequirement::Ineligible(IneligibleReason::Draining | IneligibleReason::Drained) => "drained",
        UnmetRequirement::Ineligible(_) => "contact",
        UnmetRequirement::Reserved { .. } => "role",
        UnmetRequirement::CannotStartTasks(_) => "hindered",
        UnmetRequirement::CannotStartContainers(_) => "containers",
        UnmetRequirement::Relocating => "moving",
        UnmetRequirement::FixedPorts { .. } => "ports",
        other => other.name(),
    })
}
