//! Sends a request to an instance, and to others if that is safe.

use std::future::poll_fn;
use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::Poll;

use futures_util::future::Either;
use hyper::body::{Body as _, Incoming};
use hyper::client::conn::TrySendError;
use hyper::{Request, Response};
use hyper_util::rt::TokioIo;
use tokio::time::Instant;

use super::client::ClientConnection;
use super::failure::Failure;
use super::grpc::CallSender;
use super::service::Service;
use super::upload::RequestBody;
use super::upstream::{OpenRequest, RequestSender, Upstream};
use platformd_base::env;

/// Responses with more headers are replaced by status 502.
const RESPONSE_HEADERS_MAX: usize = 500;
/// Maximum number of attempts to forward one request.
const ATTEMPTS_MAX: usize = 10;

/// A response whose body has not been read.
pub struct Exchange {
    pub response: Response<Incoming>,
    pub sender: Sender,
    pub upstream: OpenRequest,
}

/// A connection to an instance.
pub enum Sender {
    Http1(RequestSender),
    /// Boxed, so that the more common kind is cheap to move.
    Http2(Box<CallSender>),
}

type Sent = Result<Response<Incoming>, TrySendError<Request<RequestBody>>>;

impl Sender {
    fn send(&mut self, request: Request<RequestBody>) -> impl Future<Output = Sent> + use<> {
        match self {
            Self::Http1(sender) => Either::Left(sender.try_send_request(request)),
            Self::Http2(call) => Either::Right(call.sender.try_send_request(request)),
        }
    }
}

pub async fn forward(
    client: &ClientConnection,
    service: &Service,
    is_grpc: bool,
    mut request: Request<RequestBody>,
    started_at: Instant,
) -> Result<Exchange, Failure> {
    let mut tried: Vec<Arc<Upstream>> = Vec::new();
    // The instance that closed the connection gets the request again only if no other one accepts it. It may just
    // have closed an idle connection.
    let mut last_resort: Option<Arc<Upstream>> = None;
    let mut failure = Failure::NoInstance;
    // A request that was sent may have had an effect. It is repeated only if it is idempotent, and only once, because
    // it may be what makes instances fail.
    let mut repeat = repeatable_copy(&request);
    let worker = client.accepted.worker;
    for attempt in 0..ATTEMPTS_MAX {
        let chosen = service.begin_request(&tried).or_else(|| last_resort.take()?.begin());
        let Some(upstream) = chosen else { break };
        let mut now = started_at;
        if attempt > 0 {
            service.counts.count_retry();
            now = Instant::now();
        }
        let idle = if is_grpc { None } else { upstream.take_idle(worker, now) };
        let mut sender = match idle {
            Some(sender) => Sender::Http1(sender),
            // Boxed, because this large future would otherwise be copied with every request.
            None => match Box::pin(connect(&upstream, worker, is_grpc)).await {
                Ok(sender) => sender,
                Err(error) => {
                    tracing::debug!(task = %upstream.endpoint.task, %error, "connect failed");
                    tried.push(Arc::clone(&upstream));
                    let unconnected = Failure::Connect(error);
                    count_failure(&upstream, &unconnected);
                    // The failure of a request that was sent says more.
                    if !failure.is_loss() {
                        failure = unconnected;
                    }
                    continue;
                }
            },
        };
        let mut sent = pin!(sender.send(request));
        let sent = poll_fn(|cx| match sent.as_mut().poll(cx) {
            Poll::Pending if client.is_stalled.load(Ordering::Relaxed) => Poll::Ready(Err(Failure::Stalled)),
            sent => sent.map(Ok),
        });
        let mut error = match sent.await.inspect_err(|failure| count_failure(&upstream, failure))? {
            Ok(response) => {
                upstream.attempts.count(response.status().is_server_error());
                return Ok(Exchange { response, sender, upstream });
            }
            Err(error) => error,
        };
        let unsent = error.take_message();
        failure = Failure::from(error.into_error());
        if unsent.is_none() {
            count_failure(&upstream, &failure);
        }
        request = match unsent.or_else(|| repeat.take_if(|_| failure.is_loss())) {
            Some(request) => request,
            None => break,
        };
        tried.push(Arc::clone(&upstream));
        last_resort = matches!(failure, Failure::Closed).then(|| Arc::clone(&upstream));
    }
    Err(failure)
}

/// It counts for this instance even if another one then responds, so that retries do not hide a bad version.
fn count_failure(upstream: &Upstream, failure: &Failure) {
    if failure.is_caused_by_instance() {
        upstream.attempts.count(true);
    }
}

async fn connect(upstream: &Upstream, worker: usize, is_grpc: bool) -> io::Result<Sender> {
    if is_grpc {
        return Ok(Sender::Http2(Box::new(upstream.channel(worker).open(upstream).await?)));
    }
    let io = TokioIo::new(upstream.connect().await?.read_despite_failed_writes());
    let handshake = hyper::client::conn::http1::Builder::new()
        // Most requests are small, and one buffer is cheaper than a list of them.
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
    Ok(Sender::Http1(sender))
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
