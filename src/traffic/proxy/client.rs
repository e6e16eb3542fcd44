//! A client's connection in HTTP/1 or HTTP/2, and the limits of its time.

use std::net::IpAddr;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::time::Duration;

use hyper::HeaderMap;
use hyper::header::HeaderValue;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo};
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::activity::{Activity, Monitored, StallDetector};
use super::ingress::IngressConnection;
use super::listener::PortFrontend;
use super::reset::ResetSwitch;
use super::slots::Slot;
use super::workers::Shared;
use super::{grpc, http, upload};
use platformd_base::transport::{AcceptedStream, Io};

/// Time for a header of the PROXY protocol, and for the TLS handshake or else the first bytes.
pub const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(30);
/// Larger request heads are refused with status 431.
pub const HEAD_BYTES_MAX: u32 = 64 << 10;
/// Limits of HTTP/2: open requests, and data that waits in each direction.
const STREAMS_MAX: u32 = 100;
const STREAM_WINDOW_BYTES: u32 = 1 << 20;
const CONNECTION_WINDOW_BYTES: u32 = 2 << 20;
const STREAM_SEND_BYTES_MAX: usize = 128 << 10;
/// Requests that a client has cancelled before the proxy has seen them. More end the connection.
const EARLY_RESETS_MAX: usize = 1_000;

/// Timeouts are multiples of this interval, so that one timer per connection suffices and requests need no timers.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// A new connection must send a request within 30 s.
const FIRST_REQUEST_CHECKS_MAX: u32 = 3;
/// Idle connections are closed after 3 minutes. Longer than clients usually keep them.
const IDLE_CHECKS_MAX: u32 = 18;
/// Idle connections are closed after 10 to 20 s while the connection limit is reached.
const IDLE_CHECKS_MAX_IF_FULL: u32 = 1;
/// A connection is closed if no byte is transferred for 10 minutes during a request. If possible, the client gets
/// status 504 first.
const STALLED_CHECKS_MAX: u32 = 60;

/// What the listener knows about a connection.
pub struct Accepted {
    pub address: IpAddr,
    pub worker: usize,
    pub shared: Arc<Shared>,
    /// Counts towards the connection limit until the connection and its tunnel have ended.
    pub permit: OwnedSemaphorePermit,
    pub reset: ResetSwitch,
}

/// Where the requests of a connection go.
pub enum Destination {
    Port { port: PortFrontend, is_grpc: bool },
    Ingress(IngressConnection),
}

pub struct ClientConnection {
    pub accepted: Accepted,
    pub destination: Destination,
    /// The client's address, for `X-Forwarded-For`.
    pub address: HeaderValue,
    activity: Arc<Activity>,
    /// Requests that have started.
    requests: AtomicU64,
    /// Requests whose response has not ended.
    open_requests: AtomicU32,
    /// Whether the body of the latest request has not been read completely. Has a meaning only in HTTP/1.
    pub is_uploading: AtomicBool,
    /// Ends the wait for a response. Needs no waker in HTTP/1, since the task that sets it polls the connection next.
    pub is_stalled: AtomicBool,
    /// Streams of gRPC may be silent for any time.
    pub has_calls: AtomicBool,
}

/// Counts a request as open until it is dropped.
pub struct ClientRequest {
    pub client: Arc<ClientConnection>,
    /// Set on the ingress if the connection has other open requests.
    pub slot: Option<Slot>,
}

impl ClientRequest {
    pub fn begin(client: Arc<ClientConnection>, has_body: bool) -> Self {
        client.requests.fetch_add(1, Ordering::Relaxed);
        client.open_requests.fetch_add(1, Ordering::Relaxed);
        client.is_stalled.store(false, Ordering::Relaxed);
        client.is_uploading.store(has_body, Ordering::Relaxed);
        Self { client, slot: None }
    }
}

