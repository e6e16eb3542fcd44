//! Where and for whom the proxy of an agent serves host names.

use std::net::SocketAddr;

use ipnet::IpNet;

use platformd_core::protocol::IngressReport;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct IngressSettings {
    /// Port 0 picks a free one.
    pub http: Option<SocketAddr>,
    pub https: Option<SocketAddr>,
    /// The group of marathon-lb that this host serves.
    pub group: Option<String>,
    pub trusted_proxies: Vec<IpNet>,
}

impl IngressSettings {
    /// For `platformd proxy`.
    pub fn arguments(&self) -> impl Iterator<Item = String> {
        let trusted: Vec<String> = self.trusted_proxies.iter().map(ToString::to_string).collect();
        let flags = [
            ("--ingress-http", self.http.map(|address| address.to_string())),
            ("--ingress-https", self.https.map(|address| address.to_string())),
            ("--ingress-group", self.group.clone()),
            ("--trusted-proxies", (!trusted.is_empty()).then(|| trusted.join(","))),
        ];
        flags.into_iter().filter_map(|(flag, value)| Some(format!("{flag}={}", value?)))
    }

    /// Replaces port 0 by the port that a proxy has chosen for the same address.
    #[must_use]
    pub fn with_ports_of(&self, report: &IngressReport) -> Self {
        let bound = |wanted: Option<SocketAddr>, actual: Option<SocketAddr>| {
            let wanted = wanted?;
            Some(actual.filter(|actual| wanted.port() == 0 && actual.ip() == wanted.ip()).unwrap_or(wanted))
        };
        Self { http: bound(self.http, report.http), https: bound(self.https, report.https), ..self.clone() }
    }
}
