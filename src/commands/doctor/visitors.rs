//! Checks whether visitors reach this machine: over IPv6, and at the ports that apps publish.

use std::fmt;
use std::net::Ipv4Addr;

use super::{Check, Finding, Setup};
use crate::api_types::endpoints::EndpointList;
use crate::cli::client::http::{MasterClient, get};
use crate::daemon::own_ports::has_dual_stack;

const LISTED_PORTS_MAX: usize = 20;

pub(super) struct PublishedPort {
    number: u16,
    protocol: String,
    app: String,
}

impl fmt::Display for PublishedPort {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.number, self.protocol)
    }
}

impl PublishedPort {
    /// `word` is like `53`, `80,443/tcp`, `6000:6007/udp` or `6000-6007/udp`.
    fn is_in(&self, word: &str, counts_ranges: bool) -> bool {
        let (list, protocol) = word.split_once('/').unwrap_or((word, &self.protocol));
        let contains = |item: &str| {
            let (first, last) = item.split_once([':', '-']).filter(|_| counts_ranges).unwrap_or((item, item));
            first.parse().is_ok_and(|it: u16| it <= self.number)
                && last.parse().is_ok_and(|it: u16| self.number <= it)
        };
        protocol == self.protocol && list.split(',').any(contains)
    }

    /// Reads `ufw status verbose`. A rule for some sources counts only if it names the very port, since ranges are opened
    /// for the cluster's machines.
    pub(super) fn is_open_in_ufw(&self, status: &str) -> bool {
        let decide = |line: &str| {
            let (rule, from) = line.split_once(" IN ")?;
            let is_allowed = rule.ends_with("ALLOW") || rule.ends_with("LIMIT");
            let is_for_all = from.trim_start().starts_with("Anywhere");
            let is_named = rule.split_whitespace().any(|word| self.is_in(word, is_for_all));
            (is_named && (is_allowed || is_for_all)).then_some(is_allowed)
        };
        status.lines().find_map(decide).unwrap_or_else(|| status.contains("Default: allow (incoming)"))
    }

    /// Reads `firewall-cmd --list-all`, and what `describe` returns for each service in it.
    pub(super) fn is_open_in_firewalld(&self, zone: &str, describe: impl Fn(&str) -> Option<String>) -> bool {
        let has_port = |text: &str| values(text, "ports:").any(|word| self.is_in(word, true));
        values(zone, "target:").any(|target| target == "ACCEPT")
            || has_port(zone)
            || values(zone, "services:").filter_map(describe).any(|service| has_port(&service))
    }
}

fn values<'a>(text: &'a str, key: &'a str) -> impl Iterator<Item = &'a str> {
    text.lines().filter_map(move |line| line.trim().strip_prefix(key)).flat_map(str::split_whitespace)
}

/// `None` if the cluster cannot be asked.
pub(super) async fn published_ports(
    setup: &Setup,
    master: Option<&MasterClient>,
) -> Option<Vec<PublishedPort>> {
    let mut ports = Vec::new();
    if setup.agent.as_ref().and_then(|agent| agent.proxy).is_some_and(|address| !address.is_loopback()) {
        for service in get::<EndpointList>(master?, "/v1/endpoints").await.ok()?.services {
            let port =
                |protocol| PublishedPort { number: service.service_port, protocol, app: service.app.clone() };
            ports.extend(service.published.into_iter().map(port));
        }
    }
    Some(ports)
}

pub(super) fn check_published(
    firewall: &str,
    published: Option<&[PublishedPort]>,
    missing_rule: impl Fn(&PublishedPort) -> Option<String>,
) -> Option<Finding> {
    let check = Check("app ports");
    let Some(published) = published else {
        let message = format!("cannot ask the cluster for the published ports, which {firewall} may block");
        return Some(check.not_checked(message, "run 'platformd login URL', or pass --url"));
    };
    let blocked =
        published.iter().filter_map(|port| Some((format!("{port} of {}", port.app), missing_rule(port)?)));
    let (ports, rules): (Vec<_>, Vec<_>) = blocked.take(LISTED_PORTS_MAX).unzip();
    let fix = format!("for those that visitors need, run '{}'", rules.join("; "));
    (!ports.is_empty()).then(|| check.warning(format!("{firewall} blocks {}", ports.join(", ")), fix))
}

/// `None` unless the machine has a public IPv6 address, and listeners for all of its IPv4 addresses only.
pub(super) fn check_ipv6(setup: &Setup) -> Option<Finding> {
    let addresses =
        crate::env::proc_files::read_text("/proc/net/if_inet6").ok().filter(|_| has_dual_stack())?;
    // These are in 2000::/3.
    addresses.lines().find(|line| line.starts_with(['2', '3']))?;
    let mut keys = Vec::new();
    if let Some(agent) = &setup.agent {
        keys.extend(
            agent
                .proxy
                .filter(|it| *it == Ipv4Addr::UNSPECIFIED)
                .map(|_| "proxy = \"::\" in [agent]".to_owned()),
        );
        for (key, address) in [("ingress-http", agent.ingress.http), ("ingress-https", agent.ingress.https)] {
            let address = address.filter(|it| it.ip() == Ipv4Addr::UNSPECIFIED);
            keys.extend(address.map(|it| format!("{key} = \"[::]:{}\" in [agent]", it.port())));
        }
    }
    let api = setup.master.iter().flat_map(|master| &master.https).map(|https| &https.address.listen);
    keys.extend(
        api.filter(|it| it.host() == "0.0.0.0")
            .map(|it| format!("https = \"[::]:{}\" in [master]", it.port())),
    );
    let fix = format!("set {}, and restart the services", keys.join(", "));
    (!keys.is_empty()).then(|| {
        Check("IPv6").warning("this machine has an IPv6 address, but some ports answer only over IPv4", fix)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_ports_and_services_of_firewalld() {
        let zone = "public (active)\n  target: default\n  services: smtp\n  ports: 3000-3001/tcp\n  source-ports: 53/tcp\n";
        for (number, protocol, is_open) in
            [(3001, "tcp", true), (3001, "udp", false), (25, "tcp", true), (53, "tcp", false)]
        {
            let port = PublishedPort { number, protocol: protocol.to_owned(), app: String::new() };
            assert_eq!(
                port.is_open_in_firewalld(zone, |_| Some("smtp\n  ports: 25/tcp\n".to_owned())),
                is_open,
                "{port}"
            );
        }
    }
}
