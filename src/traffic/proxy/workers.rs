//! Threads that serve clients. Each has its own runtime and its own listener for every TCP port; the kernel
//! distributes new connections. A UDP port is served by one of them.

use std::collections::BTreeMap;
use std::future::pending;
use std::io;
use std::net::{IpAddr, SocketAddr, TcpListener as StdTcpListener, UdpSocket};
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use rustix::net::{SocketType, getsockname, sockopt};
use tokio::net::{TcpListener, TcpSocket};
use tokio::runtime::{Builder, Handle};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio_util::sync::CancellationToken;

use super::handover::SharedSocket;
use super::listener::{Frontend, Listener, Listeners, PortFrontend};
use super::private::PrivateClients;
use super::request_log::RequestFiles;
use super::udp;
use platformd_core::protocol::ContainerNetwork;

/// More threads would not help: one serves tens of thousands of requests per second, and each needs a socket per port.
const WORKERS_MAX: usize = 16;
/// Maximum number of client connections, for service ports and for the ingress each.
const CONNECTIONS_MAX: usize = 100_000;
/// Idle time after which the kernel checks whether a client still exists.
pub const KEEPALIVE_TIME: Duration = Duration::from_secs(60);
/// Connections that the kernel holds per listener until they are accepted.
const BACKLOG: u32 = 4096;

pub struct Workers {
    listen: IpAddr,
    pub runtimes: Vec<Handle>,
    pub shared: Arc<Shared>,
    /// Addresses of the ingress. A service port never gets them, even if it is opened first.
    pub reserved: Vec<SocketAddr>,
    /// Sockets of the previous proxy, by address.
    inherited: BTreeMap<SocketAddr, Vec<StdTcpListener>>,
    inherited_udp: BTreeMap<SocketAddr, UdpSocket>,
}

/// What all listeners and connections have in common.
pub struct Shared {
    pub port_connections: Limit,
    pub ingress_connections: Limit,
    pub udp_flows: Limit,
    pub private_clients: Arc<PrivateClients>,
    pub request_files: RequestFiles,
    /// Cancelled when the proxy stops. Parent of all [`super::service::Service::closed`].
    pub closed: CancellationToken,
    /// Cancelled when another proxy has taken over.
    pub replaced: CancellationToken,
    /// The same as `replaced`, but cheap enough for each request.
    is_replaced: AtomicBool,
}

impl Shared {
    /// `capacity` is the number of client connections for which there are descriptors: each may need a second one for an
    /// instance, and as many again are left for listeners, idle connections and flows.
    pub fn new(capacity: usize, has_ingress: bool, request_files: RequestFiles) -> Self {
        // Separate limits, so that the clients of one kind cannot keep out the others.
        let for_ingress = if has_ingress { capacity / 2 } else { 0 };
        Self {
            port_connections: Limit::new(capacity - for_ingress),
            ingress_connections: Limit::new(for_ingress),
            udp_flows: Limit::new(capacity / 2),
            private_clients: Arc::default(),
            request_files,
            closed: CancellationToken::new(),
            replaced: CancellationToken::new(),
            is_replaced: AtomicBool::new(false),
        }
    }

    pub fn is_replaced(&self) -> bool {
        self.is_replaced.load(Ordering::Relaxed)
    }

    pub fn set_replaced(&self) {
        self.is_replaced.store(true, Ordering::Relaxed);
        self.replaced.cancel();
    }

    fn limits(&self) -> [&Limit; 3] {
        [&self.port_connections, &self.ingress_connections, &self.udp_flows]
    }

    /// Whether there are neither connections of clients nor flows.
    pub fn is_idle(&self) -> bool {
        self.limits().iter().all(|limit| limit.permits.available_permits() == limit.max)
    }

    pub async fn wait_until_idle(&self) {
        for limit in self.limits() {
            // Fails only if the semaphore is closed, which never happens.
            let _ = limit.permits.acquire_many(u32::try_from(limit.max).unwrap_or(u32::MAX)).await;
        }
    }
}

pub struct Limit {
    permits: Arc<Semaphore>,
    pub max: usize,
}

impl Limit {
    fn new(max: usize) -> Self {
        let max = max.min(CONNECTIONS_MAX);
        Self { permits: Arc::new(Semaphore::new(max)), max }
    }

    pub async fn acquire(&self) -> Option<OwnedSemaphorePermit> {
        Arc::clone(&self.permits).acquire_owned().await.ok()
    }

    pub fn try_acquire(&self) -> Option<OwnedSemaphorePermit> {
        Arc::clone(&self.permits).try_acquire_owned().ok()
    }
}

impl Workers {
    /// Starts one thread per CPU. They run until the process ends.
    pub fn start(listen: IpAddr, shared: Arc<Shared>) -> io::Result<Self> {
        let count = std::thread::available_parallelism().map_or(1, usize::from).min(WORKERS_MAX);
        let runtimes = (0..count).map(|_| start_worker()).collect::<io::Result<_>>()?;
        Ok(Self {
            listen,
            runtimes,
            shared,
            reserved: Vec::new(),
            inherited: BTreeMap::new(),
            inherited_udp: BTreeMap::new(),
        })
    }

    pub fn count(&self) -> usize {
        self.runtimes.len()
    }

    /// Whether containers need listeners of their own, on the gateway of their network.
    pub fn is_hidden_from(&self, network: &ContainerNetwork) -> bool {
        !self.listen.is_unspecified() && self.listen != network.gateway
    }

