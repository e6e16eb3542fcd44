//! Certificates for host names: those that users add, those that the leader obtains, and its orders by ACME.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::{AuthorityRow, ClusterState, Refusal, Sealed, Table};
use crate::domain::{AppId, Timestamp, is_in_ingress_group};

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Certificates {
    /// Added by users, by their first name.
    pub own: Table<String, OwnCertificate>,
    /// Obtained by the leader, by host name.
    pub issued: Table<String, IssuedCertificate>,
    /// Orders that run or have failed, by host name.
    pub orders: Table<String, OrderRow>,
    /// Signs only certificates for host names. Deployers choose these names, so clients of the API must not trust it.
    pub authority: Option<Arc<AuthorityRow>>,
    /// The leader's `acme-directory`. `None` if it orders no certificates.
    pub directory: Option<String>,
    pub account: Option<Arc<AcmeAccount>>,
    /// Each order moves this time ahead, which limits their rate across leaders.
    pub orders_paced_until: Timestamp,
    pub scope: HostScope,
}

/// Which host names need certificates besides those that every ingress serves.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct HostScope {
    /// Each app's `NAME.localhost`, in `platformd dev`.
    pub has_localhost: bool,
    /// The virtual hosts of these groups of marathon-lb.
    pub groups: BTreeSet<String>,
}

