//! Adds and deletes certificates of users, and says which certificate a host name has, and why.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use super::{Caller, ClusterService, ServiceError};
use crate::keyring::Plaintext;
use platformd_core::domain::{AppId, HostRoute, Object, Permission, Timestamp};
use platformd_core::planner::certificates::{Unorderable, why_unorderable};
use platformd_core::state::certificates::{
    CertificateChange, Certificates, OrderRow, OwnCertificate, OwnNames, StoredCertificate,
};
use platformd_core::state::{ClusterState, Command};

const OWN_MAX: usize = 1_000;

const CHAIN_BYTES_MAX: usize = 64 << 10;

/// A certificate of a user needs attention this long before it expires, or when a third of its lifetime is left.
const OWN_NOTICE_MAX: Duration = Duration::from_secs(21 * 86_400);

/// A chain and the key of its first certificate, both PEM.
pub struct NewCertificate {
    pub chain: String,
    pub key: Plaintext,
    pub names: Vec<String>,
    pub not_before: Timestamp,
    pub not_after: Timestamp,
}

impl ClusterService {
    /// Stores a certificate under its first name. Returns that name, and the certificate that had it before.
    pub async fn add_certificate(
        &self,
        caller: &Caller,
        new: NewCertificate,
    ) -> Result<(String, Option<Arc<OwnCertificate>>), ServiceError> {
        caller.authorize(Permission::Admin, Object::Cluster)?;
        let NewCertificate { chain, key, names, not_before, not_after } = new;
        let now = Timestamp::from_millis(self.clock.now_millis());
        let invalid = |message: String| Err(ServiceError::Invalid(message));
        let Some(name) = names.first().cloned() else {
            return invalid(
                "The certificate has no host name. Get one with DNS names in subjectAltName.".to_owned(),
            );
        };
        caller.note_object(name.as_str());
        if not_after <= now {
            return invalid(format!("The certificate expired at {not_after}. Get a new one."));
        } else if not_before > now {
            return invalid(format!("The certificate is not valid before {not_before}. Add it then."));
        } else if chain.len() > CHAIN_BYTES_MAX {
            let size = chain.len();
            return invalid(format!(
                "The chain has {size} bytes; expected at most {CHAIN_BYTES_MAX}. Keep only the certificates of its issuers."
            ));
        }
        let state = self.store.consistent_snapshot().await?;
        let replaced = state.certificates.own.get(&name).cloned();
        if replaced.is_none() && state.certificates.own.len() >= OWN_MAX {
            let message =
                format!("The cluster has {OWN_MAX} added certificates, which is the limit. Delete some.");
            return Err(ServiceError::Conflict(message));
        }
        let key = self.keyring.seal(&state, Certificates::KEY_NAME, &key)?;
        let certificate = Arc::new(StoredCertificate { chain, key, not_before, not_after, stored_at: now });
        self.set_own(caller, &name, Some(OwnCertificate { names, certificate })).await?;
        Ok((name, replaced))
    }

    pub async fn delete_certificate(
        &self,
        caller: &Caller,
        name: &str,
    ) -> Result<Arc<OwnCertificate>, ServiceError> {
        caller.authorize(Permission::Admin, Object::Cluster)?;
        let Some(row) = self.store.consistent_snapshot().await?.certificates.own.get(name).cloned() else {
            return Err(ServiceError::NotFound(format!(
                "No certificate was added as '{name}'. 'platformd cert list' shows those that can be deleted."
            )));
        };
        self.set_own(caller, name, None).await?;
        Ok(row)
    }

