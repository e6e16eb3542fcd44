//! Adds certificates and ACME challenges to the routes of proxies that serve host names.
//!
//! Keys stay sealed until a session sends them.

use std::sync::Arc;

use crate::keyring::Keyring;
use platformd_base::store::View;
use platformd_core::protocol::{AcmeChallenge, HostCertificate, IngressChanges, IngressReport, Routes};
use platformd_core::state::certificates::{Certificates, OwnNames, StoredCertificate};
use platformd_core::state::{ClusterState, Table};

/// Keeps messages far below the maximum frame size: most chains have less than 4 KiB, and none more than 64 KiB.
const CERTIFICATES_PER_MESSAGE_MAX: usize = 250;

/// What the proxies serve. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub(super) struct ServedCertificates {
    /// The state from which the rest was derived.
    view: View,
    own_names: Arc<OwnNames>,
    /// By [`HostCertificate::id`].
    certificates: Table<String, Served>,
    /// By host name.
    challenges: Table<String, AcmeChallenge>,
}

#[derive(Debug, PartialEq)]
struct Served {
    names: Vec<String>,
    certificate: Arc<StoredCertificate>,
    redirects: bool,
}

impl ServedCertificates {
    /// Returns whether proxies must be told. The cost depends on the changes, except after those of users' certificates.
    pub(super) fn update(&mut self, view: &View) -> bool {
        let earlier = std::mem::replace(&mut self.view, View::clone(view));
        let (stored, before) = (&view.certificates, &earlier.certificates);
        let mut hosts = stored.issued.keys_changed_since(&before.issued);
        let mut is_changed = false;
        if view.have_own_names_changed(&earlier) || self.own_names.has_expired() && !hosts.is_empty() {
            self.own_names = Arc::new(OwnNames::of(view));
            hosts.extend(stored.issued.iter().map(|(host, _)| host.clone()));
            for (id, _) in stored.own.iter().chain(before.own.iter()) {
                let served = stored.own.get(id).map(|row| {
                    let names =
                        row.names.iter().filter(|name| self.own_names.find(view, name) == Some(id.as_str()));
                    let certificate = Arc::clone(&row.certificate);
                    Served { names: names.cloned().collect(), certificate, redirects: true }
                });
                let served = served.filter(|served| !served.names.is_empty());
                is_changed |= set(&mut self.certificates, format!("own:{id}"), served);
            }
        }
        for host in hosts {
            let row = stored.issued.get(&host).filter(|_| self.own_names.find(view, &host).is_none());
            let served = row.map(|row| Served {
                names: vec![host.clone()],
                certificate: Arc::clone(&row.certificate),
                redirects: row.directory.is_some(),
            });
            is_changed |= set(&mut self.certificates, host, served);
        }
        for change in stored.orders.changes_since(&before.orders) {
            let challenge = change.after.and_then(|row| row.challenge.clone());
            let challenge = challenge
                .map(|it| AcmeChallenge { token: it.token, key_authorization: it.key_authorization });
            is_changed |= set(&mut self.challenges, change.key.clone(), challenge);
        }
        is_changed
    }
}

/// Returns whether the table has changed.
fn set<V: PartialEq>(table: &mut Table<String, V>, key: String, row: Option<V>) -> bool {
    if table.get(&key).map(|stored| &**stored) == row.as_ref() {
        return false;
    }
    match row {
        Some(row) => drop(table.insert(key, row)),
        None => drop(table.remove(&key)),
    }
    true
}

/// What was sent to one proxy.
#[derive(Default)]
pub(super) struct SentCertificates {
    keyring: Keyring,
    /// Whether the proxy has reported these listeners to this session. It gets keys only for HTTPS.
    has_http: bool,
    has_https: bool,
    certificates: Option<Table<String, Served>>,
    challenges: Option<Table<String, AcmeChallenge>>,
}

impl SentCertificates {
    pub(super) fn new(keyring: Keyring) -> Self {
        Self { keyring, ..Self::default() }
    }

    /// Returns whether the proxy needs more than before.
    pub(super) fn on_report(&mut self, ingress: &IngressReport) -> bool {
        let before = (self.has_http, self.has_https);
        self.has_http |= ingress.http.is_some();
        self.has_https |= ingress.https.is_some();
        before != (self.has_http, self.has_https)
    }

    /// Puts what has changed into the first of `messages`, and appends messages if it is much.
    pub(super) fn add_to(&mut self, messages: &mut Vec<Routes>, served: &ServedCertificates) {
        let mut parts = self.next_parts(served).into_iter();
        let Some((first, part)) = messages.first_mut().zip(parts.next()) else { return };
        first.ingress = part;
        let fence = first.fence.clone();
        messages.extend(parts.map(|ingress| Routes {
            fence: fence.clone(),
            full: false,
            services: Vec::new(),
            removed: Vec::new(),
            ingress,
        }));
    }

    /// Challenges are in the first part, which makes the proxy report the fence. Removals are in the last one, so that no
    /// name is without a certificate meanwhile.
    fn next_parts(&mut self, served: &ServedCertificates) -> Vec<IngressChanges> {
        let (mut parts, mut part) = (Vec::new(), IngressChanges::default());
        if self.has_http {
            let sent = self.challenges.replace(served.challenges.clone());
            if sent.is_none_or(|sent| !served.challenges.changes_since(&sent).is_empty()) {
                part.challenges =
                    Some(served.challenges.values().map(|it| AcmeChallenge::clone(it)).collect());
            }
        }
        if self.has_https {
            let sent = self.certificates.replace(served.certificates.clone());
            let ids = sent.is_none().then(|| served.certificates.iter().map(|(id, _)| id.clone()).collect());
            let (sent, mut removed) = (sent.unwrap_or_default(), Vec::new());
            for change in served.certificates.changes_since(&sent) {
                if part.certificates.len() == CERTIFICATES_PER_MESSAGE_MAX {
                    parts.push(std::mem::take(&mut part));
                }
                match change.after {
                    Some(row) => part.certificates.extend(self.open(&served.view, change.key, row)),
                    None => removed.push(change.key.clone()),
                }
            }
            (part.removed_certificates, part.certificate_ids) = (removed, ids);
        }
        parts.push(part);
        parts
    }

    /// `None` if this master cannot decrypt the key. The proxy then keeps what it has under this id.
    fn open(&self, state: &ClusterState, id: &str, row: &Served) -> Option<HostCertificate> {
        let key = self.keyring.open(state, Certificates::KEY_NAME, &row.certificate.key).ok()?;
        Some(HostCertificate {
            id: id.to_owned(),
            names: row.names.clone(),
            chain: row.certificate.chain.clone(),
            key: String::from_utf8(key.expose().to_vec()).ok()?,
            redirects: row.redirects,
        })
    }
}
