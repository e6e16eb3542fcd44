//! Connects to the masters of another datacenter, and sends them requests with the link's token.

use std::error::Error;
use std::io;
use std::net::IpAddr;
use std::time::Duration;

use hyper::body::{Body, Incoming};
use hyper::header::{self, HeaderValue};
use hyper::{Request, Response, StatusCode, Uri};
use serde_json::Value;
use tokio::time::timeout;

use crate::service::TOKEN_PREFIX;
use platformd_base::env::net::TcpStream;
use platformd_base::transport::{HandshakeProblem, HttpsConnector, Io, send_http};
use platformd_core::api_types::error::{ERROR_CODE_HEADER, ErrorCode};

/// Longest time to connect, including the TLS handshake.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

const URLS_MAX: usize = 8;
const URL_BYTES_MAX: usize = 300;
const TOKEN_BYTES_MAX: usize = 256;
const CERTIFICATES_BYTES_MAX: usize = 64 << 10;

pub struct LinkClient {
    urls: Vec<LinkUrl>,
    /// `None` if no URL starts with `https://`.
    https: Option<HttpsConnector>,
    authorization: Option<HeaderValue>,
}

struct LinkUrl {
    text: String,
    is_https: bool,
    /// Without brackets.
    host: String,
    port: u16,
    authority: HeaderValue,
}

/// Carries one request.
pub struct LinkConnection {
    /// Position among the URLs of the link.
    pub url: usize,
    stream: Box<dyn Io>,
    authority: HeaderValue,
    authorization: Option<HeaderValue>,
}

impl LinkUrl {
    fn parse(text: &str) -> Option<Self> {
        let uri: Uri =
            text.parse().ok().filter(|_| text.len() <= URL_BYTES_MAX && !text.contains(['@', '#']))?;
        let (is_https, default_port) = match uri.scheme_str()? {
            "https" => (true, 443),
            "http" => (false, 80),
            _ => return None,
        };
        let authority = uri.authority().filter(|_| uri.path() == "/" && uri.query().is_none())?;
        let has_port = authority.as_str() != authority.host();
        Some(Self {
            text: text.to_owned(),
            is_https,
            host: authority.host().trim_matches(['[', ']']).to_owned(),
            port: if has_port { authority.port_u16()? } else { default_port },
            authority: authority.as_str().parse().ok()?,
        })
    }

    fn is_loopback(&self) -> bool {
        self.host == "localhost" || self.host.parse::<IpAddr>().is_ok_and(|address| address.is_loopback())
    }
}

impl LinkClient {
    /// # Errors
    /// What is wrong. It repeats no argument, since any of them may be the token by mistake.
    pub fn new(urls: &[String], token: Option<&str>, certificates: Option<&str>) -> Result<Self, String> {
        if !(1..=URLS_MAX).contains(&urls.len()) {
            return Err(format!("a link has 1 to {URLS_MAX} URLs"));
        }
        let parse = |(text, number): (&String, usize)| {
            LinkUrl::parse(text).ok_or_else(|| format!("URL {number} is invalid; expected https://HOST:PORT"))
        };
        let urls: Vec<LinkUrl> = urls.iter().zip(1..).map(parse).collect::<Result<_, _>>()?;
        if urls.iter().any(|url| !url.is_loopback() && (!url.is_https || token.is_none())) {
            return Err(
                "beyond loopback, a link needs https:// and a token; start the other masters with --https, \
                        and run 'platformd token create' there"
                    .to_owned(),
            );
        }
        if certificates.is_some_and(|pem| pem.len() > CERTIFICATES_BYTES_MAX || pem.contains("PRIVATE KEY")) {
            let limit = CERTIFICATES_BYTES_MAX >> 10;
            return Err(format!("expected at most {limit} KiB of certificates, and no private key"));
        }
        let connector = || certificates.map_or_else(|| HttpsConnector::new(None), HttpsConnector::trusting);
        let https = urls.iter().any(|url| url.is_https).then(connector).transpose().map_err(|error| {
            format!("cannot use the certificates to trust: {error}; pass the output of 'platformd ca' as --ca-file")
        })?;
        Ok(Self { urls, https, authorization: token.map(authorization).transpose()? })
    }

