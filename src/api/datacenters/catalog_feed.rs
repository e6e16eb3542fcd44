//! `GET /v1/link/catalog`, with which the master of another datacenter follows this catalog.

use std::time::Duration;

use axum::extract::State;
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use tokio::time::{Instant, timeout};

use crate::access::Admitted;
use crate::context::Context;
use crate::error::ApiError;
use crate::extract::Query;
use crate::http::headers::JSON;
use platformd_base::env;
use platformd_core::endpoints::ExportedCatalog;
use platformd_master::links::{FEED_WAIT, FeedResponse};

/// Longest wait for the end of an election. Shorter than the silence after which the other master gives up.
const ELECTION_WAIT: Duration = Duration::from_secs(2);

pub(super) async fn serve(
    State(context): State<Context>,
    Admitted(caller): Admitted,
    query: Query,
) -> Result<Response, ApiError> {
    let started_at = Instant::now();
    let mut applied = context.store().applied_index();
    let mut leadership = context.leadership_watch();
    let electing = async { leadership.wait_for(|now| now.leader.is_some()).await.is_ok() };
    let has_leader = timeout(ELECTION_WAIT, electing).await.unwrap_or(false);
    if !has_leader || context.read(/* stale */ true).await?.cluster.is_none() {
        let message = "This master has no leader, so its catalog may be outdated. Ask another master.";
        return Err(ApiError::new(StatusCode::SERVICE_UNAVAILABLE, message));
    }
    let current = || {
        let state = context.store().snapshot();
        ExportedCatalog::new(context.catalog.at(&state), &state)
    };
    let sent = query.get("cursor").and_then(|cursor| context.links.cursors.take(cursor.parse().ok()?));
    if let Some(sent) = &sent {
        let waiting =
            async { while current().changed_at() == sent.changed_at() && applied.changed().await.is_ok() {} };
        let _may_be_unchanged = timeout(FEED_WAIT, waiting).await;
    }
    let latest = current();
    let cursor = context.links.cursors.add(latest.clone());
    let body = env::blocking(move || {
        let catalog = latest.changes_since(sent.as_ref(), caller.access.scope.as_ref());
        let handling_micros = u64::try_from(started_at.elapsed().as_micros()).unwrap_or_default();
        serde_json::to_vec(&FeedResponse { cursor, handling_micros, catalog }).unwrap_or_default()
    });
    Ok(([(header::CONTENT_TYPE, JSON)], body.await).into_response())
}
