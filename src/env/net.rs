//! Sockets of tokio, or of the simulated network.

#[cfg(not(feature = "sim"))]
pub use tokio::net::{TcpListener, TcpStream, UdpSocket};
#[cfg(feature = "sim")]
pub use turmoil::net::{TcpListener, TcpStream};

/// Waits for the first byte without consuming it; `None` if the peer closes the connection.
pub async fn peek_byte(stream: &mut TcpStream) -> std::io::Result<Option<u8>> {
    let mut first = [0u8; 1];
    let read = stream.peek(&mut first).await?;
    Ok(first.first().copied().filter(|_| read > 0))
}
