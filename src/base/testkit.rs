//! Helps with listening ports: closes them in a process whose other tests start programs, and checks their queues.

#![allow(clippy::unwrap_used, reason = "test support")]

use std::net::{SocketAddr, TcpStream};
use std::os::fd::AsFd;
use std::time::Duration;

use rustix::net::{Shutdown, shutdown};

/// Closes the port before it returns. `drop` does not: a child that another test is starting has a copy of the socket,
/// which accepts connections until the child runs its program.
pub fn stop_listening(listener: impl AsFd) {
    shutdown(listener, Shutdown::Read).unwrap();
}

/// Checks that more than 128 connections can wait for a listener that accepts none, unless the kernel allows no more.
pub fn assert_queues_a_burst(address: SocketAddr) {
    let allowed = std::fs::read_to_string("/proc/sys/net/core/somaxconn").unwrap();
    for at in 0..allowed.trim().parse::<usize>().unwrap().min(500) {
        // A connection stays in the queue after it is closed.
        let connected = TcpStream::connect_timeout(&address, Duration::from_secs(10));
        assert!(connected.is_ok(), "connection {at}: {connected:?}");
    }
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
