//! Asks Podman whether it has stopped a container. Only its own API tells: most stops leave no event.

use std::error::Error;
use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt as _, Empty, LengthLimitError, Limited};
use hyper::Request;
use hyper::header::HOST;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde::Deserialize;
use tokio::net::UnixStream;

use super::super::engine::{CallError, QUERY_TIMEOUT, within};
use platformd_base::transport::send_http;
use platformd_core::domain::Timestamp;

const RESPONSE_BYTES_MAX: usize = 16 << 20;
/// Podman's default grace period. A signal that a container survives for longer counts as harmless, like a reload.
const SHUTDOWN_MAX: Duration = Duration::from_secs(10);

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Container {
    state: ContainerState,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct ContainerState {
    /// Set by `podman stop`, and by `podman kill` with any signal. Absent if false, and before Podman 4.7.
    #[serde(default)]
    stopped_by_user: bool,
}

/// Does not name the signal.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct KillEvent {
    time_nano: i64,
}

pub(super) async fn was_stopped(socket: &str, id: &str, ended_at: Timestamp) -> Result<bool, CallError> {
    let body = within(QUERY_TIMEOUT, get(socket, &format!("containers/{id}/json"))).await?;
    let container: Container =
        serde_json::from_slice(&body).map_err(|error| CallError::Refused(error.to_string()))?;
    if !container.state.stopped_by_user {
        return Ok(false);
    }
    Ok(last_signal_at(socket, id).await.is_none_or(|at| ended_at <= at.plus(SHUTDOWN_MAX)))
}

/// Also `None` after an error, which may last: events can be turned off, or be in a journal that is too slow to search.
async fn last_signal_at(socket: &str, id: &str) -> Option<Timestamp> {
    let filters = serde_json::json!({"container": [id], "event": ["kill"]}).to_string();
    let path =
        format!("events?stream=false&since=1&filters={}", utf8_percent_encode(&filters, NON_ALPHANUMERIC));
    let body = within(QUERY_TIMEOUT, get(socket, &path)).await.ok()?;
    let last: KillEvent = serde_json::from_str(std::str::from_utf8(&body).ok()?.lines().next_back()?).ok()?;
    Some(Timestamp::from_millis(last.time_nano / 1_000_000))
}

async fn get(socket: &str, path: &str) -> Result<Bytes, CallError> {
    let refused = |error: &dyn Error| CallError::Refused(error.to_string());
    let no_response = |error: &dyn Error| CallError::NoResponse(error.to_string());
    let request = Request::get(format!("/v4.0.0/libpod/{path}")).header(HOST, "localhost");
    let request = request.body(Empty::<Bytes>::new()).map_err(|error| refused(&error))?;
    let stream =
        UnixStream::connect(socket).await.map_err(|error| CallError::NotConnected(error.to_string()))?;
    let response =
        send_http(stream, request, std::future::pending()).await.map_err(|error| no_response(&error))?;
    if !response.status().is_success() {
        return Err(CallError::Refused(format!("status {}", response.status())));
    }
    match Limited::new(response.into_body(), RESPONSE_BYTES_MAX).collect().await {
        Ok(body) => Ok(body.to_bytes()),
        Err(error) if error.is::<LengthLimitError>() => Err(refused(&*error)),
        Err(error) => Err(no_response(&*error)),
    }
}
