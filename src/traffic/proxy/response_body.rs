//! Bodies of responses. When the body of an instance's response ends, its connection can serve the next request.

use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use http_body_util::{Either, Full};
use hyper::body::{Body, Frame, Incoming, SizeHint};
use hyper::header::{self, HeaderValue};
use hyper::{HeaderMap, Response, StatusCode};

use super::client::ClientRequest;
use super::forward::Sender;
use super::grpc;
use super::outcome::Tally;
use super::upstream::OpenRequest;
use platformd_core::protocol::RequestResult;

/// A response of the proxy itself.
pub enum Reply {
    Error(StatusCode, String),
    /// No instance has responded to a call of gRPC, for this reason.
    FailedCall(String),
    /// With a note for whoever reads the body.
    Redirect(HeaderValue, &'static str),
    /// With status 200.
    Text(String),
    PasswordNeeded,
}

impl Reply {
    pub fn error(status: StatusCode, reason: &str) -> Self {
        Self::Error(status, format!("{reason}\n"))
    }

    pub fn status(&self) -> StatusCode {
        match self {
            Self::Error(status, _) => *status,
            Self::Text(_) | Self::FailedCall(_) => StatusCode::OK,
            Self::PasswordNeeded => StatusCode::UNAUTHORIZED,
            Self::Redirect(..) => StatusCode::PERMANENT_REDIRECT,
        }
    }

    pub fn into_response(self, has_body: bool) -> Response<Content> {
        let mut response = Response::new(());
        *response.status_mut() = self.status();
        let headers = response.headers_mut();
        headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("text/plain; charset=utf-8"));
        let text = match self {
            Self::Error(_, text) | Self::Text(text) => text,
            Self::PasswordNeeded => {
                let challenge = HeaderValue::from_static("Basic realm=\"Protected\", charset=\"UTF-8\"");
                headers.insert(header::WWW_AUTHENTICATE, challenge);
                "a user and a password are needed\n".to_owned()
            }
            Self::Redirect(location, note) => {
                headers.insert(header::LOCATION, location);
                note.to_owned()
            }
            Self::FailedCall(reason) => {
                headers.insert(header::CONTENT_TYPE, HeaderValue::from_static(grpc::CONTENT_TYPE));
                headers.extend(grpc::unavailable(&reason));
                String::new()
            }
        };
        response.map(|()| Content::text(if has_body { text } else { String::new() }))
    }
}

pub struct Content {
    body: Either<Incoming, Full<Bytes>>,
    /// The instance's connection, if the response is forwarded.
    source: Option<(Sender, OpenRequest)>,
    tally: Option<Tally>,
    /// Set for a call of gRPC until its status has been passed on.
    awaits_status: bool,
}

impl Content {
    pub fn text(text: String) -> Self {
        Self { body: Either::Right(Full::from(text)), source: None, tally: None, awaits_status: false }
    }

    pub fn forwarded(body: Incoming, sender: Sender, request: OpenRequest) -> Self {
        Self { body: Either::Left(body), source: Some((sender, request)), tally: None, awaits_status: false }
    }

    /// Lets the body of an instance's response decide the result of its request.
    pub fn counted(mut response: Response<Self>, mut tally: Tally, is_call: bool) -> Response<Self> {
        let status = grpc::status(response.headers()).filter(|_| is_call);
        tally.set_status(response.status());
        tally.set_head(match status {
            Some(status) if grpc::is_server_fault(status) => RequestResult::GrpcError,
            _ => RequestResult::of_status(response.status().as_u16()),
        });
        let awaits_status = is_call && status.is_none() && response.status() == StatusCode::OK;
        (response.body_mut().tally, response.body_mut().awaits_status) = (Some(tally), awaits_status);
        response
    }

    pub fn has_length(&self) -> bool {
        self.body.size_hint().exact().is_some()
    }

    fn end(&mut self, result: RequestResult) {
        if let Some(tally) = &mut self.tally {
            tally.end(result);
        }
    }

    fn end_call(&mut self, trailers: &HeaderMap) {
        if std::mem::take(&mut self.awaits_status) && grpc::status(trailers).is_none_or(grpc::is_server_fault)
        {
            self.end(RequestResult::GrpcError);
        }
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
        let frame = ready!(Pin::new(&mut self.content.body).poll_frame(cx));
        match &frame {
            // Trailers are the last frame. hyper does not poll again after them.
            Some(Ok(frame)) => {
                if let Some(trailers) = frame.trailers_ref() {
                    self.content.end_call(trailers);
                    self.has_ended = true;
                }
            }
            // A reset would reach the client as INTERNAL, on which it does not reconnect.
            None | Some(Err(_)) if self.content.awaits_status => {
                self.content.end(RequestResult::Broken);
                let trailers = grpc::unavailable("the instance ended the call without a status");
                return Poll::Ready(Some(Ok(Frame::trailers(trailers))));
            }
            Some(Err(_)) => self.content.end(RequestResult::Broken),
            None => self.has_ended = true,
        }
        Poll::Ready(frame)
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
        if !has_ended {
            return;
        }
        if let Some(tally) = &mut self.content.tally {
            tally.complete();
        }
        if let Some((Sender::Http1(sender), upstream)) = self.content.source.take() {
            upstream.put_idle(self.request.client.accepted.worker, sender);
        }
    }
}
