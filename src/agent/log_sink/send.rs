//! Delivers lines to the server, and retries until it accepts them.

use std::io;
use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::{Request, StatusCode, header};
use serde::Deserialize;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tokio_util::either::Either;

use super::buffer::{Buffer, LogLine};
use super::encode;
use super::target::{Kind, LogTarget};
use platformd_base::env::net::TcpStream;
use platformd_base::transport::{connect_outbound, send_http};

/// Pause between batches, unless lines for a full batch are waiting.
const BATCH_DELAY: Duration = Duration::from_millis(500);
const BATCH_BYTES: usize = 1 << 20;
/// Longest time to send a batch.
const SEND_TIMEOUT: Duration = Duration::from_secs(30);
/// Longest wait for Logstash or a syslog server to close the connection.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);
/// First delay after a failure. Doubles up to [`RETRY_DELAY_MAX`].
const RETRY_DELAY: Duration = Duration::from_secs(1);
const RETRY_DELAY_MAX: Duration = Duration::from_secs(30);
/// After this many, the batch is given up, so that one refused stream does not hold up all others.
const LIMITED_RETRIES_MAX: u32 = 3;
/// Largest response that is read.
const RESPONSE_BYTES_MAX: usize = 8 << 20;
/// Longest part of a response in an error message.
const REASON_CHARS_MAX: usize = 300;
/// Header with the tenant of Loki.
const TENANT: &str = "x-scope-orgid";

enum SendError {
    /// A retry may succeed.
    Unavailable(String),
    /// Loki has reached its limit of bytes per second, which passes, or of streams, which may last for half an hour.
    Limited(String),
    /// The server has refused these lines, and stored the others. Sorted by position.
    Refused(Vec<RefusedLine>),
    /// The server rejected the batch, which is not sent again. Loki stores the valid lines of such a batch.
    RejectedBatch(String),
}

struct RefusedLine {
    /// Position in the batch.
    at: usize,
    /// The server is overloaded, so a retry may succeed.
    is_temporary: bool,
    reason: String,
}

