//! `/v1/agents/{id}/drain`: starts, shows and ends the drain of an agent.

use axum::Json;
use axum::extract::{Path, State};
use axum::response::{IntoResponse, Response};

use super::{agents_json, invalid};
use crate::access::Admitted;
use crate::context::Context;
use crate::error::ApiError;
use crate::extract::decoding::decode_json;
use crate::extract::{JsonBytes, Query};
use crate::wire::drain::DrainRequest;
use crate::wire::join::UnregisteredAgent;
use platformd_base::store::View;
use platformd_core::api_types::agents::Agent;
use platformd_core::domain::AgentId;
use platformd_master::service::{ServiceError, find_agent, find_unregistered_agent};

/// `POST`: drains an agent, or changes the deadline of an agent that is already draining.
pub(crate) async fn start(
    State(context): State<Context>,
    Admitted(caller): Admitted,
    Path(name): Path<String>,
    JsonBytes(bytes): JsonBytes,
) -> Result<Response, ApiError> {
    let request: DrainRequest = if bytes.is_empty() {
        DrainRequest::default()
    } else {
        decode_json(&bytes, |body| serde_json::from_value(body).map_err(invalid)).await?
    };
    let agent =
        context.service.drain_agent(&caller, &name, request.deadline_seconds, request.move_volumes).await?;
    if request.move_volumes {
        context.service.drain_volumes(&caller, agent.clone()).await?;
    }
    show_agent(&context, context.store().snapshot(), agent).await
}

/// `GET`: progress, and reasons why instances cannot move.
pub(crate) async fn show(
    State(context): State<Context>,
    Path(name): Path<String>,
    query: Query,
) -> Result<Response, ApiError> {
    let view = context.read(query.is_stale()).await?;
    let agent = find_agent(&view, &name)?;
    show_agent(&context, view, agent).await
}

/// `DELETE`: ends the drain. The agent gets new tasks again, and instances that have not moved yet stay.
pub(crate) async fn end(
    State(context): State<Context>,
    Admitted(caller): Admitted,
    Path(name): Path<String>,
) -> Result<Response, ApiError> {
    let agent = context.service.activate_agent(&caller, &name).await?;
    show_agent(&context, context.store().snapshot(), agent).await
}

/// `DELETE /v1/agents/{id}`: removes an agent that is permanently lost. Responds with its last state.
pub(crate) async fn remove(
    State(context): State<Context>,
    Admitted(caller): Admitted,
    Path(name): Path<String>,
    query: Query,
) -> Result<Response, ApiError> {
    let view = context.read(/* stale */ false).await?;
    let found = find_agent(&view, &name);
    if let (Err(ServiceError::NotFound(_)), Some((id, hostname))) =
        (&found, find_unregistered_agent(&view, &name))
    {
        let agent = UnregisteredAgent { id: id.clone(), hostname: hostname.to_owned() };
        context.service.revoke_agent_key(&caller, agent.id.clone()).await?;
        return Ok(Json(agent).into_response());
    }
    let agent = found?;
    let ineligible_agents = context.ineligible_agents(&view);
    let last = agents_json(&context, view, Some(agent)).await.pop();
    let force = query.flag("force", false);
    let warnings = context.service.remove_agent(&caller, &name, force, &ineligible_agents).await?;
    Ok(Json(last.map(|agent| Agent { warnings, ..agent })).into_response())
}

async fn show_agent(context: &Context, view: View, agent: AgentId) -> Result<Response, ApiError> {
    let mut agents = agents_json(context, view, Some(agent)).await;
    Ok(Json(agents.pop()).into_response())
}
