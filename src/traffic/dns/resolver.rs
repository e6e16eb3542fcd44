//! The name server of containers: answers names of apps from the catalog, and forwards all others.
//!
//! Containers get no second name server, because musl asks all at once and takes the first response, even "no such name".

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::Duration;

use hickory_proto::op::{Message, MessageType, OpCode, Query, ResponseCode};
use hickory_proto::rr::rdata::A;
use hickory_proto::rr::{RData, Record, RecordType};
use parking_lot::Mutex;
use tokio::io::AsyncWriteExt as _;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::forward::{ForwardedQuery, Forwarder, with_length};
use super::respond::{Transport, respond};
use super::{CONNECTIONS_MAX, RETRY_DELAY, TCP_TIMEOUT, UDP_QUERY_BYTES_MAX, read_query};
use platformd_base::env;
use platformd_base::env::net::{TcpListener, TcpStream, UdpSocket};
use platformd_core::endpoints::Catalog;
use platformd_core::protocol::{CatalogChanges, ContainerNetwork};

/// Maximum number of UDP queries that wait for another server. Further ones get `SERVFAIL`.
const FORWARDS_MAX: usize = 512;
/// In seconds. The address of an app never changes, but an alias may move to another app.
const PROJECT_TTL: u32 = 5;
/// So many fit into a message over TCP.
const PROJECT_ANSWERS_MAX: usize = 200;
/// A provisional answer is held back for up to 3 s. Docker's resolver waits for 4 s.
const PROVISIONAL_CHECKS_MAX: usize = 150;
const PROVISIONAL_CHECK_INTERVAL: Duration = Duration::from_millis(20);

pub enum ProjectName {
    /// The proxy does not know the apps yet.
    Unknown,
    /// It is no name of the project.
    Other,
    /// It is no name of the project, and the client may look up no others.
    Missing,
    Found(Vec<Ipv4Addr>),
    /// The answer may change as soon as the client is known.
    Provisional(Vec<Ipv4Addr>),
}

/// The networks of projects, whose containers know the apps of the project by short names.
pub trait ProjectNetworks: Send + Sync {
    /// `name` is in lower case and has no final dot.
    fn look_up(&self, network: ContainerNetwork, client: IpAddr, name: &str) -> ProjectName;

    /// Takes a connection that the firewall has redirected to the resolver's port, and returns any other.
    fn intercept(self: Arc<Self>, network: ContainerNetwork, stream: TcpStream) -> Option<TcpStream>;
}

pub struct Resolver {
    projects: Arc<dyn ProjectNetworks>,
    zones: Mutex<Zones>,
    forwarder: Forwarder,
    forwards: Arc<Semaphore>,
    connections: Arc<Semaphore>,
}

#[derive(Default)]
struct Zones {
    catalog: Catalog,
    ttl: Duration,
}

/// A container, or a program of the host if `address` is the gateway.
#[derive(Clone, Copy)]
struct Client {
    network: ContainerNetwork,
    address: SocketAddr,
}

enum Action {
    /// `None` if the message gets no response.
    Respond(Option<Vec<u8>>),
    Forward(Box<Message>),
    /// With the response for the case that waiting brings no better one.
    Delay(Option<Vec<u8>>),
}

impl Resolver {
    pub fn new(projects: Arc<dyn ProjectNetworks>) -> Self {
        Self {
            projects,
            zones: Mutex::default(),
            forwarder: Forwarder::default(),
            forwards: Arc::new(Semaphore::new(FORWARDS_MAX)),
            connections: Arc::new(Semaphore::new(CONNECTIONS_MAX)),
        }
    }

    /// A full catalog always replaces the current one, which may be of another cluster.
    pub fn update(&self, changes: Option<CatalogChanges>, ttl: Duration) {
        let mut zones = self.zones.lock();
        zones.ttl = ttl;
        let Some(changes) = changes else { return };
        if changes.full {
            zones.catalog = Catalog::default();
        }
        zones.catalog.merge(changes);
    }

    /// The arguments of [`Resolver::update`] that make another resolver equal to this one.
    pub fn export(&self) -> (Option<CatalogChanges>, Duration) {
        let zones = self.zones.lock();
        (zones.catalog.copy_changes_since(None), zones.ttl)
    }