    pub(super) fn url_count(&self) -> usize {
        self.urls.len()
    }

    /// Puts the URL at this position before a problem.
    pub fn at_url(&self, url: usize, problem: &str) -> String {
        format!("{}: {problem}", self.urls.get(url).map_or("", |url| url.text.as_str()))
    }

    pub(super) async fn connect(&self, position: usize) -> Result<LinkConnection, String> {
        let url = self.urls.get(position).ok_or("there is no such URL")?;
        let connecting = async {
            let stream = TcpStream::connect((url.host.as_str(), url.port)).await?;
            stream.set_nodelay(true)?;
            io::Result::<Box<dyn Io>>::Ok(match self.https.as_ref().filter(|_| url.is_https) {
                Some(https) => Box::new(https.connect(&url.host, stream).await?),
                None => Box::new(stream),
            })
        };
        let late = |_| format!("no connection within {} s", CONNECT_TIMEOUT.as_secs());
        let stream = timeout(CONNECT_TIMEOUT, connecting).await.map_err(late)?.map_err(|it| describe(&it))?;
        let (authority, authorization) = (url.authority.clone(), self.authorization.clone());
        Ok(LinkConnection { url: position, stream, authority, authorization })
    }

    /// Tries all URLs in turn, starting at position `first`. The error is that of the last one.
    pub async fn connect_any(&self, first: usize) -> Result<LinkConnection, String> {
        let mut problem = String::new();
        for position in (first..self.urls.len()).chain(0..first) {
            match self.connect(position).await {
                Ok(connection) => return Ok(connection),
                Err(error) => problem = self.at_url(position, &error),
            }
        }
        Err(problem)
    }
}

impl LinkConnection {
    /// See [`send_http`].
    pub async fn send<B>(
        self,
        mut request: Request<B>,
        limit: impl Future<Output = ()> + Send + 'static,
    ) -> hyper::Result<Response<Incoming>>
    where
        B: Body<Data: Send, Error: Into<Box<dyn Error + Send + Sync>>> + Send + 'static,
    {
        request.headers_mut().insert(header::HOST, self.authority);
        if let Some(authorization) = self.authorization {
            request.headers_mut().insert(header::AUTHORIZATION, authorization);
        }
        send_http(self.stream, request, limit).await
    }
}

fn authorization(token: &str) -> Result<HeaderValue, String> {
    let is_token = token.starts_with(TOKEN_PREFIX) && token.len() <= TOKEN_BYTES_MAX;
    let value = HeaderValue::try_from(format!("Bearer {token}")).ok().filter(|_| is_token);
    let mut value =
        value.ok_or("the token is invalid; expected the line that 'platformd token create' prints")?;
    value.set_sensitive(true);
    Ok(value)
}

fn describe(error: &io::Error) -> String {
    let problem = match HandshakeProblem::of(error) {
        None => return error.to_string(),
        Some(HandshakeProblem::UnknownAuthority) => {
            "its certificate is from an unknown authority; add the link with the output of 'platformd ca' as --ca-file"
        }
        Some(HandshakeProblem::OtherName) => "its certificate lacks this name; add it to its --http-hosts",
        Some(HandshakeProblem::InvalidCertificate) => {
            "its certificate is not valid; check it, and the clocks"
        }
        Some(HandshakeProblem::NoTls) => "this port does not use TLS; use the port of its --https",
    };
    problem.to_owned()
}

/// Why the other side refuses the link itself, whatever the request is. Never quotes the body, which could repeat the token.
pub fn link_refusal(response: &Response<Incoming>) -> Option<&'static str> {
    let code = response.headers().get(ERROR_CODE_HEADER)?.to_str().ok()?;
    match serde_json::from_value(Value::from(code)).ok()? {
        ErrorCode::DatacenterUnreachable => {
            Some("it has disconnected this datacenter; run 'platformd datacenters reconnect' there")
        }
        ErrorCode::UnknownDatacenter => Some("it belongs to another datacenter; add the link again"),
        _ if response.status() == StatusCode::UNAUTHORIZED => {
            Some("it does not accept the link's token; create one there, and add the link with it")
        }
        _ => None,
    }
}
