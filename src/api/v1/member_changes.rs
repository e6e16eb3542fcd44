//! Adds and removes masters.

use std::time::Duration;

use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use serde_json::json;
use tokio::sync::SemaphorePermit;
use tokio::time::{Instant, sleep};

use crate::context::{Context, ReplaceError};
use crate::error::ApiError;
use crate::extract::{JsonBytes, Query};
use platformd_core::api_types::images::OnlyCopies;
use platformd_core::api_types::members::MemberIds;
use platformd_master::image_store::is_only_copy;

/// More than a cluster has.
const IDS_MAX: usize = 16;

/// Enough for a master that was just added to copy small images. The command line waits longer by itself.
const COPY_WAIT: Duration = Duration::from_secs(7);
const COPY_POLL_INTERVAL: Duration = Duration::from_millis(500);

/// `POST /v1/members/add`. Repeating the request is harmless.
pub(crate) async fn add(
    State(context): State<Context>,
    JsonBytes(bytes): JsonBytes,
) -> Result<Response, ApiError> {
    respond("added", context.members.add(decode_ids(&bytes)?).await)
}

/// `POST /v1/members/remove`
pub(crate) async fn remove(
    State(context): State<Context>,
    JsonBytes(bytes): JsonBytes,
) -> Result<Response, ApiError> {
    let ids = decode_ids(&bytes)?;
    let _removal = wait_for_image_copies(&context, &ids).await?;
    respond("removed", context.members.remove(ids).await)
}

/// `GET /v1/images/only-copies`
pub(super) async fn only_copies(
    State(context): State<Context>,
    query: Query,
) -> Result<Json<OnlyCopies>, ApiError> {
    let names = query.get("masters").into_iter().flat_map(|list| list.split(','));
    let ids: Option<Vec<u64>> = names.map(|id| id.parse().ok()).collect();
    let ids = ids.filter(|ids| ids.len() <= IDS_MAX).ok_or_else(|| {
        let text = format!(
            "'masters' must be at most {IDS_MAX} ids from 'platformd members list', separated by commas"
        );
        ApiError::new(StatusCode::BAD_REQUEST, text)
    })?;
    Ok(Json(find_only_copies(&context, &ids).await))
}

async fn find_only_copies(context: &Context, removed: &[u64]) -> OnlyCopies {
    let state = context.store().snapshot();
    if state.stored_images.is_empty() {
        return OnlyCopies::default();
    }
    let lists = context.images.list_blobs_of_masters(context.local_master.node);
    let (lists, members) = futures_util::future::join(lists, context.members.list()).await;
    let reachable: Vec<u64> = members.iter().filter(|it| it.is_reachable).map(|it| it.master.node).collect();
    // Nobody could copy them, and the removal is refused for the lack of a majority.
    if reachable.iter().all(|node| removed.contains(node)) {
        return OnlyCopies::default();
    }
    let lost = state.stored_images.iter().filter(|(_, image)| {
        image.blobs().any(|blob| is_only_copy(&blob.digest, &lists, removed, &reachable))
    });
    OnlyCopies { images: lost.map(|(name, _)| name.clone()).collect() }
}

/// Keep the result until the masters are removed.
pub(super) async fn wait_for_image_copies<'a>(
    context: &'a Context,
    removed: &[u64],
) -> Result<Option<SemaphorePermit<'a>>, ApiError> {
    let until = Instant::now() + COPY_WAIT;
    // Without images, the lock of the membership is enough.
    if context.store().snapshot().stored_images.is_empty() {
        return Ok(None);
    }
    let removal = tokio::time::timeout_at(until, context.images.start_removal()).await;
    let removal = removal
        .map_err(|_| ReplaceError::Unavailable("Another master is being removed; try again.".to_owned()))?;
    while let Some(refusal) = find_only_copies(context, removed).await.refusal() {
        if Instant::now() >= until {
            return Err(ReplaceError::Conflict(format!("No master was removed: {refusal}.")).into());
        }
        sleep(COPY_POLL_INTERVAL).await;
    }
    Ok(removal)
}

fn respond(message: &str, outcome: Result<(), ReplaceError>) -> Result<Response, ApiError> {
    match outcome {
        Ok(()) => Ok(Json(json!({ "message": message })).into_response()),
        Err(ReplaceError::NotAMember(why)) => Err(ApiError::new(StatusCode::UNPROCESSABLE_ENTITY, why)),
        Err(error) => Err(error.into()),
    }
}

fn decode_ids(bytes: &[u8]) -> Result<Vec<u64>, ApiError> {
    let invalid = |status, problem: &dyn std::fmt::Display| {
        let usage = "send {\"ids\": [\"4711\"]} with ids from 'platformd members list'";
        ApiError::new(status, format!("invalid request: {problem}; {usage}"))
    };
    let MemberIds { ids } = serde_json::from_slice(bytes).map_err(|error| {
        invalid(
            if error.is_data() { StatusCode::UNPROCESSABLE_ENTITY } else { StatusCode::BAD_REQUEST },
            &error,
        )
    })?;
    if !(1..=IDS_MAX).contains(&ids.len()) {
        return Err(invalid(StatusCode::UNPROCESSABLE_ENTITY, &format!("expected 1 to {IDS_MAX} ids")));
    }
    let parse = |(at, id): (usize, &String)| {
        id.parse().map_err(|_| {
            invalid(StatusCode::UNPROCESSABLE_ENTITY, &format!("/ids/{at} is not the id of a master"))
        })
    };
    ids.iter().enumerate().map(parse).collect()
}
