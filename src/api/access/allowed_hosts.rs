//! Rejects requests for unknown host names, on servers without passwords.
//!
//! The owner of a web page can let its name resolve to any address, such as 127.0.0.1 (DNS rebinding). For the browser,
//! the server at that address then has the origin of the page, so the page may send any request and read the response.
//! Only the `Host` header, which a page cannot set, shows the difference.

use std::net::{Ipv4Addr, Ipv6Addr};
use std::sync::Arc;

use axum::http::{HeaderMap, StatusCode, header};

use crate::error::ApiError;
use crate::http::headers::{FETCH_MODE, FETCH_SITE, HOST_CHECKED};

/// Nobody can register these names in the public DNS.
const RESERVED: [&str; 4] = ["localhost", "*.localhost", "*.mesos", "*.consul"];

/// Longest host in an error message.
const HOST_CHARS_MAX: usize = 253;

/// The names under which a server answers, besides IP addresses and [`RESERVED`]. Each is a host name, or `*.DOMAIN`.
#[derive(Clone, Debug)]
pub enum AllowedHosts {
    /// For servers with passwords: a browser sends a password only to the name for which the user has entered it.
    Any,
    /// Other clients may use any name, such as that of a load balancer.
    ForBrowsers(Arc<[String]>),
    ForAllClients(Arc<[String]>),
}

impl AllowedHosts {
    /// For a master or an agent outside of `dev`.
    pub fn of_server(has_passwords: bool, names: Vec<String>) -> Self {
        if has_passwords { Self::Any } else { Self::ForBrowsers(names.into()) }
    }

    pub(crate) fn check(&self, headers: &HeaderMap) -> Result<(), ApiError> {
        let names = match self {
            Self::ForBrowsers(names) if is_from_browser(headers) => names,
            Self::ForAllClients(names) => names,
            Self::Any | Self::ForBrowsers(_) => return Ok(()),
        };
        if headers.contains_key(HOST_CHECKED) {
            return Ok(());
        }
        // Browsers always send the header. Health checks in HTTP/1.0 may not.
        for value in headers.get_all(header::HOST) {
            let value = String::from_utf8_lossy(value.as_bytes());
            let host = without_port(&value);
            let mut allowed = RESERVED.into_iter().chain(names.iter().map(String::as_str));
            if !is_address(host) && !allowed.any(|name| is_match(name, host)) {
                let host: String = host.chars().take(HOST_CHARS_MAX).collect();
                let message = format!(
                    "This server has no passwords, so it does not answer under the unknown name '{host}'. If the name \
                     is yours, add it to --http-hosts."
                );
                return Err(ApiError::new(StatusCode::FORBIDDEN, message));
            }
        }
        Ok(())
    }
}

/// A read over plain HTTP has neither `Origin` nor `Sec-Fetch-Site`, and a page can replace `User-Agent`. It cannot remove
/// `Accept-Language`.
fn is_from_browser(headers: &HeaderMap) -> bool {
    let agent = headers.get(header::USER_AGENT).and_then(|value| value.to_str().ok()).unwrap_or_default();
    headers.contains_key(header::ORIGIN)
        || headers.contains_key(FETCH_SITE)
        || (agent.starts_with("Mozilla/") && !agent.contains("PowerShell/"))
        // `fetch` of Node.js sends both headers. Browsers send the second only together with `Sec-Fetch-Site`.
        || (headers.contains_key(header::ACCEPT_LANGUAGE) && !headers.contains_key(FETCH_MODE))
}

fn without_port(authority: &str) -> &str {
    match authority.rsplit_once(':') {
        Some((host, port)) if port.bytes().all(|byte| byte.is_ascii_digit()) => host,
        _ => authority,
    }
}

fn is_address(host: &str) -> bool {
    match host.strip_prefix('[').and_then(|host| host.strip_suffix(']')) {
        Some(inner) => inner.parse::<Ipv6Addr>().is_ok(),
        None => host.parse::<Ipv4Addr>().is_ok(),
    }
}

/// Ignores letter case and a final dot.
fn is_match(allowed: &str, host: &str) -> bool {
    let (allowed, host) = (allowed.trim_end_matches('.'), host.trim_end_matches('.'));
    match allowed.strip_prefix('*') {
        Some(end) => {
            let own = host.len().checked_sub(end.len()).and_then(|start| host.get(start..));
            own.is_some_and(|own| own.eq_ignore_ascii_case(end))
        }
        None => host.eq_ignore_ascii_case(allowed),
    }
}
