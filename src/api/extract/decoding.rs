//! Decodes request bodies without delaying other requests.

use axum::body::Bytes;
use serde_json::Value;
use tokio::sync::Semaphore;

use crate::error::ApiError;
use crate::wire::decode::parse_body;
use platformd_base::env::blocking;

/// Bodies up to this size are decoded at once, which usually takes less time than a change of threads.
const SMALL_BYTES_MAX: usize = 16 * 1024;

/// The memory for decoding grows with the size of a body, up to about this size. Beyond it, the limits of
/// [`crate::wire::limits`] apply.
const COUNTED_BYTES_MAX: u32 = 1 << 20;

/// One permit for each byte that is being decoded.
static DECODING: Semaphore = Semaphore::const_new(2 * COUNTED_BYTES_MAX as usize);

/// Runs `work` on the blocking thread pool. Large bodies wait for each other, which limits their total memory.
pub(crate) async fn in_background<T: Send + 'static>(
    body: &Bytes,
    work: impl FnOnce(&[u8]) -> T + Send + 'static,
) -> T {
    let bytes = u32::try_from(body.len()).unwrap_or(u32::MAX).min(COUNTED_BYTES_MAX);
    let permit = if body.len() > SMALL_BYTES_MAX { DECODING.acquire_many(bytes).await.ok() } else { None };
    let body = body.clone();
    blocking(move || {
        let _permit = permit;
        work(&body)
    })
    .await
}

/// Runs `work`, whose cost depends only on the size of the body; [`in_background`] unless that is small.
pub(crate) async fn decode_bytes<T: Send + 'static>(
    body: &Bytes,
    work: impl FnOnce(&[u8]) -> T + Send + 'static,
) -> T {
    if body.len() <= SMALL_BYTES_MAX { work(body) } else { in_background(body, work).await }
}

/// Parses a JSON object or array, and passes it to `decode`.
///
/// # Errors
/// 400 for invalid JSON, 422 beyond a limit, and those of `decode`.
pub(crate) async fn decode_json<T: Send + 'static>(
    body: &Bytes,
    decode: impl FnOnce(Value) -> Result<T, ApiError> + Send + 'static,
) -> Result<T, ApiError> {
    decode_bytes(body, |bytes| decode(parse_body(bytes)?)).await
}
