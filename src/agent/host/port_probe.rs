//! Finds host ports that are in use, and the processes that use them.
//!
//! Queries the kernel over netlink, or reads `/proc/net` where netlink is not available. Does not try to bind the ports,
//! since that could conflict with a task that is just starting.

use std::collections::BTreeSet;
use std::fs;

use netlink_packet_sock_diag::constants::{IPPROTO_TCP, IPPROTO_UDP};
use netlink_packet_sock_diag::inet::StateFlags;

use super::{sock_diag, task_processes};
use crate::driver::TaskHandle;
use crate::{Listener, PortProbe};
use platformd_base::env::process;
use platformd_core::domain::PortRanges;

/// Reads the kernel's socket tables.
#[derive(Clone, Copy, Debug, Default)]
pub struct KernelPorts;

impl PortProbe for KernelPorts {
    fn in_use(&self, ports: &PortRanges) -> PortRanges {
        if ports.ranges().is_empty() {
            return PortRanges::default();
        }
        let in_use = SOCKET_KINDS.iter().flat_map(SocketKind::ports);
        PortRanges::of(in_use.filter(|port| ports.contains(*port)).collect::<BTreeSet<u16>>())
    }

    fn process_on(&self, port: u16) -> Option<String> {
        process::process_on_port(port)
    }

    fn listener(&self, port: u16, task: &TaskHandle) -> Listener {
        task_processes::find_listener(port, task)
    }
}

/// Sockets that occupy a port while they are in `state`.
struct SocketKind {
    is_v6: bool,
    protocol: u8,
    state: StateFlags,
    table: &'static str,
    /// `state` as written in the table.
    state_in_table: &'static str,
}

/// Listening TCP sockets. Source: the kernel's `TCP_LISTEN`.
const TCP_LISTEN: &str = "0A";
/// Bound UDP sockets that are not connected. Source: the kernel's `TCP_CLOSE`.
const UDP_UNCONNECTED: &str = "07";

const SOCKET_KINDS: [SocketKind; 4] = [
    SocketKind::tcp(false, "/proc/net/tcp"),
    SocketKind::tcp(true, "/proc/net/tcp6"),
    SocketKind::udp(false, "/proc/net/udp"),
    SocketKind::udp(true, "/proc/net/udp6"),
];

impl SocketKind {
    const fn tcp(is_v6: bool, table: &'static str) -> Self {
        Self { is_v6, protocol: IPPROTO_TCP, state: StateFlags::LISTEN, table, state_in_table: TCP_LISTEN }
    }

    const fn udp(is_v6: bool, table: &'static str) -> Self {
        let state = StateFlags::CLOSE;
        Self { is_v6, protocol: IPPROTO_UDP, state, table, state_in_table: UDP_UNCONNECTED }
    }

    fn ports(&self) -> Vec<u16> {
        sock_diag::local_ports(self.is_v6, self.protocol, self.state.clone())
            .unwrap_or_else(|_| self.ports_in_table())
    }

    fn ports_in_table(&self) -> Vec<u16> {
        ports_in(&fs::read_to_string(self.table).unwrap_or_default(), self.state_in_table)
    }
}

/// Local ports of the sockets in one state. Source: proc_net(5).
fn ports_in(table: &str, state: &str) -> Vec<u16> {
    let port = |line: &str| {
        let mut fields = line.split_whitespace();
        let local = fields.nth(1)?;
        (fields.nth(1)? == state).then(|| u16::from_str_radix(local.rsplit(':').next()?, 16).ok())?
    };
    table.lines().skip(1).filter_map(port).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use platformd_base::testkit::stop_listening;

    #[test]
    fn filters_sockets_by_state() {
        let table = "  sl  local_address rem_address   st\n\
             0: 0100007F:1F90 00000000:0000 0A 00000000:00000000\n\
             1: 0100007F:1F91 0100007F:1F90 01 00000000:00000000\n\
             2: 00000000000000000000000000000000:C350 00000000:0000 0A 0\n\
             3: broken\n";
        assert_eq!(ports_in(table, TCP_LISTEN), [8080, 50000]);
        assert!(ports_in("", TCP_LISTEN).is_empty());
    }

    /// Whether the kernel does not support the query. UDP support is optional; emulated kernels may lack netlink.
    fn is_not_supported(kind: &SocketKind, error: &std::io::Error) -> bool {
        let is_udp = kind.protocol == IPPROTO_UDP;
        sock_diag::open_socket().is_err() || is_udp && error.kind() == std::io::ErrorKind::NotFound
    }

    #[test]
    fn finds_bound_ports_via_netlink_and_proc() {
        let all_of = |ports: Vec<u16>| ports.into_iter().collect::<BTreeSet<u16>>();
        let (tcp, tcp6) = (
            std::net::TcpListener::bind("127.0.0.1:0").unwrap(),
            std::net::TcpListener::bind("[::1]:0").unwrap(),
        );
        let udp = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
        let udp6 = std::net::UdpSocket::bind("[::1]:0").unwrap();
        let bound = [
            tcp.local_addr().unwrap().port(),
            tcp6.local_addr().unwrap().port(),
            udp.local_addr().unwrap().port(),
            udp6.local_addr().unwrap().port(),
        ];
        for (kind, port) in SOCKET_KINDS.iter().zip(bound) {
            assert!(all_of(kind.ports_in_table()).contains(&port), "{:?}", kind.table);
            match sock_diag::local_ports(kind.is_v6, kind.protocol, kind.state.clone()) {
                Ok(ports) => assert!(all_of(ports).contains(&port), "{:?}", kind.table),
                Err(error) => assert!(is_not_supported(kind, &error), "{:?}: {error}", kind.table),
            }
        }
    }

    #[test]
    fn finds_port_only_while_it_is_in_use() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let port = listener.local_addr().unwrap().port();
        assert!(KernelPorts.in_use(&PortRanges::of([port])).contains(port));
        stop_listening(listener);
        assert_eq!(KernelPorts.in_use(&PortRanges::of([port])).count(), 0);
    }
}
