//! Finds host ports that are in use, and the processes that use them.
//!
//! Queries the kernel over netlink, or reads `/proc/net` where netlink is not available. Does not try to bind the ports,
//! since that could conflict with a task that is just starting.

use std::collections::BTreeSet;

use netlink_packet_sock_diag::constants::{IPPROTO_TCP, IPPROTO_UDP};
use netlink_packet_sock_diag::inet::StateFlags;
use procfs::net::{TcpState, UdpState, tcp, tcp6, udp, udp6};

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
#[derive(Debug)]
struct SocketKind {
    is_v6: bool,
    protocol: u8,
    state: StateFlags,
}

/// A bound UDP socket that is not connected counts as closed.
const SOCKET_KINDS: [SocketKind; 4] = [
    SocketKind { is_v6: false, protocol: IPPROTO_TCP, state: StateFlags::LISTEN },
    SocketKind { is_v6: true, protocol: IPPROTO_TCP, state: StateFlags::LISTEN },
    SocketKind { is_v6: false, protocol: IPPROTO_UDP, state: StateFlags::CLOSE },
    SocketKind { is_v6: true, protocol: IPPROTO_UDP, state: StateFlags::CLOSE },
];

impl SocketKind {
    fn ports(&self) -> Vec<u16> {
        sock_diag::local_ports(self.is_v6, self.protocol, self.state.clone())
            .unwrap_or_else(|_| self.ports_in_table())
    }

    fn ports_in_table(&self) -> Vec<u16> {
        if self.protocol == IPPROTO_TCP {
            let sockets = if self.is_v6 { tcp6() } else { tcp() }.unwrap_or_default();
            sockets
                .iter()
                .filter(|it| it.state == TcpState::Listen)
                .map(|it| it.local_address.port())
                .collect()
        } else {
            let sockets = if self.is_v6 { udp6() } else { udp() }.unwrap_or_default();
            sockets
                .iter()
                .filter(|it| it.state == UdpState::Close)
                .map(|it| it.local_address.port())
                .collect()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use platformd_base::testkit::stop_listening;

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
            assert!(all_of(kind.ports_in_table()).contains(&port), "{kind:?}");
            match sock_diag::local_ports(kind.is_v6, kind.protocol, kind.state.clone()) {
                Ok(ports) => assert!(all_of(ports).contains(&port), "{kind:?}"),
                Err(error) => assert!(is_not_supported(kind, &error), "{kind:?}: {error}"),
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
