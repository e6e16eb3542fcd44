//! The requests to an ACME server, and what its errors mean.

use std::pin::Pin;
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use bytes::Bytes;
use http_body_util::{BodyExt as _, Limited};
use hyper::header::{HOST, RETRY_AFTER};
use hyper::{Request, StatusCode, Uri};
use instant_acme::{BodyWrapper, BytesResponse, Error, HttpClient};
use parking_lot::Mutex;

use super::{AcmeError, AcmeErrorKind};
use crate::env::{Clock as _, SystemClock};
use crate::transport::{HandshakeProblem, HttpsConnector, connect_outbound, send_http};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);

/// The largest response is a chain of a few KiB.
const RESPONSE_BYTES_MAX: usize = 64 << 10;

const RETRY_AFTER_MAX: Duration = Duration::from_secs(7 * 86_400);

/// The wait after a rate limit for which the server names none.
const RATE_LIMIT_WAIT: Duration = Duration::from_secs(3_600);

#[derive(Clone)]
pub(super) struct Http {
    connector: HttpsConnector,
    /// The status of the last response and its `Retry-After`. `None` if the last request got none.
    last: Arc<Mutex<Option<(StatusCode, Duration)>>>,
}

impl Http {
    pub(super) fn new(connector: HttpsConnector) -> Self {
        Self { connector, last: Arc::default() }
    }

    fn replace_last(&self, last: Option<(StatusCode, Duration)>) -> Option<(StatusCode, Duration)> {
        std::mem::replace(&mut self.last.lock(), last)
    }

    async fn send(&self, mut request: Request<BodyWrapper<Bytes>>) -> Result<BytesResponse, String> {
        self.replace_last(None);
        let uri = request.uri().clone();
        let authority = uri.authority().filter(|_| uri.scheme_str() == Some("https"));
        let authority = authority.ok_or("expected a URL that starts with https://")?;
        let host = authority.host().trim_matches(['[', ']']);
        request.headers_mut().insert(HOST, authority.as_str().parse().map_err(|_| "invalid host")?);
        *request.uri_mut() = uri.path_and_query().cloned().map(Uri::from).unwrap_or_default();
        let address = format!("{}:{}", authority.host(), authority.port_u16().unwrap_or(443));
        let stream = connect_outbound(&address, /* has_tls */ true).await;
        let stream = self.connector.connect(host, stream.map_err(|error| error.to_string())?).await;
        let stream = stream.map_err(|error| match HandshakeProblem::of(&error) {
            Some(HandshakeProblem::UnknownAuthority) => {
                format!("{error}; set acme-ca-file to its CA")
            }
            _ => error.to_string(),
        })?;
        let response = send_http(stream, request, std::future::pending()).await;
        let (parts, body) = response.map_err(|error| error.to_string())?.into_parts();
        let body =
            Limited::new(body, RESPONSE_BYTES_MAX).collect().await.map_err(|error| error.to_string())?;
        let wait = parts
            .headers
            .get(RETRY_AFTER)
            .and_then(|it| parse_wait(it.to_str().ok()?, SystemClock.now_millis()));
        self.replace_last(Some((parts.status, wait.unwrap_or_default())));
        Ok(BytesResponse { parts, body: Box::new(body.to_bytes()) })
    }

    /// `host` is the name that the request was about.
    pub(super) fn describe(&self, error: Error, host: Option<&str>) -> AcmeError {
        describe(error, self.replace_last(None), host)
    }
}

/// Seconds or a date. Source: RFC 9110, section 10.2.3.
fn parse_wait(text: &str, now_millis: i64) -> Option<Duration> {
    let of_date = || {
        let date = httpdate::parse_http_date(text).ok()?.duration_since(UNIX_EPOCH).ok()?;
        Some(date.saturating_sub(Duration::from_millis(now_millis.try_into().ok()?)))
    };
    text.parse().map(Duration::from_secs).ok().or_else(of_date).map(|wait| wait.min(RETRY_AFTER_MAX))
}

