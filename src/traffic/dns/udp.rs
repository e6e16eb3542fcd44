//! A UDP socket that answers from the address that was asked.
//!
//! On a socket for all addresses, the kernel would choose the source address by the route to the client. Clients discard
//! a response from another address than the one that they asked.

use std::io::{self, IoSliceMut};
use std::net::{IpAddr, SocketAddr};
use std::os::fd::AsRawFd as _;

use quinn_udp::{RecvMeta, Transmit, UdpSocketState};
use tokio::io::Interest;

use platformd_base::env::net::UdpSocket;

/// Size of the buffer for [`QuerySocket::receive`]. The kernel joins packets up to this size.
pub(crate) const BUFFER_BYTES: usize = 64 << 10;

pub(crate) struct QuerySocket {
    socket: UdpSocket,
    /// `None` if the socket has only one address.
    wildcard: Option<UdpSocketState>,
}

/// The two ends of a query.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) struct Addresses {
    pub(crate) client: SocketAddr,
    /// `None` if the socket has only one address.
    asked: Option<IpAddr>,
}

impl QuerySocket {
    pub(crate) async fn bind(address: SocketAddr) -> io::Result<Self> {
        Self::new(UdpSocket::bind(address).await?)
    }

    pub(crate) fn new(socket: UdpSocket) -> io::Result<Self> {
        let is_wildcard = socket.local_addr()?.ip().is_unspecified();
        let wildcard = is_wildcard.then(|| UdpSocketState::new((&socket).into()));
        Ok(Self { wildcard: wildcard.transpose()?, socket })
    }

    /// Lets the kernel split responses that are larger than a packet. `quinn_udp` forbids that.
    #[expect(unsafe_code, reason = "rustix has no wrapper for IPV6_DONTFRAG")]
    pub(crate) fn allow_fragments(&self) {
        for (level, name, value) in [
            (libc::IPPROTO_IP, libc::IP_MTU_DISCOVER, libc::IP_PMTUDISC_WANT),
            (libc::IPPROTO_IPV6, libc::IPV6_MTU_DISCOVER, libc::IPV6_PMTUDISC_WANT),
            (libc::IPPROTO_IPV6, libc::IPV6_DONTFRAG, 0),
        ] {
            // SAFETY: the kernel reads the 4 bytes of `value`. It refuses options of the other address family.
            unsafe { libc::setsockopt(self.socket.as_raw_fd(), level, name, (&raw const value).cast(), 4) };
        }
    }

    /// Waits for one or more queries of a client.
    pub(crate) async fn receive<'a>(
        &self,
        buffer: &'a mut [u8],
    ) -> io::Result<(std::slice::Chunks<'a, u8>, Addresses)> {
        let (length, query_length, addresses) = match &self.wildcard {
            None => {
                let (length, client) = self.socket.recv_from(buffer).await?;
                (length, length, Addresses { client, asked: None })
            }
            Some(state) => {
                let mut found = [RecvMeta::default()];
                let receive =
                    || state.recv((&self.socket).into(), &mut [IoSliceMut::new(buffer)], &mut found);
                self.socket.async_io(Interest::READABLE, receive).await?;
                let [found] = found;
                (found.len, found.stride, Addresses { client: found.addr, asked: found.dst_ip })
            }
        };
        Ok((buffer.get(..length).unwrap_or_default().chunks(query_length.max(1)), addresses))
    }

    pub(crate) async fn send(&self, response: &[u8], addresses: Addresses) -> io::Result<()> {
        let Some(state) = &self.wildcard else {
            return self.socket.send_to(response, addresses.client).await.map(drop);
        };
        let packet = Transmit {
            destination: addresses.client,
            ecn: None,
            contents: response,
            segment_size: None,
            src_ip: addresses.asked,
        };
        self.socket.async_io(Interest::WRITABLE, || state.try_send((&self.socket).into(), &packet)).await
    }
}
