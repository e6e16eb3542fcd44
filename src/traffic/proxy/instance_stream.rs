//! Connections to instances. They fail soon if the instance's host has died, but never because the instance is slow.
//!
//! The kernel of a live host acknowledges packets, whatever the instance does. Keep-alive probes check this on idle
//! connections. The kernel sends none while data is outstanding, so a timer checks the acknowledgements during that time.
//! `TCP_USER_TIMEOUT` is no substitute: it also ends connections to a live instance that does not read for a while.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use rustix::net::sockopt;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::time::{Instant, Sleep, sleep};

use super::reset::ResettingStream;
use super::tcp_info::TcpInfo;

/// An idle connection fails 11 s after the last packet of the host.
const KEEPALIVE_TIME: Duration = Duration::from_secs(5);
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(2);
const KEEPALIVE_PROBES: u32 = 3;
/// A connection with outstanding data fails after this time without an acknowledgement, and up to two checks.
const SILENCE_MILLIS_MAX: u32 = 10_000;
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

pub struct InstanceStream {
    stream: ResettingStream,
    /// Set when the host is lost, so that other instances are preferred.
    is_avoided: Arc<AtomicBool>,
    check: Pin<Box<Sleep>>,
    /// Whether data was written since a check found everything acknowledged.
    is_checking: bool,
    /// Whether the previous check found the host silent. The answer to a packet may have been on its way then.
    was_silent: bool,
    /// See [`InstanceStream::read_despite_failed_writes`].
    ignores_closed_reader: bool,
}

impl InstanceStream {
    pub fn new(stream: TcpStream, is_avoided: Arc<AtomicBool>) -> io::Result<Self> {
        stream.set_nodelay(true)?;
        sockopt::set_tcp_keepidle(&stream, KEEPALIVE_TIME)?;
        sockopt::set_tcp_keepintvl(&stream, KEEPALIVE_INTERVAL)?;
        sockopt::set_tcp_keepcnt(&stream, KEEPALIVE_PROBES)?;
        sockopt::set_socket_keepalive(&stream, true)?;
        let check = Box::pin(sleep(CHECK_INTERVAL));
        Ok(Self {
            stream: ResettingStream::new(stream),
            is_avoided,
            check,
            is_checking: true,
            was_silent: false,
            ignores_closed_reader: false,
        })
    }

    /// Discards data that is written after the instance has closed the connection, until the end of the stream is read.
    ///
    /// A server may respond and close before it has read the request, for example with 413. hyper gives up at the first
    /// failed write, without reading that response.
    pub fn read_despite_failed_writes(self) -> Self {
        Self { ignores_closed_reader: true, ..self }
    }

    /// For a tunnel: reports all failures, and ends with a reset unless it is shut down.
    pub fn for_tunnel(mut self) -> Self {
        self.stream.arm();
        Self { ignores_closed_reader: false, ..self }
    }

    fn start_checks(&mut self, cx: &mut Context<'_>) {
        if !self.is_checking {
            self.is_checking = true;
            self.check.as_mut().reset(Instant::now() + CHECK_INTERVAL);
            // A read may be waiting already, and would not be polled again.
            let _pending = self.check.as_mut().poll(cx);
        }
    }

    /// Completes if the host does not acknowledge outstanding data.
    fn poll_lost(&mut self, cx: &mut Context<'_>) -> Poll<io::Error> {
        while self.is_checking && self.check.as_mut().poll(cx).is_ready() {
            let info = TcpInfo::of(&self.stream.socket).unwrap_or_default();
            let is_silent = is_silent(&info);
            if is_silent && self.was_silent {
                // Discards the outstanding data. Otherwise the instance would get it if the host came back.
                self.stream.abort();
                return Poll::Ready(io::ErrorKind::TimedOut.into());
            }
            self.was_silent = is_silent;
            self.is_checking = info.unacked > 0 || info.notsent_bytes > 0;
            if self.is_checking {
                self.check.as_mut().reset(Instant::now() + CHECK_INTERVAL);
            }
        }
        Poll::Pending
    }

    /// Fails an operation that waits for a lost host.
    fn supervise<T>(&mut self, result: Poll<io::Result<T>>, cx: &mut Context<'_>) -> Poll<io::Result<T>> {
        let result = if result.is_pending() { self.poll_lost(cx).map(Err) } else { result };
        if matches!(&result, Poll::Ready(Err(error)) if is_host_lost(error)) {
            self.is_avoided.store(true, Ordering::Relaxed);
        }
        result
    }
}

/// Whether the host has left packets unanswered, and has sent nothing for too long.
fn is_silent(info: &TcpInfo) -> bool {
    let has_unanswered_data = info.unacked > 0 && info.last_data_sent < info.last_ack_recv;
    // While the instance does not read, the kernel sends window probes at growing intervals. One may be lost.
    info.last_ack_recv >= SILENCE_MILLIS_MAX && (has_unanswered_data || info.probes >= 2)
}

/// Whether an error of a connection means that the other host does not answer.
pub fn is_host_lost(error: &io::Error) -> bool {
    use io::ErrorKind::{HostUnreachable, NetworkUnreachable, TimedOut};
    matches!(error.kind(), TimedOut | HostUnreachable | NetworkUnreachable)
}

impl AsyncRead for InstanceStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let filled = buffer.filled().len();
        let result = Pin::new(&mut self.stream).poll_read(cx, buffer);
        if result.is_ready() && buffer.filled().len() == filled {
            self.ignores_closed_reader = false;
        }
        self.supervise(result, cx)
    }
}

impl AsyncWrite for InstanceStream {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.start_checks(cx);
        match Pin::new(&mut self.stream).poll_write(cx, bytes) {
            Poll::Ready(Err(error)) if self.ignores_closed_reader && !is_host_lost(&error) => {
                Poll::Ready(Ok(bytes.len()))
            }
            result => self.supervise(result, cx),
        }
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.start_checks(cx);
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}
