//! `GET /v1/instances`: where every instance runs, and in which state.
//!
//! The rows refer to lists of apps, agents and states by position, so that a response with 10,000 instances stays under
//! 200 kB.

use std::collections::BTreeMap;
use std::time::Duration;

use axum::extract::State;
use axum::http::{HeaderMap, header};
use axum::response::{IntoResponse, Response};
use serde::Serialize;

use crate::context::Context;
use crate::error::ApiError;
use crate::extract::Query;
use crate::http::etag::ETag;
use crate::http::headers::JSON;
use platformd_base::env::blocking;
use platformd_core::domain::Timestamp;
use platformd_core::state::{ClusterState, InstanceState};

/// Follows the names of [`InstanceState::ALL`].
const NOT_LISTENING: &str = "not_listening";

#[derive(Serialize)]
struct Instances<'a> {
    index: u64,
    apps: Vec<&'a str>,
    agents: Vec<&'a str>,
    states: Vec<&'static str>,
    /// For each instance, its indexes into `apps`, `agents` (null if pending) and `states`.
    instances: Vec<(usize, Option<usize>, usize)>,
}

pub(crate) async fn list(
    State(context): State<Context>,
    query: Query,
    headers: HeaderMap,
) -> Result<Response, ApiError> {
    let view = context.read(query.is_stale()).await?;
    // The log index alone is not unique: a new or restored cluster reuses indexes.
    let scope = context.access.scope();
    // Ports become overdue without a change of the state. Time advances in doubling steps, so that the tag rarely changes.
    let quiet = context.now().since(view.now).as_secs().checked_ilog2().map_or(0, |log| 1_u64 << log);
    let now = view.now.plus(Duration::from_secs(quiet));
    let tag =
        ETag::of(format!("{:?} {} {} {quiet} {scope:?}", view.cluster, view.epoch, view.index).as_bytes());
    if tag.is_known(&headers) {
        return Ok(tag.respond(&headers, || ().into_response()));
    }
    let body = blocking(move || serde_json::to_vec(&Instances::of(&view, now)).unwrap_or_default()).await;
    Ok(tag.respond(&headers, || ([(header::CONTENT_TYPE, JSON)], body).into_response()))
}

impl<'a> Instances<'a> {
    fn of(state: &'a ClusterState, now: Timestamp) -> Self {
        let agents: Vec<&str> = state.agents.values().map(|row| row.info.id.as_str()).collect();
        let agent_positions: BTreeMap<&str, usize> =
            agents.iter().enumerate().map(|(position, id)| (*id, position)).collect();
        let (mut apps, mut app_positions) = (Vec::new(), BTreeMap::new());
        let mut instances = Vec::new();
        for row in state.instances.values() {
            let Some(instance_state) = state.instance_state(row) else { continue };
            let app = *app_positions.entry(&row.app).or_insert_with(|| {
                apps.push(row.app.as_str());
                apps.len() - 1
            });
            let task = row.task.as_ref().filter(|task| task.is_live());
            let agent = task.and_then(|task| agent_positions.get(task.agent.as_str()).copied());
            let is_not_listening = state.is_not_listening(row, now);
            instances.push((
                app,
                agent,
                if is_not_listening { InstanceState::ALL.len() } else { instance_state as usize },
            ));
        }
        let states =
            InstanceState::ALL.map(InstanceState::as_str).into_iter().chain([NOT_LISTENING]).collect();
        Self { index: state.index, apps, agents, states, instances }
    }
}
