//! `GET /v1/resilience`: agents whose loss would leave instances pending, or take their data.

use std::collections::BTreeMap;

use axum::Json;
use axum::extract::State;
use axum::response::{IntoResponse, Response};
use serde_json::{Map, Value, json};

use crate::context::Context;
use crate::error::ApiError;
use crate::extract::Query;
use platformd_core::domain::AppId;
use platformd_core::what_if::CriticalAgent;

pub(crate) async fn show(State(context): State<Context>, query: Query) -> Result<Response, ApiError> {
    let view = context.read(query.is_stale()).await?;
    let ineligible_agents = context.ineligible_agents(&view);
    let report = context.service.resilience(view, ineligible_agents).await?;
    let body = json!({
        "index": report.index,
        "agents": report.agents,
        "checked": report.checked,
        "pending": pending_json(&report.pending),
        "critical": report.critical.iter().map(critical_json).collect::<Vec<_>>(),
    });
    Ok(Json(body).into_response())
}

fn pending_json(pending: &BTreeMap<AppId, usize>) -> Map<String, Value> {
    pending.iter().map(|(app, count)| (app.to_string(), json!(count))).collect()
}

fn critical_json(critical: &CriticalAgent) -> Value {
    json!({
        "id": critical.agent.id.as_str(),
        "hostname": critical.agent.hostname,
        "pending": pending_json(&critical.pending),
        "lost": pending_json(&critical.lost),
    })
}
