//! The addresses at which the agent and the master of this machine listen.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};

use crate::domain::machine_ports::{PortOwner, ReservedAddresses};
use crate::settings::{Address, AgentSettings, DnsSettings};

pub(super) fn configured(agent: &AgentSettings, peer: Option<SocketAddr>) -> ReservedAddresses {
    let dns = |dns: Option<&DnsSettings>| dns.map(|it| it.address);
    let own = [socket_address(&agent.http)].into_iter().chain(peer).chain(dns(agent.dns.as_ref()));
    let mut all: ReservedAddresses = own.map(|address| (address, PortOwner::Agent)).collect();
    // Machines without a master may have the same settings file.
    if let Some(master) = agent.master.as_ref().filter(|master| crate::raft::has_identity(&master.data_dir)) {
        let api = master.http.iter().chain(master.https.iter().map(|it| &it.address)).map(|it| &it.listen);
        let addresses = api.chain(&master.mesos_http).chain([&master.cluster]).map(socket_address);
        all.extend(addresses.chain(dns(master.dns.as_ref())).map(|address| (address, PortOwner::Master)));
    }
    all.retain(|address, _| address.port() != 0);
    all
}

/// A name may stand for any address.
fn socket_address(address: &Address) -> SocketAddr {
    let of_name: IpAddr =
        if address.is_loopback() { Ipv4Addr::LOCALHOST.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    SocketAddr::new(address.host().parse().unwrap_or(of_name), address.port())
}

/// Whether a listener on `::` gets the clients of both IPv6 and IPv4.
pub(crate) fn has_dual_stack() -> bool {
    std::fs::read_to_string("/proc/sys/net/ipv6/bindv6only").is_ok_and(|value| value.trim() == "0")
        && UdpSocket::bind((Ipv6Addr::LOCALHOST, 0)).is_ok()
}

/// Replaces `::` on a kernel that has been started without IPv6 since the settings were written.
pub(super) fn usable(address: IpAddr) -> IpAddr {
    let lacks_ipv6 =
        || UdpSocket::bind((address, 0)).is_err_and(|it| it.raw_os_error() == Some(libc::EAFNOSUPPORT));
    if address == Ipv6Addr::UNSPECIFIED && lacks_ipv6() { Ipv4Addr::UNSPECIFIED.into() } else { address }
}
