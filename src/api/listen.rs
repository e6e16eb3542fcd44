//! The HTTP server.
//!
//! Replaces axum's, which does not limit the number of connections or the time for headers and shutdown, and
//! does not run in the simulator.

mod client_stream;
pub(super) mod listeners;

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::body::Body;
use axum::http::{Request, StatusCode};
use axum::response::{IntoResponse, Response};
use futures_util::StreamExt as _;
use hyper::body::{Body as _, Incoming};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;
use tower::ServiceExt;

use self::client_stream::{ClientStream, RequestBody};
use self::listeners::{Accepted, Channel, Listeners};
use crate::access::allowed_hosts::AllowedHosts;
use crate::error::ApiError;
use crate::http::headers::VIA;
use crate::server::connections::{Connection, Connections};
use platformd_base::env::net::{TcpListener, peek_byte};
use platformd_base::env::{self, ClientSocket, IdleTimer};
use platformd_base::transport::{HttpsAcceptor, Io};

/// Longest time to receive the headers of a request, and longest time a connection may be idle.
const HEAD_TIMEOUT: Duration = Duration::from_secs(60);

/// Largest size of request headers, and of the buffers of each connection.
const HEAD_BYTES_MAX: usize = 16 * 1024;

/// Pause after a failed accept, for example because of too many open files.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

/// Longest wait for running requests during shutdown.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);

/// Longest time for a TLS handshake, from its first byte.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

/// For tests: serves plain HTTP under any host name.
pub async fn serve(
    listener: TcpListener,
    router: Router,
    max_connections: usize,
    shutdown: CancellationToken,
) {
    let listeners = Listeners { http: Some(listener), ..Listeners::default() };
    serve_all(listeners, router, AllowedHosts::Any, max_connections, shutdown).await;
}

/// Serves `router` until `shutdown` is cancelled, then waits for running requests. The listeners share `max_connections`.
pub async fn serve_all(
    listeners: Listeners,
    router: Router,
    hosts: AllowedHosts,
    max_connections: usize,
    shutdown: CancellationToken,
) {
    let connections = Connections::new(max_connections);
    let marks_strangers = listeners.marks_strangers;
    let mut incoming = listeners.incoming();
    let mut serving = JoinSet::new();
    loop {
        let accepting = async {
            connections.make_room().await;
            incoming.next().await
        };
        tokio::select! {
            biased;
            () = shutdown.cancelled() => break,
            Some(_) = serving.join_next() => {}
            accepted = accepting => match accepted {
                Some(Ok((accepted, peer))) => {
                    // Its own token, since each use takes a lock.
                    let shutdown = shutdown.child_token();
                    let connection = connections.add();
                    let local = if let Accepted::Http(stream) = &accepted { stream.local_addr().ok() } else { None };
                    let socket = ClientSocket::new(peer, local);
                    let opening = open(accepted, marks_strangers, Arc::clone(&connection));
                    let serving_one =
                        serve_one(Box::pin(opening), socket, router.clone(), hosts.clone(), connection, shutdown);
                    serving.spawn(env::inherit_rng(serving_one));
                }
                Some(Err(error)) => {
                    tracing::warn!(%error, "failed to accept an HTTP connection");
                    tokio::time::sleep(ACCEPT_PAUSE).await;
                }
                None => break,
            },
        }
    }
    drop(incoming);
    let drained = async { while serving.join_next().await.is_some() {} };
    if tokio::time::timeout(DRAIN_TIMEOUT, drained).await.is_err() {
        serving.shutdown().await;
    }
}

/// A connection that is ready for its first request, and whether it is a stranger's. `None` if the client has left, or has not spoken in time.
type Opened = Option<(Box<dyn Io>, Channel, bool)>;