    /// Stores the previous proxy's sockets for reuse, replacing any stored earlier.
    pub fn inherit(&mut self, sockets: Vec<OwnedFd>) {
        self.inherited.clear();
        self.inherited_udp.clear();
        for socket in sockets {
            let Ok(address) = getsockname(&socket).and_then(SocketAddr::try_from) else { continue };
            if sockopt::socket_type(&socket) == Ok(SocketType::DGRAM) {
                self.inherited_udp.insert(address, socket.into());
            } else {
                self.inherited.entry(address).or_default().push(socket.into());
            }
        }
    }

    /// The address of the service ports.
    pub fn address(&self) -> IpAddr {
        self.listen
    }

    pub fn is_reserved(&self, address: SocketAddr) -> bool {
        self.reserved.iter().any(|reserved| overlaps(*reserved, address))
    }

    /// Serves one socket of a service port until its service is closed.
    pub fn listen_on_port(
        &mut self,
        port: PortFrontend,
        address: SocketAddr,
        is_udp: bool,
    ) -> io::Result<Listeners> {
        if self.shared.is_replaced() {
            return Err(io::ErrorKind::AddrInUse.into());
        }
        if !is_udp {
            if self.is_reserved(address) {
                return Err(io::ErrorKind::AddrInUse.into());
            }
            return self.listen(address, &Frontend::Port(port));
        }
        let socket = self.inherited_udp.remove(&address).map_or_else(|| UdpSocket::bind(address), Ok)?;
        socket.set_nonblocking(true)?;
        let runtime = self.runtimes.iter().cycle().nth(usize::from(address.port()) % self.count().max(1));
        let runtime = runtime.ok_or(io::ErrorKind::NotFound)?;
        let stop = port.service.closed.child_token();
        let _registers_sockets = runtime.enter();
        let relay = udp::Relay::new(socket.try_clone()?, port, Arc::clone(&self.shared))?;
        let tasks = vec![runtime.spawn(relay.run(stop.clone()))];
        Ok(Listeners { address, sockets: vec![Arc::new(socket)], tasks, stop })
    }

    /// Accepts TCP connections. Port 0 stands for a free port.
    pub fn listen(&mut self, address: SocketAddr, frontend: &Frontend) -> io::Result<Listeners> {
        let sockets = match self.inherited.remove(&address) {
            Some(inherited) => inherited,
            None => self.bind_all(address)?,
        };
        let address = sockets.first().map_or(Ok(address), StdTcpListener::local_addr)?;
        let stop = match frontend {
            Frontend::Port(port) => port.service.closed.child_token(),
            Frontend::Ingress { .. } => self.shared.closed.child_token(),
        };
        let copies = sockets.iter().map(StdTcpListener::try_clone).collect::<io::Result<Vec<_>>>()?;
        let mut tasks = Vec::with_capacity(sockets.len());
        // The previous proxy may have had a different number of workers.
        for (socket, (worker, runtime)) in copies.into_iter().zip(self.runtimes.iter().enumerate().cycle()) {
            let listener = Listener { frontend: frontend.clone(), worker, shared: Arc::clone(&self.shared) };
            let stop = stop.clone();
            tasks.push(runtime.spawn(async move {
                match TcpListener::from_std(socket) {
                    Ok(socket) => listener.accept(&socket, &stop).await,
                    Err(error) => tracing::error!(port = address.port(), %error, "cannot accept connections"),
                }
            }));
        }
        let sockets = sockets.into_iter().map(|socket| Arc::new(socket) as SharedSocket).collect();
        Ok(Listeners { address, sockets, tasks, stop })
    }

    fn bind_all(&self, address: SocketAddr) -> io::Result<Vec<StdTcpListener>> {
        // The previous proxy may still have the port, on an address that overlaps with this one.
        let is_inherited = self.inherited.keys().any(|previous| overlaps(*previous, address));
        let first = bind(address, is_inherited)?;
        let address = first.local_addr()?;
        std::iter::once(Ok(first)).chain((1..self.count()).map(|_| bind(address, true))).collect()
    }
}

fn overlaps(a: SocketAddr, b: SocketAddr) -> bool {
    a.port() == b.port() && (a.ip() == b.ip() || a.ip().is_unspecified() || b.ip().is_unspecified())
}

fn start_worker() -> io::Result<Handle> {
    let runtime = Builder::new_current_thread().enable_all().build()?;
    let handle = runtime.handle().clone();
    let thread = std::thread::Builder::new().name("proxy-worker".to_owned());
    thread.spawn(move || runtime.block_on(pending::<()>()))?;
    Ok(handle)
}

/// Binds one of several listeners for the same address. The first listener binds without `SO_REUSEPORT`, so that it
/// fails if another proxy of the same user has the port.
fn bind(address: SocketAddr, is_shared: bool) -> io::Result<std::net::TcpListener> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
    socket.set_reuseaddr(true)?;
    socket.set_reuseport(is_shared)?;
    socket.bind(address)?;
    socket.set_reuseport(true)?;
    // Accepted connections inherit these options.
    socket.set_nodelay(true)?;
    socket.set_keepalive(true)?;
    sockopt::set_tcp_keepidle(&socket, KEEPALIVE_TIME)?;
    socket.listen(BACKLOG)?.into_std()
}
