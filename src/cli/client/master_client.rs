//! Connects to the masters of a cluster, and moves on to the next one when one fails.

use std::error::Error;
use std::io;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Once};
use std::time::Duration;

use bytes::Bytes;
use http_body_util::Empty;
use hyper::body::{Body, Incoming};
use hyper::http::request;
use hyper::{Request, Response, StatusCode, header};
use tokio::time::timeout;

use super::consent::Consent;
use super::master_urls::{MasterUrl, MasterUrls};
use crate::output::print_note;
use crate::output::screen::confirm;
use crate::{ExitError, exit_code};
use platformd_base::env::net::TcpStream;
use platformd_base::transport::{HandshakeProblem, HttpsConnector, Io, send_http};
use platformd_core::api_types::datacenters::DATACENTERS_PATH;
use platformd_core::domain::DatacenterName;

/// Longest time to connect to the only master, including the TLS handshake.
pub(crate) const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

/// The same if there are other masters to try, and the longest wait for `/ready`.
const FAILOVER_TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Clone)]
pub struct MasterClient {
    pub url: MasterUrls,
    /// Value of the `Authorization` header.
    pub authorization: Option<String>,
    pub(crate) source: CredentialSource,
    /// The stored login that applies, and whether its name has been printed.
    pub(crate) context: Option<(String, Arc<Once>)>,
    /// To which the master passes all requests on.
    pub(crate) datacenter: Option<DatacenterName>,
    /// Whether the master is known to do so.
    has_datacenters: Arc<AtomicBool>,
    /// Whether requests ask for the master's own copy of the state.
    pub(crate) reads_copy: bool,
    pub consent: Consent,
    /// `None` unless the URLs start with `https://`.
    https: Option<HttpsConnector>,
}

/// Where [`MasterClient::authorization`] comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CredentialSource {
    File,
    Environment,
    Context,
    Other,
}

/// Whose certificates a client accepts.
#[derive(Clone, Copy)]
pub(crate) enum Trust<'a> {
    System,
    File(&'a Path),
    Pem(&'a str),
}

/// Whether a request may go to a second master after the first may have received it.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Effect {
    Reads,
    Writes,
}

/// No master has responded.
pub(crate) struct NoResponse {
    /// Each URL that was tried, with what happened.
    problems: Vec<(String, String)>,
    handshake: Option<HandshakeProblem>,
    /// Whether a master may have received a write.
    pub(crate) may_have_changed: bool,
    /// Replaces the advice that follows from the other fields.
    advice: Option<&'static str>,
}

impl MasterClient {
    /// `urls` are separated by commas. `ca_file` replaces the certificates of the system.
    pub fn new(
        urls: String,
        authorization: Option<String>,
        ca_file: Option<&Path>,
    ) -> Result<Self, ExitError> {
        Self::with(MasterUrls::parse(&urls)?, authorization, ca_file.map_or(Trust::System, Trust::File))
    }

    /// Accepts only certificates that one of those in `pem` has issued.
    pub fn trusting(urls: &str, authorization: Option<String>, pem: &str) -> Result<Self, ExitError> {
        Self::with(MasterUrls::parse(urls)?, authorization, Trust::Pem(pem))
    }

    pub(crate) fn with(
        url: MasterUrls,
        authorization: Option<String>,
        trust: Trust,
    ) -> Result<Self, ExitError> {
        let connector = || {
            match trust {
            Trust::System => HttpsConnector::new(None).map_err(|error| {
                format!("cannot check the certificate of {url}: {error}; install ca-certificates, or pass --ca-file")
            }),
            Trust::File(file) => HttpsConnector::new(Some(file))
                .map_err(|error| format!("cannot use --ca-file {}: {error}; expected PEM", file.display())),
            Trust::Pem(pem) => HttpsConnector::trusting(pem)
                .map_err(|error| format!("cannot use the certificates for {url}: {error}; run 'platformd login'")),
        }
        };
        let https = url.is_https().then(connector).transpose();
        let https = https.map_err(|text| ExitError::new(exit_code::USAGE, text))?;
        let (source, has_datacenters) = (CredentialSource::Other, Arc::default());
        Ok(Self {
            url,
            authorization,
            source,
            context: None,
            datacenter: None,
            has_datacenters,
            reads_copy: false,
            consent: Consent::default(),
            https,
        })
    }

    /// A client for other URLs, with the same trust and without credentials.
    pub(crate) fn anonymous_at(&self, urls: &str) -> Result<Self, ExitError> {
        let url = MasterUrls::parse(urls)?;
        if url.is_https() && self.https.is_none() {
            return Self::with(url, None, Trust::System);
        }
        Ok(Self { url, authorization: None, context: None, datacenter: None, ..self.clone() })
    }

