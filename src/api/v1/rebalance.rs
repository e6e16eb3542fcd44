//! `/v1/rebalance`: plans, applies and cancels moves of instances to other agents.

use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};

use crate::access::Admitted;
use crate::context::Context;
use crate::error::{ApiError, invalid};
use crate::extract::{JsonBytes, Query};
use crate::wire::what_if::agent_name;
use platformd_core::api_types::what_if::{CancelledMoves, Move, MovePlan};
use platformd_core::what_if::{MoveLimits, RebalancePlan, Relocation};
use platformd_master::service::{MOVES_DEFAULT, MOVES_MAX, MOVES_PER_APP_DEFAULT};

/// `GET`: plans moves.
pub(crate) async fn plan(State(context): State<Context>, query: Query) -> Result<Response, ApiError> {
    let limits = limits(&query)?;
    let view = context.read(query.is_stale()).await?;
    let ineligible_agents = context.ineligible_agents(&view);
    let plan = context.service.plan_rebalance(view, limits, ineligible_agents).await?;
    Ok(plan_response(&plan))
}

/// `POST`: plans moves and starts them.
pub(crate) async fn apply(
    State(context): State<Context>,
    Admitted(caller): Admitted,
    query: Query,
    JsonBytes(body): JsonBytes,
) -> Result<Response, ApiError> {
    // Ignoring limits in a body would move more instances than the caller allows.
    if !matches!(body.trim_ascii(), b"" | b"{}" | b"null") {
        return Err(invalid("this request takes no body; pass maxMoves and maxMovesPerApp in the query"));
    }
    let limits = limits(&query)?;
    let ineligible_agents = context.ineligible_agents(&context.store().snapshot());
    let plan = context.service.rebalance(&caller, limits, ineligible_agents).await?;
    Ok(plan_response(&plan))
}

/// `DELETE`: cancels moves that are not finished.
pub(crate) async fn cancel(
    State(context): State<Context>,
    Admitted(caller): Admitted,
) -> Result<Response, ApiError> {
    let cancelled = context.service.cancel_rebalance(&caller).await?;
    Ok(Json(CancelledMoves { cancelled }).into_response())
}

fn limits(query: &Query) -> Result<MoveLimits, ApiError> {
    let limit = |name: &str, default: u32| {
        let text = query.get(name).map_or_else(|| default.to_string(), str::to_owned);
        let limit = text.parse().ok().filter(|limit| (1..=MOVES_MAX).contains(limit));
        limit.and_then(|limit| usize::try_from(limit).ok()).ok_or_else(|| {
            let message = format!("invalid {name} '{text}'; expected a number from 1 to {MOVES_MAX}");
            ApiError::new(StatusCode::BAD_REQUEST, message)
        })
    };
    Ok(MoveLimits {
        total: limit("maxMoves", MOVES_DEFAULT)?,
        per_app: limit("maxMovesPerApp", MOVES_PER_APP_DEFAULT)?,
    })
}

fn plan_response(plan: &RebalancePlan) -> Response {
    let list = |all: &[Relocation]| all.iter().map(planned_move).collect();
    let (moves, ongoing, blocked) = (list(&plan.moves), list(&plan.ongoing), list(&plan.blocked));
    Json(MovePlan { index: plan.index, is_complete: plan.is_complete, moves, ongoing, blocked })
        .into_response()
}

fn planned_move(relocation: &Relocation) -> Move {
    Move {
        app: relocation.app.to_string(),
        instance: relocation.instance.to_string(),
        from: agent_name(&relocation.from),
        to: relocation.to.as_ref().map(agent_name),
        reason: relocation.reason.clone(),
        blocked_by: relocation.blocked_by.clone(),
    }
}
