//! Describes requests for the log. Of their headers, only `Host` and `X-Request-Id` are read.

mod files;

use std::fmt::Write as _;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use hyper::header::{self, HeaderName, HeaderValue};
use hyper::{Method, Request, StatusCode, Uri};
use percent_encoding::{AsciiSet, CONTROLS, percent_encode};

pub use self::files::RequestFiles;
use super::client::ClientConnection;
use super::service::Service;
use super::workers::Shared;
use platformd_base::env::{self, Clock as _, SystemClock};
use platformd_core::domain::TaskId;
use platformd_core::domain::request_log::LoggedRequests;
use platformd_core::protocol::RequestResult;
use platformd_core::protocol::request_files::{FOR_SINK, NOT_FOR_SINK};

const REQUEST_ID: HeaderName = HeaderName::from_static("x-request-id");
/// Until the head of the response, so that no download or stream counts as slow.
const SLOW: Duration = Duration::from_secs(1);
/// Longer values are cut.
const FIELD_BYTES_MAX: usize = 256;
/// With all that is not ASCII. A value can then neither add a field nor control a terminal.
const ESCAPED: &AsciiSet = &CONTROLS.add(b' ');

pub struct LoggedRequest {
    shared: Arc<Shared>,
    client: IpAddr,
    method: Method,
    host: Option<HeaderValue>,
    uri: Uri,
    id: HeaderValue,
}

pub struct RequestEnd<'a> {
    pub result: RequestResult,
    /// `None` if the client has left before a response.
    pub status: Option<StatusCode>,
    pub time: Duration,
    pub task: Option<&'a TaskId>,
}

impl LoggedRequest {
    /// Gives the request an id unless it has one, so that the app can log it, too.
    pub fn begin<B>(client: &ClientConnection, request: &mut Request<B>) -> Self {
        let new_id = || {
            HeaderValue::try_from(format!("{:016x}", env::random_u64()))
                .unwrap_or(HeaderValue::from_static("-"))
        };
        Self {
            id: request.headers_mut().entry(REQUEST_ID).or_insert_with(new_id).clone(),
            shared: Arc::clone(&client.accepted.shared),
            client: client.origin(request.headers()).unwrap_or(client.accepted.address),
            method: request.method().clone(),
            host: request.headers().get(header::HOST).cloned(),
            uri: request.uri().clone(),
        }
    }

    /// Writes `CLIENT HOST METHOD PATH STATUS TIME INSTANCE ID`, and the result if the status does not tell it.
    pub fn end(&self, service: &Service, RequestEnd { result, status, time, task }: RequestEnd<'_>) {
        let (routes, is_problem) = (service.routes(), result.is_error() || time >= SLOW);
        if !is_problem && routes.logging.requests != LoggedRequests::All {
            return;
        }
        let mark = if routes.logging.goes_to_sink { FOR_SINK } else { NOT_FOR_SINK };
        let mut line = String::with_capacity(FIELD_BYTES_MAX);
        let _never_fails = write!(line, "{} {} {mark} {}", SystemClock.now_millis(), routes.app, self.client);
        // An absolute URL may have a password before its host.
        let host = self.host.as_ref().and_then(|host| host.as_bytes().rsplit(|byte| *byte == b'@').next());
        push_field(&mut line, host.unwrap_or_default());
        for value in [self.method.as_str(), self.uri.path(), status.as_ref().map_or("", StatusCode::as_str)] {
            push_field(&mut line, value.as_bytes());
        }
        let instance = task.and_then(TaskId::parts).map(|(instance, _)| instance);
        let _never_fails =
            write!(line, " {}ms {}", time.as_millis(), instance.as_ref().map_or("-", |it| it.short()));
        push_field(&mut line, self.id.as_bytes());
        if status.is_none_or(|status| RequestResult::of_status(status.as_u16()) != result) {
            push_field(&mut line, result.as_str().as_bytes());
        }
        line.push('\n');
        self.shared.request_files.add(line, is_problem);
    }
}

fn push_field(line: &mut String, value: &[u8]) {
    line.push_str(if value.is_empty() { " -" } else { " " });
    line.extend(percent_encode(value.get(..FIELD_BYTES_MAX).unwrap_or(value), ESCAPED));
}