    /// Makes the leader order a certificate for `host` without any wait. Returns the apps that have the name.
    /// `has_http` says whether an agent can answer the challenge.
    pub async fn renew_certificate(
        &self,
        caller: &Caller,
        host: &str,
        has_http: bool,
    ) -> Result<Vec<AppId>, ServiceError> {
        caller.authorize(Permission::Admin, Object::Cluster)?;
        let state = self.store.consistent_snapshot().await?;
        let apps = HostRoute::parse(host).map(|route| state.apps_sharing_host(&route)).unwrap_or_default();
        let apps: Vec<AppId> =
            apps.into_iter().filter(|app| state.certificate_hosts(app).contains(host)).cloned().collect();
        if apps.is_empty() {
            return Err(ServiceError::NotFound(format!(
                "No app has the host name '{host}'. 'platformd cert list' shows the names."
            )));
        }
        let obstacle =
            match (order_status(&state.certificates, host), OwnNames::of(&state).find_valid(host)) {
                (_, Some(name)) => {
                    Some(format!("it has your certificate {name}; {}", CertificateReason::NotReplaced))
                }
                (
                    reason @ (CertificateReason::NotPublic
                    | CertificateReason::Wildcard
                    | CertificateReason::AcmeOff),
                    _,
                ) => Some(reason.to_string()),
                _ => (!has_http)
                    .then(|| "no reachable agent listens on --ingress-http; set it on one".to_owned()),
            };
        if let Some(obstacle) = obstacle {
            return Err(ServiceError::Conflict(format!(
                "Cannot order a certificate for {host}: {obstacle}."
            )));
        }
        let now = Timestamp::from_millis(self.clock.now_millis());
        let earlier = state.certificates.orders.get(host).map(|row| OrderRow::clone(row)).unwrap_or_default();
        let row = Some(OrderRow { updated_at: now, retry_at: now, error: None, ..earlier });
        let changes = vec![CertificateChange::SetOrder { host: host.to_owned(), row }];
        self.propose(caller, vec![Command::ChangeCertificates { changes }]).await?;
        Ok(apps)
    }

    async fn set_own(
        &self,
        caller: &Caller,
        name: &str,
        row: Option<OwnCertificate>,
    ) -> Result<(), ServiceError> {
        let changes = vec![CertificateChange::SetOwn { name: name.to_owned(), row }];
        let applied = self.propose(caller, vec![Command::ChangeCertificates { changes }]).await?;
        applied.refusal().map_or(Ok(()), |refusal| Err(refusal.clone().into()))
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CertificateSource<'a> {
    /// Added by a user, under this name.
    Own(&'a str),
    Acme,
    Cluster,
}

impl CertificateSource<'_> {
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Own(_) => "own",
            Self::Acme => "acme",
            Self::Cluster => "cluster",
        }
    }
}

/// Why a host name has no certificate that browsers trust, or is about to lose it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CertificateReason<'a> {
    NotIssued,
    AcmeOff,
    Wildcard,
    NotPublic,
    NotOrdered,
    Ordering,
    OrderFailed { error: &'a str, retry_at: Timestamp },
    NotReplaced,
    NotRenewed,
}

impl fmt::Display for CertificateReason<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::NotIssued => "the leader has not issued one yet; if this lasts, check its log",
            Self::AcmeOff => {
                "ACME is off; run 'platformd settings set acme-email ADDRESS', or use 'platformd cert add'"
            }
            Self::Wildcard => "a wildcard cannot be ordered by ACME; use 'platformd cert add'",
            Self::NotPublic => "the name is not public; let clients trust 'platformd ca --hosts'",
            Self::NotOrdered => "the order waits for its turn, or for a reachable agent with --ingress-http",
            Self::Ordering => "an order by ACME has started",
            Self::OrderFailed { error, retry_at } => {
                return write!(f, "the order failed: {error}; next attempt at {retry_at}");
            }
            Self::NotReplaced => "replace it with 'platformd cert add', or delete it",
            Self::NotRenewed => "the leader has not renewed it; check its log",
        })
    }
}

pub struct HostStatus<'a> {
    pub host: String,
    pub apps: Vec<AppId>,
    pub served: Option<(CertificateSource<'a>, &'a StoredCertificate)>,
    /// Also true after the expiry.
    pub expires_soon: bool,
    pub reason: Option<CertificateReason<'a>>,
    pub order: Option<&'a OrderRow>,
    now: Timestamp,
}

