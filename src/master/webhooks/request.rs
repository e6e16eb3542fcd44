//! Sends one request to the URL of a receiver. No error contains the URL, which is a secret.

use std::time::Duration;

use http_body_util::Full;
use hyper::body::Bytes;
use hyper::{Request, Uri, header};
use tokio::time::{sleep, timeout};

use platformd_base::env::blocking;
use platformd_base::transport::{HttpsConnector, Io, connect_outbound, send_http};
use platformd_core::api_types::notifications::Notification;

const URL_BYTES_MAX: usize = 2048;
const SEND_TIMEOUT: Duration = Duration::from_secs(10);

pub struct Webhook {
    uri: Uri,
    has_tls: bool,
    host: String,
    authority: String,
}

impl Webhook {
    /// # Errors
    /// What was expected instead.
    pub fn parse(url: &str) -> Result<Self, String> {
        let expected =
            || format!("expected an http or https URL of at most {URL_BYTES_MAX} bytes, without a user");
        let uri: Uri = url.parse().ok().filter(|_| url.len() <= URL_BYTES_MAX).ok_or_else(expected)?;
        let (Some(scheme @ ("http" | "https")), Some(authority)) = (uri.scheme_str(), uri.authority()) else {
            return Err(expected());
        };
        let host = authority.host().to_owned();
        if host.is_empty()
            || authority.as_str().contains('@')
            || (authority.port().is_none() && *authority != *host)
        {
            return Err(expected());
        }
        Ok(Self { has_tls: scheme == "https", host, authority: authority.to_string(), uri })
    }

    pub fn origin(&self) -> String {
        format!("{}://{}", self.uri.scheme_str().unwrap_or_default(), self.authority)
    }

    /// Without a message, the request is a GET.
    pub(super) async fn send(&self, message: Option<&Notification>) -> Result<(), String> {
        let late = |_| format!("no answer within {} s", SEND_TIMEOUT.as_secs());
        timeout(SEND_TIMEOUT, self.exchange(message)).await.map_err(late)?
    }

    async fn exchange(&self, message: Option<&Notification>) -> Result<(), String> {
        let target =
            format!("{}{}", self.uri.path(), self.uri.query().map(|it| format!("?{it}")).unwrap_or_default());
        let request = Request::builder().uri(target).header(header::HOST, &self.authority);
        let request = request.header(header::USER_AGENT, "platformd");
        let request = match message.map(serde_json::to_vec).transpose().map_err(|error| error.to_string())? {
            Some(body) => request
                .method("POST")
                .header(header::CONTENT_TYPE, "application/json")
                .body(Full::new(Bytes::from(body))),
            None => request.body(Full::default()),
        };
        let request = request.map_err(|_| "the URL is invalid")?;
        let stream = self.connect().await.map_err(|error| format!("cannot connect: {error}"))?;
        let response =
            send_http(stream, request, sleep(SEND_TIMEOUT)).await.map_err(|error| error.to_string())?;
        let status = response.status();
        if status.is_success() { Ok(()) } else { Err(format!("it answered with {status}")) }
    }

    async fn connect(&self) -> std::io::Result<Box<dyn Io>> {
        let port = self.uri.port_u16().unwrap_or(if self.has_tls { 443 } else { 80 });
        let stream = connect_outbound(&format!("{}:{port}", self.host), self.has_tls).await?;
        if !self.has_tls {
            return Ok(Box::new(stream));
        }
        let connector = blocking(|| HttpsConnector::new(None)).await?;
        Ok(Box::new(connector.connect(self.host.trim_matches(['[', ']']), stream).await?))
    }
}
