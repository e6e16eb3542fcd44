//! Binds listening sockets, with errors that name the flag and a fix.

use std::fmt::Display;
use std::io;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use crate::cli::{ExitError, exit_code};
use crate::env::net::{TcpListener, lengthen_queue};
use crate::settings::Address;

/// How long to retry an address that is in use. After `kill -9` the kernel may take a moment to free a port.
const PORT_RETRY_TIMEOUT: Duration = Duration::from_secs(2);

const PORT_RETRY_INTERVAL: Duration = Duration::from_millis(50);

pub(super) struct Bound {
    pub(super) listener: TcpListener,
    /// As configured, with the actual port where 0 was given.
    pub(super) address: Address,
}

impl Bound {
    /// `address` with the actual port, if it has port 0.
    pub(super) fn advertised(&self, address: &Address) -> Address {
        if address.port() == 0 { address.with_port(self.address.port()) } else { address.clone() }
    }
}

/// Binds the address given by `flag`.
pub(super) async fn bind(flag: &str, address: &Address) -> Result<Bound, ExitError> {
    let until = Instant::now() + PORT_RETRY_TIMEOUT;
    let usable = |ip| std::net::SocketAddr::new(super::own_ports::usable(ip), address.port()).to_string();
    let text = address.host().parse().map_or_else(|_| address.to_string(), usable);
    let listener = loop {
        match TcpListener::bind(text.as_str()).await {
            Err(error) if error.kind() == io::ErrorKind::AddrInUse && Instant::now() < until => {
                sleep(PORT_RETRY_INTERVAL).await;
            }
            result => break result.map_err(|error| bind_error(flag, address, &error))?,
        }
    };
    lengthen_queue(&listener).map_err(|error| bind_error(flag, address, &error))?;
    let local = listener.local_addr().map_err(|error| bind_error(flag, address, &error))?;
    let address = if address.port() == 0 { address.with_port(local.port()) } else { address.clone() };
    Ok(Bound { listener, address })
}

pub(super) fn bind_error(flag: &str, address: &dyn Display, error: &io::Error) -> ExitError {
    let (code, advice) = match error.kind() {
        io::ErrorKind::AddrInUse => {
            (exit_code::PORT, "stop the process that uses it, or choose another address")
        }
        // The address of a VPN may appear later, so systemd must start the server again.
        io::ErrorKind::AddrNotAvailable => (exit_code::PORT, "use an address of this machine"),
        io::ErrorKind::PermissionDenied => {
            (exit_code::PORT, "ports below 1024 need root or CAP_NET_BIND_SERVICE; choose a higher port")
        }
        _ => (exit_code::FAILED, "check the address"),
    };
    ExitError::new(code, format!("cannot listen on {flag} {address}: {error}; {advice}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testkit::stop_listening;

    fn bound() -> (std::net::TcpListener, Address) {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let address = Address::parse(&listener.local_addr().unwrap().to_string()).unwrap();
        (listener, address)
    }

    #[tokio::test(start_paused = true)]
    async fn binds_address_once_it_becomes_free() {
        let (listener, address) = bound();
        let free = async {
            sleep(PORT_RETRY_TIMEOUT / 2).await;
            stop_listening(listener);
        };
        let (bound, ()) = tokio::join!(bind("--http", &address), free);
        assert_eq!(bound.unwrap().address, address);
    }

    #[tokio::test]
    async fn queues_a_burst_of_connections() {
        let bound = bind("--http", &Address::parse("127.0.0.1:0").unwrap()).await.unwrap();
        crate::testkit::assert_queues_a_burst(bound.listener.local_addr().unwrap());
    }

    #[tokio::test(start_paused = true)]
    async fn fails_when_address_stays_in_use() {
        let (_listener, address) = bound();
        let started = Instant::now();
        let error = bind("--http", &address).await.err().unwrap();
        assert_eq!(error.code, exit_code::PORT);
        assert!(error.message.contains(address.as_str()), "{error}");
        assert!(started.elapsed() <= PORT_RETRY_TIMEOUT + PORT_RETRY_INTERVAL, "{:?}", started.elapsed());
    }
}