    /// Guards against a slip: asks on a terminal, unless the command has `--yes`.
    pub(crate) fn confirm(&self, question: &str) -> Result<(), ExitError> {
        if self.consent == Consent::Given { Ok(()) } else { confirm(question) }
    }

    pub(crate) fn has_token(&self) -> bool {
        self.authorization.as_ref().is_some_and(|value| value.starts_with("Bearer "))
    }

    /// Prints the name of the context once. Call it before a change, or a question about one.
    pub(crate) fn announce(&self) {
        if let Some((name, once)) = &self.context {
            once.call_once(|| print_note(&format!("using context {name} ({})", self.url)));
        }
    }

    /// The error for a response that refuses the credentials, or their absence, for this `reason`.
    pub(crate) fn refusal(&self, reason: &str) -> ExitError {
        let (url, reason) = (&self.url, reason.trim().trim_end_matches('.'));
        let context = self.context.as_ref().map(|(name, _)| name.as_str()).unwrap_or_default();
        let text = match self.source {
            _ if self.authorization.is_none() => format!(
                "master {url} requires a user and password, or a token; run 'platformd login {url}', set \
                 PLATFORMD_TOKEN, or pass --http-credentials FILE"
            ),
            CredentialSource::File => {
                format!("master {url} refused the user in --http-credentials: {reason}")
            }
            CredentialSource::Environment => format!("master {url} refused PLATFORMD_TOKEN: {reason}"),
            CredentialSource::Context => format!(
                "master {url} refused the token of context {context}: {reason}; 'platformd login' stores another"
            ),
            CredentialSource::Other => format!("master {url} refused the credentials: {reason}"),
        };
        ExitError::new(exit_code::FAILED, text)
    }

    /// Calls `send` with a connection to the first master that accepts one, and waits for at most `limit`. Repeats a read
    /// on the other masters if this one fails. A write is sent once.
    pub(crate) async fn exchange<T, Sending: Future<Output = anyhow::Result<(StatusCode, T)>>>(
        &self,
        effect: Effect,
        limit: Duration,
        send: impl FnMut(MasterConnection) -> Sending,
    ) -> Result<T, NoResponse> {
        if effect == Effect::Writes && self.url.has_several() && !self.url.is_working() {
            // A master that hangs, or has no leader, still accepts connections.
            let ask = |connection: MasterConnection| async {
                let response = connection.send(Request::builder(), "/ready", Empty::<Bytes>::new()).await?;
                Ok((response.status(), ()))
            };
            let _none_may_be_ready = self.try_each(Effect::Reads, FAILOVER_TIMEOUT, ask).await;
        }
        self.check_for_datacenters().await?;
        if effect == Effect::Writes {
            self.announce();
        }
        self.try_each(effect, limit, send).await
    }

    /// An older master would ignore `dc` on Marathon's paths, and change its own datacenter.
    async fn check_for_datacenters(&self) -> Result<(), NoResponse> {
        if self.datacenter.is_none() || self.has_datacenters.load(Ordering::Relaxed) {
            return Ok(());
        }
        let ask = |connection: MasterConnection| async move {
            let local = MasterConnection { datacenter: None, ..connection };
            let status =
                local.send(Request::builder(), DATACENTERS_PATH, Empty::<Bytes>::new()).await?.status();
            Ok((status, status))
        };
        match self.try_each(Effect::Reads, CONNECT_TIMEOUT, ask).await? {
            StatusCode::OK => self.has_datacenters.store(true, Ordering::Relaxed),
            // The request itself is refused, too, with a better message.
            StatusCode::UNAUTHORIZED => {}
            status => {
                let advice =
                    Some("--dc needs masters that know datacenters; upgrade them, or check their leader");
                return Err(NoResponse {
                    advice,
                    ..NoResponse::new(self, format!("{status} for {DATACENTERS_PATH}"))
                });
            }
        }
        Ok(())
    }

