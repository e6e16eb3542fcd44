//! Runs the resolver for containers on the gateway of each of their networks. It is part of the proxy's process, because
//! containers have no other name server, and this process outlives the agent. Also opens the peer port while one of the
//! networks belongs to a project.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{SocketAddr, TcpListener, UdpSocket};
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
use super::peer::PeerPort;
use super::projects::Projects;
use crate::dns::Resolver;
use platformd_base::env;
use platformd_base::transport::Connection;
use platformd_core::protocol::{
    ContainerNetwork, RESOLVER_PORT, ResolverFailure, ResolverRequest, ResolverResponse, ResolverState,
};

/// Each project on this host has one. Docker has addresses for 31 by default.
const NETWORKS_MAX: usize = 256;
const MESSAGE_TIMEOUT: Duration = Duration::from_secs(5);
const ACCEPT_RETRY: Duration = Duration::from_millis(100);

pub type PendingRequest = (ResolverRequest, oneshot::Sender<ResolverResponse>);

pub struct NameServer {
    resolver: Arc<Resolver>,
    projects: Arc<Projects>,
    /// `None` while this host has no network of a project.
    peer_address: Option<SocketAddr>,
    peer_port: Option<PeerPort>,
    networks: BTreeMap<ContainerNetwork, ServedNetwork>,
}

struct ServedNetwork {
    /// Kept so that they can be handed over to the next proxy process.
    sockets: [SharedSocket; 2],
    _stop: DropGuard,
}

impl NameServer {
    pub fn new(projects: Arc<Projects>) -> Self {
        let resolver = Arc::new(Resolver::new(projects.clone()));
        Self { resolver, projects, peer_address: None, peer_port: None, networks: BTreeMap::new() }
    }

    pub fn handle(&mut self, request: ResolverRequest) -> ResolverResponse {
        match request {
            ResolverRequest::Apply(state) => ResolverResponse::Applied(self.apply(state, &mut Vec::new())),
            ResolverRequest::Export => {
                let (catalog, ttl) = self.resolver.export();
                let routes = self.projects.read();
                ResolverResponse::Exported(ResolverState {
                    networks: self.networks(),
                    catalog,
                    ttl,
                    projects: routes.networks.iter().map(|(network, it)| (it.clone(), *network)).collect(),
                    project_tasks: Some(routes.tasks.clone()),
                    peer_address: self.peer_address,
                })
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
        self.peer_address = state.peer_address.filter(|_| !state.projects.is_empty());
        {
            let mut routes = self.projects.write();
            routes.networks =
                state.projects.into_iter().map(|(project, network)| (network, project)).collect();
            if let Some(tasks) = state.project_tasks {
                routes.tasks = tasks;
            }
        }
        let _reported_later = self.open_peer_port(inherited);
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

    /// Opens or closes the peer port as needed. The error is a message for users.
    pub fn open_peer_port(&mut self, inherited: &mut Vec<OwnedFd>) -> Result<(), String> {
        self.peer_port.take_if(|port| Some(port.address) != self.peer_address);
        let Some(address) = self.peer_address.filter(|_| self.peer_port.is_none()) else { return Ok(()) };
        let socket = take_socket(inherited, SocketType::STREAM, address);
        let socket = socket.map_or_else(|| TcpListener::bind(address), |it| Ok(it.into()));
        let port = socket.and_then(|socket| PeerPort::serve(socket, Arc::clone(&self.projects)));
        let failed = |error| {
            format!("cannot listen on the peer port {address}: {error}; choose another with --peer-port")
        };
        self.peer_port = Some(port.map_err(failed)?);
        Ok(())
    }

    fn open(
        &mut self,
        network: ContainerNetwork,
        inherited: &mut Vec<OwnedFd>,
    ) -> Result<(), ResolverFailure> {
        if self.networks.len() >= NETWORKS_MAX {
            return Err(ResolverFailure::Other(format!("{NETWORKS_MAX} networks are served already")));
        }
        if env::proc_files::default_routes().any(|(_, router)| network.contains(router.into())) {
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
        let mut take = |kind| take_socket(inherited, kind, address);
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
        let peer_port = self.peer_port.iter().map(|port| Arc::clone(&port.socket));
        self.networks.values().flat_map(|network| network.sockets.clone()).chain(peer_port)
    }

    /// Takes no more queries and connections.
    pub fn close(&mut self) {
        (self.peer_address, self.peer_port) = (None, None);
        self.networks.clear();
    }

    pub fn is_idle(&self) -> bool {
        self.resolver.is_idle()
    }
}

fn exists(network: &ContainerNetwork) -> bool {
    !UdpSocket::bind((network.gateway, 0)).is_err_and(|error| error.kind() == io::ErrorKind::AddrNotAvailable)
}

fn take_socket(inherited: &mut Vec<OwnedFd>, kind: SocketType, address: SocketAddr) -> Option<OwnedFd> {
    let position = inherited.iter().position(|socket| is_socket(socket, kind, address))?;
    Some(inherited.swap_remove(position))
}

fn is_socket(socket: &OwnedFd, kind: SocketType, address: SocketAddr) -> bool {
    sockopt::socket_type(socket) == Ok(kind)
        && getsockname(socket).and_then(SocketAddr::try_from) == Ok(address)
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