    /// Whether no query or connection is open.
    pub fn is_idle(&self) -> bool {
        self.forwards.available_permits() == FORWARDS_MAX
            && self.connections.available_permits() == CONNECTIONS_MAX
    }

    /// Takes queries until `stop`; those that have arrived by then still get their response.
    ///
    /// Ignores clients outside `network`: a neighbour that routes packets to the gateway's address reaches the sockets, too.
    pub async fn serve(
        self: Arc<Self>,
        network: ContainerNetwork,
        (udp, tcp): (UdpSocket, TcpListener),
        stop: CancellationToken,
    ) {
        let udp = Arc::new(udp);
        let mut buffer = vec![0; UDP_QUERY_BYTES_MAX];
        loop {
            let result = tokio::select! {
                () = stop.cancelled() => return,
                received = udp.recv_from(&mut buffer) => received.map(|(length, address)| {
                    if let Some(query) = buffer.get(..length).filter(|_| network.contains(address.ip())) {
                        self.serve_packet(query, &udp, Client { network, address });
                    }
                }),
                accepted = tcp.accept() => accepted.map(|(stream, address)| {
                    if network.contains(address.ip())
                        && let Some(stream) = Arc::clone(&self.projects).intercept(network, stream)
                        && let Ok(permit) = Arc::clone(&self.connections).try_acquire_owned()
                    {
                        let client = Client { network, address };
                        env::spawn(Arc::clone(&self).serve_connection(stream, client, permit, stop.clone()));
                    }
                }),
            };
            if result.is_err() {
                sleep(RETRY_DELAY).await;
            }
        }
    }

    /// Errors of sending are ignored, since the client asks again.
    fn serve_packet(self: &Arc<Self>, message: &[u8], socket: &Arc<UdpSocket>, client: Client) {
        let response = match self.decide(message, Transport::Udp, client) {
            Action::Respond(response) => response,
            action => match Arc::clone(&self.forwards).try_acquire_owned() {
                Err(_) => match action {
                    Action::Forward(request) => server_failure(&request),
                    Action::Respond(response) | Action::Delay(response) => response,
                },
                Ok(permit) => {
                    let (resolver, socket, message) =
                        (Arc::clone(self), Arc::clone(socket), message.to_vec());
                    env::spawn(async move {
                        if let Some(response) =
                            resolver.complete(action, &message, Transport::Udp, client).await
                        {
                            let _ = socket.send_to(&response, client.address).await;
                        }
                        drop(permit);
                    });
                    return;
                }
            },
        };
        if let Some(response) = response {
            let _ = socket.try_send_to(&response, client.address);
        }
    }

    async fn serve_connection(
        self: Arc<Self>,
        mut stream: TcpStream,
        client: Client,
        _permit: OwnedSemaphorePermit,
        stop: CancellationToken,
    ) -> std::io::Result<()> {
        loop {
            let message = timeout(TCP_TIMEOUT, read_query(&mut stream)).await??;
            let action = self.decide(&message, Transport::Tcp, client);
            let response = self.complete(action, &message, Transport::Tcp, client).await;
            let Some(response) = response else { return Ok(()) };
            timeout(TCP_TIMEOUT, stream.write_all(&with_length(&response)?)).await??;
            if stop.is_cancelled() {
                return Ok(());
            }
        }
    }

    fn decide(&self, message: &[u8], transport: Transport, client: Client) -> Action {
        let decide = || {
            if let Ok(request) = Message::from_vec(message)
                && let Some(query) = only_query(&request)
            {
                let name = query.name().to_ascii().to_ascii_lowercase();
                match self.projects.look_up(client.network, client.address.ip(), name.trim_end_matches('.')) {
                    // The client asks again.
                    ProjectName::Unknown => return Action::Respond(None),
                    ProjectName::Missing => {
                        return Action::Respond(failure(&request, ResponseCode::NXDomain));
                    }
                    ProjectName::Found(found) => {
                        return Action::Respond(answer(&request, query, &found, transport));
                    }
                    ProjectName::Provisional(found) => {
                        return Action::Delay(answer(&request, query, &found, transport));
                    }
                    ProjectName::Other if is_for_other_zone(query) => {
                        return Action::Forward(Box::new(request));
                    }
                    ProjectName::Other => {}
                }
            }
            let zones = self.zones.lock();
            let ttl = u32::try_from(zones.ttl.as_secs()).unwrap_or(u32::MAX);
            let response = respond(&zones.catalog, message, transport, ttl);
            Action::Respond(response.and_then(|response| adapt(&response, client)))
        };
        // A bug in the decoder must not crash the proxy.
        catch_unwind(AssertUnwindSafe(decide)).unwrap_or(Action::Respond(None))
    }

