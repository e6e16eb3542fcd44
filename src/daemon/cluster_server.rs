//! Cluster port of a master: authenticates each connection and passes it to Raft, the dispatcher, the image store or the API.

use std::collections::VecDeque;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use tokio::runtime::Handle;
use tokio::sync::{Semaphore, mpsc, oneshot};
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use super::joined_agents::JoinedAgents;
use crate::api::ForwardedConnection;
use crate::dispatcher::Dispatcher;
use crate::env::net::{TcpListener, TcpStream, peek_byte};
use crate::env::{self, open_files};
use crate::image_store::ImageStore;
use crate::raft::RaftHandle;
use crate::transport::{Connection, DIAL_TIMEOUT, Purpose, Security};

/// Shortest time between two log lines about rejected connections, since clients retry continuously.
const REJECTION_LOG_INTERVAL: Duration = Duration::from_secs(10);

/// Pause after a failed accept, for example with too many open files.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

/// Maximum number of concurrent handshakes. Other connections wait in the kernel's queue.
const HANDSHAKES_MAX: usize = 128;

/// Maximum number of connections that have not sent anything yet. If there are more, the oldest are closed, so that
/// idle connections cannot shut out agents and masters.
const SILENT_MAX: usize = 1_024;

/// With a low limit of open files, silent connections may use 1/N of the file descriptors for agents.
const SILENT_SHARE_DIVISOR: usize = 4;

#[derive(Clone)]
pub(super) struct ClusterServer {
    pub(super) security: Security,
    /// Without a cluster secret, whoever connects can act as a master, or get tasks with their variables.
    pub(super) refuses_strangers: bool,
    pub(super) raft: RaftHandle,
    /// Runtime for connections of other masters; `None` uses the caller's runtime.
    pub(super) raft_runtime: Option<Handle>,
    pub(super) dispatcher: Arc<Dispatcher>,
    pub(super) images: Arc<ImageStore>,
    pub(super) joined_agents: JoinedAgents,
    pub(super) api: mpsc::Sender<ForwardedConnection>,
    pub(super) shutdown: CancellationToken,
    pub(super) limits: ConnectionLimits,
}

/// Limits connections, so that file descriptors remain for other masters and for the Raft log.
#[derive(Clone)]
pub(super) struct ConnectionLimits {
    handshakes: Arc<Semaphore>,
    agents: Arc<Semaphore>,
    silent: usize,
}

impl ConnectionLimits {
    pub(super) fn new(api_connections: usize) -> Self {
        let all = open_files::agent_connections_max(api_connections).min(Semaphore::MAX_PERMITS);
        let silent = (all / SILENT_SHARE_DIVISOR).clamp(1, SILENT_MAX);
        Self {
            handshakes: Arc::new(Semaphore::new(HANDSHAKES_MAX)),
            agents: Arc::new(Semaphore::new(all.saturating_sub(silent))),
            silent,
        }
    }
}

impl ClusterServer {
    /// Accepts connections until shutdown. Connections of masters use a separate runtime, so that messages of
    /// thousands of agents do not delay heartbeats.
    pub(super) async fn accept(self, listener: TcpListener) {
        let mut logged_at = None;
        let (rejections, mut rejected) = mpsc::channel(1);
        // The latest connections. Dropping a sender closes its connection if that is still silent.
        let mut latest = VecDeque::new();
        loop {
            let accepting = async {
                drop(self.limits.handshakes.acquire().await);
                listener.accept().await
            };
            let accepted = tokio::select! {
                accepted = accepting => accepted,
                Some(rejection) = rejected.recv() => {
                    log_rejection(rejection, &mut logged_at);
                    continue;
                }
                () = self.shutdown.cancelled() => return,
            };
            match accepted {
                Ok((stream, peer)) => {
                    let (keep, evicted) = oneshot::channel();
                    latest.push_back(keep);
                    if latest.len() > self.limits.silent {
                        latest.pop_front();
                    }
                    env::spawn(self.clone().serve(stream, peer, evicted, rejections.clone()));
                }
                Err(error) => {
                    tracing::warn!(%error, "failed to accept a connection on the cluster port");
                    tokio::time::sleep(ACCEPT_PAUSE).await;
                }
            }
        }
    }

