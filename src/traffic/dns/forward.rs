//! Passes queries for other zones to the name servers of this machine.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use hickory_proto::op::ResponseCode;
use parking_lot::Mutex;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::time::{Instant, sleep, timeout};

use super::respond::Transport;
use platformd_base::env::net::{TcpStream, UdpSocket};
use platformd_core::protocol::RESOLVER_PORT;

const RESOLV_CONF: &str = "/etc/resolv.conf";
/// The file changes, for example when a laptop joins another network.
const RESOLV_CONF_CACHE_TIME: Duration = Duration::from_secs(1);
/// Source: `MAXNS` in resolv.conf(5).
const SERVERS_MAX: usize = 3;
/// Time after which the next server is asked, too.
const NEXT_SERVER_DELAY: Duration = Duration::from_secs(1);
/// Shorter than the 5 s after which the C libraries give up.
const TIMEOUT: Duration = Duration::from_millis(4500);
/// Some servers exceed the size that the client has advertised.
const UDP_BUFFER_BYTES_MIN: u16 = 4096;

#[derive(Default)]
pub(super) struct Forwarder {
    servers: Mutex<Option<(Instant, Arc<[IpAddr]>)>>,
}

pub(super) struct ForwardedQuery<'a> {
    pub(super) message: &'a [u8],
    pub(super) transport: Transport,
    /// Largest response over UDP that the client accepts.
    pub(super) udp_bytes_max: u16,
    /// The address at which the query arrived. Asking it would cause a loop.
    pub(super) own_address: IpAddr,
}

impl Forwarder {
    /// The first usable response, unchanged. `None` if there is none in time.
    pub(super) async fn forward(&self, query: &ForwardedQuery<'_>) -> Option<Vec<u8>> {
        let servers = self.servers();
        let mut servers = servers.iter().copied().filter(|server| *server != query.own_address);
        let ask_in_turn = async {
            let mut asked = FuturesUnordered::new();
            loop {
                asked.extend(servers.next().map(|server| ask(server, query)));
                tokio::select! {
                    response = asked.next() => match response? {
                        Ok(response) if is_usable(&response) => return Some(response),
                        _ => {}
                    },
                    () = sleep(NEXT_SERVER_DELAY) => {}
                }
            }
        };
        timeout(TIMEOUT, ask_in_turn).await.ok().flatten()
    }

    fn servers(&self) -> Arc<[IpAddr]> {
        let mut cached = self.servers.lock();
        cached.take_if(|(read_at, _)| read_at.elapsed() > RESOLV_CONF_CACHE_TIME);
        let read = || parse_servers(&std::fs::read_to_string(RESOLV_CONF).unwrap_or_default());
        Arc::clone(&cached.get_or_insert_with(|| (Instant::now(), read().into())).1)
    }
}

/// Without an entry, the server is the local one. Source: resolv.conf(5).
fn parse_servers(text: &str) -> Vec<IpAddr> {
    let server = |line: &str| line.strip_prefix("nameserver")?.split_whitespace().next()?.parse().ok();
    let servers: Vec<IpAddr> = text.lines().filter_map(server).take(SERVERS_MAX).collect();
    if servers.is_empty() { vec![Ipv4Addr::LOCALHOST.into()] } else { servers }
}

/// False if another server may do better.
fn is_usable(response: &[u8]) -> bool {
    use ResponseCode::{NotImp, Refused, ServFail};
    response
        .get(3)
        .is_some_and(|flags| !matches!(ResponseCode::from_low(flags & 0x0f), ServFail | Refused | NotImp))
}

async fn ask(server: IpAddr, query: &ForwardedQuery<'_>) -> io::Result<Vec<u8>> {
    let server = SocketAddr::new(server, RESOLVER_PORT);
    match query.transport {
        Transport::Udp => ask_by_udp(server, query).await,
        Transport::Tcp => {
            let mut stream = TcpStream::connect(server).await?;
            stream.write_all(&with_length(query.message)?).await?;
            let mut response = vec![0; usize::from(stream.read_u16().await?)];
            stream.read_exact(&mut response).await?;
            Ok(response)
        }
    }
}

/// Each query has a socket with a random port, which makes forged responses hard. Source: RFC 5452, section 9.2.
async fn ask_by_udp(server: SocketAddr, query: &ForwardedQuery<'_>) -> io::Result<Vec<u8>> {
    let any: IpAddr =
        if server.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let socket = UdpSocket::bind((any, 0)).await?;
    socket.connect(server).await?;
    socket.send(query.message).await?;
    let mut response = Vec::with_capacity(usize::from(query.udp_bytes_max.max(UDP_BUFFER_BYTES_MIN)));
    // The first two bytes are the id of the query.
    while response.first_chunk::<2>() != query.message.first_chunk() {
        response.clear();
        socket.recv_buf(&mut response).await?;
    }
    Ok(response)
}

/// A message as it is sent over TCP.
pub(super) fn with_length(message: &[u8]) -> io::Result<Vec<u8>> {
    let length = u16::try_from(message.len()).map_err(io::Error::other)?;
    Ok([length.to_be_bytes().as_slice(), message].concat())
}
