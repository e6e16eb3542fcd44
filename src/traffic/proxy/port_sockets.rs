//! The addresses and protocols on which a service port listens.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use super::listener::{Listeners, PortFrontend};
use super::service::Service;
use super::workers::Workers;
use platformd_core::protocol::{ContainerNetwork, ServiceRoutes, SharedPort, TrafficMode};

/// By address, and whether it is UDP. Most ports have one.
#[derive(Default)]
pub struct PortSockets(BTreeMap<(SocketAddr, bool), Listeners>);

impl PortSockets {
    /// Opens all sockets or none. With a `network`, they are on its gateway, and only for clients in it.
    pub fn open(
        service: &Arc<Service>,
        routes: &ServiceRoutes,
        network: Option<ContainerNetwork>,
        workers: &mut Workers,
    ) -> io::Result<Self> {
        let mut sockets = Self::default();
        let opened = sockets.add_missing(service, routes, network, workers);
        if opened.is_err() {
            sockets.stop();
        }
        opened.map(|()| sockets)
    }

    /// Also listens on the addresses that the machine has got since.
    pub fn add_missing(
        &mut self,
        service: &Arc<Service>,
        routes: &ServiceRoutes,
        network: Option<ContainerNetwork>,
        workers: &mut Workers,
    ) -> io::Result<()> {
        let listen = network.map_or(workers.address(), |it| it.gateway.into());
        let address = SocketAddr::new(listen, service.port);
        let tcp = match routes.exposure.shared {
            _ if routes.mode == TrafficMode::Udp => Vec::new(),
            Some(SharedPort::Http | SharedPort::Https) if workers.is_reserved(address) => Vec::new(),
            // Even if loopback is free now: a master that restarts needs it back.
            Some(SharedPort::Api) if listen.is_unspecified() => outer_addresses(listen)?,
            _ => vec![listen],
        };
        let udp = (routes.mode == TrafficMode::Udp || routes.exposure.has_udp).then_some((address, true));
        for key in tcp.into_iter().map(|ip| (SocketAddr::new(ip, service.port), false)).chain(udp) {
            if self.0.contains_key(&key) {
                continue;
            }
            match workers.listen_on_port(PortFrontend { service: Arc::clone(service), network }, key.0, key.1)
            {
                Ok(listeners) => drop(self.0.insert(key, listeners)),
                // One of the machine's addresses has just gone, or is not usable yet.
                Err(error) if key.0 != address && error.kind() == io::ErrorKind::AddrNotAvailable => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    pub fn listeners(&mut self) -> impl Iterator<Item = &mut Listeners> {
        self.0.values_mut()
    }

    pub fn stop(&mut self) {
        self.listeners().for_each(Listeners::stop);
    }
}

/// The addresses that the `wildcard` stands for, without loopback.
fn outer_addresses(wildcard: IpAddr) -> io::Result<Vec<IpAddr>> {
    let addresses = if_addrs::get_if_addrs()?.into_iter().map(|interface| interface.ip());
    Ok(addresses.filter(|ip| !ip.is_loopback() && (ip.is_ipv4() || wildcard.is_ipv6())).collect())
}