    async fn serve(
        self,
        mut stream: TcpStream,
        peer: SocketAddr,
        evicted: oneshot::Receiver<()>,
        rejections: mpsc::Sender<Rejection>,
    ) {
        let serving = async {
            if !sends_data(&mut stream, evicted).await {
                return;
            }
            if self.refuses_strangers && env::net::is_from_stranger(&stream) {
                let why = "it is from another user of this machine; give masters and agents a --cluster-secret-file";
                let _ = rejections.try_send((peer, io::Error::other(why)));
                return;
            }
            let handshake = self.limits.handshakes.acquire().await;
            let accepted = self.security.accept_with(stream, self.joined_agents.keys.clone()).await;
            drop(handshake);
            let revoked =
                accepted.as_ref().ok().and_then(|(connection, _)| self.dispatcher.revoked_key(connection));
            if let Some(key) = revoked {
                if let Ok((connection, Purpose::Agent)) = accepted
                    && let Ok(_permit) = self.limits.agents.try_acquire()
                {
                    let _agent_calls_again =
                        timeout(DIAL_TIMEOUT, self.dispatcher.serve_removed(connection, key)).await;
                }
                return;
            }
            match accepted {
                Ok((connection, Purpose::Masters)) => self.serve_master(connection).await,
                Ok((connection, Purpose::Agent)) => {
                    let Ok(_permit) = self.limits.agents.try_acquire() else {
                        let why = "too many agents for the limit of open files; raise it (ulimit -Hn), or lower --max-connections";
                        let _ = rejections.try_send((peer, io::Error::other(why)));
                        return;
                    };
                    let dispatcher = Arc::clone(&self.dispatcher);
                    match connection.agent_key() {
                        Some(_) => self.joined_agents.serve(dispatcher, connection, &self.shutdown).await,
                        None => dispatcher.serve(connection, self.shutdown.clone()).await,
                    }
                }
                Ok((mut connection, Purpose::AgentImages)) => {
                    let Ok(_permit) = self.limits.agents.try_acquire() else { return };
                    if connection.agent_key().is_none()
                        || self.joined_agents.greet(&mut connection).await.is_some()
                    {
                        let _agent_reports_errors = self.images.serve_agent(connection).await;
                    }
                }
                Ok((connection, Purpose::MasterImages)) => drop(self.images.serve_master(connection).await),
                Ok((connection, Purpose::Usage)) => {
                    drop(timeout(DIAL_TIMEOUT, self.send_usage(connection)).await);
                }
                // The sender limits its connections, and so the number that wait here.
                Ok((connection, Purpose::Api)) => drop(self.api.send((connection.into_stream(), peer)).await),
                Ok((_, Purpose::Exec)) => {
                    tracing::debug!(%peer, "dropped a connection for a command on the cluster port");
                }
                // The channel has capacity 1 and drops further rejections: one log line is enough.
                Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {
                    let _ = rejections.try_send((peer, error));
                }
                Err(error) => {
                    tracing::debug!(%peer, %error, "dropped an unknown connection on the cluster port");
                }
            }
        };
        tokio::select! {
            biased;
            () = serving => {}
            () = self.shutdown.cancelled() => {}
        }
    }

    async fn send_usage(&self, mut connection: Connection) -> io::Result<()> {
        let Some(age) = connection.receive::<Duration>().await? else { return Ok(()) };
        connection.send(&self.dispatcher.measurements().summaries(age, Instant::now())).await
    }

    async fn serve_master(&self, connection: Connection) {
        let raft = self.raft.clone();
        let serving = async move {
            if let Err(error) = raft.serve(connection).await {
                tracing::debug!(%error, "connection of another master ended");
            }
        };
        match &self.raft_runtime {
            Some(runtime) => drop(AbortOnDropHandle::new(runtime.spawn(serving)).await),
            None => serving.await,
        }
    }
}

/// Waits for the first byte. Returns false if there is none in time, or if `evicted` completes before.
async fn sends_data(stream: &mut TcpStream, evicted: oneshot::Receiver<()>) -> bool {
    tokio::select! {
        biased;
        first = timeout(DIAL_TIMEOUT, peek_byte(stream)) => matches!(first, Ok(Ok(Some(_)))),
        _ = evicted => false,
    }
}

type Rejection = (SocketAddr, io::Error);

fn log_rejection((peer, error): Rejection, logged_at: &mut Option<Instant>) {
    if logged_at.is_none_or(|at| at.elapsed() >= REJECTION_LOG_INTERVAL) {
        *logged_at = Some(Instant::now());
        tracing::warn!(%peer, %error, "refused a connection on the cluster port");
    }
}
