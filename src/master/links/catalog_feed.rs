//! Follows the catalog of another datacenter with `GET /v1/link/catalog`, and keeps the cursors of those that follow this one.
//!
//! Each response has a cursor. The next request names it, and gets only what has changed since. A master that does not know
//! the cursor sends the whole catalog.

use std::collections::VecDeque;
use std::time::Duration;

use futures_util::future::select_ok;
use http_body_util::{BodyExt as _, Empty};
use hyper::body::{Bytes, Incoming};
use hyper::{Request, StatusCode};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, timeout};

use super::client::{LinkClient, link_refusal};
use super::delegation::Delegation;
use platformd_base::env;
use platformd_core::domain::{Access, AccessRole, DatacenterName};
use platformd_core::endpoints::ExportedCatalog;
use platformd_core::protocol::CatalogExport;

/// How long a request waits for a change. Short, since each response shows that the link works.
pub const FEED_WAIT: Duration = Duration::from_secs(1);

/// Longest time, besides [`FEED_WAIT`], without any part of the response. The other side first confirms the token with its
/// own masters, which may be far apart.
const SILENCE_MAX: Duration = Duration::from_secs(5);

/// An instance takes about 250 bytes.
const RESPONSE_BYTES_MAX: usize = 128 << 20;

/// Enough for five masters in each of sixteen datacenters.
const CURSORS_MAX: usize = 128;

/// A cursor keeps an old catalog in memory.
const CURSOR_LIFETIME: Duration = Duration::from_secs(60);

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct FeedResponse {
    pub cursor: u64,
    /// The time between request and response, which is no part of the round trip.
    pub handling_micros: u64,
    pub catalog: CatalogExport,
}

/// The catalogs that were sent, oldest first.
#[derive(Default)]
pub struct Cursors(Mutex<VecDeque<(u64, Instant, ExportedCatalog)>>);

impl Cursors {
    pub fn take(&self, cursor: u64) -> Option<ExportedCatalog> {
        let mut all = self.0.lock();
        let position = all.iter().position(|(known, ..)| *known == cursor)?;
        all.remove(position).map(|(.., catalog)| catalog)
    }

    pub fn add(&self, catalog: ExportedCatalog) -> u64 {
        let (mut all, cursor) = (self.0.lock(), env::random_u64());
        all.retain(|(_, added_at, _)| added_at.elapsed() < CURSOR_LIFETIME);
        if all.len() >= CURSORS_MAX {
            all.pop_front();
        }
        all.push_back((cursor, Instant::now(), catalog));
        cursor
    }
}

/// Asks one linked datacenter for its catalog.
pub struct FeedClient<'a> {
    pub client: &'a LinkClient,
    pub from: &'a DatacenterName,
    pub to: &'a DatacenterName,
}

/// Where to ask next.
#[derive(Clone, Copy)]
pub struct FeedPosition {
    pub(super) url: usize,
    cursor: u64,
}

pub struct FeedUpdate {
    pub(super) position: FeedPosition,
    pub(super) round_trip: Duration,
    pub(super) catalog: CatalogExport,
}

impl FeedClient<'_> {
    /// Continues at `position`. Without one, or if that master fails, asks all masters at once for the whole catalog.
    pub async fn next(&self, position: Option<FeedPosition>) -> Result<FeedUpdate, String> {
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
        let request = Request::builder().uri(format!("/v1/link/catalog{query}")).body(Empty::<Bytes>::new());
        let mut request = request.map_err(|error| error.to_string())?;
        let access = Access { role: AccessRole::Viewer, scope: None };
        Delegation { datacenter: self.from.clone(), user: None, access }.add_to(request.headers_mut());
        let connection = self.client.connect(url).await?;
        let sent_at = Instant::now();
        let limit = SILENCE_MAX + cursor.map_or(Duration::ZERO, |_| FEED_WAIT);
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
