//! The few requests to the kernel's network stack that `nft` cannot make. Sources: rtnetlink(7), and `if_link.h` and
//! `nf_tables.h` of Linux.

use std::io;
use std::os::fd::OwnedFd;

use netlink_packet_core::{
    NLM_F_ACK, NLM_F_CREATE, NLM_F_REPLACE, NLM_F_REQUEST, NLMSG_ERROR, NetlinkBuffer,
};
use rustix::net::netlink::{NETFILTER, SocketAddrNetlink};
use rustix::net::{
    AddressFamily, Protocol, RecvFlags, SendFlags, SocketFlags, SocketType, bind, recv, send, socket_with,
};
use tokio::net::UdpSocket;

use platformd_core::domain::PROJECT_ADDRESSES;

const RTM_NEWLINK: u16 = 16;
const RTM_GETLINK: u16 = 18;
const RTM_NEWROUTE: u16 = 24;
const RTM_DELROUTE: u16 = 25;
const RTA_DST: u16 = 1;
const RTA_PRIORITY: u16 = 6;
const IFLA_IFNAME: u16 = 3;
const IFLA_MTU: u16 = 4;
const IFLA_LINKINFO: u16 = 18;
const IFLA_INFO_KIND: u16 = 1;
const IFLA_INFO_DATA: u16 = 2;
const IFLA_BR_NF_CALL_IPTABLES: u16 = 36;
const NFNLGRP_NFTABLES: u32 = 7;
const NFT_NEWTABLE: u16 = 0xa00;
const NFT_DELTABLE: u16 = 0xa02;
const NFT_NEWCHAIN: u16 = 0xa03;
const NFT_DELCHAIN: u16 = 0xa05;
const NFTA_TABLE_NAME: u16 = 1;
const NFTA_CHAIN_NAME: u16 = 3;
/// An `ifinfomsg` that leaves the choice of the interface to its name.
const ANY_LINK: [u8; 16] = [0; 16];
const DATAGRAM_BYTES_MAX: usize = 32 << 10;

/// Adds or deletes a route that discards packets to the addresses of apps.
pub(super) fn set_blackhole(metric: u32, is_wanted: bool) -> io::Result<()> {
    // An `rtmsg` with AF_INET, RT_TABLE_MAIN, RTPROT_STATIC and RTN_BLACKHOLE.
    let route = vec![2, PROJECT_ADDRESSES.prefix_len(), 0, 0, 254, 4, 0, 6, 0, 0, 0, 0];
    let destination = attribute(RTA_DST, &PROJECT_ADDRESSES.network().octets());
    let (kind, flags) =
        if is_wanted { (RTM_NEWROUTE, NLM_F_CREATE | NLM_F_REPLACE) } else { (RTM_DELROUTE, 0) };
    request(kind, flags, &[route, destination, attribute(RTA_PRIORITY, &metric.to_ne_bytes())].concat())
        .map(drop)
}

/// Passes the packets within one bridge through the firewall, whatever `bridge-nf-call-iptables` is.
pub(super) fn filter_bridge(name: &str) -> io::Result<()> {
    let option = attribute(IFLA_INFO_DATA, &attribute(IFLA_BR_NF_CALL_IPTABLES, &[1]));
    let info = attribute(IFLA_LINKINFO, &[attribute(IFLA_INFO_KIND, b"bridge"), option].concat());
    request(RTM_NEWLINK, 0, &[link(name), info].concat()).map(drop)
}

/// The MTU of the interface that has the default route.
pub fn default_route_mtu() -> Option<u32> {
    let routes = std::fs::read_to_string("/proc/net/route").ok()?;
    let mut routes = routes.lines().map(|line| line.split_whitespace().collect::<Vec<_>>());
    let route = routes.find(|fields| fields.get(1) == Some(&"00000000"))?;
    let response = request(RTM_GETLINK, 0, &link(route.first()?)).ok()?;
    Some(u32::from_ne_bytes(*find_attribute(response.get(ANY_LINK.len()..)?, IFLA_MTU)?.first_chunk()?))
}

