//! Sends openraft's requests to other masters.
//!
//! Log entries are streamed ([`super::pipeline`]). Heartbeats and votes are single requests on
//! separate connections. Every error becomes `Unreachable`, which makes openraft back off.
//!
//! openraft's limits for a request are shorter than a round trip may be, so [`RaftTiming::lease`] replaces them.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures_util::Stream;
use openraft::OptionalSend;
use openraft::alias::SnapshotOf;
use openraft::base::{BoxFuture, BoxStream};
use openraft::errors::{RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{RPCOption, RaftNetworkFactory, RaftNetworkV2, stream_append_sequential};
use openraft::raft::{
    AppendEntriesRequest, AppendResult, SnapshotResponse, TransferLeaderRequest, TransferLeaderResponse,
    VoteRequest, VoteResponse,
};
use sync_wrapper::SyncWrapper;
use tokio::time::{Instant, timeout};

use super::address_book::AddressBook;
use super::log_loss::LogLoss;
use super::messages::{AppendReply, Reply, ReplyEnvelope, Request, RequestEnvelope};
use super::settings::RaftTiming;
use super::snapshots::SnapshotFile;
use super::types::{MasterNode, TypeConfig, Vote};
use super::{pipeline, snapshot_transfer};
use platformd_base::transport::{Connection, Purpose, Security};

/// Time without a reply after which an outage of a master is logged.
const OUTAGE_LOG_DELAY: Duration = Duration::from_secs(1);

/// A connection is kept after a late reply, and dropped when this many in a row are late.
const LATE_REPLIES_MAX: u32 = 2;

type RpcError = RPCError<TypeConfig>;
type Responses<'s> = BoxStream<'s, Result<AppendResult<TypeConfig>, RpcError>>;

/// Creates a [`Client`] for each peer.
pub(crate) struct ClientFactory {
    address_book: Arc<AddressBook>,
    security: Security,
    timing: RaftTiming,
    /// By the id of the peer.
    log_losses: BTreeMap<u64, Arc<LogLoss>>,
}

impl ClientFactory {
    pub(crate) fn new(address_book: Arc<AddressBook>, security: Security, timing: RaftTiming) -> Self {
        Self { address_book, security, timing, log_losses: BTreeMap::new() }
    }

    fn client(&mut self, target: u64, node: &MasterNode, is_heartbeat: bool) -> Client {
        let address_book = Arc::clone(&self.address_book);
        let (security, reply_timeout) = (self.security.clone(), self.timing.lease());
        let log_loss = Arc::clone(self.log_losses.entry(target).or_default());
        let peer = Peer { target, reply_timeout, recorded: node.clone(), address_book, security, log_loss };
        Client { peer, session: None, outage: is_heartbeat.then(Outage::default) }
    }
}

impl RaftNetworkFactory<TypeConfig> for ClientFactory {
    type Network = Client;

    async fn new_client(&mut self, target: u64, node: &MasterNode) -> Client {
        self.client(target, node, false)
    }

    async fn new_heartbeat_client(&mut self, target: u64, node: &MasterNode) -> Client {
        self.client(target, node, true)
    }
}

#[derive(Clone)]
pub(crate) struct Peer {
    pub(crate) target: u64,
    /// Does not include the time to connect.
    pub(crate) reply_timeout: Duration,
    /// Addresses in the membership, used until the peer reports its current ones.
    recorded: MasterNode,
    address_book: Arc<AddressBook>,
    security: Security,
    log_loss: Arc<LogLoss>,
}

impl Peer {
    /// The current cluster address of the peer.
    fn address(&self) -> String {
        self.address_book.get(self.target).unwrap_or_else(|| self.recorded.clone()).cluster_address
    }

    pub(crate) async fn connect(&self) -> io::Result<Connection> {
        self.security.dial(&self.address(), Purpose::Masters).await
    }

    /// Call it for every reply to a heartbeat or to log entries that were sent with `vote`.
    pub(crate) fn on_append_reply(&self, vote: Vote, reply: &AppendReply) {
        if self.log_loss.record(vote.leader_id().term, reply) {
            let master = self.address();
            tracing::warn!(master, "master has lost the end of its log; sending it again. Check its disk");
        }
    }
}

struct Session {
    connection: SyncWrapper<Connection>,
    /// Number of the latest request.
    number: u64,
    late_replies: u32,
}

impl Session {
    /// Skips the late replies to earlier requests.
    async fn exchange(&mut self, to: u64, request: Request) -> io::Result<Reply> {
        self.number += 1;
        let (number, connection) = (self.number, self.connection.get_mut());
        connection.send(&RequestEnvelope { number, to: Some(to), request }).await?;
        loop {
            let envelope: Option<ReplyEnvelope> = connection.receive().await?;
            let envelope = envelope.ok_or_else(|| io::Error::from(io::ErrorKind::UnexpectedEof))?;
            if envelope.number == number {
                return Ok(envelope.reply);
            }
        }
    }
}

pub(crate) struct Client {
    peer: Peer,
    session: Option<Session>,
    /// `None` unless this client sends heartbeats.
    outage: Option<Outage>,
}

/// Logs once when a master stops responding to the leader's heartbeats, and once when it responds again.
#[derive(Default)]
struct Outage {
    /// When the first unanswered heartbeat was sent.
    since: Option<Instant>,
    is_logged: bool,
}

impl Outage {
    /// Call it before each heartbeat.
    fn on_request(&mut self, peer: &Peer) {
        let since = *self.since.get_or_insert_with(Instant::now);
        if !self.is_logged && since.elapsed() >= OUTAGE_LOG_DELAY {
            self.is_logged = true;
            tracing::warn!(master = peer.address(), "master does not respond");
        }
    }

    fn on_reply(&mut self, peer: &Peer) {
        self.since = None;
        if std::mem::take(&mut self.is_logged) {
            tracing::info!(master = peer.address(), "master responds again");
        }
    }
}

pub(crate) fn unreachable(error: &io::Error) -> RpcError {
    RPCError::Unreachable(Unreachable::new(error))
}

fn snapshot_failed(error: &io::Error) -> StreamingError<TypeConfig> {
    StreamingError::Unreachable(Unreachable::new(error))
}

fn timed_out() -> io::Error {
    io::Error::new(io::ErrorKind::TimedOut, "timed out")
}

fn unexpected(reply: &Reply) -> io::Error {
    let text = match reply {
        Reply::Refused(reason) => reason.clone(),
        other => format!("unexpected reply {other:?}"),
    };
    io::Error::new(io::ErrorKind::InvalidData, text)
}

impl Client {
    /// Sends a request and waits for its reply. openraft sends no further heartbeat until then.
    async fn call(&mut self, request: Request) -> Result<Reply, RpcError> {
        let mut session = match self.session.take() {
            Some(session) => session,
            None => {
                let connection = self.peer.connect().await.map_err(|error| unreachable(&error))?;
                Session { connection: SyncWrapper::new(connection), number: 0, late_replies: 0 }
            }
        };
        let outcome = timeout(self.peer.reply_timeout, session.exchange(self.peer.target, request)).await;
        session.late_replies = if outcome.is_ok() { 0 } else { session.late_replies + 1 };
        if !matches!(outcome, Ok(Err(_))) && session.late_replies < LATE_REPLIES_MAX {
            self.session = Some(session);
        }
        outcome.unwrap_or_else(|_| Err(timed_out())).map_err(|error| unreachable(&error))
    }

    async fn request_vote(&mut self, request: Request) -> Result<VoteResponse<TypeConfig>, RpcError> {
        match self.call(request).await? {
            Reply::Vote(reply) => Ok(reply.into()),
            other => Err(unreachable(&unexpected(&other))),
        }
    }
}

impl RaftNetworkV2<TypeConfig> for Client {
    type SnapshotData = SnapshotFile;

    async fn append_entries(
        &mut self,
        rpc: AppendEntriesRequest<TypeConfig>,
        _: RPCOption,
    ) -> Result<AppendResult<TypeConfig>, RpcError> {
        if let Some(outage) = &mut self.outage {
            outage.on_request(&self.peer);
        }
        let vote = rpc.vote;
        let reply = self.call(Request::Append(rpc.into())).await?;
        if let Some(outage) = &mut self.outage {
            outage.on_reply(&self.peer);
        }
        match reply {
            Reply::Append(reply) => {
                self.peer.on_append_reply(vote, &reply);
                Ok(reply.into())
            }
            other => Err(unreachable(&unexpected(&other))),
        }
    }

    fn stream_append<'s, S>(
        &'s mut self,
        input: S,
        option: RPCOption,
    ) -> BoxFuture<'s, Result<Responses<'s>, RpcError>>
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + OptionalSend + Unpin + 'static,
    {
        if self.outage.is_some() {
            return stream_append_sequential(self, input, option);
        }
        Box::pin(pipeline::open(self.peer.clone(), input))
    }

    async fn vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        _: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RpcError> {
        self.request_vote(Request::Vote(rpc.into())).await
    }

    async fn pre_vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        _: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RpcError> {
        self.request_vote(Request::PreVote(rpc.into())).await
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: SnapshotOf<TypeConfig, SnapshotFile>,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        option: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        let (meta, file) = ((&snapshot.meta).into(), snapshot.snapshot.path);
        let send = timeout(option.hard_ttl(), snapshot_transfer::send(&self.peer, vote, meta, file));
        tokio::pin!(cancel);
        let reply = tokio::select! {
            closed = &mut cancel => return Err(StreamingError::Closed(closed)),
            outcome = send => outcome.unwrap_or_else(|_| Err(timed_out())),
        };
        match reply.map_err(|error| snapshot_failed(&error))? {
            Reply::Snapshot(vote) => Ok(SnapshotResponse::new(vote.into())),
            other => Err(snapshot_failed(&unexpected(&other))),
        }
    }

    async fn transfer_leader(
        &mut self,
        rpc: TransferLeaderRequest<TypeConfig>,
        _: RPCOption,
    ) -> Result<TransferLeaderResponse<TypeConfig>, RpcError> {
        match self.call(Request::TransferLeader(rpc.into())).await? {
            Reply::TransferLeader(reply) => Ok(reply.into()),
            other => Err(unreachable(&unexpected(&other))),
        }
    }
}
