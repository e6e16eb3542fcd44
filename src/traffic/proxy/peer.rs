//! The peer port, through which other proxies reach the containers of projects on this host.
//!
//! The caller sends the id of its key, and both sides authenticate by TLS. Then the caller names a port and a task, and
//! gets one byte that says whether the container has accepted. No data is sent before, so a refusal can be retried.

use std::io;
use std::net::{SocketAddr, TcpListener as StdTcpListener};
use std::sync::Arc;
use std::time::Duration;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{sleep, timeout};
use tokio_util::sync::{CancellationToken, DropGuard};

use super::handover::SharedSocket;
use super::instance_stream::InstanceStream;
use super::projects::Projects;
use super::tunnel;
use super::upstream::Upstream;
use platformd_base::env::{self, Clock as _, SystemClock};
use platformd_base::transport::{Io, PeerSecurity};
use platformd_core::domain::{TaskId, Timestamp};
use platformd_core::protocol::PeerKeys;

/// Protocol and version.
const MAGIC: [u8; 4] = *b"PDP1";
const ACCEPTED: u8 = 1;
const REFUSED: u8 = 0;
/// From the start of a connection until the container has accepted.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
/// Callers that have not authenticated yet. Further ones wait in the kernel's queue.
const HANDSHAKES_MAX: usize = 256;
const ACCEPT_RETRY: Duration = Duration::from_millis(50);

#[derive(Default)]
pub struct PeerKeyring {
    pub source: Option<PeerKeys>,
    /// The current key first. Each has the time at which it expires, if it does.
    keys: Vec<(PeerSecurity, Option<Timestamp>)>,
}

impl PeerKeyring {
    pub fn new(source: PeerKeys) -> Self {
        let all =
            [(source.current, None)].into_iter().chain(source.previous.map(|(key, at)| (key, Some(at))));
        let keys = all.filter_map(|(key, expires_at)| Some((PeerSecurity::new(key).ok()?, expires_at)));
        Self { keys: keys.collect(), source: Some(source) }
    }

    fn valid(&self) -> impl Iterator<Item = &PeerSecurity> {
        let now = Timestamp::from_millis(SystemClock.now_millis());
        self.keys
            .iter()
            .filter(move |(_, expires_at)| expires_at.is_none_or(|at| now < at))
            .map(|(key, _)| key)
    }
}

/// Connects to a port of a container on another host.
pub async fn connect(upstream: &Upstream, port: u16, keys: &PeerKeyring) -> io::Result<Box<dyn Io>> {
    if upstream.endpoint.port == 0 {
        return Err(io::Error::other("the task is not on this host, and its agent has no peer port"));
    }
    let mut failure = io::Error::other("the leader has sent no peer key");
    // The other proxy may not have the current key yet.
    for key in keys.valid() {
        let stream = upstream.connect().await?.for_tunnel();
        match timeout(HANDSHAKE_TIMEOUT, call(stream, key, &upstream.endpoint.task, port)).await? {
            Ok(Some(stream)) => return Ok(stream),
            Ok(None) => return Err(io::ErrorKind::ConnectionRefused.into()),
            Err(error) => {
                failure = io::Error::other(format!("the handshake on the peer port failed: {error}"));
            }
        }
    }
    Err(failure)
}

/// `None` if the container refuses.
async fn call(
    mut stream: InstanceStream,
    key: &PeerSecurity,
    task: &TaskId,
    port: u16,
) -> io::Result<Option<Box<dyn Io>>> {
    stream.write_all(&[MAGIC.as_slice(), &key.id].concat()).await?;
    let mut stream = key.connect(stream).await?;
    let task = task.as_str().as_bytes();
    let length = u16::try_from(task.len()).map_err(io::Error::other)?;
    stream.write_all(&[&port.to_be_bytes(), &length.to_be_bytes(), task].concat()).await?;
    stream.flush().await?;
    Ok((stream.read_u8().await? == ACCEPTED).then_some(stream))
}

/// Accepts other proxies until it is dropped.
pub struct PeerPort {
    pub address: SocketAddr,
    /// Kept so that it can be handed over to the next proxy process.
    pub socket: SharedSocket,
    _stop: DropGuard,
}

impl PeerPort {
    pub fn serve(socket: StdTcpListener, projects: Arc<Projects>) -> io::Result<Self> {
        env::net::lengthen_queue(&socket)?;
        socket.set_nonblocking(true)?;
        let (listener, stop) = (TcpListener::from_std(socket.try_clone()?)?, CancellationToken::new());
        env::spawn(stop.clone().run_until_cancelled_owned(accept(listener, projects)));
        Ok(Self { address: socket.local_addr()?, socket: Arc::new(socket), _stop: stop.drop_guard() })
    }
}

async fn accept(listener: TcpListener, projects: Arc<Projects>) {
    let handshakes = Arc::new(Semaphore::new(HANDSHAKES_MAX));
    while let Ok(permit) = Arc::clone(&handshakes).acquire_owned().await {
        let Ok((stream, _)) = listener.accept().await else {
            sleep(ACCEPT_RETRY).await;
            continue;
        };
        let own = Arc::clone(&projects);
        projects.spawn(stream, move |stream| async move {
            if let Ok(Ok((caller, container))) =
                timeout(HANDSHAKE_TIMEOUT, answer(stream, &own, permit)).await
            {
                tunnel::copy(caller, container).await;
            }
        });
    }
}

async fn answer(
    stream: TcpStream,
    projects: &Projects,
    handshake: OwnedSemaphorePermit,
) -> io::Result<(Box<dyn Io>, InstanceStream)> {
    let mut stream = InstanceStream::new(stream, Arc::default())?.for_tunnel();
    let mut greeting = [0; MAGIC.len() + 32];
    stream.read_exact(&mut greeting).await?;
    let id = greeting.strip_prefix(&MAGIC);
    let key = projects.read().keys.valid().find(|key| id == Some(&key.id)).cloned();
    let mut caller = key.ok_or(io::ErrorKind::PermissionDenied)?.accept(stream).await?;
    drop(handshake);
    let port = caller.read_u16().await?;
    let mut task = vec![0; usize::from(caller.read_u16().await?)];
    caller.read_exact(&mut task).await?;
    let task = TaskId::new(String::from_utf8_lossy(&task).into_owned());
    let container = projects.connect_locally(&task, port).await.and_then(Result::ok);
    caller.write_u8(if container.is_some() { ACCEPTED } else { REFUSED }).await?;
    caller.flush().await?;
    Ok((caller, container.ok_or(io::ErrorKind::ConnectionRefused)?))
}
