//! `GET /v1/link/catalog`, with which a master follows the catalog of another datacenter: both sides of the request.
//!
//! Each response has a cursor. The next request names it, and gets only what has changed since. A master that does not know
//! the cursor sends the whole catalog.

use std::collections::VecDeque;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use axum::body::Body;
use axum::extract::{Request, State};
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use futures_util::future::select_ok;
use http_body_util::BodyExt as _;
use hyper::body::Incoming;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, timeout};

use super::client::{LinkClient, link_refusal};
use super::delegation::Delegation;
use crate::access::Admitted;
use crate::context::Context;
use crate::error::ApiError;
use crate::server::extract::{JSON, Query};
use platformd_base::env;
use platformd_core::domain::{Access, AccessRole, DatacenterName};
use platformd_core::endpoints::ExportedCatalog;
use platformd_core::protocol::CatalogExport;

/// How long a request waits for a change. Short, since each response shows that the link works.
const WAIT: Duration = Duration::from_secs(1);

/// Longest time, besides [`WAIT`], without any part of the response.
const SILENCE_MAX: Duration = Duration::from_secs(3);

/// Longest wait for the end of an election. Shorter than [`SILENCE_MAX`].
const ELECTION_WAIT: Duration = Duration::from_secs(2);

/// An instance takes about 250 bytes.
const RESPONSE_BYTES_MAX: usize = 128 << 20;

/// Enough for five masters in each of sixteen datacenters.
const CURSORS_MAX: usize = 128;

/// A cursor keeps an old catalog in memory.
const CURSOR_LIFETIME: Duration = Duration::from_secs(60);

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct FeedResponse {
    cursor: u64,
    /// The time between request and response, which is no part of the round trip.
    handling_micros: u64,
    catalog: CatalogExport,
}

/// The catalogs that were sent, oldest first.
#[derive(Default)]
pub(super) struct Cursors(Mutex<VecDeque<(u64, Instant, ExportedCatalog)>>);

impl Cursors {
    fn lock(&self) -> MutexGuard<'_, VecDeque<(u64, Instant, ExportedCatalog)>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn take(&self, cursor: u64) -> Option<ExportedCatalog> {
        let mut all = self.lock();
        let position = all.iter().position(|(known, ..)| *known == cursor)?;
        all.remove(position).map(|(.., catalog)| catalog)
    }

    fn add(&self, catalog: ExportedCatalog) -> u64 {
        let (mut all, cursor) = (self.lock(), env::random_u64());
        all.retain(|(_, added_at, _)| added_at.elapsed() < CURSOR_LIFETIME);
        if all.len() >= CURSORS_MAX {
            all.pop_front();
        }
        all.push_back((cursor, Instant::now(), catalog));
        cursor
    }
}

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
        let _may_be_unchanged = timeout(WAIT, waiting).await;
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

/// Asks one linked datacenter for its catalog.
pub(super) struct FeedClient<'a> {
    pub(super) client: &'a LinkClient,
    pub(super) from: &'a DatacenterName,
    pub(super) to: &'a DatacenterName,
}

/// Where to ask next.
#[derive(Clone, Copy)]
pub(super) struct FeedPosition {
    pub(super) url: usize,
    cursor: u64,
}

pub(super) struct FeedUpdate {
    pub(super) position: FeedPosition,
    pub(super) round_trip: Duration,
    pub(super) catalog: CatalogExport,
}

impl FeedClient<'_> {
    /// Continues at `position`. Without one, or if that master fails, asks all masters at once for the whole catalog.
    pub(super) async fn next(&self, position: Option<FeedPosition>) -> Result<FeedUpdate, String> {
        if let Some(FeedPosition { url, cursor }) = position
            && let Ok(update) = self.ask(url, Some(cursor)).await
        {
            return Ok(update);
        }
        let ask = |url| {
            Box::pin(async move { self.ask(url, None).await.map_err(|it| self.client.at_url(url, &it)) })
        };
        // A link has at least one URL.
        select_ok((0..self.client.url_count()).map(ask)).await.map(|(update, _)| update)
    }

    async fn ask(&self, url: usize, cursor: Option<u64>) -> Result<FeedUpdate, String> {
        let query = cursor.map(|cursor| format!("?cursor={cursor}")).unwrap_or_default();
        let request = Request::builder().uri(format!("/v1/link/catalog{query}")).body(Body::empty());
        let mut request = request.map_err(|error| error.to_string())?;
        let access = Access { role: AccessRole::Viewer, scope: None };
        Delegation { datacenter: self.from.clone(), user: None, access }.add_to(request.headers_mut());
        let connection = self.client.connect(url).await?;
        let sent_at = Instant::now();
        let limit = SILENCE_MAX + cursor.map_or(Duration::ZERO, |_| WAIT);
        let response = timeout(limit, connection.send(request, std::future::pending())).await;
        let response = response.map_err(|_| silence())?.map_err(|error| error.to_string())?;
        let elapsed = sent_at.elapsed();
        if let Some(problem) = link_refusal(&response) {
            return Err(problem.to_owned());
        }
        let status = response.status();
        let advice = match status {
            StatusCode::OK => None,
            StatusCode::NOT_FOUND => Some("upgrade its masters, or check the URL"),
            StatusCode::SERVICE_UNAVAILABLE => {
                Some("check that it has a leader, and that all its masters are upgraded")
            }
            _ => Some("check the URL"),
        };
        if let Some(advice) = advice {
            return Err(format!("it responds with {status}; {advice}"));
        }
        let body = read_body(response.into_body()).await?;
        let decoded = env::blocking(move || serde_json::from_slice::<FeedResponse>(&body).ok()).await;
        let FeedResponse { cursor, handling_micros, catalog } =
            decoded.ok_or("its response is no catalog of platformd; check the URL")?;
        if catalog.datacenter != *self.to {
            let name = &catalog.datacenter;
            return Err(format!(
                "it belongs to datacenter {name}; use this name, or change its --datacenter"
            ));
        }
        let round_trip = elapsed.saturating_sub(Duration::from_micros(handling_micros));
        Ok(FeedUpdate { position: FeedPosition { url, cursor }, round_trip, catalog })
    }
}

fn silence() -> String {
    format!("no response within {} s", SILENCE_MAX.as_secs())
}

async fn read_body(mut body: Incoming) -> Result<Vec<u8>, String> {
    let mut bytes = Vec::new();
    while let Some(frame) = timeout(SILENCE_MAX, body.frame()).await.map_err(|_| silence())? {
        let data = frame.map_err(|error| error.to_string())?.into_data().unwrap_or_default();
        if bytes.len() + data.len() > RESPONSE_BYTES_MAX {
            let limit = RESPONSE_BYTES_MAX >> 20;
            return Err(format!("its catalog has more than {limit} MiB; give the link a token with a scope"));
        }
        bytes.extend_from_slice(&data);
    }
    Ok(bytes)
}
