//! The client of an ACME server (RFC 8555), for one name per order and challenges of the type HTTP-01.

mod http;

use std::time::Duration;

use instant_acme::{
    Account, AuthorizationStatus, CertificateIdentifier, ChallengeType, Error, Identifier, NewAccount,
    NewOrder, Order, OrderStatus, RetryPolicy,
};
use tokio::time::sleep;

use self::http::Http;
use super::certificate::signing_request;
use super::{HttpsConnector, PemCertificate, pem};

/// Tokens have 43 characters.
const TOKEN_BYTES_MAX: usize = 256;

/// Once a certificate may exist, a request that fails for a passing reason is repeated after each of these pauses.
const PAUSES: [Duration; 3] = [Duration::from_secs(1), Duration::from_secs(2), Duration::from_secs(4)];

/// For the validation, and again for the certificate.
const POLLING: RetryPolicy = RetryPolicy::new().backoff(1.5).timeout(Duration::from_secs(120));

#[derive(Debug, thiserror::Error)]
#[error("{message}")]
pub struct AcmeError {
    /// Has text of the server.
    pub message: String,
    /// Zero unless the server asks for a wait.
    pub retry_after: Duration,
    pub kind: AcmeErrorKind,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AcmeErrorKind {
    /// The same request may succeed later.
    Passing,
    /// The same, and the wait applies to all names.
    ServerBusy,
    /// The server does not know the account, so a new one is needed.
    AccountUnknown,
    /// In answer to a new order, this means that the account was deactivated.
    Unauthorized,
    /// The order cannot succeed any more.
    Refused,
}

impl AcmeErrorKind {
    pub fn is_passing(self) -> bool {
        matches!(self, Self::Passing | Self::ServerBusy)
    }
}

/// What the server says about the renewal of a certificate. Source: RFC 9773, section 4.2.
pub struct RenewalAdvice {
    /// Start and end, in seconds since the Unix epoch.
    pub window: (i64, i64),
    /// When to ask again.
    pub retry_after: Duration,
}

impl AcmeError {
    pub fn new(message: impl ToString) -> Self {
        Self { message: message.to_string(), retry_after: Duration::ZERO, kind: AcmeErrorKind::Passing }
    }

    fn of_kind(kind: AcmeErrorKind, message: impl ToString) -> Self {
        Self { kind, ..Self::new(message) }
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
        serde_json::to_vec(&created.map_err(|error| http.describe(error, None))?.1).map_err(AcmeError::new)
    }

    /// Creates an order. The server validates nothing yet. `replaced` is the chain that this server has issued for the name.
    pub async fn order(
        &self,
        credentials: &[u8],
        host: &str,
        replaced: Option<&str>,
    ) -> Result<AcmeOrder, AcmeError> {
        let (account, http) = self.account(credentials).await?;
        let names = [Identifier::Dns(host.to_owned())];
        let mut order = None;
        if let Some(id) = replaced.and_then(identifier) {
            // The server may lack renewal information, or know another replacement or another account for the certificate.
            let created = account.new_order(&NewOrder::new(&names).replaces(id)).await;
            match created.map_err(|error| http.describe(error, Some(host))) {
                Err(error) if !error.retry_after.is_zero() => return Err(error),
                created => order = created.ok(),
            }
        }
        let created = async {
            let mut order = match order {
                Some(order) => order,
                None => account.new_order(&NewOrder::new(&names)).await?,
            };
            let challenge = pending_challenge(&mut order, false).await?;
            Ok((order, challenge))
        };
        let (order, challenge) = created.await.map_err(|error| http.describe(error, Some(host)))?;
        Ok(AcmeOrder { challenge, host: host.to_owned(), order, http })
    }

    /// Fetches the certificate of an [`IssuingOrder`] of an earlier attempt.
    pub async fn resume(
        &self,
        credentials: &[u8],
        host: &str,
        url: &str,
        key: &str,
    ) -> Result<PemCertificate, AcmeError> {
        let (account, http) = self.account(credentials).await?;
        let order = account.order(url.to_owned()).await.map_err(|error| http.describe(error, Some(host)))?;
        let order = AcmeOrder { challenge: None, host: host.to_owned(), order, http };
        IssuingOrder { key: key.to_owned(), signing_request: None, order }.complete().await
    }

