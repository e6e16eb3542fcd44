//! The APIs that a master serves, and the rules in which they differ.

use axum::extract::Request;
use axum::http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode, Uri, header};
use axum::response::{IntoResponse, Response};

use super::{Route, ServedBy, Wildcard};
use crate::context::Context;
use crate::credentials::{Presented, challenge};
use crate::error::ApiError;
use crate::http::headers::LEADER;
use platformd_base::store::Master;

/// Marathon's headers, for every response that does not set them.
const FIXED: [(HeaderName, HeaderValue); 5] = [
    (header::CACHE_CONTROL, HeaderValue::from_static("no-cache, no-store, must-revalidate")),
    (header::PRAGMA, HeaderValue::from_static("no-cache")),
    (header::EXPIRES, HeaderValue::from_static("0")),
    (header::X_FRAME_OPTIONS, HeaderValue::from_static("DENY")),
    (header::X_XSS_PROTECTION, HeaderValue::from_static("1; mode=block")),
];

/// The API that a route belongs to. It decides the format of errors and the headers of responses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Dialect {
    Marathon,
    Metronome,
    Consul,
    Mesos,
    /// platformd's own API below `/v1`. It rejects query parameters that the route does not name.
    Native,
    /// Health, metrics and the web UI of one master.
    Master,
}

/// How the requests of one dialect are treated outside their handlers. Each dialect supplies one, as `RULES`.
pub(crate) struct DialectRules {
    pub(crate) dialect: Dialect,
    pub(crate) wildcards: &'static [Wildcard],
    /// All patterns of a path, if it has several.
    pub(crate) aliases: Option<fn(&str) -> Vec<String>>,
    pub(crate) accepts_trailing_slash: bool,
    /// Replaces the choice of each route.
    pub(crate) served_by: Option<ServedBy>,
    /// Credentials in a form that only this dialect has. They take precedence over the usual ones.
    pub(crate) credentials: fn(&Request) -> Option<Presented>,
    /// The response that refuses the caller of a request with these headers.
    pub(crate) refusal: fn(&HeaderMap, ApiError) -> Response,
    /// Adds the headers of all responses.
    pub(crate) add_headers: fn(&Context, &mut HeaderMap),
    /// Whether a response with 202 lets its connection be idle without a limit. It then gets no headers.
    pub(crate) keeps_open_after_accepted: bool,
    /// A response that takes the place of the handler's, for an admitted request.
    pub(crate) invalid_path: fn(&Uri) -> Option<Response>,
    pub(crate) unknown_path: fn(&Uri) -> Response,
    /// Also gets the methods that the path has.
    pub(crate) unknown_method: fn(&Method, &Uri, &[Method]) -> Response,
    /// Whether query parameters that the route does not name are rejected.
    pub(crate) rejects_unknown_parameters: bool,
    /// Whether `dryRun` is rejected on writes that do not support it.
    pub(crate) checks_dry_run: bool,
    /// Whether boolean query parameters such as `force=1` cause a warning.
    pub(crate) warns_about_flags: bool,
    /// Whether a read with the parameter `index` waits for a change.
    pub(crate) has_blocking_queries: bool,
    /// Whether the handler can answer from the last copy of another datacenter's catalog.
    pub(crate) reads_catalog: fn(&Route) -> bool,
    /// Replaces the usual response to a request that could not be passed on to another datacenter.
    pub(crate) link_failure: Option<fn(&LinkFailure) -> Response>,
}

impl DialectRules {
    /// The rules of [`Dialect::Master`]. Other dialects name only their differences.
    pub(crate) const DEFAULT: Self = Self {
        dialect: Dialect::Master,
        wildcards: &[],
        aliases: None,
        accepts_trailing_slash: false,
        served_by: None,
        credentials: |_| None,
        refusal,
        add_headers,
        keeps_open_after_accepted: false,
        invalid_path: |_| None,
        unknown_path: |_| ApiError::unknown_uri().into_response(),
        unknown_method: |method, _, allowed| method_not_allowed(method, allowed),
        rejects_unknown_parameters: false,
        checks_dry_run: false,
        warns_about_flags: true,
        has_blocking_queries: false,
        reads_catalog: |_| false,
        link_failure: None,
    };
}

/// Why a request could not be passed on to another datacenter.
pub(crate) enum LinkFailure {
    Unknown,
    TooManyRequests,
    /// Nothing was changed. With the reason.
    Unreachable(String),
    /// A write was sent, but got no response.
    OutcomeUnknown(String),
}

impl LinkFailure {
    pub(crate) const TOO_MANY_REQUESTS: &str =
        "This master has too many open requests to other datacenters. Use another master.";
}

fn refusal(request: &HeaderMap, error: ApiError) -> Response {
    if error.status() == StatusCode::UNAUTHORIZED { challenge(request, error) } else { error.into_response() }
}

/// Adds Marathon's headers. Does not change those that the handler or the leader has set.
fn add_headers(context: &Context, headers: &mut HeaderMap) {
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

fn method_not_allowed(method: &Method, allowed: &[Method]) -> Response {
    let mut response = ApiError::from_status(StatusCode::METHOD_NOT_ALLOWED).into_response();
    let names: Vec<&str> = allowed.iter().map(Method::as_str).collect();
    // If the list has the method, it is about other paths below the same wildcard.
    if let (false, Ok(names)) = (allowed.contains(method), HeaderValue::try_from(names.join(","))) {
        response.headers_mut().insert(header::ALLOW, names);
    }
    response
}
