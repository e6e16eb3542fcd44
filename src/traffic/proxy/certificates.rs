//! The certificates of host names, by id.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock};

use super::router::Router;
use platformd_base::transport::ServerCertificate;
use platformd_core::protocol::HostCertificate;

/// Maximum number of unusable certificates that are reported.
const PROBLEMS_MAX: usize = 10;

pub struct Certificate {
    /// Kept for the next proxy.
    pub source: HostCertificate,
    parsed: OnceLock<Option<ServerCertificate>>,
}

impl Certificate {
    pub fn parsed(&self) -> Option<ServerCertificate> {
        let parse = || ServerCertificate::from_pem(&self.source.chain, &self.source.key).ok();
        self.parsed.get_or_init(parse).clone()
    }
}

#[derive(Default)]
pub struct Certificates {
    by_id: BTreeMap<String, Arc<Certificate>>,
    problems: BTreeMap<String, String>,
}

impl Certificates {
    /// Adds or replaces a certificate. One that cannot be used replaces nothing.
    pub fn add(&mut self, source: HostCertificate, router: &Router) {
        self.problems.remove(&source.id);
        if self.by_id.get(&source.id).is_some_and(|known| known.source == source) {
            return;
        }
        match ServerCertificate::from_pem(&source.chain, &source.key) {
            Ok(parsed) => self.insert(Certificate { source, parsed: Some(parsed).into() }, router),
            Err(error) => {
                tracing::warn!(id = source.id, %error, "ignored an unusable certificate");
                if self.problems.len() < PROBLEMS_MAX {
                    let problem = format!("cannot use the certificate {}: {error}", source.id);
                    self.problems.insert(source.id, problem);
                }
            }
        }
    }

    /// Adds a certificate that the previous proxy has checked. Its key is parsed at the first handshake, since thousands of
    /// keys would take longer than that proxy waits.
    pub fn inherit(&mut self, source: HostCertificate, router: &Router) {
        self.insert(Certificate { source, parsed: OnceLock::new() }, router);
    }

    fn insert(&mut self, certificate: Certificate, router: &Router) {
        let certificate = Arc::new(certificate);
        let mut names = router.write();
        names.add_certificate(&certificate);
        if let Some(replaced) = self.by_id.insert(certificate.source.id.clone(), certificate) {
            names.remove_certificate(&replaced);
        }
    }

    pub fn remove(&mut self, id: &str, router: &Router) {
        self.problems.remove(id);
        if let Some(removed) = self.by_id.remove(id) {
            router.write().remove_certificate(&removed);
        }
    }

    /// Removes all certificates but these.
    pub fn retain(&mut self, ids: &[String], router: &Router) {
        let kept: BTreeSet<&String> = ids.iter().collect();
        let known = self.by_id.keys().chain(self.problems.keys());
        let removed: Vec<String> = known.filter(|id| !kept.contains(id)).cloned().collect();
        for id in removed {
            self.remove(&id, router);
        }
    }

    pub fn sources(&self) -> Vec<HostCertificate> {
        self.by_id.values().map(|certificate| certificate.source.clone()).collect()
    }

    pub fn problems(&self) -> impl Iterator<Item = String> {
        self.problems.values().cloned()
    }
}
