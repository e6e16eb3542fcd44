//! Looks into the network namespaces of containers. All functions block.

use std::collections::BTreeSet;
use std::fs::File;
use std::io;
use std::net::{IpAddr, Ipv4Addr, UdpSocket};
use std::os::fd::AsFd as _;
use std::time::Duration;

use netlink_packet_sock_diag::constants::IPPROTO_TCP;
use netlink_packet_sock_diag::inet::StateFlags;
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};

use crate::host::sock_diag;

const PROBE_ATTEMPTS: usize = 4;
const PROBE_TIMEOUT: Duration = Duration::from_millis(300);

/// Runs `work` on a thread of its own, because that stays in the namespace.
pub fn in_namespace<T: Send>(path: &str, work: impl FnOnce() -> io::Result<T> + Send) -> io::Result<T> {
    let namespace = File::open(path)?;
    std::thread::scope(|scope| {
        let thread = std::thread::Builder::new().spawn_scoped(scope, || {
            move_into_link_name_space(namespace.as_fd(), Some(LinkNameSpaceType::Network))?;
            work()
        })?;
        thread.join().map_err(|_| io::ErrorKind::Other)?
    })
}

/// Whether one of `clients` has a connection to a listening port on which the server may still send.
pub(super) fn has_clients(namespace: &str, clients: &BTreeSet<IpAddr>) -> io::Result<bool> {
    let sockets = |states: StateFlags| {
        // A kernel may lack IPv6.
        let of_v6 = sock_diag::sockets(true, IPPROTO_TCP, states.clone()).unwrap_or_default();
        sock_diag::sockets(false, IPPROTO_TCP, states).map(|of_v4| of_v4.into_iter().chain(of_v6))
    };
    in_namespace(namespace, || {
        let listening: BTreeSet<u16> = sockets(StateFlags::LISTEN)?.map(|(port, _)| port).collect();
        let open = StateFlags::all() - StateFlags::FIN_WAIT2 - StateFlags::TIME_WAIT - StateFlags::CLOSE;
        Ok(sockets(open)?.any(|(port, client)| listening.contains(&port) && clients.contains(&client)))
    })
}

/// Whether a datagram passes between two containers. Their programs see nothing of it.
pub(super) fn are_connected(pair: &[(String, Ipv4Addr); 2]) -> io::Result<bool> {
    let bind = |(path, address): &(String, Ipv4Addr)| in_namespace(path, || UdpSocket::bind((*address, 0)));
    let (sender, receiver) = (bind(&pair[0])?, bind(&pair[1])?);
    receiver.set_read_timeout(Some(PROBE_TIMEOUT))?;
    for _ in 0..PROBE_ATTEMPTS {
        sender.send_to(&[0], receiver.local_addr()?)?;
        if receiver.recv(&mut [0]).is_ok() {
            return Ok(true);
        }
    }
    // Fails if the container has ended meanwhile.
    bind(&pair[1]).map(|_| false)
}
