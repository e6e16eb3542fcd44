//! Closes ports in a process whose other tests start programs.

use std::os::fd::AsFd;

use rustix::net::{Shutdown, shutdown};

/// Closes the port before it returns. `drop` does not: a child that another test is starting has a copy of the socket,
/// which accepts connections until the child runs its program.
pub fn stop_listening(listener: impl AsFd) {
    shutdown(listener, Shutdown::Read).unwrap();
}

#[cfg(test)]
mod tests {
    use std::io::ErrorKind;

    use super::*;

    #[test]
    fn closes_port_although_a_copy_of_the_socket_is_open() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let (address, _copy) = (listener.local_addr().unwrap(), listener.try_clone().unwrap());
        stop_listening(listener);
        assert_eq!(std::net::TcpStream::connect(address).unwrap_err().kind(), ErrorKind::ConnectionRefused);
        std::net::TcpListener::bind(address).unwrap();
    }
}
