//! Runs the resolver for containers on the gateway of each of their networks. It is part of the proxy's process, because
//! containers have no other name server, and this process outlives the agent.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{Ipv4Addr, SocketAddr, TcpListener, UdpSocket};
use std::os::fd::OwnedFd;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use rustix::net::{SocketType, getsockname, sockopt};
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::{mpsc, oneshot};
use tokio::time::{sleep, timeout};
use tokio_util::sync::{CancellationToken, DropGuard};

use super::handover::SharedSocket;
use crate::dns::Resolver;
use platformd_base::env;
use platformd_base::transport::Connection;
use platformd_core::protocol::{
    ContainerNetwork, RESOLVER_PORT, ResolverFailure, ResolverRequest, ResolverResponse, ResolverState,
};

/// Twice as many as Docker has addresses for by default.
const NETWORKS_MAX: usize = 64;
const MESSAGE_TIMEOUT: Duration = Duration::from_secs(5);
const ACCEPT_RETRY: Duration = Duration::from_millis(100);

pub type PendingRequest = (ResolverRequest, oneshot::Sender<ResolverResponse>);

#[derive(Default)]
pub struct NameServer {
    resolver: Arc<Resolver>,
    networks: BTreeMap<ContainerNetwork, ServedNetwork>,
}

struct ServedNetwork {
    /// Kept so that they can be handed over to the next proxy process.
    sockets: [SharedSocket; 2],
    _stop: DropGuard,
}

impl NameServer {
    pub fn handle(&mut self, request: ResolverRequest) -> ResolverResponse {
        match request {
            ResolverRequest::Apply(state) => ResolverResponse::Applied(self.apply(state, &mut Vec::new())),
            ResolverRequest::Export => {
                let (catalog, ttl) = self.resolver.export();
                ResolverResponse::Exported(ResolverState { networks: self.networks(), catalog, ttl })
            }
        }
    }

    /// Takes the sockets that it needs from `inherited`, or binds them. Returns the networks that are not served.
    pub fn apply(
        &mut self,
        state: ResolverState,
        inherited: &mut Vec<OwnedFd>,
    ) -> BTreeMap<ContainerNetwork, ResolverFailure> {
        self.resolver.update(state.catalog, state.ttl);
        let mut failures = BTreeMap::new();
        if self.networks.keys().eq(&state.networks) {
            return failures;
        }
        // Networks that were removed must not count towards the limit.
        self.networks.retain(|network, _| state.networks.contains(network) && exists(network));
        for network in state.networks {
            if !self.networks.contains_key(&network)
                && let Err(failure) = self.open(network, inherited)
            {
                failures.insert(network, failure);
            }
        }
        failures
    }

    fn open(
        &mut self,
        network: ContainerNetwork,
        inherited: &mut Vec<OwnedFd>,
    ) -> Result<(), ResolverFailure> {
        if self.networks.len() >= NETWORKS_MAX {
            return Err(ResolverFailure::Other(format!("{NETWORKS_MAX} networks are served already")));
        }
        if has_default_route(&network, &std::fs::read_to_string("/proc/net/route").unwrap_or_default()) {
            return Err(ResolverFailure::NotPrivate);
        }
        let served = self.serve(network, inherited).map_err(|error| match error.kind() {
            io::ErrorKind::PermissionDenied => ResolverFailure::NotPermitted,
            io::ErrorKind::AddrInUse => ResolverFailure::PortInUse,
            io::ErrorKind::AddrNotAvailable => ResolverFailure::NoSuchAddress,
            _ => ResolverFailure::Other(error.to_string()),
        })?;
        tracing::info!(address = %network.gateway, "started to answer DNS queries of containers");
        self.networks.insert(network, served);
        Ok(())
    }

