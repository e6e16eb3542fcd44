//! Limits the total memory for large responses.
//!
//! A client that reads slowly keeps its response in memory. When the limit is reached, such clients are disconnected.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use axum::body::{Body, Bytes, HttpBody as _};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use http_body_util::BodyExt as _;
use parking_lot::{Mutex, MutexGuard};
use tokio::time::Instant;

use super::connections::Connection;
use crate::error::ApiError;

/// Memory for the responses that clients are reading. A single response may be larger.
const TOTAL_BYTES_MAX: usize = 128 * 1024 * 1024;

/// Responses up to this size do not count toward the limit. The connection limit bounds their total size.
const SMALL_BYTES_MAX: usize = 64 * 1024;

/// Minimum time that a client gets to read a response before it may be disconnected.
const READ_TIME_MIN: Duration = Duration::from_secs(20);

static LARGE_RESPONSES: Mutex<LargeResponses> = Mutex::new(LargeResponses::new());

struct LargeResponses {
    bytes: usize,
    last_number: u64,
    /// By sequence number, oldest first.
    responses: BTreeMap<u64, LargeResponse>,
}

struct LargeResponse {
    bytes: usize,
    started_at: Instant,
    connection: Arc<Connection>,
}

impl LargeResponses {
    const fn new() -> Self {
        Self { bytes: 0, last_number: 0, responses: BTreeMap::new() }
    }

    fn remove(&mut self, number: u64) -> Option<LargeResponse> {
        let response = self.responses.remove(&number)?;
        self.bytes -= response.bytes;
        Some(response)
    }

    /// Returns the number of the response, or `None` if there is no memory for it.
    fn add(&mut self, bytes: usize, connection: Arc<Connection>, now: Instant) -> Option<u64> {
        while self.bytes > 0 && self.bytes + bytes > TOTAL_BYTES_MAX {
            let (number, oldest) = self.responses.first_key_value()?;
            if now.duration_since(oldest.started_at) < READ_TIME_MIN {
                return None;
            }
            let number = *number;
            self.remove(number)?.connection.close();
        }
        self.last_number += 1;
        self.bytes += bytes;
        self.responses.insert(self.last_number, LargeResponse { bytes, started_at: now, connection });
        Some(self.last_number)
    }
}

fn large_responses() -> MutexGuard<'static, LargeResponses> {
    LARGE_RESPONSES.lock()
}

/// A response body that counts toward the memory limit until it is dropped.
struct CountedBytes {
    bytes: Bytes,
    number: u64,
}

impl AsRef<[u8]> for CountedBytes {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl Drop for CountedBytes {
    fn drop(&mut self) {
        large_responses().remove(self.number);
    }
}

/// Applies the limit to fully buffered responses. Streamed responses are exempt, because they share
/// their buffers or need little memory.
pub(crate) async fn limit(
    response: Response,
    connection: Option<Arc<Connection>>,
    is_read: bool,
) -> Response {
    let size = response.body().size_hint().exact().and_then(|size| usize::try_from(size).ok());
    let (Some(connection), Some(size)) = (connection, size.filter(|size| *size > SMALL_BYTES_MAX)) else {
        return response;
    };
    let Some(number) = large_responses().add(size, connection, Instant::now()) else {
        if !is_read {
            // The write has already happened, so the client gets its response despite the limit.
            return response;
        }
        let message = "Too many clients are reading large responses. Try again.";
        return ApiError::new(StatusCode::SERVICE_UNAVAILABLE, message).into_response();
    };
    let (parts, body) = response.into_parts();
    // The body is a single buffer, so this neither waits nor copies.
    let bytes = body.collect().await.map(http_body_util::Collected::to_bytes).unwrap_or_default();
    Response::from_parts(parts, Body::from(Bytes::from_owner(CountedBytes { bytes, number })))
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;
    use crate::server::connections::Connections;

    #[tokio::test(start_paused = true)]
    async fn disconnects_slow_readers_when_memory_is_exhausted() {
        const HALF: usize = TOTAL_BYTES_MAX / 2;
        let (table, mut responses, now) = (Connections::new(10), LargeResponses::new(), Instant::now());
        let (slow, fast) = (table.add(), table.add());
        // A large response is allowed if there are no others.
        let large = responses.add(3 * HALF, table.add(), now).unwrap();
        assert_eq!(responses.add(1, table.add(), now), None);
        responses.remove(large);
        responses.add(HALF, Arc::clone(&slow), now).unwrap();
        let finished = responses.add(HALF, Arc::clone(&fast), now).unwrap();
        assert_eq!(responses.add(HALF, table.add(), now), None);
        responses.remove(finished);
        responses.add(HALF, Arc::clone(&fast), now + READ_TIME_MIN / 2).unwrap();
        assert!(responses.add(HALF, table.add(), now + READ_TIME_MIN).is_some());
        assert!(slow.should_close().now_or_never().is_some());
        assert!(fast.should_close().now_or_never().is_none());
        assert_eq!(responses.bytes, 2 * HALF);
    }
}
