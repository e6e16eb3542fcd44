//! Mode UDP: the datagrams of one client address form a flow, which has its own socket towards one instance.

use std::collections::HashMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rustix::net::SendFlags;
use tokio::io::Interest;
use tokio::net::UdpSocket;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::{Instant, MissedTickBehavior, interval, sleep};
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use super::listener::PortFrontend;
use super::private::unspecified;
use super::upstream::{OpenRequest, Upstream};
use super::workers::Shared;
use crate::dns::{Addresses, BUFFER_BYTES, QuerySocket};
use platformd_base::env;

/// A flow ends after this time without a datagram in either direction.
const IDLE_TIME_MAX: Duration = Duration::from_secs(30);
/// How long replies are passed on after the last datagram to an instance that drains, or through a proxy that is replaced.
const REPLY_TIME: Duration = Duration::from_secs(2);
/// How long other instances are preferred to one whose port was closed.
const AVOIDED_TIME: Duration = Duration::from_secs(5);
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// Limit per listener. At the limit, the eighth of the flows that has been idle for the longest time ends.
const FLOWS_MAX: usize = 16_384;
const EVICTED_SHARE: usize = 8;
/// Pause after a failure to read the port.
const RECEIVE_RETRY: Duration = Duration::from_millis(10);

/// Serves one socket of a service port.
pub struct Relay {
    socket: Arc<QuerySocket>,
    port: PortFrontend,
    shared: Arc<Shared>,
    flows: HashMap<Addresses, Flow>,
    /// Flows that only wait for replies, because their clients have moved to other instances.
    leaving: Vec<Flow>,
    avoided: Vec<(Arc<Upstream>, Instant)>,
}

struct Flow {
    socket: Arc<UdpSocket>,
    upstream: OpenRequest,
    sent_at: Instant,
    replied_at: Arc<Mutex<Instant>>,
    /// Ends by itself if the instance's port is closed.
    replies: AbortOnDropHandle<()>,
    _permit: OwnedSemaphorePermit,
}

impl Flow {
    fn active_at(&self) -> Instant {
        self.sent_at.max(*self.replied_at.lock())
    }

    fn awaits_reply(&self) -> bool {
        self.sent_at.elapsed() < REPLY_TIME
    }

    /// Returns `false` if the instance's port is closed. A datagram for which the kernel has no room is dropped.
    fn send(&mut self, datagram: &[u8]) -> bool {
        self.sent_at = Instant::now();
        !self.replies.is_finished()
            && rustix::net::send(&*self.socket, datagram, SendFlags::DONTWAIT)
                != Err(rustix::io::Errno::CONNREFUSED)
    }
}

impl Relay {
    pub fn new(socket: std::net::UdpSocket, port: PortFrontend, shared: Arc<Shared>) -> io::Result<Self> {
        let socket = Arc::new(QuerySocket::new(UdpSocket::from_std(socket)?)?);
        socket.allow_fragments();
        Ok(Self { socket, port, shared, flows: HashMap::new(), leaving: Vec::new(), avoided: Vec::new() })
    }

    pub async fn run(mut self, stop: CancellationToken) {
        let socket = Arc::clone(&self.socket);
        let mut buffer = vec![0; BUFFER_BYTES];
        let mut checks = interval(CHECK_INTERVAL);
        checks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut stopped = std::pin::pin!(stop.cancelled());
        loop {
            tokio::select! {
                biased;
                () = stopped.as_mut() => break,
                _ = checks.tick(), if !self.is_empty() => self.end_expired(),
                received = socket.receive(&mut buffer) => match received {
                    Ok((datagrams, client)) => {
                        for datagram in datagrams {
                            self.forward(datagram, client).await;
                        }
                    }
                    Err(_) => sleep(RECEIVE_RETRY).await,
                },
            }
        }
        if self.shared.is_replaced() && !self.is_empty() {
            sleep(REPLY_TIME).await;
        }
    }

    fn is_empty(&self) -> bool {
        self.flows.is_empty() && self.leaving.is_empty() && self.avoided.is_empty()
    }

