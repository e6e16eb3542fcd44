//! Gives containers the resolver on the gateway of their network as their name server. Those in the host's network get
//! it on a loopback address.

use std::io;
use std::net::{Ipv4Addr, TcpStream, UdpSocket};
use std::sync::Arc;
use std::time::Duration;

use bollard::models::{ContainerCreateBody, ContainerInspectResponse, IpamConfig, NetworkInspect};

use super::DockerDriver;
use super::engine::{CallError, ContainerInfo, Engine, QUERY_TIMEOUT, within};
use crate::proxy::{ResolverClient, in_namespace};
use platformd_base::env;
use platformd_core::domain::PROJECT_ADDRESSES;
use platformd_core::protocol::{ContainerNetwork, RESOLVER_PORT, ResolverFailure};

/// A DNS header without a question. The resolver responds with an error.
const PROBE: [u8; 12] = [0; 12];
const PROBE_ATTEMPTS: usize = 4;
const PROBE_TIMEOUT: Duration = Duration::from_millis(500);

/// Finds out whether the host's firewall lets a container reach the resolver. Only a running container can tell.
pub(super) struct FirewallCheck {
    pub(super) resolver: Arc<ResolverClient>,
    pub(super) network: ContainerNetwork,
    /// Whether connections to the addresses of apps must reach the proxy, too.
    pub(super) is_of_project: bool,
}

impl DockerDriver {
    /// Leaves the request unchanged if it names servers already, or if the container could not use the resolver.
    pub(super) async fn choose_name_server(
        &self,
        request: &mut ContainerCreateBody,
    ) -> Option<FirewallCheck> {
        let resolver = self.settings.resolver.as_ref().filter(|resolver| resolver.is_enabled())?;
        let host = request.host_config.as_mut()?;
        let network = match host.network_mode.as_deref() {
            _ if host.dns.is_some() => return None,
            // Such a container shares `resolv.conf`, too.
            Some(name) if name.starts_with("container:") => return None,
            Some("host") => self.loopback_network().await?,
            None | Some("default") => self.bridge_network(&self.settings.bridge).await?,
            Some(name) => self.bridge_network(name).await?,
        };
        if !resolver.open(network).await {
            return None;
        }
        if !resolver.is_blocked(network) {
            host.dns = Some(vec![network.gateway.to_string()]);
        }
        (!network.is_loopback()).then(|| FirewallCheck {
            resolver: Arc::clone(resolver),
            network,
            is_of_project: false,
        })
    }

    async fn bridge_network(&self, name: &str) -> Option<ContainerNetwork> {
        match within(QUERY_TIMEOUT, self.engine.docker().ok()?.inspect_network(name, None)).await {
            Ok(found) => container_network(found),
            // Creating the container fails with a better message.
            Err(CallError::NotFound(_) | CallError::NotConnected(_)) => None,
            Err(error) => {
                tracing::warn!(network = name, ?error, "failed to find the name server for a container");
                None
            }
        }
    }

    /// The host's queries to a bridge's gateway are masqueraded, and would look like those of another machine. Each agent
    /// has its own address. `None` if the engine's host is not this one, as without root or in a virtual machine.
    async fn loopback_network(&self) -> Option<ContainerNetwork> {
        let bridge = self.bridge_network(&self.settings.bridge).await?;
        let is_here =
            UdpSocket::bind((bridge.gateway, 0)).is_ok() && !self.engine_info().await.ok()?.is_rootless;
        let [third, fourth, ..] = crc32fast::hash(self.settings.agent.as_str().as_bytes()).to_be_bytes();
        is_here.then(|| ContainerNetwork { gateway: Ipv4Addr::new(127, 53, third, fourth), prefix_length: 8 })
    }
}

impl FirewallCheck {
    /// Runs in the background for a few seconds. The result applies to the containers that start later.
    pub(super) fn start(self, engine: &Engine, container: ContainerInfo) {
        env::spawn(self.run(engine.clone(), container));
    }

    /// `None` if there is no result: the container has ended, or the agent may not enter its network.
    async fn run(self, engine: Engine, container: ContainerInfo) -> Option<()> {
        let (path, gateway) = (namespace(container.inspect)?, self.network.gateway);
        let is_of_project = self.is_of_project;
        let is_answered = env::blocking(move || probe(&path, gateway, is_of_project)).await.ok()?;
        if !is_answered {
            namespace(engine.inspect(&container.id).await.ok()?.inspect)?;
            if is_of_project {
                tracing::warn!(%gateway, "a firewall blocks the network of a project; allow the interfaces pd-*");
            } else {
                self.resolver.warn_once(self.network, ResolverFailure::Blocked);
            }
        }
        self.resolver.set_blocked(self.network, !is_answered);
        Some(())
    }
}

/// Path of the network namespace of a container. `None` unless it runs.
fn namespace(container: ContainerInspectResponse) -> Option<String> {
    container.state?.running?.then_some(container.network_settings?.sandbox_key?)
}

/// Whether the proxy responds to packets from the network namespace with this path.
fn probe(namespace: &str, gateway: Ipv4Addr, is_of_project: bool) -> io::Result<bool> {
    in_namespace(namespace, || Ok(is_resolver_reached(gateway)? && (!is_of_project || is_redirected())))
}

/// The proxy resets the connection, since no app has the address.
fn is_redirected() -> bool {
    (0..PROBE_ATTEMPTS).any(|_| {
        let connected = TcpStream::connect_timeout(&(PROJECT_ADDRESSES.network(), 1).into(), PROBE_TIMEOUT);
        connected.err().is_none_or(|error| error.kind() == io::ErrorKind::ConnectionReset)
    })
}

fn is_resolver_reached(gateway: Ipv4Addr) -> io::Result<bool> {
    let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0))?;
    socket.set_read_timeout(Some(PROBE_TIMEOUT))?;
    for _ in 0..PROBE_ATTEMPTS {
        socket.send_to(&PROBE, (gateway, RESOLVER_PORT))?;
        if socket.recv(&mut [0; PROBE.len()]).is_ok() {
            return Ok(true);
        }
    }
    Ok(false)
}

/// `None` unless it is a bridge with IPv4. Containers in an internal network must not reach other name servers through
/// the resolver.
pub(super) fn container_network(network: NetworkInspect) -> Option<ContainerNetwork> {
    if network.driver.as_deref() != Some("bridge") || network.internal == Some(true) {
        return None;
    }
    network.ipam?.config?.iter().find_map(ipv4_network)
}

fn ipv4_network(config: &IpamConfig) -> Option<ContainerNetwork> {
    let (subnet, prefix_length) = config.subnet.as_ref()?.split_once('/')?;
    let gateway = match config.gateway.as_deref() {
        // Docker does not always report a gateway that it has chosen itself: the first address of the range.
        None | Some("") => {
            let range = config.ip_range.as_ref().and_then(|range| Some(range.split_once('/')?.0));
            let (subnet, first): (Ipv4Addr, Ipv4Addr) =
                (subnet.parse().ok()?, range.unwrap_or(subnet).parse().ok()?);
            first.max(Ipv4Addr::from_bits(subnet.to_bits().checked_add(1)?))
        }
        Some(gateway) => gateway.parse().ok()?,
    };
    Some(ContainerNetwork { gateway, prefix_length: prefix_length.parse().ok()? })
}
