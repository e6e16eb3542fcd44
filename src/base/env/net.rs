//! Sockets of tokio, or of the simulated network.

#[cfg(not(feature = "sim"))]
pub use tokio::net::{TcpListener, TcpStream, UdpSocket};
#[cfg(feature = "sim")]
pub use turmoil::net::{TcpListener, TcpStream};

/// Lets a burst of connections wait to be accepted, if `net.core.somaxconn` allows so many. `bind` asks for only 128, and a
/// client beyond the queue tries again after 1 s.
#[cfg(not(feature = "sim"))]
pub fn lengthen_queue(listener: impl std::os::fd::AsFd) -> std::io::Result<()> {
    const BACKLOG: i32 = 4_096;
    Ok(rustix::net::listen(listener, BACKLOG)?)
}

/// Waits for the first byte without consuming it; `None` if the peer closes the connection.
pub async fn peek_byte(stream: &mut TcpStream) -> std::io::Result<Option<u8>> {
    let mut first = [0u8; 1];
    let read = stream.peek(&mut first).await?;
    Ok(first.first().copied().filter(|_| read > 0))
}

/// Whether another user than root, this process's, and the one in `SUDO_UID` may have opened `stream`.
#[cfg(all(target_os = "linux", not(feature = "sim")))]
pub fn is_from_stranger(stream: &TcpStream) -> bool {
    let ends = stream.peer_addr().ok().zip(stream.local_addr().ok());
    ends.is_none_or(|(peer, local)| super::local_users::is_stranger(peer, local))
}

/// The simulated network has no users.
#[cfg(feature = "sim")]
pub fn is_from_stranger(_: &TcpStream) -> bool {
    false
}

/// The host name of this machine.
pub fn machine_name() -> String {
    if cfg!(feature = "sim") {
        return String::new();
    }
    rustix::system::uname().nodename().to_string_lossy().into_owned()
}