    /// One result for each chain. `None` if the server has no advice for it.
    pub async fn renewal_advice(
        &self,
        credentials: &[u8],
        chains: &[&str],
    ) -> Result<Vec<Option<RenewalAdvice>>, AcmeError> {
        let (account, http) = self.account(credentials).await?;
        let mut all = Vec::new();
        for chain in chains {
            let info = match identifier(chain) {
                Some(id) => account.renewal_info(&id).await.map_err(|error| http.describe(error, None)),
                None => Err(AcmeError::new("the certificate does not name the key of its issuer")),
            };
            if info.as_ref().is_err_and(|error| error.kind == AcmeErrorKind::ServerBusy) {
                return info.map(|_| all);
            }
            let advice = info.ok().map(|(info, retry_after)| {
                let window = info.suggested_window;
                RenewalAdvice {
                    window: (window.start.unix_timestamp(), window.end.unix_timestamp()),
                    retry_after,
                }
            });
            all.push(advice.filter(|it| it.window.0 < it.window.1));
        }
        Ok(all)
    }

    async fn account(&self, credentials: &[u8]) -> Result<(Account, Http), AcmeError> {
        let damaged = |_| AcmeError::of_kind(AcmeErrorKind::AccountUnknown, "the stored account is damaged");
        let (credentials, http) = (serde_json::from_slice(credentials).map_err(damaged)?, self.http());
        let account = Account::builder_with_http(Box::new(http.clone())).from_credentials(credentials).await;
        Ok((account.map_err(|error| http.describe(error, None))?, http))
    }

    fn http(&self) -> Http {
        Http::new(self.connector.clone())
    }
}

fn identifier(chain: &str) -> Option<CertificateIdentifier<'static>> {
    let chain = pem::chain(chain).ok()?;
    CertificateIdentifier::try_from(chain.first()?).ok().map(CertificateIdentifier::into_owned)
}

pub struct AcmeOrder {
    /// Token and key authorization. `None` if the server has validated the name before.
    pub challenge: Option<(String, String)>,
    host: String,
    order: Order,
    http: Http,
}

impl AcmeOrder {
    /// Lets the server validate the challenge, and creates the key. The server issues nothing yet.
    pub async fn validate(mut self) -> Result<IssuingOrder, AcmeError> {
        validate(&mut self.order).await.map_err(|error| self.http.describe(error, Some(&self.host)))?;
        let (request, key) = signing_request(&self.host).map_err(AcmeError::new)?;
        Ok(IssuingOrder { key, signing_request: Some(request), order: self })
    }
}

/// With its URL and its key, [`AcmeClient::resume`] can finish it.
pub struct IssuingOrder {
    /// PEM.
    pub key: String,
    /// `None` if the order was resumed.
    signing_request: Option<Vec<u8>>,
    order: AcmeOrder,
}

impl IssuingOrder {
    pub fn url(&self) -> &str {
        self.order.order.url()
    }

    /// Asks for the certificate, and downloads it.
    pub async fn complete(mut self) -> Result<PemCertificate, AcmeError> {
        let mut pauses = PAUSES.into_iter();
        let chain = loop {
            let error = match self.download().await {
                Ok(Some(chain)) => break chain,
                Ok(None) => {
                    return Err(AcmeError::of_kind(AcmeErrorKind::Refused, "the order has no certificate"));
                }
                Err(error) => self.order.http.describe(error, Some(&self.order.host)),
            };
            match pauses.next().filter(|pause| error.kind.is_passing() && error.retry_after <= *pause) {
                Some(pause) => sleep(pause).await,
                None => return Err(error),
            }
        };
        let unusable = |why: &str| {
            AcmeError::of_kind(
                AcmeErrorKind::Refused,
                format!("the ACME server sent an unusable certificate: {why}"),
            )
        };
        let certificate =
            PemCertificate::parse(&chain, &self.key).map_err(|error| unusable(&error.to_string()))?;
        if !certificate.names.contains(&self.order.host) || certificate.not_after <= certificate.not_before {
            return Err(unusable("it has another name, or no lifetime"));
        }
        Ok(certificate)
    }

    /// Asks for the state first, since an earlier request may have arrived although its response has not.
    async fn download(&mut self) -> Result<Option<String>, Error> {
        let order = &mut self.order.order;
        let state = order.refresh().await?;
        match (state.status, state.error.clone(), &self.signing_request) {
            (OrderStatus::Ready, _, Some(request)) => order.finalize_csr(request).await?,
            (OrderStatus::Processing | OrderStatus::Valid, ..) => {}
            (_, Some(problem), _) => return Err(Error::Api(problem)),
            _ => return Ok(None),
        }
        order.poll_certificate(&POLLING).await.map(Some)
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

async fn validate(order: &mut Order) -> Result<(), Error> {
    pending_challenge(order, true).await?;
    if order.poll_ready(&POLLING).await? == OrderStatus::Invalid {
        let mut authorizations = order.authorizations();
        let mut authorization =
            authorizations.next().await.ok_or("the authorization of a failed order")??;
        let problem = authorization.refresh().await?.challenges.iter().find_map(|it| it.error.clone());
        return Err(problem.map_or(Error::Str("the reason for a failed validation"), Error::Api));
    }
    Ok(())
}
