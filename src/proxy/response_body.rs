//! Bodies of responses. When the body of an instance's response ends, its connection can serve the next request.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;
use http_body_util::{Either, Full};
use hyper::body::{Body, Frame, Incoming, SizeHint};

use super::http::ClientConnection;
use super::upstream::{OpenRequest, RequestSender};

pub struct ResponseBody {
    content: Either<Incoming, Full<Bytes>>,
    client: Arc<ClientConnection>,
    /// The instance's connection, if the response is forwarded.
    source: Option<(RequestSender, OpenRequest)>,
    has_ended: bool,
}

impl ResponseBody {
    pub fn text(text: String, client: Arc<ClientConnection>) -> Self {
        let content = Either::Right(Full::from(text));
        Self { content, client, source: None, has_ended: false }
    }

    pub fn forwarded(
        body: Incoming,
        client: Arc<ClientConnection>,
        sender: RequestSender,
        request: OpenRequest,
    ) -> Self {
        Self { content: Either::Left(body), client, source: Some((sender, request)), has_ended: false }
    }
}

impl Body for ResponseBody {
    type Data = Bytes;
    type Error = Box<dyn std::error::Error + Send + Sync>;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Self::Error>>> {
        let frame = Pin::new(&mut self.content).poll_frame(cx);
        // Trailers are the last frame. hyper does not poll again after them.
        self.has_ended = match &frame {
            Poll::Ready(None) => true,
            Poll::Ready(Some(Ok(frame))) => frame.is_trailers(),
            Poll::Ready(Some(Err(_))) | Poll::Pending => false,
        };
        frame
    }

    fn is_end_stream(&self) -> bool {
        self.content.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.content.size_hint()
    }
}

impl Drop for ResponseBody {
    fn drop(&mut self) {
        self.client.end_request();
        // hyper does not poll again after the last byte of a body with known length.
        let has_ended = self.has_ended || self.content.is_end_stream();
        if let Some((sender, request)) = self.source.take()
            && has_ended
        {
            self.client.keep_connection(&request, sender);
        }
    }
}