impl HostStatus<'_> {
    /// A failed renewal needs no attention while much time is left.
    pub fn needs_attention(&self) -> bool {
        self.expires_soon
            || matches!(
                (self.served, self.reason),
                (Some((CertificateSource::Cluster, _)), Some(CertificateReason::OrderFailed { .. }))
            )
    }

    /// A sentence for users. `None` if all is well.
    pub fn note(&self) -> Option<String> {
        let (host, reason) = (&self.host, self.reason?);
        Some(match self.served {
            None => format!("{host} has no certificate: {reason}"),
            Some((_, certificate)) if certificate.not_after <= self.now => {
                format!("the certificate of {host} expired at {}: {reason}", certificate.not_after)
            }
            Some((CertificateSource::Cluster, _)) if !self.expires_soon => {
                format!(
                    "{host} has a certificate of the cluster's authority, which browsers do not trust: {reason}"
                )
            }
            Some((_, certificate)) => {
                format!("the certificate of {host} expires at {}: {reason}", certificate.not_after)
            }
        })
    }
}

/// The host names of `apps`, in alphabetical order. `state` must not be limited to a scope.
pub fn host_statuses<'a, 'b>(
    state: &'a ClusterState,
    apps: impl IntoIterator<Item = &'b AppId>,
    now: Timestamp,
) -> Vec<HostStatus<'a>> {
    let mut hosts: BTreeMap<String, Vec<AppId>> = BTreeMap::new();
    for app in apps {
        state
            .certificate_hosts(app)
            .into_iter()
            .for_each(|host| hosts.entry(host).or_default().push(app.clone()));
    }
    let (stored, own_names) = (&state.certificates, OwnNames::of(state));
    let status = |(host, apps): (String, Vec<AppId>)| {
        let own =
            own_names.find(state, &host).and_then(|name| stored.own.key(name).zip(stored.own.get(name)));
        let own = own.map(|(name, row)| (CertificateSource::Own(name), &*row.certificate));
        let issued = stored.issued.get(&host).map(|row| {
            let source =
                if row.directory.is_some() { CertificateSource::Acme } else { CertificateSource::Cluster };
            (source, &*row.certificate)
        });
        let served = own.or(issued);
        let expires_soon = served.is_some_and(|(source, it)| it.not_after.since(now) <= notice(source, it));
        let reason = match served.map(|(source, _)| source) {
            None => Some(CertificateReason::NotIssued),
            Some(CertificateSource::Own(_)) => expires_soon.then_some(CertificateReason::NotReplaced),
            Some(CertificateSource::Cluster) if expires_soon => Some(CertificateReason::NotRenewed),
            Some(CertificateSource::Acme) if !expires_soon && !stored.orders.contains(&host) => None,
            Some(CertificateSource::Acme | CertificateSource::Cluster) => Some(order_status(stored, &host)),
        };
        let order = stored.orders.get(&host).map(|row| &**row);
        HostStatus { host, apps, served, expires_soon, reason, order, now }
    };
    hosts.into_iter().map(status).collect()
}

/// How long before its expiry a certificate needs attention. The leader has then tried to renew it for as long again.
fn notice(source: CertificateSource<'_>, certificate: &StoredCertificate) -> Duration {
    match source {
        CertificateSource::Own(_) => OWN_NOTICE_MAX.min(certificate.lifetime() / 3),
        CertificateSource::Acme | CertificateSource::Cluster => certificate.lifetime() / 6,
    }
}

fn order_status<'a>(stored: &'a Certificates, host: &str) -> CertificateReason<'a> {
    match (why_unorderable(host, stored.directory.as_deref()), stored.orders.get(host)) {
        (Some(Unorderable::NotPublic), _) => CertificateReason::NotPublic,
        (Some(Unorderable::Wildcard), _) => CertificateReason::Wildcard,
        _ if stored.directory.is_none() => CertificateReason::AcmeOff,
        (None, None) => CertificateReason::NotOrdered,
        (None, Some(order)) => order.error.as_deref().map_or(CertificateReason::Ordering, |error| {
            CertificateReason::OrderFailed { error, retry_at: order.retry_at }
        }),
    }
}
