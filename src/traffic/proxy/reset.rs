//! Connections that end with a reset unless they were shut down, so that the other side cannot take a part for the whole.
//!
//! The option is set in advance, so the kernel also resets them if the proxy is killed.

use std::io::{self, IoSlice};
use std::os::fd::AsFd as _;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use rustix::net::sockopt;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::runtime::Handle;
use tokio::time::{Instant, sleep};

use super::tcp_info::TcpInfo;

/// Time for one side to take the last data of the other, which has failed. That may say why.
pub const LAST_DATA_TIMEOUT: Duration = Duration::from_secs(5);
const DELIVERY_CHECK_INTERVAL: Duration = Duration::from_millis(10);

/// Reaches a stream below TLS and HTTP. It stays off for messages that show their own end.
#[derive(Clone, Default)]
pub struct ResetSwitch(Arc<AtomicBool>);

impl ResetSwitch {
    pub fn turn_on(&self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

pub struct ResettingStream {
    pub socket: TcpStream,
    pub switch: ResetSwitch,
    state: State,
}

#[derive(PartialEq, Eq)]
enum State {
    Plain,
    Armed,
    Ended,
}

impl ResettingStream {
    pub fn new(socket: TcpStream) -> Self {
        Self { socket, switch: ResetSwitch::default(), state: State::Plain }
    }

    pub fn arm(&mut self) {
        self.switch.turn_on();
        self.follow_switch();
    }

    /// Discards the outstanding data when the stream is dropped.
    pub fn abort(&mut self) {
        self.set_state(State::Ended, Some(Duration::ZERO));
    }

    fn set_state(&mut self, state: State, linger: Option<Duration>) {
        let _best_effort = sockopt::set_socket_linger(&self.socket, linger);
        self.state = state;
    }

    fn follow_switch(&mut self) -> Pin<&mut TcpStream> {
        if self.state == State::Plain && self.switch.0.load(Ordering::Relaxed) {
            self.set_state(State::Armed, Some(Duration::ZERO));
        }
        Pin::new(&mut self.socket)
    }
}

impl Drop for ResettingStream {
    /// A reset discards what has not arrived yet, so a copy of the socket delays it.
    fn drop(&mut self) {
        self.follow_switch();
        if self.state == State::Armed
            && let Ok(socket) = self.socket.as_fd().try_clone_to_owned().map(std::net::TcpStream::from)
            && is_delivering(&socket)
            && let Ok(runtime) = Handle::try_current()
        {
            let deadline = Instant::now() + LAST_DATA_TIMEOUT;
            runtime.spawn(async move {
                while is_delivering(&socket) && Instant::now() < deadline {
                    sleep(DELIVERY_CHECK_INTERVAL).await;
                }
            });
        }
    }
}

fn is_delivering(socket: &std::net::TcpStream) -> bool {
    socket.peer_addr().is_ok() && TcpInfo::of(socket).is_some_and(|it| it.unacked > 0 || it.notsent_bytes > 0)
}

impl AsyncRead for ResettingStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.follow_switch().poll_read(cx, buffer)
    }
}

impl AsyncWrite for ResettingStream {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.follow_switch().poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.follow_switch().poll_write_vectored(cx, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.socket.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if std::mem::replace(&mut self.state, State::Ended) == State::Armed {
            self.set_state(State::Ended, None);
        }
        Pin::new(&mut self.socket).poll_shutdown(cx)
    }
}
