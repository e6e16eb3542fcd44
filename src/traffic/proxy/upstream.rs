//! One instance behind a service port: its open requests and its idle connections.

use std::io;
use std::net::SocketAddr;
use std::ops::Deref;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use hyper::client::conn::http1::SendRequest;
use parking_lot::Mutex;
use tokio::net::TcpStream;
use tokio::sync::Notify;
use tokio::time::Instant;

use super::grpc::{Channel, Channels};
use super::instance_stream::InstanceStream;
use super::statistics::Attempts;
use super::upload::RequestBody;
use platformd_base::env;
use platformd_core::domain::fingerprint;
use platformd_core::protocol::Endpoint;

pub type RequestSender = SendRequest<RequestBody>;

pub const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// Common servers close idle connections after 2 s or more. The proxy closes them earlier, because a request that
/// is sent while the server closes the connection may be lost.
const IDLE_TIME_MAX: Duration = Duration::from_millis(1500);
/// Limit per instance and worker.
const IDLE_CONNECTIONS_MAX: usize = 1_000;
/// How long the resolved addresses of a host name are cached.
const DNS_CACHE_TIME: Duration = Duration::from_secs(30);

pub struct Upstream {
    pub service_port: u16,
    pub endpoint: Endpoint,
    /// Names the instance in cookies.
    pub key: u64,
    pub attempts: Attempts,
    /// Number of open requests, or of connections in TCP mode.
    open: AtomicUsize,
    is_draining: AtomicBool,
    /// Set from a failed connect or the loss of the host until a connect succeeds. Other instances are preferred meanwhile.
    is_avoided: Arc<AtomicBool>,
    is_probing: AtomicBool,
    /// One pool per worker, so that workers do not wait for each other.
    idle: Vec<Mutex<Vec<IdleConnection>>>,
    /// The same for HTTP/2. Allocated by the first call.
    channels: OnceLock<Vec<Mutex<Channels>>>,
    resolved: Mutex<Option<Resolved>>,
    /// Notified when the last request to a draining instance ends.
    drained: Arc<Notify>,
}

struct IdleConnection {
    sender: RequestSender,
    since: Instant,
}

#[derive(Clone)]
struct Resolved {
    addresses: Arc<[SocketAddr]>,
    at: Instant,
}

impl Upstream {
    pub fn new(service_port: u16, endpoint: Endpoint, workers: usize, drained: Arc<Notify>) -> Self {
        Self {
            service_port,
            key: fingerprint(endpoint.task.as_str()),
            endpoint,
            attempts: Attempts::default(),
            open: AtomicUsize::new(0),
            is_draining: AtomicBool::new(false),
            is_avoided: Arc::default(),
            is_probing: AtomicBool::new(false),
            idle: (0..workers).map(|_| Mutex::default()).collect(),
            channels: OnceLock::new(),
            resolved: Mutex::default(),
            drained,
        }
    }

    /// Number of open requests, or of connections in TCP mode.
    pub fn open_requests(&self) -> usize {
        self.open.load(Ordering::SeqCst)
    }

    /// Counts a new request until the result is dropped. `None` if the instance is draining.
    ///
    /// The request is counted before the check, and the count is read after [`Upstream::drain`] has set the flag.
    /// Hence, once a draining instance has no open requests, it never gets another.
    pub fn begin(self: &Arc<Self>) -> Option<OpenRequest> {
        self.open.fetch_add(1, Ordering::SeqCst);
        let request = OpenRequest(Arc::clone(self));
        (!self.is_draining.load(Ordering::SeqCst)).then_some(request)
    }

    /// Refuses new requests and closes idle connections. Call it after the new routing table is published.
    pub fn drain(&self) {
        self.is_draining.store(true, Ordering::SeqCst);
        for idle in &self.idle {
            idle.lock().clear();
        }
        self.channels.get().into_iter().flatten().for_each(|channels| channels.lock().clear());
    }

    pub fn is_draining(&self) -> bool {
        self.is_draining.load(Ordering::SeqCst)
    }

    /// A connection in HTTP/2 with room for another call.
    pub fn channel(&self, worker: usize) -> Arc<Channel> {
        let pools = self.channels.get_or_init(|| self.idle.iter().map(|_| Mutex::default()).collect());
        pools.get(worker).map_or_else(|| Channels::default().choose(), |channels| channels.lock().choose())
    }

