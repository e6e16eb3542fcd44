//! The part of Consul's HTTP API that clients use for discovery, configuration and locks.
//!
//! Every master answers reads from its own copy of the state (`query`); writes go to the leader. Errors are plain text,
//! as Consul's clients expect.

mod agent;
mod body;
mod catalog;
mod duration;
mod error;
mod kv;
mod query;
mod records;
pub(super) mod routes;
mod session;

use axum::extract::Request;
use axum::http::{HeaderMap, HeaderValue, Method, StatusCode, Uri, header};
use axum::response::{IntoResponse, Response};

use error::ConsulError;

use crate::context::Context;
use crate::credentials::Presented;
use crate::error::ApiError;
use crate::extract::Query;
use crate::route::{Dialect, DialectRules, LinkFailure, Route, ServedBy};

/// Prefixes of Consul's paths. All other paths below `/v1/` are platformd's own, including `/v1/status` itself.
const PREFIXES: [&str; 8] = [
    "/v1/acl/",
    "/v1/agent/",
    "/v1/catalog/",
    "/v1/health/",
    "/v1/kv/",
    "/v1/session/",
    "/v1/status/",
    "/v1/txn",
];

pub(super) static RULES: DialectRules = DialectRules {
    dialect: Dialect::Consul,
    wildcards: routes::WILDCARDS,
    served_by: Some(ServedBy::AnyMasterIfRead),
    credentials: |request| token_of(request).map(Presented::of_consul),
    refusal,
    add_headers,
    invalid_path: response_to_invalid_path,
    unknown_method: |method, _, allowed| method_not_allowed(method, allowed),
    warns_about_flags: false,
    has_blocking_queries: true,
    reads_catalog,
    link_failure: Some(link_failure),
    ..DialectRules::DEFAULT
};

/// Whether the path belongs to Consul's API.
pub(super) fn is_consul_path(path: &str) -> bool {
    PREFIXES.iter().any(|prefix| path.starts_with(prefix)) || path == "/v1/kv"
}

/// The token of a request to Consul's API.
fn token_of(request: &Request) -> Option<String> {
    if !is_consul_path(request.uri().path()) {
        return None;
    }
    let header = |name: &str| request.headers().get(name).and_then(|value| value.to_str().ok());
    let bearer = || {
        let (scheme, token) = header("authorization")?.split_once(' ')?;
        scheme.eq_ignore_ascii_case("bearer").then(|| token.trim().to_owned())
    };
    let parameter = Query::of(request.uri()).get("token").map(str::to_owned);
    let given = parameter.or_else(|| header("x-consul-token").map(str::to_owned)).or_else(bearer);
    given.filter(|token| !token.is_empty())
}

/// Consul's clients know no 401.
fn refusal(_: &HeaderMap, error: ApiError) -> Response {
    ConsulError::from(error).into_response()
}

/// Whether the handler can answer from the last copy of another datacenter's catalog.
fn reads_catalog(route: &Route) -> bool {
    route.method == "GET" && ["/v1/catalog/", "/v1/health/"].iter().any(|it| route.path.starts_with(it))
}

/// Adds the headers of all responses of Consul's API.
fn add_headers(_: &Context, headers: &mut HeaderMap) {
    headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
}

fn link_failure(failure: &LinkFailure) -> Response {
    match failure {
        LinkFailure::TooManyRequests => {
            (StatusCode::TOO_MANY_REQUESTS, LinkFailure::TOO_MANY_REQUESTS).into_response()
        }
        _ => ConsulError::no_path_to_datacenter(matches!(failure, LinkFailure::OutcomeUnknown(_)))
            .into_response(),
    }
}

/// Tells clients that they need not log in or ask for their permissions.
async fn acl_disabled() -> ConsulError {
    ConsulError::new(StatusCode::UNAUTHORIZED, "ACL support disabled")
}

/// Consul's response to `OPTIONS`, and to methods that the path does not have.
fn method_not_allowed(method: &Method, allowed: &[Method]) -> Response {
    let names: Vec<&str> = allowed.iter().filter(|it| **it != Method::HEAD).map(Method::as_str).collect();
    let allow = [(header::ALLOW, format!("OPTIONS,{}", names.join(",")))];
    if method == Method::OPTIONS {
        return (StatusCode::OK, allow).into_response();
    }
    (StatusCode::METHOD_NOT_ALLOWED, allow, format!("method {method} not allowed")).into_response()
}

/// Rejects control characters in the path, and redirects paths with empty or relative parts.
fn response_to_invalid_path(uri: &Uri) -> Option<Response> {
    let decoded = percent_encoding::percent_decode_str(uri.path()).decode_utf8_lossy();
    if decoded.bytes().any(|byte| byte.is_ascii_control()) {
        return Some(StatusCode::BAD_REQUEST.into_response());
    }
    let clean = percent_encoding::utf8_percent_encode(&clean_path(&decoded)?, PATH).to_string();
    let query = uri.query().map(|query| format!("?{query}")).unwrap_or_default();
    let location = [(header::LOCATION, format!("{clean}{query}"))];
    Some((StatusCode::MOVED_PERMANENTLY, location).into_response())
}

/// Everything but unreserved characters and `/` is encoded.
const PATH: &percent_encoding::AsciiSet =
    &percent_encoding::NON_ALPHANUMERIC.remove(b'/').remove(b'-').remove(b'_').remove(b'.').remove(b'~');

/// The path without empty and relative parts, or `None` if it has none.
fn clean_path(path: &str) -> Option<String> {
    if path == "/v1/kv" {
        return Some("/v1/kv/".to_owned());
    }
    let is_clean = !path.contains("//") && !path.split('/').any(|part| matches!(part, "." | ".."));
    if is_clean {
        return None;
    }
    let mut parts: Vec<&str> = Vec::new();
    for part in path.split('/').filter(|part| !matches!(*part, "" | ".")) {
        if part == ".." {
            parts.pop();
        } else {
            parts.push(part);
        }
    }
    let end = if path.ends_with('/') && !parts.is_empty() { "/" } else { "" };
    Some(format!("/{}{end}", parts.join("/")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn distinguishes_consul_paths_from_own_paths() {
        for path in ["/v1/kv/a", "/v1/kv/", "/v1/agent/self", "/v1/txn", "/v1/catalog/services"] {
            assert!(is_consul_path(path), "{path}");
        }
        for path in ["/v1/agents", "/v1/apps/kv", "/v2/kv", "/v1", "/", "/v1/status"] {
            assert!(!is_consul_path(path), "{path}");
        }
    }

    #[test]
    fn cleans_paths_like_consul() {
        for (path, clean) in [
            ("/v1/kv/a/b", None),
            ("/v1/kv/", None),
            ("/v1/kv//a", Some("/v1/kv/a")),
            ("/v1/kv/a/./b/", Some("/v1/kv/a/b/")),
            ("/v1/kv/a/../b", Some("/v1/kv/b")),
            ("/../..", Some("/")),
            ("/v1/kv/..a", None),
        ] {
            assert_eq!(clean_path(path).as_deref(), clean, "{path}");
        }
    }
}
