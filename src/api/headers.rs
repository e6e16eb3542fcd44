//! Headers of all responses, and request metrics.

use axum::extract::{MatchedPath, Request, State};
use axum::http::{HeaderMap, HeaderName, HeaderValue, header};
use axum::middleware::Next;
use axum::response::Response;
use tokio::time::Instant;

use super::context::Context;

/// Base URL of the leader.
pub const LEADER: HeaderName = HeaderName::from_static("x-marathon-leader");

/// Masters that forwarded the request.
pub const VIA: HeaderName = HeaderName::from_static("x-marathon-via");

/// Addresses of the client of a forwarded request and of intermediate hops.
pub const FORWARDED_FOR: HeaderName = HeaderName::from_static("x-forwarded-for");

/// Log index of a write.
pub const INDEX: HeaderName = HeaderName::from_static("x-platformd-index");

/// The master lost leadership before it handled the request.
pub const FORMER_LEADER: HeaderName = HeaderName::from_static("x-platformd-former-leader");

/// Deployment that a write started.
pub const DEPLOYMENT: HeaderName = HeaderName::from_static("marathon-deployment-id");

/// Added to every response that does not set them.
const FIXED: [(HeaderName, HeaderValue); 5] = [
    (header::CACHE_CONTROL, HeaderValue::from_static("no-cache, no-store, must-revalidate")),
    (header::PRAGMA, HeaderValue::from_static("no-cache")),
    (header::EXPIRES, HeaderValue::from_static("0")),
    (header::X_FRAME_OPTIONS, HeaderValue::from_static("DENY")),
    (header::X_XSS_PROTECTION, HeaderValue::from_static("1; mode=block")),
];

/// Counts the request and adds headers to the response.
pub(super) async fn add_and_record_metrics(
    State(context): State<Context>,
    request: Request,
    next: Next,
) -> Response {
    let started_at = Instant::now();
    let metrics = context.metrics.api();
    let _active = metrics.begin();
    let method = request.method().clone();
    let route = request.extensions().get::<MatchedPath>().cloned();
    let mut response = next.run(request).await;
    for (name, value) in FIXED {
        response.headers_mut().entry(name).or_insert(value);
    }
    set_leader(&context, response.headers_mut());
    let route = route.as_ref().map(MatchedPath::as_str);
    metrics.answered(method.as_str(), route, response.status().as_u16(), started_at.elapsed());
    response
}

/// Does not change a header that the leader set.
fn set_leader(context: &Context, headers: &mut HeaderMap) {
    if headers.contains_key(LEADER) {
        return;
    }
    let leader = context.leadership().leader.map(|leader| format!("http://{}", leader.http));
    if let Some(value) = leader.and_then(|leader| HeaderValue::try_from(leader).ok()) {
        headers.insert(LEADER, value);
    }
}