fn link(name: &str) -> Vec<u8> {
    [ANY_LINK.to_vec(), attribute(IFLA_IFNAME, format!("{name}\0").as_bytes())].concat()
}

fn attribute(kind: u16, value: &[u8]) -> Vec<u8> {
    let length = u16::try_from(4 + value.len()).unwrap_or(0);
    let mut bytes = [&length.to_ne_bytes(), &kind.to_ne_bytes(), value].concat();
    bytes.resize(bytes.len().next_multiple_of(4), 0);
    bytes
}

fn find_attribute(mut bytes: &[u8], kind: u16) -> Option<&[u8]> {
    loop {
        let [a, b, c, d] = *bytes.first_chunk()?;
        let length = usize::from(u16::from_ne_bytes([a, b]));
        let value = bytes.get(4..length)?;
        if u16::from_ne_bytes([c, d]) == kind {
            return Some(value);
        }
        bytes = bytes.get(length.next_multiple_of(4)..)?;
    }
}

fn open(protocol: Option<Protocol>) -> io::Result<OwnedFd> {
    Ok(socket_with(
        AddressFamily::NETLINK,
        SocketType::RAW,
        SocketFlags::CLOEXEC | SocketFlags::NONBLOCK,
        protocol,
    )?)
}

/// Returns the payload of the response, which the kernel queues before `send` returns.
fn request(kind: u16, flags: u16, payload: &[u8]) -> io::Result<Vec<u8>> {
    let (socket, flags) = (open(None)?, flags | NLM_F_REQUEST | NLM_F_ACK);
    let length = u32::try_from(16 + payload.len()).map_err(io::Error::other)?.to_ne_bytes();
    let message = [length.as_slice(), &kind.to_ne_bytes(), &flags.to_ne_bytes(), &[0; 8], payload].concat();
    send(&socket, &message, SendFlags::empty())?;
    let mut bytes = vec![0; DATAGRAM_BYTES_MAX];
    recv(&socket, bytes.as_mut_slice(), RecvFlags::empty())?;
    let response = NetlinkBuffer::new_checked(bytes.as_slice()).map_err(io::Error::other)?;
    match response.payload().first_chunk().copied().map(i32::from_ne_bytes) {
        Some(code @ ..0) if response.message_type() == NLMSG_ERROR => {
            Err(io::Error::from_raw_os_error(-code))
        }
        _ => Ok(response.payload().to_vec()),
    }
}

/// The changes that any program makes to nftables.
pub(super) struct RulesetEvents(UdpSocket);

impl RulesetEvents {
    pub(super) fn subscribe() -> io::Result<Self> {
        let socket = open(Some(NETFILTER))?;
        bind(&socket, &SocketAddrNetlink::new(0, 1 << (NFNLGRP_NFTABLES - 1)))?;
        // Tokio has no type for netlink, and this one receives datagrams of any family.
        UdpSocket::from_std(socket.into()).map(Self)
    }

    /// The names of the next tables and chains that were added or deleted, each with whether it was deleted. Fails if
    /// events were lost.
    pub(super) async fn next(&self) -> io::Result<Vec<(String, bool)>> {
        let mut bytes = vec![0; DATAGRAM_BYTES_MAX];
        let length = self.0.recv(&mut bytes).await?;
        let (mut rest, mut names) = (bytes.get(..length).unwrap_or_default(), Vec::new());
        while let Ok(message) = NetlinkBuffer::new_checked(rest) {
            rest = rest.get((message.length() as usize).next_multiple_of(4)..).unwrap_or_default();
            let name = match message.message_type() {
                NFT_NEWTABLE | NFT_DELTABLE => NFTA_TABLE_NAME,
                NFT_NEWCHAIN | NFT_DELCHAIN => NFTA_CHAIN_NAME,
                _ => continue,
            };
            let name =
                message.payload().get(4..).and_then(|it| find_attribute(it, name)?.strip_suffix(b"\0"));
            let is_deleted = matches!(message.message_type(), NFT_DELTABLE | NFT_DELCHAIN);
            names.extend(name.map(|name| (String::from_utf8_lossy(name).into_owned(), is_deleted)));
        }
        Ok(names)
    }
}
