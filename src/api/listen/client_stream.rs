//! Wrappers for a client's socket and request bodies that record when the client is active.

use std::io;
use std::mem::MaybeUninit;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use axum::body::Bytes;
use hyper::body::{Body, Frame, Incoming, SizeHint};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Instant, Sleep};

use crate::server::connections::{AwaitingBody, Connection};
use platformd_base::transport::Io;

/// A connection fails if a write makes no progress for this long.
const WRITE_TIMEOUT: Duration = Duration::from_secs(60);

/// Maximum bytes of a rejected body that are discarded after the response. Otherwise, clients that send the whole
/// body before they read would get a reset connection instead of the response.
const DISCARDED_BYTES_MAX: usize = 128 * 1024 * 1024;

/// Discarding stops if nothing arrives for this long.
const DISCARD_IDLE_TIMEOUT: Duration = Duration::from_secs(2);

/// Longest time for discarding.
const DISCARD_TIMEOUT: Duration = Duration::from_secs(30);

const DISCARD_BUFFER_BYTES: usize = 16 * 1024;

pub(crate) struct ClientStream {
    stream: Box<dyn Io>,
    connection: Arc<Connection>,
    /// Runs while the client does not read, or while a body is discarded.
    timer: Option<Pin<Box<Sleep>>>,
    discard: Option<Discard>,
}

struct Discard {
    until: Instant,
    bytes_left: usize,
}

impl ClientStream {
    pub(crate) fn new(stream: Box<dyn Io>, connection: Arc<Connection>) -> Self {
        Self { stream, connection, timer: None, discard: None }
    }

    /// Records activity if the write made progress; fails if it was blocked for [`WRITE_TIMEOUT`].
    fn check_write_timeout<T>(
        &mut self,
        written: Poll<io::Result<T>>,
        context: &mut Context<'_>,
    ) -> Poll<io::Result<T>> {
        if written.is_ready() {
            self.timer = None;
            self.connection.record_io();
            return written;
        }
        let timer = self.timer.get_or_insert_with(|| Box::pin(tokio::time::sleep(WRITE_TIMEOUT)));
        timer.as_mut().poll(context).map(|()| Err(io::ErrorKind::TimedOut.into()))
    }

    /// Completes when the client has closed the connection, or when a time or size limit is reached.
    fn poll_discard(&mut self, context: &mut Context<'_>) -> Poll<()> {
        let new = || Discard { until: Instant::now() + DISCARD_TIMEOUT, bytes_left: DISCARDED_BYTES_MAX };
        let discard = self.discard.get_or_insert_with(new);
        let timer = self.timer.get_or_insert_with(|| Box::pin(tokio::time::sleep(DISCARD_IDLE_TIMEOUT)));
        loop {
            let mut buffer = [MaybeUninit::uninit(); DISCARD_BUFFER_BYTES];
            let mut buffer = ReadBuf::uninit(&mut buffer);
            let read = Pin::new(&mut self.stream).poll_read(context, &mut buffer);
            let size = buffer.filled().len();
            match read {
                Poll::Pending => return timer.as_mut().poll(context),
                Poll::Ready(Ok(())) if size > 0 && size <= discard.bytes_left => {
                    discard.bytes_left -= size;
                    timer.as_mut().reset(discard.until.min(Instant::now() + DISCARD_IDLE_TIMEOUT));
                }
                Poll::Ready(_) => return Poll::Ready(()),
            }
        }
    }
}

impl AsyncRead for ClientStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let read = Pin::new(&mut self.stream).poll_read(context, buffer);
        if read.is_ready() {
            self.connection.record_io();
        }
        read
    }
}

impl AsyncWrite for ClientStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.stream).poll_write(context, bytes);
        self.check_write_timeout(written, context)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.stream).poll_write_vectored(context, bytes);
        self.check_write_timeout(written, context)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    /// Ends the response. Then discards what the client still sends, if the request was rejected before its
    /// body had arrived.
    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        // The write side is already shut down while input is discarded.
        if self.discard.is_none() {
            ready!(Pin::new(&mut self.stream).poll_shutdown(context))?;
            self.timer = None;
        }
        if self.connection.has_unread_body() {
            ready!(self.poll_discard(context));
        }
        Poll::Ready(Ok(()))
    }
}

/// A request body that marks its connection as idle while it waits for the client.
pub(crate) struct RequestBody {
    body: Incoming,
    connection: Arc<Connection>,
    awaiting: Option<AwaitingBody>,
    has_ended: bool,
}

impl RequestBody {
    pub(crate) fn new(body: Incoming, connection: Arc<Connection>) -> Self {
        let has_ended = body.is_end_stream();
        Self { body, connection, awaiting: None, has_ended }
    }
}

impl Drop for RequestBody {
    fn drop(&mut self) {
        self.connection.set_unread_body(!self.has_ended);
    }
}

impl Body for RequestBody {
    type Data = Bytes;
    type Error = hyper::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, hyper::Error>>> {
        let frame = Pin::new(&mut self.body).poll_frame(context);
        match &frame {
            Poll::Pending if self.awaiting.is_none() => {
                self.awaiting = Some(self.connection.mark_awaiting_body());
            }
            Poll::Pending => {}
            Poll::Ready(frame) => {
                self.awaiting = None;
                self.has_ended = self.body.is_end_stream() || !matches!(frame, Some(Ok(_)));
            }
        }
        frame
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
