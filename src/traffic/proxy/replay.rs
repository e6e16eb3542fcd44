//! Keeps the beginning of a request's body, so that a call that an instance has refused can be sent again.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::{Bytes, BytesMut};
use hyper::HeaderMap;
use hyper::body::{Body, Frame, SizeHint};
use parking_lot::Mutex;

use super::upload::Upload;

/// A call that has sent more is left to its client to repeat.
const KEPT_BYTES_MAX: usize = 64 << 10;

/// The body of a request, for all of its attempts. Dropping it ends the recording.
pub struct Recording(Arc<Mutex<Recorded>>);

struct Recorded {
    rest: Upload,
    /// What has been read. `None` once the body cannot be repeated.
    kept: Option<BytesMut>,
    trailers: Option<HeaderMap>,
    /// Only the latest attempt may read.
    attempt: usize,
    is_read: bool,
}

/// The body of one attempt.
pub struct Replay {
    recorded: Arc<Mutex<Recorded>>,
    attempt: usize,
    /// What earlier attempts have read.
    data: Bytes,
    trailers: Option<HeaderMap>,
}

impl Recording {
    /// Also returns the body of the first attempt.
    pub fn new(rest: Upload) -> (Self, Replay) {
        let recorded =
            Recorded { rest, kept: Some(BytesMut::new()), trailers: None, attempt: 0, is_read: false };
        let recorded = Arc::new(Mutex::new(recorded));
        (Self(Arc::clone(&recorded)), Replay { recorded, attempt: 0, data: Bytes::new(), trailers: None })
    }

    /// The body from its start. `None` if too much of it has been sent.
    pub fn replay(&self) -> Option<Replay> {
        let mut recorded = self.0.lock();
        let data = Bytes::copy_from_slice(recorded.kept.as_ref()?);
        (recorded.attempt, recorded.is_read) = (recorded.attempt + 1, false);
        let (attempt, trailers) = (recorded.attempt, recorded.trailers.clone());
        Some(Replay { recorded: Arc::clone(&self.0), attempt, data, trailers })
    }

    /// Whether the latest attempt has begun to send the body.
    pub fn is_read(&self) -> bool {
        self.0.lock().is_read
    }
}

impl Drop for Recording {
    fn drop(&mut self) {
        self.0.lock().kept = None;
    }
}

impl Recorded {
    fn keep(&mut self, frame: &Frame<Bytes>) {
        let Some(data) = frame.data_ref() else {
            self.trailers = frame.trailers_ref().cloned();
            return;
        };
        self.kept.take_if(|kept| kept.len() + data.len() > KEPT_BYTES_MAX);
        if let Some(kept) = &mut self.kept {
            kept.extend_from_slice(data);
        }
    }
}

impl Body for Replay {
    type Data = Bytes;
    type Error = Box<dyn std::error::Error + Send + Sync>;

    fn poll_frame(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Self::Error>>> {
        let this = self.get_mut();
        let mut recorded = this.recorded.lock();
        if recorded.attempt != this.attempt {
            return Poll::Ready(Some(Err("the request was sent again".into())));
        }
        recorded.is_read = true;
        if !this.data.is_empty() {
            return Poll::Ready(Some(Ok(Frame::data(std::mem::take(&mut this.data)))));
        }
        if let Some(trailers) = this.trailers.take() {
            return Poll::Ready(Some(Ok(Frame::trailers(trailers))));
        }
        let frame = ready!(Pin::new(&mut recorded.rest).poll_frame(cx));
        match &frame {
            Some(Ok(frame)) => recorded.keep(frame),
            Some(Err(_)) => recorded.kept = None,
            None => {}
        }
        Poll::Ready(frame.map(|frame| frame.map_err(Into::into)))
    }

    fn is_end_stream(&self) -> bool {
        let recorded = self.recorded.lock();
        let has_nothing_left =
            self.data.is_empty() && self.trailers.is_none() && recorded.rest.is_end_stream();
        has_nothing_left && recorded.attempt == self.attempt
    }

    fn size_hint(&self) -> SizeHint {
        let rest = self.recorded.lock().rest.size_hint().exact();
        rest.map_or_else(SizeHint::new, |rest| {
            SizeHint::with_exact(rest.saturating_add(self.data.len() as u64))
        })
    }
}
