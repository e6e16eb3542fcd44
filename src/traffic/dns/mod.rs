//! DNS for apps: answers queries over UDP and TCP from the service catalog.
//!
//! Masters answer from their state, and agents from the copy that the leader sends them. So names resolve while no master
//! is running. Containers ask the [`Resolver`], which also forwards names of other zones.

mod forward;
mod lookup;
mod resolver;
mod respond;
#[cfg(test)]
mod tests;
mod udp;

use std::io;
use std::net::SocketAddr;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::Duration;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::sync::Semaphore;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use self::forward::with_length;
pub use self::resolver::{ProjectName, ProjectNetworks, Resolver};
use self::respond::{Transport, respond};
pub(crate) use self::udp::{Addresses, BUFFER_BYTES, QuerySocket};
use platformd_base::env;
use platformd_base::env::net::{TcpListener, TcpStream, lengthen_queue};
use platformd_core::endpoints::Catalog;

/// Longest query over UDP. Queries have one name and few options.
const UDP_QUERY_BYTES_MAX: usize = 2048;

/// Longest query over TCP.
const TCP_QUERY_BYTES_MAX: u16 = 4096;

/// Maximum number of open TCP connections. Further ones wait until one closes.
const CONNECTIONS_MAX: usize = 256;

/// Longest pause between two queries of a TCP connection, and longest time to read one or to send its response.
const TCP_TIMEOUT: Duration = Duration::from_secs(10);

/// Pause after a failure to accept a connection or to read a packet.
const RETRY_DELAY: Duration = Duration::from_millis(50);

/// Number of Tokio tasks that answer UDP queries.
const UDP_TASKS: usize = 2;

/// Returns the current catalog.
pub type CatalogSource = Arc<dyn Fn() -> Arc<Catalog> + Send + Sync>;

pub struct DnsServer {
    udp: QuerySocket,
    tcp: TcpListener,
    /// Time in seconds for which clients may cache answers.
    ttl: u32,
}

/// A bound server and the catalog from which it answers.
struct RunningServer {
    server: DnsServer,
    catalog: CatalogSource,
}

impl DnsServer {
    /// Binds one port for UDP and TCP.
    ///
    /// # Errors
    /// If the address is not available.
    pub async fn bind(address: SocketAddr, ttl: Duration) -> io::Result<Self> {
        let tcp = TcpListener::bind(address).await?;
        lengthen_queue(&tcp)?;
        let udp = QuerySocket::bind(tcp.local_addr()?).await?;
        let ttl = u32::try_from(ttl.as_secs()).unwrap_or(u32::MAX);
        Ok(Self { udp, tcp, ttl })
    }

    pub fn address(&self) -> io::Result<SocketAddr> {
        self.tcp.local_addr()
    }

    /// Answers queries until `shutdown`.
    pub async fn run(self, catalog: CatalogSource, shutdown: CancellationToken) {
        let server = Arc::new(RunningServer { server: self, catalog });
        let answering = (0..UDP_TASKS).map(|_| env::spawn(Arc::clone(&server).serve_udp(shutdown.clone())));
        let answering: Vec<_> = answering.collect();
        server.accept(&shutdown).await;
        futures_util::future::join_all(answering).await;
    }
}

impl RunningServer {
    /// Returns `None` if the message gets no response.
    fn respond(&self, message: &[u8], transport: Transport) -> Option<Vec<u8>> {
        let catalog = (self.catalog)();
        // A bug in the decoder must not crash the server.
        let answer = || respond(&catalog, message, transport, self.server.ttl);
        catch_unwind(AssertUnwindSafe(answer)).ok().flatten()
    }

    async fn serve_udp(self: Arc<Self>, shutdown: CancellationToken) {
        let mut buffer = vec![0; udp::BUFFER_BYTES];
        loop {
            let received = tokio::select! {
                received = self.server.udp.receive(&mut buffer) => received,
                () = shutdown.cancelled() => return,
            };
            // A receive can fail, for example, with an ICMP error that an earlier response caused.
            let Ok((queries, addresses)) = received else {
                sleep(RETRY_DELAY).await;
                continue;
            };
            for query in queries {
                let query = query.get(..UDP_QUERY_BYTES_MAX).unwrap_or(query);
                if let Some(response) = self.respond(query, Transport::Udp) {
                    // The client asks again if it gets no response.
                    let _ = self.server.udp.send(&response, addresses).await;
                }
            }
        }
    }

    async fn accept(self: &Arc<Self>, shutdown: &CancellationToken) {
        let free = Arc::new(Semaphore::new(CONNECTIONS_MAX));
        loop {
            let accepted = async {
                let slot = Arc::clone(&free).acquire_owned().await;
                (self.server.tcp.accept().await, slot)
            };
            let (accepted, slot) = tokio::select! {
                accepted = accepted => accepted,
                () = shutdown.cancelled() => return,
            };
            let Ok((stream, _)) = accepted else {
                sleep(RETRY_DELAY).await;
                continue;
            };
            let (server, shutdown) = (Arc::clone(self), shutdown.clone());
            env::spawn(async move {
                let _slot = slot;
                // Clients close connections at any time.
                let _ = shutdown.run_until_cancelled(server.serve_tcp_connection(stream)).await;
            });
        }
    }

    async fn serve_tcp_connection(&self, mut stream: TcpStream) -> io::Result<()> {
        loop {
            let query = timeout(TCP_TIMEOUT, read_query(&mut stream)).await??;
            let Some(response) = self.respond(&query, Transport::Tcp) else { return Ok(()) };
            timeout(TCP_TIMEOUT, stream.write_all(&with_length(&response)?)).await??;
        }
    }
}

async fn read_query(stream: &mut TcpStream) -> io::Result<Vec<u8>> {
    let length = stream.read_u16().await?;
    if length > TCP_QUERY_BYTES_MAX {
        return Err(io::ErrorKind::InvalidData.into());
    }
    let mut query = vec![0; usize::from(length)];
    stream.read_exact(&mut query).await?;
    Ok(query)
}
