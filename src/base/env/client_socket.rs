//! What handlers know about the TCP connection of an HTTP request, and the timer that closes it when it is idle.

use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use hyper::rt::{Sleep, Timer};
use hyper_util::rt::TokioTimer;

/// Further time for which a connection may be idle after [`ClientSocket::keep_open`].
const KEPT_OPEN: Duration = Duration::from_secs(365 * 24 * 3600);

/// An extension of each request, as an `Arc`.
#[derive(Debug)]
pub struct ClientSocket {
    pub peer: SocketAddr,
    /// The address to which the client has connected, if it has done so over plain TCP.
    pub local: Option<SocketAddr>,
    /// The task that has opened the connection, once a handler has found that out.
    pub owner: OnceLock<String>,
    is_kept_open: AtomicBool,
}

impl ClientSocket {
    pub fn new(peer: SocketAddr, local: Option<SocketAddr>) -> Arc<Self> {
        Arc::new(Self { peer, local, owner: OnceLock::new(), is_kept_open: AtomicBool::new(false) })
    }

    /// For clients that fail if the server closes an idle connection. It still does so when it has too many.
    pub fn keep_open(&self) {
        self.is_kept_open.store(true, Ordering::Relaxed);
    }
}

/// The timer with which hyper waits for the next request.
pub struct IdleTimer(pub Arc<ClientSocket>);

impl Timer for IdleTimer {
    fn sleep(&self, duration: Duration) -> Pin<Box<dyn Sleep>> {
        self.sleep_until(self.now() + duration)
    }

    fn sleep_until(&self, deadline: Instant) -> Pin<Box<dyn Sleep>> {
        let extra = if self.0.is_kept_open.load(Ordering::Relaxed) { KEPT_OPEN } else { Duration::ZERO };
        TokioTimer::new().sleep_until(deadline + extra)
    }

    fn now(&self) -> Instant {
        TokioTimer::new().now()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn does_not_fire_for_connection_that_is_kept_open() {
        let timer = IdleTimer(ClientSocket::new(([127, 0, 0, 1], 1).into(), None));
        let fires = async || {
            tokio::time::timeout(Duration::from_secs(86_400), timer.sleep(Duration::from_secs(60))).await
        };
        assert!(fires().await.is_ok());
        timer.0.keep_open();
        assert!(fires().await.is_err());
    }
}
