//! The names and request bodies of release fcb3dba. Each response gets them in addition to its current fields.
//!
//! New code must not read these fields. `openapi/schemas.json` marks them as deprecated, and `telemetry::deprecated` has
//! the metrics of that release.

mod explain;
mod what_if;

use std::time::Duration;

use serde::Deserialize;
use serde_json::{Map, Value, json};

pub(crate) use self::explain::extend_explanation;
pub(crate) use self::what_if::{extend_outcome, take_added_agents};
use crate::error::{ApiError, invalid};
use crate::wire::decode::parse_body;
use platformd_core::domain::Timestamp;
use platformd_core::state::{ClusterState, InstanceRow};
use platformd_core::what_if::{CriticalAgent, RebalancePlan, Relocation, ResilienceReport};
use platformd_master::service::MOVES_MAX;

/// Maximum length of a list. The field with the suffix `LeftOut` counts the other elements.
const LISTED_MAX: usize = 1_000;

/// Adds the fields of the object `fields` to the object `target`.
fn extend(target: &mut Value, fields: Value) {
    if let (Some(target), Value::Object(fields)) = (target.as_object_mut(), fields) {
        target.extend(fields);
    }
}

/// Copies fields of an object from their current name to their deprecated one.
fn copy(object: &mut Value, names: &[(&str, &str)]) {
    let Some(fields) = object.as_object_mut() else { return };
    for (current, deprecated) in names {
        if let Some(value) = fields.get(*current).cloned() {
            fields.insert((*deprecated).to_owned(), value);
        }
    }
}

fn elements<'a>(object: &'a mut Value, list: &str) -> impl Iterator<Item = &'a mut Value> + use<'a> {
    object.get_mut(list).and_then(Value::as_array_mut).into_iter().flatten()
}

/// Adds the list `name` with at most `max` elements, and the number of those that are left out.
fn add_list<T>(target: &mut Value, name: &str, all: &[T], max: usize, to_json: impl Fn(&T) -> Value) {
    let list = (name.to_owned(), all.iter().take(max).map(to_json).collect());
    let left_out = (format!("{name}LeftOut"), all.len().saturating_sub(max).into());
    extend(target, Map::from_iter([list, left_out]).into());
}

/// An element of `GET /v1/agents`.
pub(crate) fn extend_agent(agent: &mut Value) {
    copy(agent, &[("portsInUseByOthers", "heldPorts"), ("conditions", "hindrances")]);
    let Some(fields) = agent.as_object_mut() else { return };
    let presence = fields.get("status").and_then(Value::as_str).map(|status| match status {
        "ready" => "registered",
        "silent" => "suspect",
        other => other,
    });
    fields.insert("presence".to_owned(), json!(presence));
}

/// `GET /v1/members`
pub(crate) fn extend_members(body: &mut Value) {
    elements(body, "members").for_each(|member| copy(member, &[("isVoter", "votes"), ("isLeader", "leads")]));
}

/// `GET /v1/offers`
pub(crate) fn extend_offers(body: &mut Value) {
    elements(body, "withheld").for_each(|withheld| copy(withheld, &[("reason", "why")]));
}

/// `GET /v1/resilience`, for a report that was ready at `at`.
pub(crate) fn extend_resilience(body: &mut Value, report: &ResilienceReport, at: Timestamp, took: Duration) {
    let fields = json!({
        "at": at.to_string(),
        "tookMillis": u64::try_from(took.as_millis()).unwrap_or(u64::MAX),
        "dispensable": report.checked.saturating_sub(report.critical.len()),
    });
    extend(body, fields);
    add_list(
        body,
        "indispensable",
        &report.critical,
        LISTED_MAX,
        |CriticalAgent { agent, pending, .. }| {
            let waits: Map<String, Value> =
                pending.iter().map(|(app, n)| (app.to_string(), json!(n))).collect();
            json!({ "agent": agent.id.as_str(), "hostname": agent.hostname, "waits": waits })
        },
    );
}

/// The body of `POST /v1/rebalance`.
#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
pub(crate) struct MoveLimitsBody {
    pub(crate) max_moves: Option<u32>,
    pub(crate) max_moves_per_app: Option<u32>,
}

impl MoveLimitsBody {
    /// An empty body sets no limits.
    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, ApiError> {
        if bytes.is_empty() {
            return Ok(Self::default());
        }
        let body: Self = serde_json::from_value(parse_body(bytes)?).map_err(invalid)?;
        for (name, limit) in [("maxMoves", body.max_moves), ("maxMovesPerApp", body.max_moves_per_app)] {
            if let Some(limit) = limit.filter(|limit| !(1..=MOVES_MAX).contains(limit)) {
                return Err(invalid(format!("{name} is {limit}; expected a number from 1 to {MOVES_MAX}")));
            }
        }
        Ok(body)
    }
}

/// `GET` and `POST /v1/rebalance`. `state` has the host ports of the instances.
pub(crate) fn extend_move_plan(body: &mut Value, plan: &RebalancePlan, state: &ClusterState) {
    for planned in elements(body, "moves") {
        for end in ["from", "to"] {
            planned.get_mut(end).into_iter().for_each(|agent| copy(agent, &[("id", "agent")]));
        }
    }
    extend(body, json!({ "isCutShort": !plan.is_complete, "movesLeftOut": 0 }));
    let to_json = |relocation: &Relocation, blocked_by: &str| {
        let task = state.instances.get(&relocation.instance).and_then(|row| row.task.as_ref());
        json!({
            "app": relocation.app.as_str(),
            "instance": relocation.instance.as_str(),
            "agent": relocation.from.id.as_str(),
            "hostname": relocation.from.hostname,
            "ports": task.map(|task| task.ports.as_slice()).unwrap_or_default(),
            "reason": relocation.reason,
            blocked_by: relocation.blocked_by,
        })
    };
    add_list(body, "kept", &plan.blocked, LISTED_MAX, |it| to_json(it, "because"));
    add_list(body, "underWay", &plan.ongoing, LISTED_MAX, |it| to_json(it, "waitsFor"));
}

/// `DELETE /v1/rebalance`
pub(crate) fn extend_cancelled(body: &mut Value) {
    copy(body, &[("cancelled", "stopped")]);
}

/// The agent of an instance's task.
fn agent_json(row: &InstanceRow) -> Value {
    let task = row.task.as_ref();
    json!({ "agent": task.map(|task| task.agent.as_str()), "hostname": task.map(|task| &task.hostname) })
}
