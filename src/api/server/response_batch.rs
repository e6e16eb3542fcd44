//! Sends the responses to pipelined calls together.
//!
//! Mesos' scheduler library sends calls without waiting for responses, one for each status update. A write for each 202
//! would cost more than the call. Such a response is held only until the task of its connection has nothing else to do.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use platformd_base::transport::Io;

/// Further responses wait until these bytes are written.
const HELD_BYTES_MAX: usize = 16 * 1024;

/// The stream of a client. Clones share it.
#[derive(Clone)]
pub(super) struct ResponseBatch(Arc<Mutex<State>>);

struct State {
    stream: Box<dyn Io>,
    held: Vec<u8>,
    holds_next_write: bool,
}

impl State {
    fn poll_send_held(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.held.is_empty() {
            return Poll::Ready(Ok(()));
        }
        while !self.held.is_empty() {
            match ready!(Pin::new(&mut self.stream).poll_write(context, &self.held))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                written => self.held = self.held.split_off(written),
            }
        }
        Pin::new(&mut self.stream).poll_flush(context)
    }
}

impl ResponseBatch {
    pub(super) fn new(stream: Box<dyn Io>) -> Self {
        Self(Arc::new(Mutex::new(State { stream, held: Vec::new(), holds_next_write: false })))
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The next write is sent with a later one, or at the end of [`Self::poll_connection`].
    pub(super) fn hold_next_write(&self) {
        self.state().holds_next_write = true;
    }

    /// Polls the connection that uses this stream, and then sends what is held. Completes when the connection ends or
    /// fails. What the client does not take yet is sent by a later call.
    pub(super) fn poll_connection(
        &self,
        mut connection: Pin<&mut impl Future>,
        context: &mut Context<'_>,
    ) -> Poll<()> {
        let (mut polled, mut held) = (Poll::Pending, 0);
        // hyper yields after a few requests, although more may have arrived.
        while polled.is_pending() {
            polled = connection.as_mut().poll(context).map(drop);
            let before = std::mem::replace(&mut held, self.state().held.len());
            if held <= before {
                break;
            }
        }
        if held > 0 && matches!(self.state().poll_send_held(context), Poll::Ready(Err(_))) {
            return Poll::Ready(());
        }
        polled
    }
}

impl AsyncRead for ResponseBatch {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.state().stream).poll_read(context, buffer)
    }
}

impl AsyncWrite for ResponseBatch {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(context, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let mut state = self.state();
        let bytes: usize = parts.iter().map(|part| part.len()).sum();
        if std::mem::take(&mut state.holds_next_write) && state.held.len() + bytes <= HELD_BYTES_MAX {
            parts.iter().for_each(|part| state.held.extend_from_slice(part));
            return Poll::Ready(Ok(bytes));
        }
        ready!(state.poll_send_held(context))?;
        Pin::new(&mut state.stream).poll_write_vectored(context, parts)
    }

    fn is_write_vectored(&self) -> bool {
        self.state().stream.is_write_vectored()
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut state = self.state();
        if state.held.is_empty() {
            Pin::new(&mut state.stream).poll_flush(context)
        } else {
            Poll::Ready(Ok(()))
        }
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut state = self.state();
        ready!(state.poll_send_held(context))?;
        Pin::new(&mut state.stream).poll_shutdown(context)
    }
}