    async fn complete(
        &self,
        mut action: Action,
        message: &[u8],
        transport: Transport,
        client: Client,
    ) -> Option<Vec<u8>> {
        for _ in 0..PROVISIONAL_CHECKS_MAX {
            let Action::Delay(_) = action else { break };
            sleep(PROVISIONAL_CHECK_INTERVAL).await;
            action = self.decide(message, transport, client);
        }
        match action {
            Action::Respond(response) | Action::Delay(response) => response,
            Action::Forward(request) => self.forward(message, &request, transport, client).await,
        }
    }

    async fn forward(
        &self,
        message: &[u8],
        request: &Message,
        transport: Transport,
        client: Client,
    ) -> Option<Vec<u8>> {
        let (udp_bytes_max, own_address) = (request.max_payload(), client.network.gateway.into());
        let query = ForwardedQuery { message, transport, udp_bytes_max, own_address };
        self.forwarder.forward(&query).await.or_else(|| server_failure(request))
    }
}

fn only_query(request: &Message) -> Option<&Query> {
    let [query] = request.queries.as_slice() else { return None };
    let is_query = request.metadata.message_type == MessageType::Query;
    (is_query && request.metadata.op_code == OpCode::Query).then_some(query)
}

fn is_for_other_zone(query: &Query) -> bool {
    let is_own = |zone: &[u8]| zone.eq_ignore_ascii_case(b"consul") || zone.eq_ignore_ascii_case(b"mesos");
    !query.name().iter().next_back().is_some_and(is_own)
}

/// The response for a name in a project. It has no records of other types than `A`.
fn answer(request: &Message, query: &Query, addresses: &[Ipv4Addr], transport: Transport) -> Option<Vec<u8>> {
    let mut response = Message::response(request.metadata.id, OpCode::Query);
    response.metadata.recursion_desired = request.metadata.recursion_desired;
    (response.metadata.recursion_available, response.metadata.authoritative) = (true, true);
    response.queries.clone_from(&request.queries);
    if matches!(query.query_type(), RecordType::A | RecordType::ANY) {
        let record =
            |address: &Ipv4Addr| Record::from_rdata(query.name().clone(), PROJECT_TTL, RData::A(A(*address)));
        response.answers = addresses.iter().take(PROJECT_ANSWERS_MAX).map(record).collect();
    }
    while matches!(transport, Transport::Udp)
        && response.to_vec().ok()?.len() > usize::from(request.max_payload())
    {
        response.answers.truncate(response.answers.len().checked_sub(1)? / 2);
        response.metadata.truncation = true;
    }
    response.to_vec().ok()
}

fn server_failure(request: &Message) -> Option<Vec<u8>> {
    failure(request, ResponseCode::ServFail)
}

fn failure(request: &Message, code: ResponseCode) -> Option<Vec<u8>> {
    let mut response = Message::error_msg(request.metadata.id, OpCode::Query, code);
    response.metadata.recursion_desired = request.metadata.recursion_desired;
    response.metadata.recursion_available = true;
    response.queries.clone_from(&request.queries);
    response.to_vec().ok()
}

/// Makes a response from the catalog one of a resolver. A container has its own loopback addresses, so those of the host
/// become the gateway.
fn adapt(response: &[u8], client: Client) -> Option<Vec<u8>> {
    let mut response = Message::from_vec(response).ok()?;
    response.metadata.recursion_available = true;
    let gateway = client.network.gateway;
    if client.address.ip() != IpAddr::V4(gateway) && !client.network.is_loopback() {
        let is_loopback =
            |record: &Record| matches!(record.data, RData::A(A(address)) if address.is_loopback());
        for records in [&mut response.answers, &mut response.additionals] {
            records.iter_mut().filter(|it| is_loopback(it)).for_each(|it| it.data = RData::A(A(gateway)));
            records.dedup();
        }
    }
    response.to_vec().ok()
}
