//! Sends the HTTP requests of health and readiness checks.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt as _, Empty};
use hyper::body::Incoming;
use hyper::header::{CONTENT_TYPE, HOST, HeaderName, HeaderValue, USER_AGENT};
use hyper::{Request, Response, StatusCode};
use tokio::time::timeout;

use super::check_target::{CheckTarget, Connection};
use platformd_base::env::net::TcpStream;
use platformd_base::transport::{Io, connect_unverified, send_http};

const BODY_TIMEOUT: Duration = Duration::from_millis(100);

pub(crate) struct HttpTarget<'a> {
    pub(crate) port: &'a CheckTarget,
    /// A missing leading slash is added.
    pub(crate) path: &'a str,
    /// Certificates are not checked.
    pub(crate) is_https: bool,
    /// They replace the default ones.
    pub(crate) headers: &'a BTreeMap<String, String>,
}

#[derive(Debug)]
pub(crate) struct HttpResponse {
    pub(crate) status: StatusCode,
    pub(crate) content_type: String,
    /// The beginning of the body. Empty if `needs_body` returned false for the status.
    pub(crate) body: String,
}

/// Requests `target`. If `needs_body` returns true for the status, reads up to `body_max` bytes of the body.
///
/// # Errors
/// If there is no HTTP response.
pub(crate) async fn get(
    target: &HttpTarget<'_>,
    needs_body: impl Fn(StatusCode) -> bool,
    body_max: usize,
) -> Result<HttpResponse, String> {
    let Connection { stream, host, port } = target.port.connect().await?;
    let url = (authority(&host, port), target);
    if !target.is_https {
        return request(url, stream, needs_body, body_max).await;
    }
    let encrypted = connect_unverified(stream, &host).await;
    request(url, encrypted.map_err(|error| format!("no TLS connection: {error}"))?, needs_body, body_max)
        .await
}

pub(crate) async fn connect(host: &str, port: u16) -> Result<TcpStream, String> {
    let connected = TcpStream::connect((host, port)).await;
    connected.map_err(|error| format!("cannot connect to {}: {error}", authority(host, port)))
}

/// `HOST:PORT`, with an IPv6 address in brackets.
pub(crate) fn authority(host: &str, port: u16) -> String {
    if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
}

async fn request(
    (authority, HttpTarget { path, headers, .. }): (String, &HttpTarget<'_>),
    stream: impl Io + 'static,
    needs_body: impl Fn(StatusCode) -> bool,
    body_max: usize,
) -> Result<HttpResponse, String> {
    let slash = if path.starts_with('/') { "" } else { "/" };
    let mut request = Request::get(format!("{slash}{path}"))
        .header(HOST, authority)
        .header(USER_AGENT, "platformd-health-check")
        .body(Empty::<Bytes>::new())
        .map_err(|error| format!("invalid path {path:?}: {error}"))?;
    for (name, value) in *headers {
        let header = HeaderName::try_from(name).ok().zip(HeaderValue::try_from(value).ok());
        let (name, value) = header.ok_or_else(|| format!("invalid header {name:?}"))?;
        request.headers_mut().insert(name, value);
    }
    // The caller limits the time.
    let response = send_http(stream, request, std::future::pending()).await;
    Ok(read(response.map_err(|error| describe(&error))?, needs_body, body_max).await)
}

/// Keeps what was received if the body is incomplete. The status counts even if the server does not finish the body.
async fn read(
    response: Response<Incoming>,
    needs_body: impl Fn(StatusCode) -> bool,
    body_max: usize,
) -> HttpResponse {
    let status = response.status();
    let content_type = response.headers().get(CONTENT_TYPE).and_then(|value| value.to_str().ok());
    let content_type = content_type.unwrap_or_default().to_owned();
    let (mut body, mut bytes) = (response.into_body(), Vec::new());
    let read_body = async {
        while bytes.len() < body_max
            && let Some(Ok(frame)) = body.frame().await
        {
            bytes.extend_from_slice(frame.data_ref().map_or(&[], |data| data));
        }
    };
    if needs_body(status) {
        let _is_complete = timeout(BODY_TIMEOUT, read_body).await;
    }
    bytes.truncate(body_max);
    HttpResponse { status, content_type, body: String::from_utf8_lossy(&bytes).into_owned() }
}

fn describe(error: &hyper::Error) -> String {
    match std::error::Error::source(error) {
        Some(source) => format!("no HTTP response: {error}: {source}"),
        None => format!("no HTTP response: {error}"),
    }
}
