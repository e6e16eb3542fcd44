//! The client of an ACME server (RFC 8555), for one name per order and challenges of the type HTTP-01.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt as _, Limited};
use hyper::header::{HOST, RETRY_AFTER};
use hyper::{Request, Uri};
use instant_acme::{
    Account, AuthorizationStatus, BodyWrapper, BytesResponse, ChallengeType, Error, HttpClient, Identifier,
    NewAccount, NewOrder, Order, OrderStatus, RetryPolicy,
};

use super::certificate::signing_request;
use super::{HandshakeProblem, HttpsConnector, PemCertificate, send_http};
use crate::env::net::TcpStream;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);

/// The largest response is a chain of a few KiB.
const RESPONSE_BYTES_MAX: usize = 64 << 10;

/// Tokens have 43 characters.
const TOKEN_BYTES_MAX: usize = 256;

const RETRY_AFTER_MAX: Duration = Duration::from_secs(7 * 86_400);

/// The wait after a rate limit for which the server names none.
const RATE_LIMIT_WAIT: Duration = Duration::from_secs(3_600);

/// For the validation, and again for the certificate.
const POLLING: RetryPolicy = RetryPolicy::new().backoff(1.5).timeout(Duration::from_secs(120));

#[derive(Debug, thiserror::Error)]
#[error("{message}")]
pub struct AcmeError {
    /// Has text of the server.
    pub message: String,
    /// Zero unless the server asks for a wait.
    pub retry_after: Duration,
    /// The server does not know the account, so a new one is needed.
    pub is_account_unknown: bool,
}

impl AcmeError {
    pub fn new(message: impl ToString) -> Self {
        Self { message: message.to_string(), retry_after: Duration::ZERO, is_account_unknown: false }
    }
}

pub struct AcmeClient {
    /// An HTTPS URL.
    pub directory: String,
    pub email: String,
    pub connector: HttpsConnector,
}

impl AcmeClient {
    /// Trusts `certificates` (PEM), or else those of the system.
    ///
    /// # Errors
    /// If there are none.
    pub fn new(directory: String, email: String, certificates: Option<&str>) -> Result<Self, String> {
        let connector = match certificates {
            Some(pem) => HttpsConnector::trusting(pem).map_err(|error| format!("acme-ca-file: {error}")),
            None => HttpsConnector::new(None).map_err(|error| {
                format!("cannot load the system's CAs: {error}; install them, or set acme-ca-file")
            }),
        };
        Ok(Self { directory, email, connector: connector? })
    }

    /// Creates an account, and agrees to the terms of service. Returns its credentials, which include a private key.
    pub async fn register(&self) -> Result<Vec<u8>, AcmeError> {
        let (http, contact) = (self.http(), format!("mailto:{}", self.email));
        let account =
            NewAccount { contact: &[&contact], terms_of_service_agreed: true, only_return_existing: false };
        let builder = Account::builder_with_http(Box::new(http.clone()));
        let created = builder.create(&account, self.directory.clone(), None).await;
        serde_json::to_vec(&created.map_err(|error| http.describe(error))?.1).map_err(AcmeError::new)
    }

    /// Creates an order. The server validates nothing yet.
    pub async fn order(&self, credentials: &[u8], host: &str) -> Result<AcmeOrder, AcmeError> {
        let http = self.http();
        let credentials = serde_json::from_slice(credentials).map_err(|_| AcmeError {
            is_account_unknown: true,
            ..AcmeError::new("the stored account is damaged")
        })?;
        let created = async {
            let account =
                Account::builder_with_http(Box::new(http.clone())).from_credentials(credentials).await?;
            let mut order = account.new_order(&NewOrder::new(&[Identifier::Dns(host.to_owned())])).await?;
            let challenge = pending_challenge(&mut order, false).await?;
            Ok((order, challenge))
        };
        let (order, challenge) = created.await.map_err(|error| http.describe(error))?;
        Ok(AcmeOrder { challenge, host: host.to_owned(), order, http })
    }

    fn http(&self) -> Http {
        Http { connector: self.connector.clone(), retry_after: Arc::default() }
    }
}

pub struct AcmeOrder {
    /// Token and key authorization. `None` if the server has validated the name before.
    pub challenge: Option<(String, String)>,
    host: String,
    order: Order,
    http: Http,
}

impl AcmeOrder {
    /// Lets the server validate the challenge, and gets a certificate with a new key.
    pub async fn complete(mut self) -> Result<PemCertificate, AcmeError> {
        let (request, key) = signing_request(&self.host).map_err(AcmeError::new)?;
        let chain = finish(&mut self.order, &request).await.map_err(|error| self.http.describe(error))?;
        let unusable =
            |why: &str| AcmeError::new(format!("the ACME server sent an unusable certificate: {why}"));
        let certificate =
            PemCertificate::parse(&chain, &key).map_err(|error| unusable(&error.to_string()))?;
        if !certificate.names.contains(&self.host) || certificate.not_after <= certificate.not_before {
            return Err(unusable("it has another name, or no lifetime"));
        }
        Ok(certificate)
    }
}

