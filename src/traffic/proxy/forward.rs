//! Sends a request to an instance, and to others if that is safe.

use std::future::poll_fn;
use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::Poll;

use futures_util::future::Either;
use http_body_util::{Either as BodyKind, Empty};
use hyper::body::Incoming;
use hyper::client::conn::TrySendError;
use hyper::{Request, Response};
use hyper_util::rt::TokioIo;
use tokio::time::Instant;

use super::client::ClientConnection;
use super::failure::Failure;
use super::grpc::CallSender;
use super::outcome::Tally;
use super::replay::Recording;
use super::upload::{RequestBody, Upload};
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
    tally: &mut Tally,
    is_grpc: bool,
    mut session: Option<u64>,
    request: Request<Option<Upload>>,
) -> Result<Exchange, Failure> {
    let mut tried: Vec<Arc<Upstream>> = Vec::new();
    // The instance that closed the connection gets the request again only if no other one accepts it. It may just
    // have closed an idle connection.
    let mut last_resort: Option<Arc<Upstream>> = None;
    let mut failure = Failure::NoInstance;
    let (mut request, mut repeat) = Repeat::of(request, is_grpc);
    let worker = client.accepted.worker;
    let (mut has_waited, first_choice) = (false, session);
    while tried.len() < ATTEMPTS_MAX {
        let resumed = session.take().and_then(|key| tally.service.resume(key));
        let chosen =
            resumed.or_else(|| tally.service.begin_request(&tried)).or_else(|| last_resort.take()?.begin());
        let Some(upstream) = chosen else {
            let is_unsent = matches!(failure, Failure::NoInstance | Failure::Connect(_));
            if !is_unsent || !Box::pin(tally.service.wait_for_instance(tally.started_at)).await {
                break;
            }
            (tried, has_waited) = (Vec::new(), true);
            continue;
        };
        tally.attempt(&upstream);
        let mut now = tally.started_at;
        if has_waited || !tried.is_empty() {
            tally.service.counts.count_retry();
            now = Instant::now();
        }
        let idle = if is_grpc { None } else { upstream.take_idle(worker, now) };
        let was_idle = idle.is_some();
        let mut sender = match idle {
            Some(sender) => Sender::Http1(sender),
            // Boxed, because this large future would otherwise be copied with every request.
            None => match Box::pin(connect(&upstream, worker, is_grpc)).await {
                Ok(sender) => sender,
                Err(error) => {
                    tracing::debug!(task = %upstream.endpoint.task, %error, "connect failed");
                    tried.push(Arc::clone(&upstream));
                    let unconnected = Failure::Connect(error);
                    if unconnected.is_caused_by_instance() && !has_waited {
                        tally.fail_attempt();
                    }
                    // The failure of a request that was sent says more.
                    if !failure.is_loss() {
                        failure = unconnected;
                    }
                    continue;
                }
            },
        };
        let mut sent = pin!(sender.send(request));
        // Boxed, since few ports have one.
        let mut limit =
            tally.service.routes().response_timeout.map(|limit| Box::pin(tokio::time::sleep(limit)));
        let sent = poll_fn(|cx| match sent.as_mut().poll(cx) {
            Poll::Pending if limit.as_mut().is_some_and(|limit| limit.as_mut().poll(cx).is_ready()) => {
                Poll::Ready(Err(Failure::Stalled))
            }
            Poll::Pending if client.is_stalled.load(Ordering::Relaxed) => Poll::Ready(Err(Failure::Stalled)),
            sent => sent.map(Ok),
        });
        let mut error = match sent.await? {
            Ok(response) => return Ok(Exchange { response, sender, upstream }),
            Err(error) => error,
        };
        let unsent = error.take_message();
        failure = if repeat.is_body_unsent() { Failure::Refused } else { Failure::from(error.into_error()) };
        if unsent.is_none() && failure.is_caused_by_instance() {
            tally.fail_attempt();
        }
        let Some(next) = unsent.or_else(|| repeat.after(&failure)) else { break };
        request = next;
        // A connection that was closed while it was idle does not end a session.
        session = Some(upstream.key).filter(|key| was_idle && first_choice == Some(*key));
        tried.push(Arc::clone(&upstream));
        last_resort = matches!(failure, Failure::Closed | Failure::Refused).then(|| Arc::clone(&upstream));
    }
    Err(failure)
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

/// What it takes to send a request again.
struct Repeat {
    /// `None` if the request is never repeated.
    head: Option<Request<()>>,
    body: Option<Recording>,
    /// A lost request may have had an effect. It is repeated only if it is idempotent and has no body, and only once,
    /// because it may be what makes instances fail.
    may_repeat_loss: bool,
}

impl Repeat {
    /// Also returns the request for the first attempt.
    fn of(request: Request<Option<Upload>>, is_grpc: bool) -> (Request<RequestBody>, Self) {
        let (parts, upload) = request.into_parts();
        let may_repeat_loss = parts.method.is_idempotent() && upload.is_none();
        let head = (may_repeat_loss || is_grpc).then(|| Request::from_parts(parts.clone(), ()));
        let (body, recording) = match upload {
            None => (RequestBody::Right(Empty::new()), None),
            Some(upload) if is_grpc => {
                let (recording, first) = Recording::new(upload);
                (RequestBody::Left(BodyKind::Right(first)), Some(recording))
            }
            Some(upload) => (RequestBody::Left(BodyKind::Left(upload)), None),
        };
        (Request::from_parts(parts, body), Self { head, body: recording, may_repeat_loss })
    }

    /// Whether the attempt has ended before the instance could get a message, as while it waited for a free stream.
    fn is_body_unsent(&self) -> bool {
        self.body.as_ref().is_some_and(|body| !body.is_read())
    }

    fn after(&mut self, failure: &Failure) -> Option<Request<RequestBody>> {
        let is_safe = matches!(failure, Failure::Refused)
            || failure.is_loss() && std::mem::take(&mut self.may_repeat_loss);
        let head = self.head.as_ref().filter(|_| is_safe)?.clone();
        let body = match &self.body {
            Some(recording) => RequestBody::Left(BodyKind::Right(recording.replay()?)),
            None => RequestBody::Right(Empty::new()),
        };
        Some(head.map(|()| body))
    }
}
