//! HTTP mode: the proxy chooses an instance for each request, not for each connection.

use std::convert::Infallible;
use std::future::poll_fn;
use std::io;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::task::Poll;
use std::time::Duration;

use hyper::body::{Body, Incoming};
use hyper::header::{self, HeaderValue};
use hyper::service::service_fn;
use hyper::upgrade::OnUpgrade;
use hyper::{Method, Request, Response, StatusCode, Uri, Version};
use hyper_util::rt::TokioIo;
use tokio::net::TcpStream;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::Instant;

use super::activity::{Activity, Monitored, StallDetector};
use super::failure::Failure;
use super::headers::UnsupportedCoding;
use super::response_body::ResponseBody;
use super::service::Service;
use super::upload::{self, RequestBody};
use super::upstream::{OpenRequest, RequestSender, Upstream};
use super::wakeup::Wakeup;
use super::{headers, tunnel};
use crate::env;

/// Larger request heads are refused with status 431.
const HEAD_BYTES_MAX: usize = 64 << 10;
/// Responses with more headers are replaced by status 502.
const RESPONSE_HEADERS_MAX: usize = 500;
/// Maximum number of attempts to forward one request.
const ATTEMPTS_MAX: usize = 10;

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

/// A client's connection.
pub struct ClientConnection {
    address: HeaderValue,
    service: Arc<Service>,
    worker: usize,
    activity: Arc<Activity>,
    /// Requests that have started.
    requests: AtomicU64,
    /// Requests whose response has not ended. Hyper handles one at a time.
    open_requests: AtomicU32,
    /// Whether the body of the latest request has not been read completely.
    is_uploading: AtomicBool,
    /// Ends the wait for a response. Needs no waker, since the task that sets it polls the connection next.
    is_stalled: AtomicBool,
    /// Counts towards the connection limit until the connection and its tunnel have ended.
    permit: OwnedSemaphorePermit,
}