    pub fn is_avoided(&self) -> bool {
        self.is_avoided.load(Ordering::Relaxed)
    }

    /// Tries to connect in the background, so that no request has to wait for an instance that may still be away.
    pub fn probe_if_avoided(self: &Arc<Self>) {
        if self.is_avoided() && !self.is_probing.swap(true, Ordering::Relaxed) {
            let upstream = Arc::clone(self);
            env::spawn(async move {
                let _closed_at_once = upstream.connect().await;
                upstream.is_probing.store(false, Ordering::Relaxed);
            });
        }
    }

    /// Takes a connection that is ready for a request.
    pub fn take_idle(&self, worker: usize, now: Instant) -> Option<RequestSender> {
        let mut idle = self.idle.get(worker)?.lock();
        while let Some(connection) = idle.pop() {
            if now.duration_since(connection.since) > IDLE_TIME_MAX {
                idle.clear(); // The others have been idle for longer.
            } else if connection.sender.is_ready() {
                return Some(connection.sender);
            }
        }
        None
    }

    /// Keeps a connection for later requests.
    pub fn put_idle(&self, worker: usize, sender: RequestSender) {
        let Some(idle) = self.idle.get(worker) else { return };
        let mut idle = idle.lock();
        // Checked under the lock, so that `drain` closes this connection or it is not kept.
        if !self.is_draining.load(Ordering::SeqCst)
            && !sender.is_closed()
            && idle.len() < IDLE_CONNECTIONS_MAX
        {
            idle.push(IdleConnection { sender, since: Instant::now() });
        }
    }

    pub fn close_expired(&self) {
        for idle in &self.idle {
            idle.lock().retain(|connection| connection.since.elapsed() <= IDLE_TIME_MAX);
        }
        self.channels.get().into_iter().flatten().for_each(|channels| channels.lock().close_expired());
    }

    /// UDP cannot try one address after another. IPv4 is preferred, since more instances listen on it.
    pub async fn datagram_address(&self) -> io::Result<SocketAddr> {
        let addresses = tokio::time::timeout(CONNECT_TIMEOUT, self.resolve()).await??;
        let address = addresses.iter().min_by_key(|address| address.is_ipv6());
        address.copied().ok_or_else(|| io::ErrorKind::NotFound.into())
    }

    pub async fn connect(&self) -> io::Result<InstanceStream> {
        let connect = async {
            let addresses = self.resolve().await?;
            let stream = TcpStream::connect(addresses.as_ref()).await?;
            InstanceStream::new(stream, Arc::clone(&self.is_avoided))
        };
        let connected = tokio::time::timeout(CONNECT_TIMEOUT, connect).await;
        let connected = connected.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()));
        if self.is_avoided() != connected.is_err() {
            self.is_avoided.store(connected.is_err(), Ordering::Relaxed);
        }
        connected
    }

    /// Addresses of the instance's host. If they cannot be resolved again, the previous ones stay in use.
    async fn resolve(&self) -> io::Result<Arc<[SocketAddr]>> {
        let previous = self.resolved.lock().clone();
        if let Some(previous) = &previous
            && previous.at.elapsed() < DNS_CACHE_TIME
        {
            return Ok(Arc::clone(&previous.addresses));
        }
        match tokio::net::lookup_host((self.endpoint.host.as_str(), self.endpoint.port)).await {
            Ok(found) => {
                let addresses: Arc<[SocketAddr]> = found.collect();
                *self.resolved.lock() =
                    Some(Resolved { addresses: Arc::clone(&addresses), at: Instant::now() });
                Ok(addresses)
            }
            Err(error) => previous.map(|previous| previous.addresses).ok_or(error),
        }
    }
}

/// A request, or a connection in TCP mode, that the instance is working on.
pub struct OpenRequest(Arc<Upstream>);

impl Deref for OpenRequest {
    type Target = Arc<Upstream>;

    fn deref(&self) -> &Arc<Upstream> {
        &self.0
    }
}

impl Drop for OpenRequest {
    fn drop(&mut self) {
        if self.0.open.fetch_sub(1, Ordering::SeqCst) == 1 && self.0.is_draining.load(Ordering::SeqCst) {
            self.0.drained.notify_one();
        }
    }
}
