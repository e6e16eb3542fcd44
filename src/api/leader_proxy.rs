//! Forwards requests from standby masters to the leader.
//!
//! A write is forwarded only once: if the leader fails, the write may have happened, and only the client
//! can decide whether to retry. A read is repeated on the next leader unless its response has started.
//!
//! Requests travel over the cluster port, where masters are authenticated.

use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use axum::body::{Body, HttpBody as _};
use axum::extract::Request;
use axum::http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode, Uri, header};
use axum::response::{IntoResponse, Response};
use http_body_util::BodyExt as _;
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::Instant;

use crate::context::Context;
use crate::error::ApiError;
use crate::extract::{Query, incomplete};
use crate::http::accept::accepts_event_stream;
use crate::http::headers::{FORMER_LEADER, FORWARDED_FOR, HOST_CHECKED, INDEX, STRANGER, VIA};
use crate::route::{Resolved, Route, ServedBy};
use platformd_base::env::{ClientSocket, injected_bugs, open_files};
use platformd_base::store::{Leadership, Master, View};
use platformd_base::transport::{Io, Purpose, send_http};
use platformd_master::service::ServiceError;

/// Longest wait for a leader, or for the next one after a leader was lost. Source: Marathon tries 10 times,
/// 250 ms apart.
pub const LEADER_WAIT: Duration = Duration::from_millis(2_500);

/// Longest wait for the leader to accept the connection. Source: Marathon's
/// `leader_proxy_connection_timeout`.
pub const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// Time limit of the leader for one request: up to 30 s to read the body and 10 s to reach a quorum.
pub const WORK_TIMEOUT: Duration = Duration::from_secs(42);

/// Longest wait for the leader's response. Longer than [`WORK_TIMEOUT`], so that the leader reports a timeout
/// itself.
pub const RESPONSE_TIMEOUT: Duration = Duration::from_secs(45);

/// Longest time for request and response, including bodies.
const EXCHANGE_TIMEOUT: Duration = Duration::from_secs(120);

/// Replaces both of these for an upload, whose handler ends it if no data arrives.
const UPLOAD_TIMEOUT: Duration = Duration::from_secs(24 * 3600);

/// Time that a former leader has to respond to requests that it already received.
const FORMER_LEADER_GRACE: Duration = Duration::from_millis(500);

/// Hop-by-hop headers, and `Expect`, which this server has handled. Source: RFC 9110, 7.6.1.
const HOP_BY_HOP: [HeaderName; 9] = [
    header::CONNECTION,
    HeaderName::from_static("keep-alive"),
    header::PROXY_AUTHENTICATE,
    header::PROXY_AUTHORIZATION,
    header::TE,
    header::TRAILER,
    header::TRANSFER_ENCODING,
    header::UPGRADE,
    header::EXPECT,
];

/// Limits connections to the leader, so that descriptors remain for the log while the leader is slow.
static CONNECTIONS: LazyLock<Semaphore> =
    LazyLock::new(|| Semaphore::new(open_files::leader_connections_max().min(Semaphore::MAX_PERMITS)));

/// A leader in one term. If the same master is elected again, it counts as another leader.
#[derive(Clone)]
struct Leader {
    master: Master,
    term: u64,
}

