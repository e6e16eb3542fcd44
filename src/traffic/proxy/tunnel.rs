//! Connections in TCP mode, and HTTP connections after an upgrade: bytes are copied in both directions.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite, copy_bidirectional_with_sizes};
use tokio::time::{Instant, timeout};

use super::activity::{Activity, Monitored, StallDetector};
use super::service::Service;

/// Buffer size per direction.
const BUFFER_BYTES: usize = 16 << 10;
const CHECK_INTERVAL: Duration = Duration::from_secs(60);
/// A connection with one closed direction ends after an hour without data. Others may be idle forever; keep-alive
/// probes of the kernel detect lost peers.
const HALF_CLOSED_CHECKS_MAX: u32 = 60;
/// Time for a client to take the last data of an instance that has stopped reading.
const LAST_DATA_TIMEOUT: Duration = Duration::from_secs(5);

/// Connects a client to an instance. If no instance accepts, closes the client's connection.
pub async fn forward_connection(client: impl AsyncRead + AsyncWrite + Unpin, service: &Service) {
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
                return copy(client, upstream).await;
            }
            Err(error) => {
                tracing::debug!(task = %request.endpoint.task, %error, "connect failed");
                tried.push(Arc::clone(&request));
            }
        }
    }
    service.counts.count_failure();
}

/// Copies bytes until both directions have ended, or one of the connections fails.
pub async fn copy(
    client: impl AsyncRead + AsyncWrite + Unpin,
    upstream: impl AsyncRead + AsyncWrite + Unpin,
) {
    let activity = Arc::<Activity>::default();
    let (mut client, mut upstream) = (Monitored::new(client, &activity), Monitored::new(upstream, &activity));
    let mut copy = pin!(async {
        // Errors are ignored, since both connections are closed in any case.
        let _ = copy_bidirectional_with_sizes(&mut client, &mut upstream, BUFFER_BYTES, BUFFER_BYTES).await;
        if upstream.has_failed_write() {
            // The instance may have said why it closed the connection.
            let _ = timeout(LAST_DATA_TIMEOUT, tokio::io::copy(&mut upstream, &mut client)).await;
        }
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