    async fn try_each<T, Sending: Future<Output = anyhow::Result<(StatusCode, T)>>>(
        &self,
        effect: Effect,
        limit: Duration,
        mut send: impl FnMut(MasterConnection) -> Sending,
    ) -> Result<T, NoResponse> {
        let mut failure =
            NoResponse { problems: Vec::new(), handshake: None, may_have_changed: false, advice: None };
        let mut server_error = None;
        for (position, url) in self.url.in_turn() {
            let connection = match self.connect(url).await {
                Ok(connection) => connection,
                Err(error) => {
                    failure.handshake = failure.handshake.or(HandshakeProblem::of(&error));
                    failure.problems.push((url.text.clone(), error.to_string()));
                    continue;
                }
            };
            let late = |_| Err(anyhow::anyhow!("no response within {} s", limit.as_secs()));
            match timeout(limit, send(connection)).await.unwrap_or_else(late) {
                Ok((status, response)) if status.is_server_error() => {
                    server_error = Some((position, response));
                }
                Ok((_, response)) => {
                    self.url.select(position, true);
                    return Ok(response);
                }
                Err(error) => {
                    self.url.select(position + 1, false);
                    failure.may_have_changed = effect == Effect::Writes;
                    failure.problems.push((url.text.clone(), format!("{error:#}")));
                }
            }
            if effect == Effect::Writes {
                break;
            }
        }
        let (position, response) = server_error.ok_or(failure)?;
        self.url.select(position, false);
        Ok(response)
    }

    pub(crate) async fn connect(&self, url: &MasterUrl) -> io::Result<MasterConnection> {
        let connecting = async {
            let stream = TcpStream::connect((url.address.host(), url.address.port())).await?;
            // For `exec`, which sends keystrokes one by one.
            stream.set_nodelay(true)?;
            io::Result::<Box<dyn Io>>::Ok(match self.https.as_ref().filter(|_| url.is_https) {
                Some(https) => Box::new(https.connect(url.address.host(), stream).await?),
                None => Box::new(stream),
            })
        };
        let limit = if self.url.has_several() { FAILOVER_TIMEOUT } else { CONNECT_TIMEOUT };
        let late = |_| io::Error::other(format!("no connection within {} s", limit.as_secs()));
        let stream = timeout(limit, connecting).await.map_err(late)??;
        let (authorization, datacenter) = (self.authorization.clone(), self.datacenter.clone());
        Ok(MasterConnection {
            stream,
            url: url.clone(),
            authorization,
            datacenter,
            reads_copy: self.reads_copy,
        })
    }
}

/// Carries one request.
pub(crate) struct MasterConnection {
    stream: Box<dyn Io>,
    url: MasterUrl,
    authorization: Option<String>,
    datacenter: Option<DatacenterName>,
    reads_copy: bool,
}

impl MasterConnection {
    pub(crate) async fn send(
        self,
        mut request: request::Builder,
        path: &str,
        body: impl Body<Data = Bytes, Error: Error + Send + Sync + 'static> + Send + 'static,
    ) -> anyhow::Result<Response<Incoming>> {
        if let Some(authorization) = self.authorization {
            request = request.header(header::AUTHORIZATION, authorization);
        }
        let separator = if path.contains('?') { '&' } else { '?' };
        // Every master answers these by itself, and they have no such parameter.
        let is_local = path
            .split('?')
            .next()
            .is_some_and(|it| it == "/v1/members" || it.starts_with("/v1/") && it.ends_with("/logs"));
        let parameter = match self.datacenter {
            Some(name) => format!("{separator}dc={name}"),
            None if self.reads_copy && !is_local => format!("{separator}stale=true"),
            None => String::new(),
        };
        let request = request.uri(format!("{}{path}{parameter}", self.url.prefix));
        let request = request.header(header::HOST, self.url.address.as_str()).body(body)?;
        Ok(send_http(self.stream, request, std::future::pending()).await?)
    }
}

impl NoResponse {
    pub(crate) fn new(master: &MasterClient, problem: String) -> Self {
        Self {
            problems: vec![(master.url.to_string(), problem)],
            handshake: None,
            may_have_changed: false,
            advice: None,
        }
    }
}

impl From<NoResponse> for ExitError {
    fn from(failure: NoResponse) -> Self {
        let problems = failure.problems.iter().map(|(url, problem)| format!("master {url}: {problem}"));
        let problems = problems.collect::<Vec<_>>().join("; nor from ");
        let advice = match failure.handshake {
            _ if failure.may_have_changed => {
                "the change may or may not have happened; check before you repeat it"
            }
            Some(HandshakeProblem::UnknownAuthority) => {
                "its certificate is from an unknown authority; run 'platformd login URL', or pass --ca-file"
            }
            Some(HandshakeProblem::OtherName) => {
                "use a name of its certificate, or add this one to its --http-hosts"
            }
            Some(HandshakeProblem::InvalidCertificate) => {
                "check its certificate, and the clocks of both machines"
            }
            Some(HandshakeProblem::NoTls) => {
                "this port does not use TLS; use the port of its --https, or http://"
            }
            None => "check that it is running, or name another with --url or PLATFORMD_URL",
        };
        let advice = failure.advice.unwrap_or(advice);
        Self::new(exit_code::FAILED, format!("no usable response from {problems}; {advice}"))
    }
}