/// Waits for the first byte, before which a connection needs no buffers, and completes the handshake of HTTPS.
async fn open(accepted: Accepted, marks_strangers: bool, connection: Arc<Connection>) -> Opened {
    let is_stranger = marks_strangers && accepted.is_from_stranger();
    let watched = |stream: Box<dyn Io>| Box::new(ClientStream::new(stream, connection)) as Box<dyn Io>;
    let (mut stream, acceptor) = match accepted {
        Accepted::Forwarded(stream) => return Some((watched(stream), Channel::Forwarded, is_stranger)),
        Accepted::Http(stream) => (stream, None),
        Accepted::Https(stream, acceptor) => (stream, Some(acceptor)),
    };
    let first = tokio::time::timeout(HEAD_TIMEOUT, peek_byte(&mut stream)).await.ok()?.ok()??;
    // Responses are small and written at once, so Nagle's algorithm would only delay them.
    let _ = stream.set_nodelay(true);
    let stream = watched(Box::new(stream));
    let Some(acceptor) = acceptor else { return Some((stream, Channel::Http, is_stranger)) };
    if !HttpsAcceptor::is_handshake(first) {
        return Some((stream, Channel::Misdirected, is_stranger));
    }
    match tokio::time::timeout(HANDSHAKE_TIMEOUT, Box::pin(acceptor.accept(stream))).await.ok()? {
        Ok(stream) => Some((stream, Channel::Https, is_stranger)),
        Err(error) => {
            tracing::debug!(%error, "TLS handshake with a client failed");
            None
        }
    }
}

async fn serve_one(
    opening: impl Future<Output = Opened>,
    socket: Arc<ClientSocket>,
    router: Router,
    hosts: AllowedHosts,
    connection: Arc<Connection>,
    shutdown: CancellationToken,
) {
    let opened = tokio::select! {
        biased;
        opened = opening => opened,
        () = connection.should_close() => return,
        () = shutdown.cancelled() => return,
    };
    let Some((stream, channel, is_stranger)) = opened else { return };
    let stopping = shutdown.clone();
    let service = service_fn(|mut request: Request<Incoming>| {
        // Lets event streams and blocking queries end at shutdown.
        request.extensions_mut().insert(stopping.clone());
        channel.correct(request.headers_mut(), is_stranger);
        request.extensions_mut().insert(Arc::clone(&socket));
        respond(request, router.clone(), &hosts, &channel, Arc::clone(&connection))
    });
    let exchange = http1::Builder::new()
        .timer(IdleTimer(Arc::clone(&socket)))
        .header_read_timeout(HEAD_TIMEOUT)
        .max_buf_size(HEAD_BYTES_MAX)
        // The `Date` header would contain the real time, which makes simulations irreproducible.
        .auto_date_header(!cfg!(feature = "sim"))
        .serve_connection(TokioIo::new(stream), service)
        .with_upgrades();
    let mut exchange = Box::pin(exchange);
    let mut is_ending = false;
    loop {
        tokio::select! {
            biased;
            // Errors are ignored, since clients may disconnect at any time.
            _ = exchange.as_mut() => return,
            () = connection.should_close() => {
                if !connection.is_busy() {
                    return;
                }
            }
            () = shutdown.cancelled(), if !is_ending => {}
        }
        is_ending = true;
        exchange.as_mut().graceful_shutdown();
    }
}

async fn respond(
    request: Request<Incoming>,
    router: Router,
    hosts: &AllowedHosts,
    channel: &Channel,
    connection: Arc<Connection>,
) -> Result<Response, Infallible> {
    let Some(_handling) = connection.begin_request(is_reserved(&request)) else {
        let message = "This master handles too many requests. Nothing was changed; try again.";
        return Ok(ApiError::new(StatusCode::SERVICE_UNAVAILABLE, message).into_response());
    };
    if matches!(channel, Channel::Misdirected) {
        connection.set_unread_body(!request.body().is_end_stream());
        let message = "This port expects HTTPS, but the request was plain HTTP. Use https:// in the URL.";
        return Ok(ApiError::new(StatusCode::BAD_REQUEST, message).into_response());
    }
    if let Err(error) = hosts.check(request.headers()) {
        return Ok(error.into_response());
    }
    let mut request = request.map(|body| Body::new(RequestBody::new(body, Arc::clone(&connection))));
    request.extensions_mut().insert(connection);
    router.oneshot(request).await
}

/// Whether a request is handled even under overload: requests from other masters, and monitoring requests.
fn is_reserved(request: &Request<Incoming>) -> bool {
    crate::router::is_reserved(request.uri().path()) || request.headers().contains_key(VIA)
}