/// An open connection, with its share of [`CONNECTIONS`].
type LeaderConnection = (Box<dyn Io>, SemaphorePermit<'static>);

enum Responder {
    /// This master is the leader.
    Local(Leader),
    /// Another master, with an open connection to it.
    Remote(Leader, LeaderConnection),
}

enum ForwardError {
    /// The leader failed or was replaced before it responded.
    Lost,
    /// Retrying with another leader would not help.
    Final(ApiError),
}

/// Handles the request `locally` if this master is the leader or the route is local, and forwards it otherwise.
pub(crate) async fn forward_unless_leader<Responding: Future<Output = Response>>(
    context: &Context,
    route: &Route,
    request: Request,
    locally: impl Fn(Request) -> Responding,
) -> Response {
    let is_read = route.is_read(request.method());
    if route.served_by == ServedBy::LeaderIfReachable
        && let Some(copy) = copy_if_repeatable(&request)
        && let Some(response) = try_forward_read(context, copy).await
    {
        return response;
    }
    if is_local(route, &request) {
        return locally(request).await;
    }
    if !context.is_leader() && has_forwarded(request.headers(), &context.local_master) {
        return bad_gateway("Detected proxying loop.").into_response();
    }
    respond(context, request, is_read, locally).await.unwrap_or_else(IntoResponse::into_response)
}

/// Forwards a write whose handler has found that this master does not lead.
pub(crate) async fn forward_to_leader(context: &Context, request: Request) -> Result<Response, ApiError> {
    let elected = |_| std::future::ready(ApiError::from(ServiceError::NotLeader).into_response());
    Box::pin(respond(context, request, /* is_read */ false, elected)).await
}

/// A copy of the state that includes every write acknowledged before this call. Works on every master: the leader tells
/// the others which log entry they have to wait for.
///
/// # Errors
/// 502 or 503 if there is no leader that can confirm the state.
pub(crate) async fn latest_view(
    context: &Context,
    credentials: Option<&HeaderValue>,
) -> Result<View, ApiError> {
    if injected_bugs::skips_read_check() {
        return Ok(context.store().snapshot());
    }
    if context.is_leader() {
        return Ok(context.store().consistent_snapshot().await?);
    }
    let index = context.blocking_queries.leader_index(leader_index(context, credentials)).await?;
    let mut applied = context.store().applied_index();
    let catching_up = applied.wait_for(|applied| *applied >= index);
    match tokio::time::timeout(LEADER_WAIT, catching_up).await {
        Ok(Ok(_)) => Ok(context.store().snapshot()),
        _ => {
            let why = "this master has not received the latest log entries from the leader";
            Err(ServiceError::Unavailable(why.to_owned()).into())
        }
    }
}

/// Asks the leader for the index of a state that includes every acknowledged write, with the client's credentials.
pub(crate) async fn leader_index(
    context: &Context,
    credentials: Option<&HeaderValue>,
) -> Result<u64, ApiError> {
    let (leader, connection) = match find_responder(context, Instant::now() + LEADER_WAIT).await? {
        Responder::Local(_) => return Ok(context.store().consistent_snapshot().await?.index),
        Responder::Remote(leader, connection) => (leader, connection),
    };
    let mut request = Request::new(Body::empty());
    *request.uri_mut() = Uri::from_static("/v1/index");
    if let Some(credentials) = credentials {
        request.headers_mut().insert(header::AUTHORIZATION, credentials.clone());
    }
    request.headers_mut().insert(header::HOST, HeaderValue::from_static("localhost"));
    let response = match forward(context, &leader, connection, request, /* is_read */ true).await {
        Ok(response) => response,
        Err(ForwardError::Final(error)) => return Err(error),
        Err(ForwardError::Lost) => {
            return Err(leader_failure("The leader failed while it handled the request.", true));
        }
    };
    let index = response.headers().get(INDEX).and_then(|index| index.to_str().ok()?.parse().ok());
    index.ok_or_else(|| bad_gateway("The leader did not confirm the state."))
}

/// The leader's response to a read that this master can also answer. `None` if this master is the leader or cannot reach
/// it.
async fn try_forward_read(context: &Context, request: Request) -> Option<Response> {
    let Leadership { term, leader, .. } = context.leadership();
    let is_forwarded = request.headers().contains_key(VIA);
    let master = leader.filter(|leader| !is_forwarded && leader.node != context.local_master.node)?;
    let leader = Leader { master, term };
    let forwarding = async {
        let connection = connect(context, &leader.master).await.ok()?;
        forward(context, &leader, connection, request, /* is_read */ true).await.ok()
    };
    tokio::time::timeout(LEADER_WAIT, forwarding).await.ok().flatten()
}

/// Lets the leader handle a request. Repeats a read if the leader fails and the next one is found within
/// [`LEADER_WAIT`] of the first failure.
async fn respond<Responding: Future<Output = Response>>(
    context: &Context,
    mut request: Request,
    is_read: bool,
    locally: impl Fn(Request) -> Responding,
) -> Result<Response, ApiError> {
    // Only the master that received the request from the client repeats it.
    let is_forwarded = request.headers().contains_key(VIA);
    let mut until = Instant::now() + LEADER_WAIT;
    let mut was_lost = false;
    loop {
        let repeat = copy_if_repeatable(&request).filter(|_| !is_forwarded);
        let (leader, response) = match find_responder(context, until).await? {
            Responder::Local(leader) => (leader, Ok(locally(request).await)),
            Responder::Remote(leader, connection) => {
                let response = forward(context, &leader, connection, request, is_read).await;
                (leader, response)
            }
        };
        // Returned to the client if the request cannot be repeated on a new leader.
        let last_response = match response {
            Ok(response) if !response.headers().contains_key(FORMER_LEADER) => return Ok(response),
            Ok(response) => Ok(response),
            Err(ForwardError::Final(error)) => return Err(error),
            Err(ForwardError::Lost) if repeat.is_some() => {
                let message =
                    "The leader failed while it handled the request, and no new leader was elected.";
                Err(bad_gateway(message))
            }
            Err(ForwardError::Lost) => {
                Err(leader_failure("The leader failed while it handled the request.", is_read))
            }
        };
        let Some(repeat) = repeat else { return last_response };
        if !was_lost {
            (was_lost, until) = (true, Instant::now() + LEADER_WAIT);
        }
        if !wait_for_new_leader(context, &leader, until).await {
            return last_response;
        }
        request = repeat;
    }
}

/// A copy of the request, if it is a read without a body.
pub(crate) fn copy_if_repeatable(request: &Request) -> Option<Request> {
    let is_read = matches!(*request.method(), Method::GET | Method::HEAD);
    if !is_read || !request.body().is_end_stream() {
        return None;
    }
    let mut repeat = Request::new(Body::empty());
    *repeat.method_mut() = request.method().clone();
    *repeat.uri_mut() = request.uri().clone();
    *repeat.version_mut() = request.version();
    *repeat.headers_mut() = request.headers().clone();
    *repeat.extensions_mut() = request.extensions().clone();
    Some(repeat)
}

/// The leader failed after it had received the request.
fn leader_failure(what_happened: &str, is_read: bool) -> ApiError {
    let outcome = if is_read { "Try again." } else { "The change may or may not have happened." };
    bad_gateway(format!("{what_happened} {outcome}"))
}

fn bad_gateway(message: impl Into<String>) -> ApiError {
    ApiError::new(StatusCode::BAD_GATEWAY, message)
}

/// Whether this master handles the request even if it is not the leader.
fn is_local(route: &Route, request: &Request) -> bool {
    let is_local = match route.served_by {
        ServedBy::AnyMaster | ServedBy::LeaderIfReachable => true,
        ServedBy::LeaderUnlessStream => accepts_event_stream(request.headers()),
        ServedBy::Leader | ServedBy::AnyMasterIfRead => false,
    };
    is_local || (route.is_read(request.method()) && Query::of(request.uri()).is_stale())
}

/// This master's entry in the via header.
fn via_entry(local_master: &Master) -> String {
    format!("1.1 {}", local_master.http)
}

fn has_forwarded(headers: &HeaderMap, local_master: &Master) -> bool {
    let own = via_entry(local_master);
    let values = headers.get_all(VIA).iter().filter_map(|value| value.to_str().ok());
    values.flat_map(|value| value.split(',')).any(|entry| entry.trim() == own)
}

/// Finds the leader and connects to it. Tries the next leader if this one is replaced, or if it cannot be
/// reached and the next one is elected before `until`.
async fn find_responder(context: &Context, until: Instant) -> Result<Responder, ApiError> {
    let finding = async {
        loop {
            let leader = find_leader(context, until).await?;
            if leader.master.node == context.local_master.node {
                return Ok(Responder::Local(leader));
            }
            let error = tokio::select! {
                biased;
                connected = connect(context, &leader.master) => match connected {
                    Ok(connection) => return Ok(Responder::Remote(leader, connection)),
                    Err(error) => error,
                },
                () = wait_until_replaced(context, &leader.master) => continue,
            };
            if !wait_for_new_leader(context, &leader, until).await {
                return Err(error);
            }
        }
    };
    let timed_out = |_| bad_gateway("Connection to leader timed out.");
    tokio::time::timeout(LEADER_WAIT + CONNECT_TIMEOUT, finding).await.map_err(timed_out)?
}

/// Waits until there is a leader.
async fn find_leader(context: &Context, until: Instant) -> Result<Leader, ApiError> {
    let mut watch = context.leadership_watch();
    let local_master = context.local_master.node;
    let has_leader = |leadership: &Leadership| {
        leadership.is_leader || leadership.leader.as_ref().is_some_and(|it| it.node != local_master)
    };
    let waiting = watch.wait_for(has_leader);
    let found = tokio::time::timeout_at(until, waiting).await.ok().and_then(Result::ok);
    match found.map(|leadership| leadership.clone()) {
        Some(leadership) if leadership.is_leader => {
            Ok(Leader { master: context.local_master.clone(), term: leadership.term })
        }
        Some(Leadership { leader: Some(master), term, .. }) => Ok(Leader { master, term }),
        _ if context.leadership().leader.is_some() => {
            let why = "this master was elected but cannot reach a majority of masters";
            Err(ServiceError::Unavailable(why.to_owned()).into())
        }
        _ => {
            let unknown = "Could not determine the current leader";
            Err(bad_gateway(match context.members.non_member_reason() {
                Some(why) => format!("{unknown}. {why}"),
                None => unknown.to_owned(),
            }))
        }
    }
}

/// Returns whether a new leader is elected before `until`: a master other than `lost`, or the same one in a later term.
async fn wait_for_new_leader(context: &Context, lost: &Leader, until: Instant) -> bool {
    let mut watch = context.leadership_watch();
    let another = |leadership: &Leadership| {
        leadership
            .leader
            .as_ref()
            .is_some_and(|it| it.node != lost.master.node || leadership.term > lost.term)
    };
    let found = tokio::time::timeout_at(until, watch.wait_for(another)).await;
    found.is_ok_and(|found| found.is_ok())
}

/// Completes when a master other than `leader` is the leader.
async fn wait_until_replaced(context: &Context, leader: &Master) {
    let mut watch = context.leadership_watch();
    let other = |leadership: &Leadership| leadership.leader.as_ref().is_some_and(|it| it.node != leader.node);
    if watch.wait_for(other).await.is_err() {
        std::future::pending::<()>().await;
    }
}

/// Completes when there has been no leader for [`LEADER_WAIT`].
async fn wait_until_leaderless(context: &Context) {
    let mut watch = context.leadership_watch();
    loop {
        if watch.wait_for(|leadership| leadership.leader.is_none()).await.is_err() {
            return std::future::pending().await;
        }
        let found = watch.wait_for(|leadership| leadership.leader.is_some());
        if tokio::time::timeout(LEADER_WAIT, found).await.is_err() {
            return;
        }
    }
}

async fn forward(
    context: &Context,
    leader: &Leader,
    (stream, permit): LeaderConnection,
    request: Request,
    is_read: bool,
) -> Result<Response, ForwardError> {
    let is_upload = request.extensions().get::<Resolved>().is_some_and(|it| it.route.is_upload);
    let [response_timeout, exchange_timeout] =
        if is_upload { [UPLOAD_TIMEOUT; 2] } else { [RESPONSE_TIMEOUT, EXCHANGE_TIMEOUT] };
    let body_failed = Arc::new(AtomicBool::new(false));
    let request = request.map(|body| watch_body(body, Arc::clone(&body_failed)));
    let outgoing = leader_request(request, &context.local_master).map_err(ForwardError::Final)?;
    let limit = async move {
        tokio::time::sleep(exchange_timeout).await;
        drop(permit);
    };
    let was_replaced = async {
        wait_until_replaced(context, &leader.master).await;
        tokio::time::sleep(FORMER_LEADER_GRACE).await;
    };
    let response = tokio::select! {
        biased;
        response = send_http(stream, outgoing, limit) => response.map_err(|_| {
            if body_failed.load(Ordering::Acquire) { ForwardError::Final(incomplete()) } else { ForwardError::Lost }
        })?,
        () = was_replaced => return Err(ForwardError::Lost),
        () = wait_until_leaderless(context) => {
            let what_happened = "The leader stopped responding, and no new leader was elected.";
            return Err(ForwardError::Final(leader_failure(what_happened, is_read)));
        }
        () = tokio::time::sleep(response_timeout) => {
            let what_happened = format!("The leader did not respond within {} s.", response_timeout.as_secs());
            return Err(ForwardError::Final(leader_failure(&what_happened, is_read)));
        }
    };
    Ok(client_response(response, &context.local_master))
}

/// Sets `has_failed` if the client does not send the complete body. The leader never handles such a request.
fn watch_body(body: Body, has_failed: Arc<AtomicBool>) -> Body {
    if body.is_end_stream() {
        return body;
    }
    Body::new(body.map_err(move |error| {
        has_failed.store(true, Ordering::Release);
        error
    }))
}

async fn connect(context: &Context, leader: &Master) -> Result<LeaderConnection, ApiError> {
    let Ok(Ok(permit)) = tokio::time::timeout(CONNECT_TIMEOUT, CONNECTIONS.acquire()).await else {
        return Err(bad_gateway("This master forwards too many requests. Nothing was changed; try again."));
    };
    let address = &leader.cluster;
    let connecting = context.security.dial(address, Purpose::Api);
    let stream = match tokio::time::timeout(CONNECT_TIMEOUT, connecting).await {
        Ok(Ok(connection)) => connection.into_stream(),
        Ok(Err(error)) if error.kind() == io::ErrorKind::ConnectionRefused => {
            return Err(bad_gateway("Connection to leader refused."));
        }
        Ok(Err(error)) => {
            return Err(bad_gateway(format!("Connection to leader {address} failed: {error}.")));
        }
        Err(_) => return Err(bad_gateway(format!("Connection to leader {address} timed out."))),
    };
    Ok((stream, permit))
}

/// Builds the request to the leader, with the same method, path, host and body as the client's request.
fn leader_request(request: Request, local_master: &Master) -> Result<Request, ApiError> {
    let (parts, body) = request.into_parts();
    let peer = parts.extensions.get::<Arc<ClientSocket>>().map(|socket| socket.peer.ip().to_string());
    let target = parts.uri.path_and_query().map_or("/", |target| target.as_str());
    let mut outgoing = Request::builder().method(parts.method).uri(target).body(body).map_err(|error| {
        ApiError::new(StatusCode::BAD_REQUEST, format!("Request target is invalid: {error}."))
    })?;
    let headers = outgoing.headers_mut();
    *headers = end_to_end(parts.headers);
    append_to(headers, VIA, &via_entry(local_master));
    headers.insert(HOST_CHECKED, HeaderValue::from_static("?1"));
    if let Some(peer) = peer {
        append_to(headers, FORWARDED_FOR, &peer);
    }
    Ok(outgoing)
}

fn client_response(response: hyper::Response<hyper::body::Incoming>, local_master: &Master) -> Response {
    let (parts, body) = response.into_parts();
    let mut response = Response::new(Body::new(body));
    *response.status_mut() = parts.status;
    *response.headers_mut() = end_to_end(parts.headers);
    append_to(response.headers_mut(), VIA, &via_entry(local_master));
    response
}

/// Removes hop-by-hop headers.
pub(crate) fn end_to_end(mut headers: HeaderMap) -> HeaderMap {
    let named: Vec<HeaderName> = headers
        .get_all(header::CONNECTION)
        .iter()
        .filter_map(|value| value.to_str().ok())
        .flat_map(|value| value.split(','))
        .filter_map(|name| name.trim().parse().ok())
        // This master has set it, and the client must not take it away.
        .filter(|name| name != STRANGER)
        .collect();
    for name in HOP_BY_HOP.iter().chain(&named) {
        headers.remove(name);
    }
    headers
}

/// Appends to a list that may span several headers of the same name.
fn append_to(headers: &mut HeaderMap, name: HeaderName, entry: &str) {
    let earlier = headers.get_all(&name).iter().filter_map(|value| value.to_str().ok());
    let all: Vec<&str> = earlier.chain([entry]).collect();
    if let Ok(value) = HeaderValue::try_from(all.join(", ")) {
        headers.insert(name, value);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn drops_hop_by_hop_headers_and_appends_via() {
        let mut headers = HeaderMap::new();
        headers.insert(header::CONNECTION, HeaderValue::from_static("close, X-Mine"));
        headers.insert("x-mine", HeaderValue::from_static("1"));
        headers.insert(header::TRANSFER_ENCODING, HeaderValue::from_static("chunked"));
        headers.insert(VIA, HeaderValue::from_static("1.1 a:1"));
        let mut headers = end_to_end(headers);
        append_to(&mut headers, VIA, "1.1 b:2");
        assert_eq!(headers.len(), 1);
        assert_eq!(headers.get(VIA).unwrap(), "1.1 a:1, 1.1 b:2");
        let local_master = Master { node: 2, http: "b:2".into(), https: None, cluster: String::new() };
        assert!(has_forwarded(&headers, &local_master));
        assert!(!has_forwarded(&headers, &Master { http: "b:22".into(), ..local_master }));
    }
}