impl HostScope {
    pub const GROUPS_MAX: usize = 100;
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredCertificate {
    /// PEM, leaf first.
    pub chain: String,
    /// PEM, sealed under the name [`Certificates::KEY_NAME`].
    pub key: Sealed,
    pub not_before: Timestamp,
    pub not_after: Timestamp,
    pub stored_at: Timestamp,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OwnCertificate {
    /// Host names and wildcards, in lowercase.
    pub names: Vec<String>,
    pub certificate: Arc<StoredCertificate>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct IssuedCertificate {
    /// The ACME directory that issued it; `None` for [`Certificates::authority`].
    pub directory: Option<String>,
    pub certificate: Arc<StoredCertificate>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct OrderRow {
    /// Attempts since the last success, including one that runs.
    pub attempts: u32,
    /// Those of `attempts` that got as far as the validation, and so count against the authority's limits for the name.
    pub validations: u32,
    pub updated_at: Timestamp,
    /// No attempt starts before this time.
    pub retry_at: Timestamp,
    /// Why the last attempt that ended has failed.
    pub error: Option<String>,
    pub challenge: Option<Challenge>,
    /// From level 6 on.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub issuing: Option<Issuing>,
}

/// An order whose certificate may exist, and then counts against the authority's limits. The next attempt fetches it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Issuing {
    pub url: String,
    /// PEM, sealed under the name [`Certificates::KEY_NAME`].
    pub key: Sealed,
    /// [`OrderRow::attempts`] when it was created.
    pub attempt: u32,
}

/// Of the type HTTP-01. Neither field is secret.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Challenge {
    pub token: String,
    pub key_authorization: String,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AcmeAccount {
    pub directory: String,
    pub email: String,
    /// Sealed under the name [`Certificates::ACCOUNT_NAME`].
    pub credentials: Sealed,
}

/// `None` deletes a row.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum CertificateChange {
    SetOwn {
        name: String,
        row: Option<OwnCertificate>,
    },
    /// Encrypts a key that was stored in the clear. Ignored unless the certificate still has `chain`.
    EncryptOwn {
        name: String,
        chain: String,
        key: Sealed,
    },
    SetIssued {
        host: String,
        row: Option<IssuedCertificate>,
    },
    SetOrder {
        host: String,
        row: Option<OrderRow>,
    },
    PaceOrders {
        until: Timestamp,
    },
    SetAuthority(Arc<AuthorityRow>),
    /// Another directory has other limits, so this deletes all orders.
    SetDirectory(Option<String>),
    SetAccount(Option<Arc<AcmeAccount>>),
    SetScope(HostScope),
}

impl Certificates {
    pub const KEY_NAME: &str = "certificate";
    pub const AUTHORITY_NAME: &str = "host-authority";
    pub const ACCOUNT_NAME: &str = "acme-account";

    pub(super) fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Skips `issued`, whose keys are encrypted only after that of the authority.
    pub(super) fn has_encrypted_values(&self) -> bool {
        self.authority.iter().any(|row| !row.key.is_clear())
            || self.account.iter().any(|row| !row.credentials.is_clear())
            || self.own.values().any(|row| !row.certificate.key.is_clear())
    }
}

impl StoredCertificate {
    pub fn lifetime(&self) -> Duration {
        self.not_after.since(self.not_before)
    }
}

impl CertificateChange {
    fn sealed(&self) -> Option<&Sealed> {
        match self {
            Self::SetOwn { row, .. } => row.as_ref().map(|row| &row.certificate.key),
            Self::EncryptOwn { key, .. } => Some(key),
            Self::SetIssued { row, .. } => row.as_ref().map(|row| &row.certificate.key),
            Self::SetAuthority(row) => Some(&row.key),
            Self::SetAccount(row) => row.as_ref().map(|row| &row.credentials),
            Self::SetOrder { .. } | Self::PaceOrders { .. } | Self::SetDirectory(_) | Self::SetScope(_) => {
                None
            }
        }
    }
}

impl ClusterState {
    /// The host names and wildcards for which the current version of an app needs certificates.
    pub fn certificate_hosts(&self, app: &AppId) -> BTreeSet<String> {
        let Some(current) = self.current(app) else { return BTreeSet::new() };
        let (spec, scope) = (&current.spec, &self.certificates.scope);
        let is_served = |groups: &str| scope.groups.iter().any(|group| is_in_ingress_group(groups, group));
        let hosts = spec.port_hosts().into_iter().filter(|host| self.has_routes_of(host.level));
        let hosts = hosts.filter(|host| spec.marathon_lb_group(host.port_index).is_none_or(is_served));
        let localhost = scope.has_localhost.then(|| spec.localhost_route(app)).flatten();
        hosts
            .map(|host| host.route)
            .chain(localhost.map(|(_, route)| route))
            .map(|route| route.host)
            .collect()
    }

    /// Whether [`OwnNames::of`] may have another result than for `earlier`.
    pub fn have_own_names_changed(&self, earlier: &Self) -> bool {
        let key = |state: &Self| state.data_key().map(|key| key.id);
        key(self) != key(earlier)
            || !self.certificates.own.changes_since(&earlier.certificates.own).is_empty()
            || self.next_own_expiry() != earlier.next_own_expiry()
    }

    /// When the next certificate of a user expires, after the time of this state.
    pub fn next_own_expiry(&self) -> Option<Timestamp> {
        self.certificates.own.values().map(|row| row.certificate.not_after).filter(|at| *at > self.now).min()
    }

    pub(super) fn change_certificates(&mut self, changes: &[CertificateChange]) -> Result<(), Refusal> {
        if changes.iter().filter_map(CertificateChange::sealed).any(|value| self.has_lost_key_of(value)) {
            return Err(Refusal::DataKeyChanged);
        }
        let stored = &mut self.certificates;
        for change in changes {
            match change {
                CertificateChange::SetOwn { name, row } => set(&mut stored.own, name, row.as_ref()),
                CertificateChange::EncryptOwn { name, chain, key } => {
                    if let Some(row) = stored.own.get_mut(name).filter(|row| row.certificate.chain == *chain)
                    {
                        Arc::make_mut(&mut row.certificate).key = key.clone();
                    }
                }
                CertificateChange::SetIssued { host, row } => set(&mut stored.issued, host, row.as_ref()),
                CertificateChange::SetOrder { host, row } => set(&mut stored.orders, host, row.as_ref()),
                CertificateChange::PaceOrders { until } => stored.orders_paced_until = *until,
                CertificateChange::SetAuthority(row) => stored.authority = Some(Arc::clone(row)),
                CertificateChange::SetDirectory(directory) => {
                    (stored.directory, stored.orders) = (directory.clone(), Table::default());
                }
                CertificateChange::SetScope(scope) => stored.scope = scope.clone(),
                CertificateChange::SetAccount(row) => stored.account.clone_from(row),
            }
        }
        Ok(())
    }
}

fn set<V: Clone>(table: &mut Table<String, V>, key: &str, row: Option<&V>) {
    match row {
        Some(row) => drop(table.insert(key.to_owned(), row.clone())),
        None => drop(table.remove(key)),
    }
}

/// For each name in certificates of users, the key in [`Certificates::own`] of the one that expires last.
#[derive(Clone, Debug, Default)]
pub struct OwnNames {
    valid: BTreeMap<String, String>,
    expired: BTreeMap<String, String>,
}

impl OwnNames {
    /// Omits certificates whose keys are lost. The time of the state decides which have expired.
    pub fn of(state: &ClusterState) -> Self {
        let own = state.certificates.own.iter();
        let mut own: Vec<_> = own.filter(|(_, row)| !state.has_lost_key_of(&row.certificate.key)).collect();
        own.sort_by_key(|(_, row)| row.certificate.not_after);
        let mut all = Self::default();
        for (id, row) in own {
            let names = if row.certificate.not_after > state.now { &mut all.valid } else { &mut all.expired };
            names.extend(row.names.iter().map(|name| (name.clone(), id.clone())));
        }
        all
    }

    pub fn has_expired(&self) -> bool {
        !self.expired.is_empty()
    }

    /// The valid certificate for a host name or wildcard. An exact name takes precedence over a wildcard.
    pub fn find_valid(&self, host: &str) -> Option<&str> {
        find(&self.valid, host)
    }

    /// The certificate that is served. An expired one yields to a valid one of ACME, too, but not to one of the cluster's
    /// authority, which clients do not accept either.
    pub fn find(&self, state: &ClusterState, host: &str) -> Option<&str> {
        let has_ordered = || {
            let issued = state.certificates.issued.get(host);
            issued.is_some_and(|row| row.directory.is_some() && row.certificate.not_after > state.now)
        };
        self.find_valid(host).or_else(|| find(&self.expired, host).filter(|_| !has_ordered()))
    }
}

fn find<'a>(names: &'a BTreeMap<String, String>, host: &str) -> Option<&'a str> {
    let by_wildcard = || names.get(&format!("*.{}", host.split_once('.')?.1));
    names.get(host).or_else(by_wildcard).map(String::as_str)
}
