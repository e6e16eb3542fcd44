//! Mode gRPC: requests reach instances over HTTP/2 without TLS, many on one connection.

use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use hyper::client::conn::http2::{Builder, SendRequest};
use hyper::header::{self, HeaderValue};
use hyper::http::uri::{Authority, Scheme};
use hyper::{HeaderMap, Request, Uri, Version};
use hyper_util::rt::{TokioExecutor, TokioIo};
use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};
use tokio::sync::OnceCell;
use tokio::time::Instant;

use super::client::HEAD_BYTES_MAX;
use super::upload::RequestBody;
use super::upstream::Upstream;
use platformd_base::env;

pub const CONTENT_TYPE: &str = "application/grpc";
/// Further calls get another connection, also if the instance allows fewer.
const CALLS_MAX: usize = 100;
pub const STREAM_WINDOW_BYTES: u32 = 256 << 10;
/// More than the windows of all calls, so that a client that does not read cannot hold up the others. Half of it is
/// also what the HTTP/2 library lets small frames cost while they wait, at 256 bytes each, before it ends the connection.
pub const CONNECTION_WINDOW_BYTES: u32 = 32 << 20;
const IDLE_TIME_MAX: Duration = Duration::from_secs(60);

/// The status `UNAVAILABLE` of gRPC, and the characters that its messages escape.
const UNAVAILABLE: &str = "14";
const ESCAPED: &AsciiSet = &CONTROLS.add(b'%');
/// UNKNOWN, `DEADLINE_EXCEEDED`, INTERNAL, UNAVAILABLE and `DATA_LOSS`. The other codes describe the request.
const SERVER_FAULTS: [&str; 5] = ["2", "4", "13", UNAVAILABLE, "15"];

/// The connections of one worker to one instance.
#[derive(Default)]
pub struct Channels(Vec<(Arc<Channel>, Instant)>);

/// A connection that is opened by its first call. The pool holds one reference to it, and each open call another.
pub struct Channel {
    sender: OnceCell<Result<SendRequest<RequestBody>, io::ErrorKind>>,
    calls_max: Arc<AtomicUsize>,
}

/// Keeps a call's place on its connection.
pub struct CallSender {
    pub sender: SendRequest<RequestBody>,
    _channel: Arc<Channel>,
}

impl Channels {
    /// A connection with room for another call.
    pub fn choose(&mut self) -> Arc<Channel> {
        self.0.retain(|(channel, _)| !channel.is_closed());
        let has_room = |it: &Arc<Channel>| Arc::strong_count(it) <= it.calls_max.load(Ordering::Relaxed);
        if let Some((channel, used_at)) = self.0.iter_mut().find(|(channel, _)| has_room(channel)) {
            *used_at = Instant::now();
            return Arc::clone(channel);
        }
        let channel = Arc::new(Channel { sender: OnceCell::new(), calls_max: Arc::new(CALLS_MAX.into()) });
        self.0.push((Arc::clone(&channel), Instant::now()));
        channel
    }

    pub fn close_expired(&mut self) {
        self.0.retain(|(channel, used_at)| {
            Arc::strong_count(channel) > 1 || used_at.elapsed() <= IDLE_TIME_MAX
        });
    }

    /// Each connection ends with its last call.
    pub fn clear(&mut self) {
        self.0.clear();
    }
}

impl Channel {
    fn is_closed(&self) -> bool {
        self.sender.get().is_some_and(|sender| !sender.as_ref().is_ok_and(|sender| !sender.is_closed()))
    }

    /// Calls that arrive during the connect share its result.
    pub async fn open(self: Arc<Self>, upstream: &Upstream) -> io::Result<CallSender> {
        let connect = || async { self.connect(upstream).await.map_err(|error| error.kind()) };
        let sender = self.sender.get_or_init(connect).await.clone()?;
        Ok(CallSender { sender, _channel: self })
    }

    async fn connect(&self, upstream: &Upstream) -> io::Result<SendRequest<RequestBody>> {
        let io = TokioIo::new(upstream.connect().await?);
        let handshake = Builder::new(TokioExecutor::new())
            .initial_stream_window_size(STREAM_WINDOW_BYTES)
            .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
            .max_header_list_size(HEAD_BYTES_MAX)
            // Late frames of cancelled calls count as such errors.
            .max_local_error_reset_streams(None)
            .handshake(io);
        let (sender, mut connection) = handshake.await.map_err(io::Error::other)?;
        let calls_max = Arc::clone(&self.calls_max);
        // Ends when all senders are dropped, or when the instance closes the connection.
        env::spawn(poll_fn(move |cx| {
            calls_max.store(connection.current_max_send_streams().clamp(1, CALLS_MAX), Ordering::Relaxed);
            Pin::new(&mut connection).poll(cx)
        }));
        Ok(sender)
    }
}

/// Whether the client expects errors in the form of gRPC.
pub fn is_call(headers: &HeaderMap) -> bool {
    let content_type = headers.get(header::CONTENT_TYPE).map(HeaderValue::as_bytes);
    let subtype = content_type.and_then(|it| it.strip_prefix(CONTENT_TYPE.as_bytes()));
    matches!(subtype, Some([] | [b'+' | b';', ..]))
}

/// Of the trailers of a call, or of its head if it has no messages.
pub fn status(headers: &HeaderMap) -> Option<&HeaderValue> {
    headers.get("grpc-status")
}

pub fn is_server_fault(status: &HeaderValue) -> bool {
    SERVER_FAULTS.iter().any(|code| status == code)
}

/// The fields that end a call with a status on which clients try again.
pub fn unavailable(reason: &str) -> HeaderMap {
    let mut fields = HeaderMap::new();
    fields.insert("grpc-status", HeaderValue::from_static(UNAVAILABLE));
    if let Ok(message) = utf8_percent_encode(reason, ESCAPED).to_string().try_into() {
        fields.insert("grpc-message", message);
    }
    fields
}

/// Changes a request from the form of HTTP/1.1 to that of HTTP/2. `None` if it has no valid host.
pub fn prepare<B>(request: &mut Request<B>) -> Option<()> {
    let host = request.headers_mut().remove(header::HOST)?;
    let mut uri = std::mem::take(request.uri_mut()).into_parts();
    (uri.scheme, uri.authority) = (Some(Scheme::HTTP), Some(Authority::try_from(host.as_bytes()).ok()?));
    *request.uri_mut() = Uri::from_parts(uri).ok()?;
    *request.version_mut() = Version::HTTP_2;
    // Servers of gRPC refuse calls without it.
    request.headers_mut().insert(header::TE, HeaderValue::from_static("trailers"));
    Some(())
}
