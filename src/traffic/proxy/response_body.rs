//! Bodies of responses. When the body of an instance's response ends, its connection can serve the next request.

use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::Bytes;
use http_body_util::{Either, Full};
use hyper::body::{Body, Frame, Incoming, SizeHint};
use hyper::header::{self, HeaderValue};
use hyper::{Response, StatusCode};
use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};

use super::client::ClientRequest;
use super::forward::Sender;
use super::grpc;
use super::upstream::OpenRequest;

/// The status `UNAVAILABLE` of gRPC, and the characters that its messages escape.
const UNAVAILABLE: &str = "14";
const ESCAPED: &AsciiSet = &CONTROLS.add(b'%');

/// A response of the proxy itself.
pub enum Reply {
    Error(StatusCode, String),
    /// No instance has responded to a call of gRPC, for this reason.
    FailedCall(String),
    Redirect(HeaderValue),
    /// The key authorization of an ACME challenge.
    Challenge(String),
}

impl Reply {
    pub fn error(status: StatusCode, reason: &str) -> Self {
        Self::Error(status, format!("{reason}\n"))
    }

    pub fn into_response(self, has_body: bool) -> Response<Content> {
        let mut response = Response::new(());
        let headers = response.headers_mut();
        headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("text/plain; charset=utf-8"));
        let (status, text) = match self {
            Self::Error(status, text) => (status, text),
            Self::Challenge(text) => (StatusCode::OK, text),
            Self::Redirect(location) => {
                headers.insert(header::LOCATION, location);
                (StatusCode::PERMANENT_REDIRECT, String::new())
            }
            Self::FailedCall(reason) => {
                headers.insert(header::CONTENT_TYPE, HeaderValue::from_static(grpc::CONTENT_TYPE));
                headers.insert("grpc-status", HeaderValue::from_static(UNAVAILABLE));
                if let Ok(message) = utf8_percent_encode(&reason, ESCAPED).to_string().try_into() {
                    headers.insert("grpc-message", message);
                }
                (StatusCode::OK, String::new())
            }
        };
        *response.status_mut() = status;
        response.map(|()| Content::text(if has_body { text } else { String::new() }))
    }
}

pub struct Content {
    body: Either<Incoming, Full<Bytes>>,
    /// The instance's connection, if the response is forwarded.
    source: Option<(Sender, OpenRequest)>,
}

impl Content {
    pub fn text(text: String) -> Self {
        Self { body: Either::Right(Full::from(text)), source: None }
    }

    pub fn forwarded(body: Incoming, sender: Sender, request: OpenRequest) -> Self {
        Self { body: Either::Left(body), source: Some((sender, request)) }
    }
}

pub struct ResponseBody {
    content: Content,
    request: ClientRequest,
    has_ended: bool,
}

impl ResponseBody {
    pub fn new(content: Content, request: ClientRequest) -> Self {
        Self { content, request, has_ended: false }
    }
}

impl Body for ResponseBody {
    type Data = Bytes;
    type Error = Box<dyn std::error::Error + Send + Sync>;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Self::Error>>> {
        let frame = Pin::new(&mut self.content.body).poll_frame(cx);
        // Trailers are the last frame. hyper does not poll again after them.
        self.has_ended = match &frame {
            Poll::Ready(None) => true,
            Poll::Ready(Some(Ok(frame))) => frame.is_trailers(),
            Poll::Ready(Some(Err(_))) | Poll::Pending => false,
        };
        frame
    }

    fn is_end_stream(&self) -> bool {
        self.content.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.content.body.size_hint()
    }
}

impl Drop for ResponseBody {
    fn drop(&mut self) {
        // hyper does not poll again after the last byte of a body with known length.
        let has_ended = self.has_ended || self.content.body.is_end_stream();
        if let Some((Sender::Http1(sender), upstream)) = self.content.source.take()
            && has_ended
        {
            upstream.put_idle(self.request.client.accepted.worker, sender);
        }
    }
}