/// The response of Elasticsearch's bulk API, with one item per line.
#[derive(Default, Deserialize)]
#[serde(default)]
struct BulkResponse {
    errors: bool,
    items: Vec<BulkItem>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct BulkItem {
    create: BulkResult,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct BulkResult {
    status: u16,
    error: BulkError,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct BulkError {
    reason: Option<String>,
}

/// Returns when there is no target. `problem` holds the first error since lines were last delivered.
pub(super) async fn run(
    mut targets: watch::Receiver<Option<LogTarget>>,
    agent: &str,
    buffer: &Buffer,
    problem: &watch::Sender<Option<String>>,
) {
    loop {
        let mut lines = buffer.take(BATCH_BYTES).await;
        let (mut delay, mut limited) = (RETRY_DELAY, 0);
        loop {
            let Some(target) = &targets.borrow_and_update().clone() else { return };
            let sent = timeout(SEND_TIMEOUT, send(target, agent, &lines)).await;
            let timed_out = |_| Err(SendError::Unavailable(format!("no response within {SEND_TIMEOUT:?}")));
            let retry_reason = match sent.unwrap_or_else(timed_out) {
                Ok(()) => {
                    buffer.record_delivery(lines.len(), 0);
                    None
                }
                Err(SendError::Refused(refused)) => keep_lines_to_retry(target, buffer, &mut lines, refused),
                Err(SendError::Limited(reason)) if limited < LIMITED_RETRIES_MAX => {
                    limited += 1;
                    Some(reason)
                }
                Err(SendError::RejectedBatch(reason) | SendError::Limited(reason)) => {
                    tracing::warn!(?target, up_to = lines.len(), reason, "log sink rejected lines");
                    buffer.record_delivery(0, lines.len());
                    None
                }
                Err(SendError::Unavailable(reason)) => Some(reason),
            };
            let Some(reason) = retry_reason else {
                if problem.send_replace(None).is_some() {
                    tracing::info!(?target, "log sink available again");
                }
                break;
            };
            if problem.borrow().is_none() && !targets.has_changed().unwrap_or(false) {
                tracing::warn!(?target, reason, "log sink unavailable; retrying");
                problem.send_replace(Some(reason));
            }
            let _has_changed = timeout(delay, targets.changed()).await;
            delay = (delay * 2).min(RETRY_DELAY_MAX);
        }
        if buffer.waiting_bytes() < BATCH_BYTES {
            sleep(BATCH_DELAY).await;
        }
    }
}

/// Counts the stored and the rejected lines, and removes them from `lines`. Returns why others are left, if any are.
fn keep_lines_to_retry(
    target: &LogTarget,
    buffer: &Buffer,
    lines: &mut Vec<LogLine>,
    refused: Vec<RefusedLine>,
) -> Option<String> {
    let stored = lines.len().saturating_sub(refused.len());
    let (retried, rejected): (Vec<_>, Vec<_>) = refused.into_iter().partition(|line| line.is_temporary);
    if let Some(first) = rejected.first() {
        tracing::warn!(?target, lines = rejected.len(), reason = first.reason, "log sink rejected lines");
    }
    buffer.record_delivery(stored, rejected.len());
    *lines = retried.iter().filter_map(|line| lines.get(line.at).cloned()).collect();
    retried.into_iter().next().map(|line| line.reason)
}

async fn send(target: &LogTarget, agent: &str, lines: &[LogLine]) -> Result<(), SendError> {
    match &target.kind {
        Kind::Elasticsearch { index, is_ecs } => {
            // The filter drops items without a match, so the status keeps each one at the position of its line.
            let path = format!("/{index}/_bulk?filter_path=errors,items.*.status,items.*.error.reason");
            let text = encode::elasticsearch(lines, agent, *is_ecs);
            let response = post(target, &path, "application/x-ndjson", text).await?;
            check_bulk_response(&response, lines.len())
        }
        Kind::Loki { labels_instance, .. } => {
            let text = encode::loki(lines, agent, *labels_instance);
            post(target, "/loki/api/v1/push", "application/json", text).await.map(drop)
        }
        Kind::Logstash => {
            let sending = send_stream(target, encode::logstash(lines, agent));
            sending.await.map_err(|error| SendError::Unavailable(error.to_string()))
        }
        Kind::Syslog { message_bytes_max } => {
            let sending = send_stream(target, encode::syslog(lines, agent, *message_bytes_max));
            sending.await.map_err(|error| SendError::Unavailable(error.to_string()))
        }
    }
}

/// Elasticsearch accepts or refuses each line on its own.
fn check_bulk_response(response: &[u8], lines: usize) -> Result<(), SendError> {
    let response: BulkResponse = serde_json::from_slice(response).map_err(|error| {
        SendError::Unavailable(format!("the response is not one of Elasticsearch's bulk API: {error}"))
    })?;
    if !response.errors {
        return Ok(());
    }
    if response.items.len() != lines {
        let items = response.items.len();
        return Err(SendError::RejectedBatch(format!(
            "the response has errors, and {items} items for {lines} lines"
        )));
    }
    let results = response.items.into_iter().map(|item| item.create).enumerate();
    let refused =
        results.filter(|(_, result)| !(200..300).contains(&result.status)).map(|(at, result)| RefusedLine {
            at,
            is_temporary: matches!(result.status, 429 | 503),
            reason: format!("{}: {}", result.status, shorten(&result.error.reason.unwrap_or_default())),
        });
    Err(SendError::Refused(refused.collect()))
}

fn shorten(text: &str) -> String {
    text.trim().chars().take(REASON_CHARS_MAX).collect()
}

async fn connect(target: &LogTarget) -> io::Result<impl AsyncRead + AsyncWrite + Unpin + Send + use<>> {
    let stream = if target.uses_proxy {
        connect_outbound(&target.address, target.tls.is_some()).await?
    } else {
        TcpStream::connect(target.address.as_str()).await?
    };
    let Some(tls) = &target.tls else { return Ok(Either::Left(stream)) };
    let stream = tls.connector.connect(target.host(), stream).await.map_err(|error| {
        io::Error::other(format!("TLS handshake failed: {error}; check the port and ca-file of log-sink"))
    })?;
    Ok(Either::Right(stream))
}

async fn post(target: &LogTarget, path: &str, kind: &str, body: String) -> Result<Bytes, SendError> {
    let exchange = async {
        let stream = connect(target).await?;
        let mut request = Request::post(path).header(header::HOST, &target.address);
        if let Some(authorization) = &target.authorization {
            request = request.header(header::AUTHORIZATION, authorization);
        }
        if let Kind::Loki { tenant: Some(tenant), .. } = &target.kind {
            request = request.header(TENANT, tenant);
        }
        let request = request.header(header::CONTENT_TYPE, kind).body(Full::new(Bytes::from(body)))?;
        let response = send_http(stream, request, sleep(SEND_TIMEOUT)).await?;
        let status = response.status();
        let body = Limited::new(response.into_body(), RESPONSE_BYTES_MAX).collect().await?.to_bytes();
        Ok::<_, Box<dyn std::error::Error + Send + Sync>>((status, body))
    };
    let (status, body) = exchange.await.map_err(|error| SendError::Unavailable(error.to_string()))?;
    let reason = || format!("{status}: {}", shorten(&String::from_utf8_lossy(&body)));
    match status {
        StatusCode::TOO_MANY_REQUESTS if matches!(target.kind, Kind::Loki { .. }) => {
            Err(SendError::Limited(reason()))
        }
        status if status.is_success() => Ok(body),
        StatusCode::BAD_REQUEST | StatusCode::PAYLOAD_TOO_LARGE | StatusCode::UNPROCESSABLE_ENTITY => {
            Err(SendError::RejectedBatch(reason()))
        }
        StatusCode::UNAUTHORIZED if matches!(target.kind, Kind::Loki { tenant: None, .. }) => {
            let advice = "if Loki has tenants, set log-sink to loki://HOST:PORT/TENANT";
            Err(SendError::Unavailable(format!("{}; {advice}", reason())))
        }
        _ => Err(SendError::Unavailable(reason())),
    }
}

/// Waits for the server to close the connection, which shows that it has read everything.
async fn send_stream(target: &LogTarget, text: String) -> io::Result<()> {
    let mut stream = connect(target).await?;
    stream.write_all(text.as_bytes()).await?;
    stream.shutdown().await?;
    let mut response = [0; 64];
    let close = async {
        while stream.read(&mut response).await? > 0 {}
        io::Result::Ok(())
    };
    match timeout(CLOSE_TIMEOUT, close).await {
        // An alert of TLS. A server that requires a certificate of the client sends it only after the handshake.
        Ok(Err(error)) if error.kind() == io::ErrorKind::InvalidData => Err(error),
        _ => Ok(()),
    }
}
