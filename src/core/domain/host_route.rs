//! Host names and paths that lead to the ports of an app.

use std::collections::BTreeSet;
use std::fmt;
use std::net::IpAddr;

use serde::{Deserialize, Serialize};

use super::routed_port::{LB_PREFIX, OWN_PREFIX};
use super::service_name::DNS_LABEL_MAX;
use super::{AppId, Level, Port, RoutedPort, RunSpec, TrafficMode, dns_label};

/// Maximum number of routes per app.
pub const HOST_ROUTES_MAX: usize = 1_000;
/// Source: RFC 1035, 2.3.4, as text without the final dot.
const HOST_BYTES_MAX: usize = 253;
const PATH_BYTES_MAX: usize = 256;

/// The most exact host wins, then the longest path.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct HostRoute {
    /// In lowercase. `*.example.com` matches one label in place of the star.
    pub host: String,
    /// Empty, or a prefix of whole segments such as `/api`.
    pub path: String,
    /// Plain HTTP is redirected to HTTPS, whatever certificate the host has.
    #[serde(default)]
    pub redirects: bool,
    /// The host name to which requests are redirected, instead of being forwarded.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub target: Option<String>,
}

/// Each message follows the quoted text.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum HostError {
    #[error("has a scheme; write only the name, such as shop.example.com")]
    Scheme,
    #[error("has a port; remove it, since the agents' --ingress-http and --ingress-https set the ports")]
    Port,
    #[error("is an IP address; use a name, such as shop.example.com")]
    Address,
    #[error("has a misplaced '*'; a wildcard stands for the first part of a name, as in *.example.com")]
    Wildcard,
    #[error("has a name that is not ASCII; use its Punycode form, which starts with xn--")]
    NotAscii,
    #[error(
        "is not a host name; expected at most {HOST_BYTES_MAX} letters, digits, hyphens and dots, such as \
         shop.example.com, and commas between names"
    )]
    Name,
    #[error(
        "has an invalid path; expected a prefix such as /api/v1, with at most {PATH_BYTES_MAX} letters, digits and \
         characters of -._~@+"
    )]
    Path,
}

impl HostRoute {
    /// Parses `shop.example.com`, `*.example.com` or `example.com/api`.
    ///
    /// # Errors
    /// The first thing that is wrong with `text`.
    pub fn parse(text: &str) -> Result<Self, HostError> {
        if text.contains("://") {
            return Err(HostError::Scheme);
        }
        let (host, path) = text.find('/').and_then(|at| text.split_at_checked(at)).unwrap_or((text, ""));
        Ok(Self { host: parse_host(host)?, path: parse_path(path)?, redirects: false, target: None })
    }

    /// Whether both get the same requests.
    pub fn is_same(&self, other: &Self) -> bool {
        self.host == other.host && self.path == other.path
    }
}

impl fmt::Display for HostRoute {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{}", self.host, self.path)
    }
}

fn parse_host(text: &str) -> Result<String, HostError> {
    let host = text.strip_suffix('.').unwrap_or(text);
    let name = host.strip_prefix("*.").unwrap_or(host);
    let is_label = |label: &str| {
        (1..=DNS_LABEL_MAX).contains(&label.len())
            && label.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-')
            && label.trim_matches('-') == label
    };
    if host.trim_matches(['[', ']']).parse::<IpAddr>().is_ok() {
        Err(HostError::Address)
    } else if name.contains(':') {
        Err(HostError::Port)
    } else if name.contains('*') {
        Err(HostError::Wildcard)
    } else if !name.is_ascii() {
        Err(HostError::NotAscii)
    } else if host.len() > HOST_BYTES_MAX || !name.split('.').all(is_label) {
        Err(HostError::Name)
    } else {
        Ok(host.to_ascii_lowercase())
    }
}

pub(super) fn parse_path(text: &str) -> Result<String, HostError> {
    let path = text.strip_suffix('/').unwrap_or(text);
    let is_segment = |segment: &str| {
        !matches!(segment, "" | "." | "..")
            && segment.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-._~@+".contains(&byte))
    };
    let has_segments = path.strip_prefix('/').is_some_and(|rest| rest.split('/').all(is_segment));
    let is_valid = path.is_empty() || (has_segments && path.len() <= PATH_BYTES_MAX);
    is_valid.then(|| path.to_owned()).ok_or(HostError::Path)
}

