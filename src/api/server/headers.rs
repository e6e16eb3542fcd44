//! Names of headers, and the headers of all responses.

use axum::http::{HeaderMap, HeaderName, HeaderValue, header};

use crate::context::Context;
use platformd_base::store::Master;

/// Base URL of the leader.
pub const LEADER: HeaderName = HeaderName::from_static("x-marathon-leader");

/// Masters that forwarded the request.
pub const VIA: HeaderName = HeaderName::from_static("x-marathon-via");

/// The forwarding master has accepted the `Host` header. Pages cannot set headers whose names start with `Sec-`.
pub const HOST_CHECKED: HeaderName = HeaderName::from_static("sec-platformd-host-checked");

/// The client has used HTTPS. The master that it has connected to sets this header.
pub const HTTPS: HeaderName = HeaderName::from_static("sec-platformd-https");

/// Browsers send this header and the next only over HTTPS or to localhost.
pub const FETCH_SITE: HeaderName = HeaderName::from_static("sec-fetch-site");
pub const FETCH_MODE: HeaderName = HeaderName::from_static("sec-fetch-mode");

/// Addresses of the client of a forwarded request and of intermediate hops.
pub const FORWARDED_FOR: HeaderName = HeaderName::from_static("x-forwarded-for");

/// Log index of a write.
pub const INDEX: HeaderName = HeaderName::from_static("x-platformd-index");

/// The master lost leadership before it handled the request.
pub const FORMER_LEADER: HeaderName = HeaderName::from_static("x-platformd-former-leader");

/// Deployment that a write started.
pub const DEPLOYMENT: HeaderName = HeaderName::from_static("marathon-deployment-id");

/// Marathon's headers, for every response that does not set them.
const FIXED: [(HeaderName, HeaderValue); 5] = [
    (header::CACHE_CONTROL, HeaderValue::from_static("no-cache, no-store, must-revalidate")),
    (header::PRAGMA, HeaderValue::from_static("no-cache")),
    (header::EXPIRES, HeaderValue::from_static("0")),
    (header::X_FRAME_OPTIONS, HeaderValue::from_static("DENY")),
    (header::X_XSS_PROTECTION, HeaderValue::from_static("1; mode=block")),
];

pub(crate) fn is_https(request: &HeaderMap) -> bool {
    request.contains_key(HTTPS)
}

/// Adds the headers of all responses of Consul's API.
pub(crate) fn add_for_consul(headers: &mut HeaderMap) {
    headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
}

/// Adds the headers of all other responses. Does not change those that the handler or the leader has set.
pub(crate) fn add_for_marathon(context: &Context, headers: &mut HeaderMap) {
    headers.reserve(FIXED.len() + 2);
    for (name, value) in FIXED {
        headers.entry(name).or_insert(value);
    }
    if headers.contains_key(LEADER) {
        return;
    }
    let leader = context.leadership_watch().borrow().leader.as_ref().map(Master::url);
    if let Some(value) = leader.and_then(|leader| HeaderValue::try_from(leader).ok()) {
        headers.insert(LEADER, value);
    }
}
