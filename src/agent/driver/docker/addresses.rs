//! Finds the addresses at which the agent reaches a container without a published port.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, UdpSocket};

use super::DockerDriver;
use crate::driver::{DriverError, TaskHandle};

impl DockerDriver {
    pub(super) async fn direct_addresses(&self, handle: &TaskHandle) -> Result<Vec<IpAddr>, DriverError> {
        let failed = |error: super::CallError| error.into_driver_error("cannot find the container's address");
        if self.engine_info().await.map_err(failed)?.is_rootless {
            return Ok(Vec::new());
        }
        let mut inspect = self.find(handle).await?.inspect;
        let mode =
            inspect.host_config.as_ref().and_then(|host| host.network_mode.clone()).unwrap_or_default();
        if let Some(owner) = mode.strip_prefix("container:") {
            inspect = self.engine.inspect(owner).await.map_err(failed)?.inspect;
        }
        let networks = inspect.network_settings.and_then(|settings| settings.networks).unwrap_or_default();
        let pairs = networks.into_values().flat_map(|network| {
            [(network.ip_address, network.gateway), (network.global_ipv6_address, network.ipv6_gateway)]
        });
        let reachable = pairs.filter_map(|(address, gateway)| {
            let (address, gateway) = (address?.parse().ok()?, gateway?.parse().ok()?);
            (source_address(address) == Some(gateway)).then_some(address)
        });
        Ok(reachable.collect())
    }
}

/// The address from which this host sends to `address`. It is the gateway of a container if the host is attached to the
/// container's bridge. Otherwise `address` may belong to some other machine.
fn source_address(address: IpAddr) -> Option<IpAddr> {
    let any: IpAddr =
        if address.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    // Connecting a UDP socket sends nothing.
    let socket = UdpSocket::bind((any, 0)).ok()?;
    socket.connect((address, 1)).ok()?;
    Some(socket.local_addr().ok()?.ip())
}
