//! The HTTP server.
//!
//! Replaces axum's, which does not limit the number of connections or the time for headers and shutdown, and
//! does not run in the simulator.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::body::Body;
use axum::extract::ConnectInfo;
use axum::http::{Request, StatusCode};
use axum::response::{IntoResponse, Response};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;
use tower::ServiceExt;

use super::allowed_hosts::AllowedHosts;
use super::client_stream::{ClientStream, RequestBody};
use super::connections::{Connection, Connections};
use super::error::ApiError;
use super::headers::VIA;
use crate::env::{
    self,
    net::{TcpListener, TcpStream, peek_byte},
};

/// Longest time to receive the headers of a request, and longest time a connection may be idle.
const HEAD_TIMEOUT: Duration = Duration::from_secs(60);

/// Largest size of request headers, and of the buffers of each connection.
const HEAD_BYTES_MAX: usize = 16 * 1024;

/// Pause after a failed accept, for example because of too many open files.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

/// Longest wait for running requests during shutdown.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);

/// As [`serve_for_hosts`], under any host name.
pub async fn serve(
    listener: TcpListener,
    router: Router,
    max_connections: usize,
    shutdown: CancellationToken,
) {
    serve_for_hosts(listener, router, AllowedHosts::Any, max_connections, shutdown).await;
}

/// Serves `router` until `shutdown` is cancelled, then waits for running requests.
pub async fn serve_for_hosts(
    listener: TcpListener,
    router: Router,
    hosts: AllowedHosts,
    max_connections: usize,
    shutdown: CancellationToken,
) {
    let connections = Connections::new(max_connections);
    let mut serving = JoinSet::new();
    loop {
        let accepting = async {
            connections.make_room().await;
            listener.accept().await
        };
        tokio::select! {
            biased;
            () = shutdown.cancelled() => break,
            Some(_) = serving.join_next() => {}
            accepted = accepting => match accepted {
                Ok((stream, peer)) => {
                    // Its own token, since each use takes a lock.
                    let shutdown = shutdown.child_token();
                    let serving_one =
                        serve_one(stream, peer, router.clone(), hosts.clone(), connections.add(), shutdown);
                    serving.spawn(env::inherit_rng(serving_one));
                }
                Err(error) => {
                    tracing::warn!(%error, "failed to accept an HTTP connection");
                    tokio::time::sleep(ACCEPT_PAUSE).await;
                }
            },
        }
    }
    drop(listener);
    let drained = async { while serving.join_next().await.is_some() {} };
    if tokio::time::timeout(DRAIN_TIMEOUT, drained).await.is_err() {
        serving.shutdown().await;
    }
}

async fn serve_one(
    mut stream: TcpStream,
    peer: SocketAddr,
    router: Router,
    hosts: AllowedHosts,
    connection: Arc<Connection>,
    shutdown: CancellationToken,
) {
    // A connection needs no buffers before its first request.
    tokio::select! {
        biased;
        first = tokio::time::timeout(HEAD_TIMEOUT, peek_byte(&mut stream)) => {
            if !matches!(first, Ok(Ok(Some(_)))) {
                return;
            }
        }
        () = connection.should_close() => return,
        () = shutdown.cancelled() => return,
    }
    // Responses are small and written at once, so Nagle's algorithm would only delay them.
    let _ = stream.set_nodelay(true);
    let stream = ClientStream::new(stream, Arc::clone(&connection));
    let stopping = shutdown.clone();
    let service = service_fn(|mut request: Request<Incoming>| {
        // Lets event streams and blocking queries end at shutdown.
        request.extensions_mut().insert(stopping.clone());
        respond(request, peer, router.clone(), &hosts, Arc::clone(&connection))
    });
    let exchange = http1::Builder::new()
        .timer(TokioTimer::new())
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
    peer: SocketAddr,
    router: Router,
    hosts: &AllowedHosts,
    connection: Arc<Connection>,
) -> Result<Response, Infallible> {
    let Some(_handling) = connection.begin_request(is_reserved(&request)) else {
        let message = "This master handles too many requests. Nothing was changed; try again.";
        return Ok(ApiError::new(StatusCode::SERVICE_UNAVAILABLE, message).into_response());
    };
    if let Err(error) = hosts.check(request.headers()) {
        return Ok(error.into_response());
    }
    let mut request = request.map(|body| Body::new(RequestBody::new(body, Arc::clone(&connection))));
    request.extensions_mut().insert(ConnectInfo(peer));
    request.extensions_mut().insert(connection);
    router.oneshot(request).await
}

/// Whether a request is handled even under overload: requests from other masters, and monitoring requests.
fn is_reserved(request: &Request<Incoming>) -> bool {
    super::router::is_reserved(request.uri().path()) || request.headers().contains_key(VIA)
}
