//! Names and values of headers.

use axum::http::{HeaderMap, HeaderName, HeaderValue, header};
use axum::response::Response;

pub const JSON: &str = "application/json";

/// Maximum number of warnings per response.
const WARNINGS_MAX: usize = 10;

/// Longest text of one warning, in characters. All warnings fit into the 4 KiB that nginx has for the headers of a response.
const WARNING_CHARS_MAX: usize = 250;

/// Base URL of the leader.
pub const LEADER: HeaderName = HeaderName::from_static("x-marathon-leader");

/// Masters that forwarded the request.
pub const VIA: HeaderName = HeaderName::from_static("x-marathon-via");

/// Marks the request of another user of the machine, on a server that has no passwords.
pub(crate) const STRANGER: HeaderName = HeaderName::from_static("x-platformd-stranger");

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

/// The earlier deployments that a request with `wait` has to wait for, too, separated by commas.
pub(crate) const UNFINISHED: HeaderName = HeaderName::from_static("x-platformd-unfinished");

pub(crate) fn is_command_line(headers: &HeaderMap) -> bool {
    headers.get(header::USER_AGENT).is_some_and(|it| it.as_bytes().starts_with(b"platformd/"))
}

pub(crate) fn is_https(request: &HeaderMap) -> bool {
    request.contains_key(HTTPS)
}

/// Adds `Warning` headers, for example about unknown fields, which Marathon ignores silently.
pub fn warn(response: &mut Response, warnings: &[String]) {
    for warning in warnings.iter().take(WARNINGS_MAX) {
        let visible = |it: char| if matches!(it, ' '..='~') && !matches!(it, '"' | '\\') { it } else { '?' };
        let mut text: String = warning.chars().take(WARNING_CHARS_MAX).map(visible).collect();
        text.extend(warning.chars().nth(WARNING_CHARS_MAX).map(|_| "..."));
        if let Ok(value) = HeaderValue::try_from(format!("299 platformd \"{text}\"")) {
            response.headers_mut().append(header::WARNING, value);
        }
    }
}

#[cfg(test)]
mod tests {
    use axum::response::IntoResponse as _;

    use super::*;

    #[test]
    fn limits_and_sanitizes_warning_headers() {
        let mut response = ().into_response();
        let unknown: Vec<String> = (0..20).map(|n| format!("unknown field '/ä\"{n}\n'")).collect();
        warn(&mut response, &unknown);
        let values: Vec<_> = response.headers().get_all(header::WARNING).iter().collect();
        assert_eq!(values.len(), WARNINGS_MAX);
        assert_eq!(values[0], "299 platformd \"unknown field '/??0?'\"");
    }
}