    async fn forward(&mut self, datagram: &[u8], client: Addresses) {
        if let Some(flow) = self.flows.get_mut(&client)
            && !flow.upstream.is_draining()
            && flow.send(datagram)
        {
            return;
        }
        match self.flows.remove(&client) {
            Some(flow) if flow.upstream.is_draining() => self.leaving.push(flow),
            Some(flow) => avoid(&mut self.avoided, &flow.upstream),
            None => {}
        }
        if !self.port.admits_datagrams(client.client.ip(), &self.shared) {
            return;
        }
        match self.open(client).await {
            Some(mut flow) => {
                self.port.service.counts.count_connection();
                flow.send(datagram);
                self.flows.insert(client, flow);
            }
            None => self.port.service.counts.count_failure(),
        }
    }

    async fn open(&mut self, client: Addresses) -> Option<Flow> {
        let permit = self.acquire()?;
        let avoided: Vec<_> = self.avoided.iter().map(|(upstream, _)| Arc::clone(upstream)).collect();
        let service = &self.port.service;
        let upstream = service.begin_request(&avoided).or_else(|| service.begin_request(&[]))?;
        let Ok(socket) = connect(&upstream).await.map(Arc::new) else {
            avoid(&mut self.avoided, &upstream);
            return None;
        };
        let replied_at = Arc::new(Mutex::new(Instant::now()));
        let replies =
            pass_replies(Arc::clone(&socket), Arc::clone(&self.socket), client, Arc::clone(&replied_at));
        let replies = AbortOnDropHandle::new(env::spawn(replies));
        Some(Flow { socket, upstream, sent_at: Instant::now(), replied_at, replies, _permit: permit })
    }

    /// Makes room for a flow. One listener leaves half of the proxy's flows to the others.
    fn acquire(&mut self) -> Option<OwnedSemaphorePermit> {
        let limit = &self.shared.udp_flows;
        if self.flows.len() < FLOWS_MAX.min(limit.max / 2)
            && let Some(permit) = limit.try_acquire()
        {
            return Some(permit);
        }
        let mut by_age: Vec<_> =
            self.flows.iter().map(|(client, flow)| (flow.active_at(), *client)).collect();
        by_age.sort_unstable_by_key(|(active_at, _)| *active_at);
        for (_, client) in by_age.iter().take(by_age.len().div_ceil(EVICTED_SHARE)) {
            self.flows.remove(client);
        }
        limit.try_acquire()
    }

    fn end_expired(&mut self) {
        self.leaving.retain(Flow::awaits_reply);
        self.avoided.retain(|(_, since)| since.elapsed() < AVOIDED_TIME);
        self.flows.retain(|client, flow| {
            if flow.replies.is_finished() {
                avoid(&mut self.avoided, &flow.upstream);
                return false;
            }
            let is_active = if flow.upstream.is_draining() {
                flow.awaits_reply()
            } else {
                flow.active_at().elapsed() < IDLE_TIME_MAX
            };
            is_active && self.port.admits_datagrams(client.client.ip(), &self.shared)
        });
    }
}

fn avoid(avoided: &mut Vec<(Arc<Upstream>, Instant)>, upstream: &Arc<Upstream>) {
    avoided.retain(|(other, _)| !Arc::ptr_eq(other, upstream));
    avoided.push((Arc::clone(upstream), Instant::now()));
}

async fn connect(upstream: &Upstream) -> io::Result<UdpSocket> {
    let address = upstream.datagram_address().await?;
    let socket = UdpSocket::bind((unspecified(address.ip()), 0)).await?;
    socket.connect(address).await?;
    Ok(socket)
}

/// Sends the instance's datagrams to the client, from the address that the client has used.
async fn pass_replies(
    instance: Arc<UdpSocket>,
    port: Arc<QuerySocket>,
    client: Addresses,
    replied_at: Arc<Mutex<Instant>>,
) {
    while instance.ready(Interest::READABLE | Interest::ERROR).await.is_ok_and(|ready| !ready.is_error()) {
        // Allocated for each datagram, so that idle flows need little memory.
        let mut datagram = Vec::with_capacity(BUFFER_BYTES);
        match instance.try_recv_buf(&mut datagram) {
            Ok(_) => {
                *replied_at.lock() = Instant::now();
                let _may_be_lost = port.send(&datagram, client).await;
            }
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
            Err(_) => return,
        }
    }
}