/// Serves a connection until it ends.
pub async fn serve(
    stream: TcpStream,
    peer: SocketAddr,
    service: Arc<Service>,
    worker: usize,
    permit: OwnedSemaphorePermit,
) {
    let Ok(address) = HeaderValue::try_from(peer.ip().to_canonical().to_string()) else { return };
    let closed = service.closed.child_token();
    let client = Arc::new(ClientConnection {
        address,
        service,
        worker,
        activity: Arc::default(),
        requests: AtomicU64::new(0),
        open_requests: AtomicU32::new(0),
        is_uploading: AtomicBool::new(false),
        is_stalled: AtomicBool::new(false),
        permit,
    });
    let io = TokioIo::new(Monitored::new(stream, &client.activity));
    let respond = service_fn(|request| {
        let client = Arc::clone(&client);
        async move { Ok::<_, Infallible>(client.respond(request).await) }
    });
    let mut connection = hyper::server::conn::http1::Builder::new()
        // A client that closes its side has left. Its request is dropped, which closes the connection to the instance.
        .half_close(false)
        .preserve_header_case(true)
        .max_header_size(HEAD_BYTES_MAX)
        .serve_connection(io, respond)
        .with_upgrades();
    let mut closed = pin!(closed.cancelled());
    let mut is_closing = false;
    let mut stall = StallDetector::default();
    let mut check = pin!(tokio::time::sleep(CHECK_INTERVAL));
    let (mut closed_wakeup, mut check_wakeup) = (Wakeup::default(), Wakeup::default());
    let result = loop {
        tokio::select! {
            biased;
            // Errors affect only this client, so they are not logged.
            result = &mut connection => break result,
            () = poll_fn(|cx| closed_wakeup.poll(cx, |cx| closed.as_mut().poll(cx))), if !is_closing => {
                is_closing = true;
                std::pin::Pin::new(&mut connection).graceful_shutdown();
            }
            () = poll_fn(|cx| check_wakeup.poll(cx, |cx| check.as_mut().poll(cx))) => {
                if client.is_timed_out(&mut stall) {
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

impl ClientConnection {
    fn is_timed_out(&self, stall: &mut StallDetector) -> bool {
        if self.open_requests.load(Ordering::Relaxed) == 0 {
            // Only new requests count as progress, not bytes, so that a client cannot hold a connection by sending a
            // request slowly.
            let requests = self.requests.load(Ordering::Relaxed);
            let is_full = self.permit.semaphore().available_permits() == 0;
            let checks_max = match requests {
                _ if is_full => IDLE_CHECKS_MAX_IF_FULL,
                0 => FIRST_REQUEST_CHECKS_MAX,
                _ => IDLE_CHECKS_MAX,
            };
            return stall.check(requests) >= checks_max;
        }
        let checks = stall.check(self.activity.transfers());
        self.is_stalled.store(checks == STALLED_CHECKS_MAX, Ordering::Relaxed);
        checks > STALLED_CHECKS_MAX
    }

    /// Called when a response has ended.
    pub fn end_request(&self) {
        self.open_requests.fetch_sub(1, Ordering::Relaxed);
    }

    /// Called when the body of a request has been read.
    pub fn end_upload(&self) {
        self.is_uploading.store(false, Ordering::Relaxed);
    }

    /// Keeps an instance's connection for later requests.
    pub fn keep_connection(&self, upstream: &Upstream, sender: RequestSender) {
        upstream.put_idle(self.worker, sender);
    }

    async fn respond(self: Arc<Self>, mut request: Request<Incoming>) -> Response<ResponseBody> {
        self.requests.fetch_add(1, Ordering::Relaxed);
        self.open_requests.fetch_add(1, Ordering::Relaxed);
        self.is_stalled.store(false, Ordering::Relaxed);
        self.is_uploading.store(!request.body().is_end_stream(), Ordering::Relaxed);
        if request.method() == Method::CONNECT {
            return self.error(StatusCode::METHOD_NOT_ALLOWED, "CONNECT is not supported");
        }
        let hosts = request.headers().get_all(header::HOST).iter().count();
        // Source: RFC 9112, section 3.2. Servers disagree about which of several hosts counts.
        if hosts > 1 || hosts == 0 && request.version() == Version::HTTP_11 {
            return self.error(StatusCode::BAD_REQUEST, "expected one Host header");
        }
        let Ok(upgrade) = prepare(&mut request, &self.address) else {
            return self
                .error(StatusCode::NOT_IMPLEMENTED, "expected no Transfer-Encoding other than chunked");
        };
        let started_at = Instant::now();
        match self.forward(request.map(|body| upload::request_body(body, &self))).await {
            Ok(exchange) => {
                self.service.response_times.record(started_at.elapsed());
                self.respond_with(exchange, upgrade)
            }
            Err(failure) => self.fail(&failure),
        }
    }

    async fn forward(&self, mut request: Request<RequestBody>) -> Result<Exchange, Failure> {
        let mut tried: Vec<Arc<Upstream>> = Vec::new();
        // The instance that closed the connection gets the request again only if no other one accepts it. It may just
        // have closed an idle connection.
        let mut last_resort: Option<Arc<Upstream>> = None;
        let mut failure = Failure::NoInstance;
        // A request that was sent may have had an effect. It is repeated only if it is idempotent, and only once, because
        // it may be what makes instances fail.
        let mut repeat = repeatable_copy(&request);
        for attempt in 0..ATTEMPTS_MAX {
            let chosen = self.service.begin_request(&tried).or_else(|| last_resort.take()?.begin());
            let Some(upstream) = chosen else { break };
            if attempt > 0 {
                self.service.counts.count_retry();
            }
            let mut sender = match self.sender(&upstream).await {
                Ok(sender) => sender,
                Err(error) => {
                    tracing::debug!(task = %upstream.endpoint.task, %error, "connect failed");
                    tried.push(Arc::clone(&upstream));
                    // The failure of a request that was sent says more.
                    if !failure.is_loss() {
                        failure = Failure::Connect(error);
                    }
                    continue;
                }
            };
            let mut sent = pin!(sender.try_send_request(request));
            let sent = poll_fn(|cx| match sent.as_mut().poll(cx) {
                Poll::Pending if self.is_stalled.load(Ordering::Relaxed) => {
                    Poll::Ready(Err(Failure::Stalled))
                }
                sent => sent.map(Ok),
            });
            let mut error = match sent.await? {
                Ok(response) => return Ok(Exchange { response, sender, upstream }),
                Err(error) => error,
            };
            let unsent = error.take_message();
            failure = Failure::from(error.into_error());
            request = match unsent.or_else(|| repeat.take_if(|_| failure.is_loss())) {
                Some(request) => request,
                None => break,
            };
            tried.push(Arc::clone(&upstream));
            last_resort = matches!(failure, Failure::Closed).then(|| Arc::clone(&upstream));
        }
        Err(failure)
    }

    /// An idle connection to the instance, or a new one.
    async fn sender(&self, upstream: &Upstream) -> io::Result<RequestSender> {
        if let Some(sender) = upstream.take_idle(self.worker) {
            return Ok(sender);
        }
        // Boxed, because this large future would otherwise be copied with every request.
        Box::pin(connect(upstream)).await
    }

    fn respond_with(
        self: Arc<Self>,
        exchange: Exchange,
        upgrade: Option<OnUpgrade>,
    ) -> Response<ResponseBody> {
        let Exchange { mut response, sender, upstream } = exchange;
        let Ok(protocol) = headers::remove_hop_by_hop(response.headers_mut()) else {
            return self.fail(&Failure::UnsupportedCoding);
        };
        // The instance's HTTP version does not apply to the client's connection.
        *response.version_mut() = Version::HTTP_11;
        if response.status() != StatusCode::SWITCHING_PROTOCOLS {
            self.service.counts.count_response(response.status().as_u16());
            self.close_if_last(&mut response);
            return response.map(|body| ResponseBody::forwarded(body, self, sender, upstream));
        }
        let (Some(client_side), Some(protocol)) = (upgrade, protocol) else {
            return self.fail(&Failure::UnrequestedUpgrade);
        };
        self.service.counts.count_response(response.status().as_u16());
        headers::set_upgrade(response.headers_mut(), protocol);
        let instance_side = hyper::upgrade::on(&mut response);
        let client = Arc::clone(&self);
        env::spawn(async move {
            if let Ok((client_side, instance_side)) =
                futures_util::future::try_join(client_side, instance_side).await
            {
                tunnel::copy(TokioIo::new(client_side), TokioIo::new(instance_side)).await;
            }
            drop((client, upstream));
        });
        response.map(|_| ResponseBody::text(String::new(), self))
    }

    fn fail(self: Arc<Self>, failure: &Failure) -> Response<ResponseBody> {
        self.service.counts.count_failure();
        let reason = failure.reason(&self.service.routes().app);
        self.error(failure.status(), &reason)
    }

    fn error(self: Arc<Self>, status: StatusCode, reason: &str) -> Response<ResponseBody> {
        let mut response = Response::new(());
        *response.status_mut() = status;
        let text = HeaderValue::from_static("text/plain; charset=utf-8");
        response.headers_mut().insert(header::CONTENT_TYPE, text);
        self.close_if_last(&mut response);
        response.map(|()| ResponseBody::text(format!("{reason}\n"), self))
    }

    /// Closes the connection after this response if a new proxy has taken over, so that the client reconnects to that one,
    /// or if the response rejects a request whose body may never be read.
    fn close_if_last<T>(&self, response: &mut Response<T>) {
        let is_early = self.is_uploading.load(Ordering::Relaxed) && !response.status().is_success();
        if is_early || self.service.is_replaced.load(Ordering::Relaxed) {
            response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
        }
    }
}

/// A response whose body has not been read.
struct Exchange {
    response: Response<Incoming>,
    sender: RequestSender,
    upstream: OpenRequest,
}

async fn connect(upstream: &Upstream) -> io::Result<RequestSender> {
    let io = TokioIo::new(upstream.connect().await?.read_despite_failed_writes());
    let handshake = hyper::client::conn::http1::Builder::new()
        // Most requests are small, and `send` costs the kernel less than `writev`.
        .writev(false)
        .preserve_header_case(true)
        // A proxy has to mend these two forms. Source: RFC 9112, sections 5.1 and 5.2.
        .allow_spaces_after_header_name_in_responses(true)
        .allow_obsolete_multiline_headers_in_responses(true)
        .max_headers(RESPONSE_HEADERS_MAX)
        .handshake(io);
    let (sender, connection) = handshake.await.map_err(io::Error::other)?;
    // Ends when the sender is dropped, or when the instance closes the connection.
    env::spawn(connection.with_upgrades());
    Ok(sender)
}

/// Changes the head of a client's request to what the instance gets. Returns the client's side of an upgrade if the
/// request asks for one.
fn prepare(
    request: &mut Request<Incoming>,
    client: &HeaderValue,
) -> Result<Option<OnUpgrade>, UnsupportedCoding> {
    // The host in an absolute URI replaces the `Host` header. Source: RFC 9112, section 3.2.2.
    if let Some(authority) = request.uri().authority()
        && let Ok(host) = HeaderValue::from_str(authority.as_str())
    {
        request.headers_mut().insert(header::HOST, host);
        let target = request.uri().path_and_query().cloned();
        *request.uri_mut() = target.map_or_else(Uri::default, Uri::from);
    }
    if request.headers().contains_key(header::HOST) {
        *request.version_mut() = Version::HTTP_11;
    }
    let protocol = headers::remove_hop_by_hop(request.headers_mut())?;
    if request.body().size_hint().exact().is_none() {
        // Without this header, hyper sends a GET request without its body.
        request.headers_mut().insert(header::TRANSFER_ENCODING, HeaderValue::from_static("chunked"));
    }
    headers::add_forwarded(request.headers_mut(), client);
    let Some(protocol) = protocol else { return Ok(None) };
    headers::set_upgrade(request.headers_mut(), protocol);
    Ok(Some(hyper::upgrade::on(request)))
}

/// Copies a request for a retry. `None` unless the request is idempotent and has no body.
fn repeatable_copy(request: &Request<RequestBody>) -> Option<Request<RequestBody>> {
    if !request.method().is_idempotent() || !request.body().is_end_stream() {
        return None;
    }
    let mut copy = Request::new(RequestBody::Right(http_body_util::Empty::new()));
    *copy.method_mut() = request.method().clone();
    *copy.uri_mut() = request.uri().clone();
    *copy.version_mut() = request.version();
    *copy.headers_mut() = request.headers().clone();
    // They contain the case of the header names.
    *copy.extensions_mut() = request.extensions().clone();
    Some(copy)
}