    fn serve(&self, network: ContainerNetwork, inherited: &mut Vec<OwnedFd>) -> io::Result<ServedNetwork> {
        let address = SocketAddr::from((network.gateway, RESOLVER_PORT));
        let mut take = |kind| {
            let position = inherited.iter().position(|socket| is_socket(socket, kind, address))?;
            Some(inherited.swap_remove(position))
        };
        let udp = take(SocketType::DGRAM).map_or_else(|| UdpSocket::bind(address), |it| Ok(it.into()))?;
        let tcp = take(SocketType::STREAM).map_or_else(|| TcpListener::bind(address), |it| Ok(it.into()))?;
        env::net::lengthen_queue(&tcp)?;
        udp.set_nonblocking(true)?;
        tcp.set_nonblocking(true)?;
        let sockets = (
            tokio::net::UdpSocket::from_std(udp.try_clone()?)?,
            tokio::net::TcpListener::from_std(tcp.try_clone()?)?,
        );
        let stop = CancellationToken::new();
        env::spawn(Arc::clone(&self.resolver).serve(network, sockets, stop.clone()));
        Ok(ServedNetwork { sockets: [Arc::new(udp), Arc::new(tcp)], _stop: stop.drop_guard() })
    }

    pub fn networks(&self) -> BTreeSet<ContainerNetwork> {
        self.networks.keys().copied().collect()
    }

    pub fn sockets(&self) -> impl Iterator<Item = SharedSocket> {
        self.networks.values().flat_map(|network| network.sockets.clone())
    }

    /// Takes no more queries.
    pub fn close(&mut self) {
        self.networks.clear();
    }

    pub fn is_idle(&self) -> bool {
        self.resolver.is_idle()
    }
}

fn exists(network: &ContainerNetwork) -> bool {
    !UdpSocket::bind((network.gateway, 0)).is_err_and(|error| error.kind() == io::ErrorKind::AddrNotAvailable)
}

fn is_socket(socket: &OwnedFd, kind: SocketType, address: SocketAddr) -> bool {
    sockopt::socket_type(socket) == Ok(kind)
        && getsockname(socket).and_then(SocketAddr::try_from) == Ok(address)
}

/// Whether the host's router is in the network. `routes` is the text of `/proc/net/route`.
fn has_default_route(network: &ContainerNetwork, routes: &str) -> bool {
    let router = |line: &str| match line.split_whitespace().collect::<Vec<_>>().as_slice() {
        [_interface, "00000000", router, ..] => u32::from_str_radix(router, 16).ok(),
        _ => None,
    };
    routes
        .lines()
        .filter_map(router)
        .any(|router| network.contains(Ipv4Addr::from(router.to_ne_bytes()).into()))
}

/// Passes the requests of agents and of the next proxy on, until it is dropped.
pub async fn accept(listener: UnixListener, requests: mpsc::Sender<PendingRequest>) {
    loop {
        match listener.accept().await {
            Ok((stream, _)) => drop(env::spawn(exchange(Connection::local(stream), requests.clone()))),
            Err(_) => sleep(ACCEPT_RETRY).await,
        }
    }
}

/// Ends with the connection, or with a request that gets no response.
async fn exchange(mut peer: Connection, requests: mpsc::Sender<PendingRequest>) -> Option<()> {
    loop {
        let (respond, response) = oneshot::channel();
        requests.send((peer.receive().await.ok()??, respond)).await.ok()?;
        timeout(MESSAGE_TIMEOUT, peer.send(&response.await.ok()?)).await.ok()?.ok()?;
    }
}

/// The state of the running proxy's resolver. `None` if there is none.
pub async fn import(socket: &Path) -> Option<ResolverState> {
    let mut previous = Connection::local(UnixStream::connect(socket).await.ok()?);
    previous.send(&ResolverRequest::Export).await.ok()?;
    match timeout(MESSAGE_TIMEOUT, previous.receive()).await.ok()?.ok()?? {
        ResolverResponse::Exported(state) => Some(state),
        ResolverResponse::Applied(_) => None,
    }
}
