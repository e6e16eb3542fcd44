//! Accepts connections, and passes them to the code for their protocol.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinHandle;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use super::client::{self, Accepted, Destination, HANDSHAKE_TIMEOUT};
use super::handover::SharedSocket;
use super::ingress::Ingress;
use super::preface::Preface;
use super::reset::ResettingStream;
use super::service::Service;
use super::tunnel;
use super::workers::Shared;
use platformd_base::env;
use platformd_core::protocol::{ContainerNetwork, TrafficMode};

/// Pause after a failed `accept`, for example because of too many open files.
const ACCEPT_RETRY: Duration = Duration::from_millis(50);
/// How long a listener that is being closed may take to accept the connections that are waiting.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

/// What a listener is for.
#[derive(Clone)]
pub enum Frontend {
    Port(PortFrontend),
    Ingress { ingress: Arc<Ingress>, is_tls: bool },
}

#[derive(Clone)]
pub struct PortFrontend {
    pub service: Arc<Service>,
    /// Set for a listener on the gateway of a network, which is only for clients in that network.
    pub network: Option<ContainerNetwork>,
}

impl PortFrontend {
    pub fn admits(&self, client: IpAddr, shared: &Shared) -> bool {
        self.network.is_none_or(|network| network.contains(client))
            && self.service.admits(client, &shared.private_clients)
    }

    pub fn admits_datagrams(&self, client: IpAddr, shared: &Shared) -> bool {
        self.admits(client, shared) && self.service.admits_unread(client)
    }
}

/// The sockets of one address, and the tasks that read them.
pub struct Listeners {
    pub address: SocketAddr,
    /// Kept so that they can be handed over to the next proxy process.
    pub sockets: Vec<SharedSocket>,
    pub tasks: Vec<JoinHandle<()>>,
    pub stop: CancellationToken,
}

impl Listeners {
    /// Stops accepting connections. Open ones go on.
    pub fn stop(&mut self) {
        self.stop.cancel();
        self.sockets.clear();
    }

    /// Stops accepting connections, and waits until the sockets are closed.
    pub async fn close(&mut self) {
        self.stop();
        for mut task in std::mem::take(&mut self.tasks) {
            // The accept task may be blocked by the connection limit.
            if timeout(CLOSE_TIMEOUT, &mut task).await.is_err() {
                task.abort();
                let _cancelled = task.await;
            }
        }
    }
}

/// One worker's listener for an address.
pub struct Listener {
    pub frontend: Frontend,
    pub worker: usize,
    pub shared: Arc<Shared>,
}

impl Listener {
    pub async fn accept(&self, socket: &TcpListener, stop: &CancellationToken) {
        let mut stopped = std::pin::pin!(stop.cancelled());
        loop {
            let accepted = tokio::select! {
                biased;
                () = stopped.as_mut() => break,
                accepted = socket.accept() => accepted,
            };
            match accepted {
                Ok((stream, peer)) => self.serve(stream, peer).await,
                Err(error) if is_closed_by_client(&error) => {}
                Err(error) => {
                    let port = socket.local_addr().map_or(0, |address| address.port());
                    tracing::warn!(port, %error, "cannot accept a connection");
                    tokio::time::sleep(ACCEPT_RETRY).await;
                }
            }
        }
        // Accept the backlog, because closing the listener would reset these connections.
        while let Some(Ok((stream, peer))) = socket.accept().now_or_never() {
            self.serve(stream, peer).await;
        }
    }

    /// Starts a task that serves the connection. Waits while there are too many connections.
    async fn serve(&self, stream: TcpStream, peer: SocketAddr) {
        let address = peer.ip().to_canonical();
        let limit = match &self.frontend {
            Frontend::Port(port) if !port.admits(address, &self.shared) => return,
            Frontend::Port(_) => &self.shared.port_connections,
            Frontend::Ingress { .. } => &self.shared.ingress_connections,
        };
        let Some(permit) = limit.acquire().await else { return };
        let stream = ResettingStream::new(stream);
        let reset = stream.switch.clone();
        let accepted =
            Accepted { address, worker: self.worker, shared: Arc::clone(&self.shared), permit, reset };
        match self.frontend.clone() {
            Frontend::Ingress { ingress, is_tls } => env::spawn(ingress.serve(stream, accepted, is_tls)),
            Frontend::Port(port) => match port.service.mode() {
                TrafficMode::Http => {
                    let destination = Destination::Port { port, is_grpc: false };
                    env::spawn(client::serve_http1(stream, accepted, destination))
                }
                TrafficMode::Grpc => env::spawn(serve_grpc(stream, accepted, port)),
                TrafficMode::Tcp if !port.service.admits_unread(address) => return,
                TrafficMode::Tcp => env::spawn(async move {
                    tunnel::forward_connection(stream, &accepted.reset, &port.service).await;
                    drop(accepted);
                }),
                // The mode has just changed, and this listener is being closed.
                TrafficMode::Udp => return,
            },
        };
    }
}

async fn serve_grpc(stream: ResettingStream, accepted: Accepted, port: PortFrontend) {
    let detected = timeout(HANDSHAKE_TIMEOUT, Preface::new(stream).detect_version());
    if let Some(Ok(Ok(stream))) = port.service.closed.run_until_cancelled(detected).await {
        client::serve(stream, accepted, Destination::Port { port, is_grpc: true }).await;
    }
}

/// Whether the client closed the connection before it was accepted.
fn is_closed_by_client(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::ConnectionAborted | io::ErrorKind::ConnectionReset)
}

/// Why a port is closed, for users.
pub fn bind_error(error: &io::Error, process: Option<&str>) -> String {
    match (error.kind(), process) {
        (io::ErrorKind::AddrInUse, Some(process)) => format!("port is already in use by {process}"),
        (io::ErrorKind::AddrInUse, None) => "port is already in use".to_owned(),
        _ => format!("cannot listen: {error}"),
    }
}
