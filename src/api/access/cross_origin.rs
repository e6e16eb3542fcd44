//! Rejects changes that a page of another site makes through a user's browser.
//!
//! Any page can make a browser send a request with the user's credentials, even to masters behind a firewall. Browsers
//! name the origin of a request in headers that other clients do not send. Source: the Fetch standard, and Fetch
//! Metadata Request Headers.

use axum::extract::Request;
use axum::http::{HeaderMap, HeaderName, StatusCode, header};

use crate::error::ApiError;
use crate::http::headers::{FETCH_SITE, VIA};

pub(crate) fn check_write(request: &Request) -> Result<(), ApiError> {
    if request.method().is_safe() || is_same_origin(request.headers()) {
        return Ok(());
    }
    let message = "This request comes from a page of another site. Use the web UI of this master, or a client that is not a \
                   browser. A proxy in front of masters must keep the Host header.";
    Err(ApiError::new(StatusCode::FORBIDDEN, message).into_refusal())
}

/// Whether the request comes from this master's own pages, or not from a browser.
fn is_same_origin(headers: &HeaderMap) -> bool {
    // The forwarding master has checked the origin. Browsers do not send this header for other sites.
    if headers.contains_key(VIA) {
        return true;
    }
    let text = |name: HeaderName| headers.get(name).map(|value| value.to_str().unwrap_or_default());
    if let Some(site) = text(FETCH_SITE) {
        return matches!(site, "same-origin" | "none");
    }
    let Some(origin) = text(header::ORIGIN) else { return true };
    let host = origin.split_once("://").map(|(_, host)| host);
    host.is_some() && host == text(header::HOST)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check(headers: &[(&'static str, &'static str)], expected: bool) {
        let headers = headers.iter().map(|(name, value)| {
            (HeaderName::from_static(name), axum::http::HeaderValue::from_static(value))
        });
        let headers: HeaderMap = headers.collect();
        assert_eq!(is_same_origin(&headers), expected, "{headers:?}");
    }

    #[test]
    fn accepts_only_same_origin_and_non_browser_requests() {
        check(&[("host", "m1:8080")], true);
        check(&[("host", "m1:8080"), ("origin", "http://m1:8080")], true);
        check(&[("host", "m1:8080"), ("origin", "http://m1:8081")], false);
        check(&[("host", "m1:8080"), ("origin", "null")], false);
        check(&[("host", "m1"), ("origin", "https://m1"), ("sec-fetch-site", "cross-site")], false);
        check(&[("host", "m1"), ("origin", "http://m1:81"), ("sec-fetch-site", "same-site")], false);
        check(&[("host", "inside"), ("origin", "https://m1"), ("sec-fetch-site", "same-origin")], true);
        check(&[("host", "m2"), ("origin", "http://m1"), ("x-marathon-via", "1.1 m1")], true);
    }
}