/// With `is_served`, also asks for the validation.
async fn pending_challenge(order: &mut Order, is_served: bool) -> Result<Option<(String, String)>, Error> {
    let mut authorizations = order.authorizations();
    let Some(mut authorization) = authorizations.next().await.transpose()? else { return Ok(None) };
    if authorization.status != AuthorizationStatus::Pending {
        return Ok(None);
    }
    let challenge =
        authorization.challenge(ChallengeType::Http01).filter(|it| it.token.len() <= TOKEN_BYTES_MAX);
    let mut challenge = challenge.ok_or(Error::Unsupported("challenges of the type HTTP-01"))?;
    if is_served {
        challenge.set_ready().await?;
    }
    Ok(Some((challenge.token.clone(), challenge.key_authorization().as_str().to_owned())))
}

/// Returns the chain.
async fn finish(order: &mut Order, signing_request: &[u8]) -> Result<String, Error> {
    pending_challenge(order, true).await?;
    if order.poll_ready(&POLLING).await? == OrderStatus::Invalid {
        let mut authorizations = order.authorizations();
        let mut authorization =
            authorizations.next().await.ok_or("the authorization of a failed order")??;
        let problem = authorization.refresh().await?.challenges.iter().find_map(|it| it.error.clone());
        return Err(problem.map_or(Error::Str("the reason for a failed validation"), Error::Api));
    }
    order.finalize_csr(signing_request).await?;
    order.poll_certificate(&POLLING).await
}

#[derive(Clone)]
struct Http {
    connector: HttpsConnector,
    /// The seconds in `Retry-After` of the last response, if that was an error.
    retry_after: Arc<AtomicU64>,
}

impl Http {
    async fn send(&self, mut request: Request<BodyWrapper<Bytes>>) -> Result<BytesResponse, String> {
        let uri = request.uri().clone();
        let authority = uri.authority().filter(|_| uri.scheme_str() == Some("https"));
        let authority = authority.ok_or("expected a URL that starts with https://")?;
        let host = authority.host().trim_matches(['[', ']']);
        request.headers_mut().insert(HOST, authority.as_str().parse().map_err(|_| "invalid host")?);
        *request.uri_mut() = uri.path_and_query().cloned().map(Uri::from).unwrap_or_default();
        let stream =
            TcpStream::connect(format!("{}:{}", authority.host(), authority.port_u16().unwrap_or(443))).await;
        let stream = self.connector.connect(host, stream.map_err(|error| error.to_string())?).await;
        let stream = stream.map_err(|error| match HandshakeProblem::of(&error) {
            Some(HandshakeProblem::UnknownAuthority) => {
                format!("{error}; set acme-ca-file to its CA")
            }
            _ => error.to_string(),
        })?;
        let response = send_http(stream, request, std::future::pending()).await;
        let (parts, body) = response.map_err(|error| error.to_string())?.into_parts();
        let wait = parts.headers.get(RETRY_AFTER).filter(|_| parts.status.as_u16() >= 400);
        self.retry_after
            .store(wait.and_then(|it| it.to_str().ok()?.parse().ok()).unwrap_or(0), Ordering::Relaxed);
        let body =
            Limited::new(body, RESPONSE_BYTES_MAX).collect().await.map_err(|error| error.to_string())?;
        Ok(BytesResponse { parts, body: Box::new(body.to_bytes()) })
    }

    fn describe(&self, error: Error) -> AcmeError {
        let retry_after = Duration::from_secs(self.retry_after.load(Ordering::Relaxed)).min(RETRY_AFTER_MAX);
        let problem = match error {
            Error::Api(problem) => problem,
            Error::Json(error) => {
                let message =
                    format!("the response is not that of an ACME server ({error}); check acme-directory");
                return AcmeError { retry_after, ..AcmeError::new(message) };
            }
            other => return AcmeError { retry_after, ..AcmeError::new(other) },
        };
        // Source of the types: RFC 8555, 6.7.
        let kind = problem.r#type.as_deref().and_then(|urn| urn.rsplit(':').next()).unwrap_or("unknown");
        AcmeError {
            message: format!(
                "the ACME server refused ({kind}): {}",
                problem.detail.as_deref().unwrap_or("no details")
            ),
            retry_after: if kind == "rateLimited" && retry_after.is_zero() {
                RATE_LIMIT_WAIT
            } else {
                retry_after
            },
            is_account_unknown: kind == "accountDoesNotExist",
        }
    }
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
