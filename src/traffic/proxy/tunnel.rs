//! Connections in TCP mode, and HTTP connections after an upgrade: bytes are copied in both directions.

use std::io::{self, ErrorKind};
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::future::{Either, select};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, split};
use tokio::time::{Instant, timeout};

use super::activity::{Activity, Monitored, StallDetector};
use super::reset::{LAST_DATA_TIMEOUT, ResetSwitch};
use super::service::Service;

/// Buffer size per direction.
const BUFFER_BYTES: usize = 16 << 10;
const CHECK_INTERVAL: Duration = Duration::from_secs(60);
/// A connection with one closed direction ends after an hour without data. Others may be idle forever; keep-alive
/// probes of the kernel detect lost peers.
const HALF_CLOSED_CHECKS_MAX: u32 = 60;

/// Connects a client to an instance. If no instance accepts, closes the client's connection.
pub async fn forward_connection(
    client: impl AsyncRead + AsyncWrite + Unpin,
    reset: &ResetSwitch,
    service: &Service,
) {
    let (mut tried, started_at) = (Vec::new(), Instant::now());
    loop {
        let Some(request) = service.begin_request(&tried) else {
            if !service.wait_for_instance(started_at).await {
                break;
            }
            tried.clear();
            continue;
        };
        if !tried.is_empty() {
            service.counts.count_retry();
        }
        match request.connect().await {
            Ok(upstream) => {
                service.counts.count_connection();
                reset.turn_on();
                return copy(client, upstream.for_tunnel()).await;
            }
            Err(error) => {
                tracing::debug!(task = %request.endpoint.task, %error, "connect failed");
                tried.push(Arc::clone(&request));
            }
        }
    }
    service.counts.count_failure();
}

/// Copies bytes until both directions have ended, or one of the connections fails. Only a clean end is passed on as a
/// shutdown, so both must be [resetting streams](super::reset).
pub async fn copy(
    client: impl AsyncRead + AsyncWrite + Unpin,
    upstream: impl AsyncRead + AsyncWrite + Unpin,
) {
    let activity = Arc::<Activity>::default();
    let (from_client, to_client) = split(Monitored::new(client, &activity));
    let (from_upstream, to_upstream) = split(Monitored::new(upstream, &activity));
    let is_broken = AtomicBool::new(false);
    let mut copy = pin!(async {
        let up = pin!(copy_one_way(from_client, to_upstream, &is_broken));
        let down = pin!(copy_one_way(from_upstream, to_client, &is_broken));
        let (end, other) = match select(up, down).await {
            Either::Left((end, other)) => (end, Either::Left(other)),
            Either::Right((end, other)) => (end, Either::Right(other)),
        };
        let _other_end = match end {
            End::Clean => Some(other.await),
            End::WriteFailed => timeout(LAST_DATA_TIMEOUT, other).await.ok(),
            End::ReadFailed => None,
        };
    });
    let mut stall = StallDetector::default();
    loop {
        tokio::select! {
            () = &mut copy => return,
            () = tokio::time::sleep(CHECK_INTERVAL) => {
                let checks = stall.check(activity.transfers());
                if activity.is_half_closed() && checks >= HALF_CLOSED_CHECKS_MAX {
                    return;
                }
            }
        }
    }
}

enum End {
    Clean,
    ReadFailed,
    WriteFailed,
}

/// A socket reports a reset only once. If a write gets it, the next read finds what looks like a clean end, so the
/// directions share `is_broken`.
async fn copy_one_way(
    mut from: impl AsyncRead + Unpin,
    mut to: impl AsyncWrite + Unpin,
    is_broken: &AtomicBool,
) -> End {
    let failed = |error: io::Error| {
        // These follow a clean end, or leave the error to the reader.
        if !matches!(error.kind(), ErrorKind::BrokenPipe | ErrorKind::NotConnected) {
            is_broken.store(true, Ordering::Relaxed);
        }
        End::WriteFailed
    };
    let mut buffer = Vec::with_capacity(BUFFER_BYTES);
    loop {
        match from.read_buf(&mut buffer).await {
            Ok(0) if !is_broken.load(Ordering::Relaxed) => {
                return to.shutdown().await.map_or_else(failed, |()| End::Clean);
            }
            Ok(0) | Err(_) => return End::ReadFailed,
            Ok(_) => {}
        }
        let write = async {
            to.write_all(&buffer).await?;
            to.flush().await
        };
        if let Err(error) = write.await {
            return failed(error);
        }
        buffer.clear();
    }
}