fn describe(error: Error, last: Option<(StatusCode, Duration)>, host: Option<&str>) -> AcmeError {
    let failed = last.filter(|(status, _)| status.as_u16() >= 400);
    let (status, retry_after) =
        (failed.map(|(status, _)| status), failed.map(|(_, wait)| wait).unwrap_or_default());
    let kind = match status {
        Some(StatusCode::SERVICE_UNAVAILABLE) if !retry_after.is_zero() => AcmeErrorKind::ServerBusy,
        Some(StatusCode::TOO_MANY_REQUESTS) if host.is_none() => AcmeErrorKind::ServerBusy,
        _ => AcmeErrorKind::Passing,
    };
    let is_overloaded = status.is_some_and(|it| it.is_server_error() || it == StatusCode::TOO_MANY_REQUESTS);
    let problem = match (error, status) {
        (Error::Api(problem), _) if problem.r#type.is_some() => problem,
        (error, status) => {
            let message = match (error, status) {
                (_, Some(status)) if is_overloaded => format!("the ACME server answered with {status}"),
                (_, Some(status)) => format!("the ACME server answered with {status}; check acme-directory"),
                (Error::Json(error), _) => {
                    format!("the response is not that of an ACME server ({error}); check acme-directory")
                }
                (other, _) => other.to_string(),
            };
            return AcmeError { message, retry_after, kind };
        }
    };
    // Source of the types: RFC 8555, 6.7.
    let name = problem.r#type.as_deref().and_then(|urn| urn.rsplit(':').next()).unwrap_or("unknown");
    let detail = problem.detail.as_deref().unwrap_or("no details");
    let kind = match name {
        "accountDoesNotExist" => AcmeErrorKind::AccountUnknown,
        "unauthorized" => AcmeErrorKind::Unauthorized,
        // Only the text says what a limit counts.
        "rateLimited" if host.is_none_or(|host| detail.contains("account") && !detail.contains(host)) => {
            AcmeErrorKind::ServerBusy
        }
        "rateLimited" | "badNonce" => kind,
        _ if is_overloaded => kind,
        _ => AcmeErrorKind::Refused,
    };
    let retry_after =
        if name == "rateLimited" && retry_after.is_zero() { RATE_LIMIT_WAIT } else { retry_after };
    AcmeError { message: format!("the ACME server refused ({name}): {detail}"), retry_after, kind }
}

impl HttpClient for Http {
    fn request(
        &self,
        request: Request<BodyWrapper<Bytes>>,
    ) -> Pin<Box<dyn Future<Output = Result<BytesResponse, Error>> + Send>> {
        let (http, server) =
            (self.clone(), request.uri().authority().map(ToString::to_string).unwrap_or_default());
        Box::pin(async move {
            let sent = tokio::time::timeout(REQUEST_TIMEOUT, http.send(request)).await;
            let sent =
                sent.unwrap_or_else(|_| Err(format!("no response in {} s", REQUEST_TIMEOUT.as_secs())));
            sent.map_err(|why| Error::Other(format!("cannot reach the ACME server {server}: {why}").into()))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MINUTE: Duration = Duration::from_secs(60);

    #[test]
    fn reads_waits_as_seconds_or_dates() {
        assert_eq!(parse_wait("60", 0), Some(MINUTE));
        assert_eq!(parse_wait("Thu, 01 Jan 1970 00:02:00 GMT", 60_000), Some(MINUTE));
        assert_eq!(parse_wait("Thu, 01 Jan 1970 00:00:00 GMT", 60_000), Some(Duration::ZERO));
        assert_eq!((parse_wait("99999999999", 0), parse_wait("soon", 0)), (Some(RETRY_AFTER_MAX), None));
    }

    #[test]
    fn tells_limits_of_the_account_from_those_of_a_name() {
        let kind = |name: &str, detail: &str, status: u16| {
            let problem =
                serde_json::json!({"type": format!("urn:ietf:params:acme:error:{name}"), "detail": detail});
            let last = Some((StatusCode::from_u16(status).unwrap(), Duration::ZERO));
            describe(Error::Api(serde_json::from_value(problem).unwrap()), last, Some("a.example")).kind
        };
        assert_eq!(kind("rateLimited", "too many orders of this account", 429), AcmeErrorKind::ServerBusy);
        assert_eq!(
            kind("rateLimited", "this account failed too often for a.example", 429),
            AcmeErrorKind::Passing
        );
        assert_eq!(kind("serverInternal", "", 500), AcmeErrorKind::Passing);
        assert_eq!(kind("malformed", "no such order", 404), AcmeErrorKind::Refused);
        let page = Error::Json(serde_json::from_str::<u8>("<html>").unwrap_err());
        let error = describe(page, Some((StatusCode::SERVICE_UNAVAILABLE, MINUTE)), Some("a.example"));
        assert_eq!((error.kind, error.retry_after), (AcmeErrorKind::ServerBusy, MINUTE));
        assert_eq!(error.message, "the ACME server answered with 503 Service Unavailable");
    }
}
