//! The ingress as the main thread sees it: its listeners and its certificates.

use std::collections::BTreeSet;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use ipnet::IpNet;

use super::certificates::Certificates;
use super::ingress::Ingress;
use super::listener::{Frontend, Listeners, bind_error};
use super::router::Router;
use super::workers::Workers;
use platformd_base::env;
use platformd_core::domain::parse_networks;
use platformd_core::protocol::{HostCertificate, IngressChanges, IngressReport};

/// Port 0 stands for a free port.
#[derive(Clone, Debug, Default)]
pub struct IngressSettings {
    pub http: Option<SocketAddr>,
    pub https: Option<SocketAddr>,
    /// Ports of this group of marathon-lb are served, too.
    pub group: Option<String>,
    pub trusted_proxies: Vec<IpNet>,
}

impl IngressSettings {
    pub fn is_enabled(&self) -> bool {
        self.http.is_some() || self.https.is_some()
    }
}

pub struct IngressTable {
    ingress: Arc<Ingress>,
    pub group: Option<String>,
    ports: Vec<IngressPort>,
    certificates: Certificates,
}

struct IngressPort {
    address: SocketAddr,
    is_tls: bool,
    listeners: Option<Listeners>,
    error: Option<io::Error>,
    /// The process that has the port. The outer `None` means that it was not looked up yet.
    holder: Option<Option<String>>,
}

impl IngressTable {
    pub fn new(settings: IngressSettings, connections_max: usize) -> io::Result<Self> {
        let ports =
            [(settings.http, false), (settings.https, true)].into_iter().filter_map(|(address, is_tls)| {
                Some(IngressPort { address: address?, is_tls, listeners: None, error: None, holder: None })
            });
        let ingress = Arc::new(Ingress::new(settings.trusted_proxies, connections_max)?);
        ingress.http_port.store(settings.http.map_or(0, |address| address.port()), Ordering::Relaxed);
        ingress.https_port.store(settings.https.map_or(0, |address| address.port()), Ordering::Relaxed);
        Ok(Self {
            ingress,
            group: settings.group,
            ports: ports.collect(),
            certificates: Certificates::default(),
        })
    }

    pub fn addresses(&self) -> Vec<SocketAddr> {
        self.ports.iter().map(|port| port.listeners.as_ref().map_or(port.address, |it| it.address)).collect()
    }

    pub fn router(&self) -> &Router {
        &self.ingress.router
    }

    /// Applies the changes of certificates and challenges. Additions come first, so that no name is without a certificate.
    pub fn apply(&mut self, changes: IngressChanges) {
        let router = &self.ingress.router;
        let added: BTreeSet<String> =
            changes.certificates.iter().map(|certificate| certificate.id.clone()).collect();
        for certificate in changes.certificates {
            self.certificates.add(certificate, router);
        }
        for id in changes.removed_certificates.iter().filter(|id| !added.contains(*id)) {
            self.certificates.remove(id, router);
        }
        if let Some(ids) = changes.certificate_ids {
            self.certificates.retain(&ids, router);
        }
        if let Some(load_balancing) = changes.load_balancing {
            let mut names = router.write();
            names.trusted_proxies = parse_networks(&load_balancing.trusted_proxies).unwrap_or_default();
            names.load_balancing = load_balancing;
        }
        if let Some(challenges) = changes.challenges {
            router.write().set_challenges(challenges);
        }
    }

    /// Takes the certificates of the previous proxy, and its ports where any free one would do.
    pub fn inherit(&mut self, previous: &IngressReport, certificates: Vec<HostCertificate>) {
        for certificate in certificates {
            self.certificates.inherit(certificate, &self.ingress.router);
        }
        for port in self.ports.iter_mut().filter(|port| port.address.port() == 0) {
            let previous = if port.is_tls { previous.https } else { previous.http };
            port.address.set_port(previous.map_or(0, |address| address.port()));
        }
    }

    pub fn certificates(&self) -> Vec<HostCertificate> {
        self.certificates.sources()
    }

    /// Opens the ports that are not open yet. HTTPS comes first, since redirects need its port.
    pub fn listen(&mut self, workers: &mut Workers) {
        for port in self.ports.iter_mut().rev().filter(|port| port.listeners.is_none()) {
            let frontend = Frontend::Ingress { ingress: Arc::clone(&self.ingress), is_tls: port.is_tls };
            match workers.listen(port.address, &frontend) {
                Ok(listeners) => {
                    let number = if port.is_tls { &self.ingress.https_port } else { &self.ingress.http_port };
                    number.store(listeners.address.port(), Ordering::Relaxed);
                    tracing::info!(address = %listeners.address, tls = port.is_tls, "started to serve host names");
                    (port.listeners, port.error) = (Some(listeners), None);
                }
                Err(error) => port.error = Some(error),
            }
        }
    }

    /// Looks up which processes use the ports that could not be opened.
    pub async fn find_holders(&mut self) {
        for port in self.ports.iter_mut().filter(|port| port.error.is_some() && port.holder.is_none()) {
            let number = port.address.port();
            port.holder = Some(env::blocking(move || env::process::process_on_port(number)).await);
        }
    }

    pub fn listeners(&mut self) -> impl Iterator<Item = &mut Listeners> {
        self.ports.iter_mut().filter_map(|port| port.listeners.as_mut())
    }

    pub fn report(&self) -> IngressReport {
        let address = |is_tls| {
            let port = self.ports.iter().find(|port| port.is_tls == is_tls)?;
            Some(port.listeners.as_ref()?.address)
        };
        let problems = self.ports.iter().filter_map(IngressPort::problem).chain(self.certificates.problems());
        let group = self.group.clone();
        IngressReport { http: address(false), https: address(true), group, problems: problems.collect() }
    }
}

impl IngressPort {
    fn problem(&self) -> Option<String> {
        let error = self.error.as_ref()?;
        let flag = if self.is_tls { "--ingress-https" } else { "--ingress-http" };
        let reason = bind_error(error, self.holder.as_ref().and_then(Option::as_deref));
        let advice = match error.kind() {
            io::ErrorKind::AddrInUse => "stop that program, or choose another port",
            io::ErrorKind::PermissionDenied => "run the agent as root, or choose a port above 1023",
            _ => "choose another address",
        };
        Some(format!("{flag} {}: {reason}; {advice}", self.address))
    }
}
