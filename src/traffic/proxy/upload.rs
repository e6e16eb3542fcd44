//! Bodies of requests. An instance may respond before it has read one.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use http_body_util::{Either, Empty};
use hyper::body::{Body, Frame, Incoming, SizeHint};
use tokio::io::{AsyncRead, AsyncReadExt as _};
use tokio::time::timeout;

use super::client::ClientConnection;
use super::replay::Replay;

/// Limits for [`discard_rest`]: in total, and without data.
const DISCARD_TIME_MAX: Duration = Duration::from_secs(30);
const DISCARD_IDLE_MAX: Duration = Duration::from_secs(5);
const DISCARD_BUFFER_BYTES: usize = 64 << 10;

pub type RequestBody = Either<Either<Upload, Replay>, Empty<Bytes>>;

/// A body that tells the client's connection when it has been read completely.
pub struct Upload {
    body: Incoming,
    client: Arc<ClientConnection>,
}

impl Upload {
    /// `None` if the request has no body.
    pub fn of(body: Incoming, client: &Arc<ClientConnection>) -> Option<Self> {
        (!body.is_end_stream()).then(|| Self { body, client: Arc::clone(client) })
    }
}

impl Body for Upload {
    type Data = Bytes;
    type Error = hyper::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Self::Error>>> {
        let frame = ready!(Pin::new(&mut self.body).poll_frame(cx));
        let has_ended = match &frame {
            None => true,
            Some(Ok(frame)) => frame.is_trailers() || self.body.is_end_stream(),
            Some(Err(_)) => false,
        };
        if has_ended {
            self.client.is_uploading.store(false, Ordering::Relaxed);
        }
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

/// Reads what a client still sends after the last response. Closing at once would reset the connection, and a client
/// that reads only after it has sent everything would never see the response. Source: RFC 9112, section 9.6.
pub async fn discard_rest(mut client: impl AsyncRead + Unpin) {
    let mut buffer = vec![0; DISCARD_BUFFER_BYTES];
    let discard =
        async { while let Ok(Ok(1..)) = timeout(DISCARD_IDLE_MAX, client.read(&mut buffer)).await {} };
    let _closed_in_any_case = timeout(DISCARD_TIME_MAX, discard).await;
}