impl Drop for ClientRequest {
    fn drop(&mut self) {
        self.client.open_requests.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Serves a connection until it ends.
pub async fn serve(stream: AcceptedStream, accepted: Accepted, destination: Destination) {
    if stream.is_http2 {
        let expects_calls = match &destination {
            Destination::Port { is_grpc, .. } => *is_grpc,
            Destination::Ingress(connection) => connection.expects_calls(stream.server_name.as_deref()),
        };
        Box::pin(serve_http2(stream.stream, accepted, destination, expects_calls)).await;
    } else {
        Box::pin(serve_http1(stream.stream, accepted, destination)).await;
    }
}

pub async fn serve_http1(stream: impl Io + 'static, accepted: Accepted, destination: Destination) {
    let Some(client) = ClientConnection::new(accepted, destination) else { return };
    let closed = client.closed();
    let io = TokioIo::new(Monitored::new(stream, &client.activity));
    let respond = service_fn(|request| http::respond(Arc::clone(&client), request));
    let mut connection = hyper::server::conn::http1::Builder::new()
        // A client that closes its side has left. Its request is dropped, which closes the connection to the instance.
        .half_close(false)
        .preserve_header_case(true)
        .max_header_size(HEAD_BYTES_MAX as usize)
        .serve_connection(io, respond)
        .with_upgrades();
    let mut closed = pin!(closed.cancelled());
    let mut is_closing = false;
    let mut stall = StallDetector::default();
    let mut check = pin!(tokio::time::sleep(CHECK_INTERVAL));
    let result = loop {
        tokio::select! {
            biased;
            // Errors affect only this client, so they are not logged.
            result = &mut connection => break result,
            () = &mut closed, if !is_closing => {
                is_closing = true;
                std::pin::Pin::new(&mut connection).graceful_shutdown();
            }
            () = &mut check => {
                if client.is_timed_out(&mut stall) || !client.is_admitted() {
                    return;
                }
                check.as_mut().reset(Instant::now() + CHECK_INTERVAL);
            }
        }
    };
    let has_unread_request = match result {
        Ok(()) => client.is_uploading.load(Ordering::Relaxed),
        // hyper has responded with an error.
        Err(error) => error.is_parse() && !error.is_parse_version_h2(),
    };
    if has_unread_request && let Some(io) = connection.into_parts().map(|parts| parts.io) {
        Box::pin(upload::discard_rest(io.into_inner())).await;
    }
}

/// HTTP/2 can tell a client to open another connection without losing a request, so this happens before each close.
async fn serve_http2(stream: Box<dyn Io>, accepted: Accepted, destination: Destination, expects_calls: bool) {
    let Some(client) = ClientConnection::new(accepted, destination) else { return };
    let (closed, replaced) = (client.closed(), client.accepted.shared.replaced.child_token());
    let io = TokioIo::new(Monitored::new(stream, &client.activity));
    let respond = service_fn(|request| http::respond(Arc::clone(&client), request));
    let (stream_window, connection_window) = if expects_calls {
        (grpc::STREAM_WINDOW_BYTES, grpc::CONNECTION_WINDOW_BYTES)
    } else {
        (STREAM_WINDOW_BYTES, CONNECTION_WINDOW_BYTES)
    };
    let connection = hyper::server::conn::http2::Builder::new(TokioExecutor::new())
        .max_concurrent_streams(STREAMS_MAX)
        .max_header_list_size(HEAD_BYTES_MAX)
        .initial_stream_window_size(stream_window)
        .initial_connection_window_size(connection_window)
        .max_pending_accept_reset_streams(EARLY_RESETS_MAX)
        .max_send_buf_size(STREAM_SEND_BYTES_MAX)
        .serve_connection(io, respond);
    let mut connection = pin!(connection);
    let mut closed = pin!(closed.run_until_cancelled(replaced.cancelled()));
    let mut is_closing = false;
    let mut stall = StallDetector::default();
    let mut check = pin!(tokio::time::sleep(CHECK_INTERVAL));
    loop {
        tokio::select! {
            biased;
            _ = connection.as_mut() => return,
            _ = &mut closed, if !is_closing => {}
            () = &mut check => {
                let is_timed_out = client.is_timed_out(&mut stall);
                if is_timed_out && is_closing || !client.is_admitted() {
                    return;
                }
                check.as_mut().reset(Instant::now() + CHECK_INTERVAL);
                if !is_timed_out {
                    continue;
                }
            }
        }
        is_closing = true;
        connection.as_mut().graceful_shutdown();
    }
}

impl ClientConnection {
    fn new(accepted: Accepted, destination: Destination) -> Option<Arc<Self>> {
        Some(Arc::new(Self {
            address: HeaderValue::try_from(accepted.address.to_string()).ok()?,
            accepted,
            destination,
            activity: Arc::default(),
            requests: AtomicU64::new(0),
            open_requests: AtomicU32::new(0),
            is_uploading: AtomicBool::new(false),
            is_stalled: AtomicBool::new(false),
            has_calls: AtomicBool::new(false),
        }))
    }

    /// Cancelled when the connection has to end after its open requests.
    fn closed(&self) -> CancellationToken {
        match &self.destination {
            Destination::Port { port, .. } => port.service.closed.child_token(),
            Destination::Ingress(_) => self.accepted.shared.closed.child_token(),
        }
    }

    /// A port may have become private since the connection was accepted.
    fn is_admitted(&self) -> bool {
        match &self.destination {
            Destination::Port { port, .. } => port.admits(self.accepted.address, &self.accepted.shared),
            Destination::Ingress(_) => true,
        }
    }

    /// The address of the client of a request that has its forwarding headers. Service ports know no trusted proxies.
    pub fn origin(&self, headers: &HeaderMap) -> Option<IpAddr> {
        match &self.destination {
            Destination::Ingress(connection) if connection.is_trusted => connection.forwarded_client(headers),
            Destination::Ingress(_) | Destination::Port { .. } => Some(self.accepted.address),
        }
    }

    pub fn is_https(&self, headers: &HeaderMap) -> bool {
        matches!(&self.destination, Destination::Ingress(connection) if connection.is_https(headers))
    }

    pub fn open_requests(&self) -> u32 {
        self.open_requests.load(Ordering::Relaxed)
    }

    fn is_timed_out(&self, stall: &mut StallDetector) -> bool {
        if self.open_requests() == 0 {
            // Only new requests count as progress, not bytes, so that a client cannot hold a connection by sending a
            // request slowly.
            let requests = self.requests.load(Ordering::Relaxed);
            let is_full = self.accepted.permit.semaphore().available_permits() == 0;
            let checks_max = match requests {
                _ if is_full => IDLE_CHECKS_MAX_IF_FULL,
                0 => FIRST_REQUEST_CHECKS_MAX,
                _ => IDLE_CHECKS_MAX,
            };
            return stall.check(requests) >= checks_max;
        }
        let checks = stall.check(self.activity.transfers());
        if self.has_calls.load(Ordering::Relaxed) {
            return false;
        }
        self.is_stalled.store(checks == STALLED_CHECKS_MAX, Ordering::Relaxed);
        checks > STALLED_CHECKS_MAX
    }
}