/// The entries of a label with a list of hosts.
pub(super) fn entries(list: &str) -> impl Iterator<Item = &str> {
    list.split(',').map(str::trim).filter(|entry| !entry.is_empty())
}

/// A route with the port that it leads to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PortHost {
    /// See [`Port::index`].
    pub port_index: usize,
    pub route: HostRoute,
    /// From marathon-lb's labels, which several apps may share.
    pub is_virtual_host: bool,
    /// A cluster of a lower level does not have the route.
    pub level: Level,
}

impl RunSpec {
    /// The routes of `PLATFORMD_{n}_HOST`, `HAPROXY_{n}_VHOST` and `PLATFORMD_{n}_REDIRECT_FROM`, each once. Omits what is
    /// not valid, which definitions of earlier releases may have.
    pub fn port_hosts(&self) -> Vec<PortHost> {
        if !self.has_labels(OWN_PREFIX) && !self.has_labels(LB_PREFIX) {
            return Vec::new();
        }
        let speaks_http =
            |port: &Port<'_>| matches!(self.traffic_mode(port), Some(TrafficMode::Http | TrafficMode::Grpc));
        let ports = self.ports().filter(|port| port.host_port.is_some() && speaks_http(port));
        let hosts = ports.flat_map(|Port { index: port_index, .. }| {
            let own = entries(self.port_label(OWN_PREFIX, port_index, "HOST").unwrap_or_default());
            let own = own.filter_map(|entry| HostRoute::parse(entry).ok()).map(|route| (route, false));
            let all = own.chain(self.virtual_hosts(port_index).map(|route| (route, true)));
            let level = self.served_from(port_index);
            let all =
                all.map(|(route, is_virtual_host)| PortHost { port_index, route, is_virtual_host, level });
            let mut all: Vec<PortHost> = all.take(HOST_ROUTES_MAX).collect();
            if let Some(names) = self.port_label(OWN_PREFIX, port_index, "REDIRECT_FROM")
                && let Some(target) =
                    all.iter().map(|it| &it.route.host).find(|it| !it.starts_with('*')).cloned()
            {
                all.extend(entries(names).filter_map(|name| parse_host(name).ok()).map(|host| {
                    let route = HostRoute {
                        host,
                        path: String::new(),
                        redirects: false,
                        target: Some(target.clone()),
                    };
                    PortHost { port_index, route, is_virtual_host: false, level: Level::V0_3 }
                }));
            }
            all
        });
        let mut seen = BTreeSet::new();
        hosts.take(HOST_ROUTES_MAX).filter(|host| seen.insert(host.route.to_string())).collect()
    }

    /// The name under which HTTP checks ask the port with this index: its first host name that is no wildcard.
    pub fn checked_host(&self, port_index: usize) -> Option<String> {
        let hosts =
            self.port_hosts().into_iter().filter(|it| self.checks_name_host && it.port_index == port_index);
        hosts.map(|it| it.route.host).find(|host| !host.starts_with('*'))
    }

    /// `NAME.localhost`, with the port that it leads to in `platformd dev`.
    pub fn localhost_route(&self, app: &AppId) -> Option<(RoutedPort, HostRoute)> {
        let port = self.routed_ports().into_iter().find(|port| {
            port.mode != TrafficMode::Udp
                && !self.is_private_port(port.index)
                && self.marathon_lb_group(port.index).is_none()
        })?;
        Some((port, HostRoute::parse(&format!("{}.localhost", dns_label(app.as_str())?)).ok()?))
    }

    /// Each host of `HAPROXY_{n}_VHOST` with each path of `HAPROXY_{n}_PATH`. Source: marathon-lb's Longhelp.md.
    fn virtual_hosts(&self, index: usize) -> impl Iterator<Item = HostRoute> {
        let label = |name| self.port_label(LB_PREFIX, index, name);
        let hosts = label("VHOST").filter(|_| self.marathon_lb_group(index).is_some());
        let paths = label("PATH").filter(|paths| !paths.trim().is_empty()).unwrap_or("/");
        let paths: Vec<String> = paths.split_whitespace().filter_map(|path| parse_path(path).ok()).collect();
        let redirects = label("REDIRECT_TO_HTTPS").is_some_and(super::routed_port::is_true_in_marathon_lb);
        let hosts = entries(hosts.unwrap_or_default()).filter_map(|host| parse_host(host).ok());
        hosts.flat_map(move |host| {
            paths.clone().into_iter().map(move |path| HostRoute {
                host: host.clone(),
                path,
                redirects,
                target: None,
            })
        })
    }
}
