//! Settings of the DNS server for apps.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::time::Duration;

use super::{BadSetting, values};
use crate::protocol::RESOLVER_PORT;

/// The default port, the same as Consul's DNS port.
const PORT: u16 = 8600;

/// With a longer TTL, clients would send requests to instances that are gone.
const TTL_MAX: Duration = Duration::from_secs(5);

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DnsSettings {
    pub address: SocketAddr,
    /// Whether `address` is the default. If so, it is not an error if the address is in use, for example by a master on
    /// the same machine.
    pub is_default: bool,
    /// How long clients may cache answers.
    pub ttl: Duration,
    /// Whether an agent makes its proxy the name server of containers.
    pub has_resolver: bool,
}

/// The name server for containers: the address of `--dns`, if `--dns-for-tasks` is set. Containers can only use port 53.
pub(super) fn name_server(dns: Option<&DnsSettings>, for_tasks: bool) -> Result<Option<IpAddr>, BadSetting> {
    if !for_tasks {
        return Ok(None);
    }
    let address = dns.map(|dns| dns.address);
    let is_reachable = |address: &SocketAddr| {
        address.port() == RESOLVER_PORT && !address.ip().is_loopback() && !address.ip().is_unspecified()
    };
    let server = address.filter(is_reachable).map(|address| address.ip()).ok_or_else(|| {
        let given = address.map_or_else(|| "off".to_owned(), |address| address.to_string());
        let problem = "containers cannot use this address with --dns-for-tasks; use one of this machine with port 53, \
                       such as 172.17.0.1:53";
        BadSetting::new("--dns", given, problem)
    });
    server.map(Some)
}

/// Turns the resolver for containers off if `--dns-for-tasks` is given, with either value.
pub(super) fn for_agent(dns: Option<DnsSettings>, for_tasks: Option<bool>) -> Option<DnsSettings> {
    dns.map(|dns| DnsSettings { has_resolver: dns.has_resolver && for_tasks.is_none(), ..dns })
}

/// Parses `--dns`: an IP address with or without a port, or `off`.
pub(super) fn dns(given: Option<String>, ttl: Option<String>) -> Result<Option<DnsSettings>, BadSetting> {
    let ttl = values::duration("--dns-ttl", ttl, Duration::ZERO, (Duration::ZERO, TTL_MAX))?;
    let Some(raw) = given else {
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, PORT));
        return Ok(Some(DnsSettings { address, is_default: true, ttl, has_resolver: true }));
    };
    if raw == "off" {
        return Ok(None);
    }
    let without_port = || raw.parse().map(|address: IpAddr| SocketAddr::from((address, PORT)));
    match raw.parse().or_else(|_| without_port()) {
        Ok(address) => {
            // The resolver would compete with this server for its port.
            let has_resolver = address.port() != RESOLVER_PORT || address.ip().is_loopback();
            Ok(Some(DnsSettings { address, is_default: false, ttl, has_resolver }))
        }
        Err(_) => {
            let expected = "expected 'off' or an IP address, optionally with a port, such as 0.0.0.0:53";
            Err(BadSetting::new("--dns", raw, expected))
        }
    }
}
