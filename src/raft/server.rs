//! Serves the requests of other masters.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures_util::stream::{self, Stream, StreamExt};
use openraft::alias::SnapshotOf;
use openraft::async_runtime::watch::WatchReceiver as _;
use openraft::raft::{AppendEntriesRequest, AppendError, AppendResult};
use tokio::time::timeout;

use super::address_book::AddressBook;
use super::leader_contact::LeaderContact;
use super::local_node::LocalNode;
use super::messages::{AppendReply, AppendRequest, Reply, ReplyEnvelope, Request, RequestEnvelope};
use super::records::SnapshotMetaRecord;
use super::snapshot_transfer;
use super::snapshots::{SnapshotFile, Snapshots};
use super::types::{TypeConfig, Vote};
use platformd_base::env::{self, fs};
use platformd_base::transport::{Connection, ConnectionReceiver, Security};

const IDLE_TIMEOUT: Duration = Duration::from_secs(600);

#[derive(Clone)]
pub(crate) struct Server {
    pub(crate) local_node: LocalNode,
    pub(crate) address_book: Arc<AddressBook>,
    pub(crate) leader_contact: Arc<LeaderContact>,
    pub(crate) snapshots: Snapshots,
    pub(crate) security: Security,
}

impl Server {
    /// Runs until the peer closes the connection or is silent for [`IDLE_TIMEOUT`].
    pub(crate) async fn serve(&self, connection: Connection) -> io::Result<()> {
        let mut has_heartbeats = false;
        let ended = self.serve_requests(connection, &mut has_heartbeats).await;
        if has_heartbeats {
            self.leader_contact.record_disconnection();
        }
        ended
    }

    async fn serve_requests(&self, mut connection: Connection, has_heartbeats: &mut bool) -> io::Result<()> {
        loop {
            let Ok(received) = timeout(IDLE_TIMEOUT, connection.receive()).await else { return Ok(()) };
            let Some(RequestEnvelope { number, to, request }) = received? else { return Ok(()) };
            if let Some(to) = to.filter(|to| *to != self.local_node.node) {
                let reason = format!("this is master {}, not {to}", self.local_node.node);
                return connection.send(&ReplyEnvelope { number, reply: Reply::Refused(reason) }).await;
            }
            *has_heartbeats |= matches!(request, Request::Append(_));
            let reply = match request {
                Request::StreamAppend => return self.append_stream(connection).await,
                Request::Snapshot { vote, meta, bytes } => {
                    self.install_snapshot(&mut connection, vote.into(), meta, bytes).await?
                }
                other => self.reply(other).await?,
            };
            connection.send(&ReplyEnvelope { number, reply }).await?;
        }
    }

    async fn reply(&self, request: Request) -> io::Result<Reply> {
        let raft = &self.local_node.raft;
        Ok(match request {
            Request::PeerInfo(peer) => {
                if peer.node != self.local_node.node {
                    self.address_book.record(&peer);
                }
                Reply::PeerInfo(self.local_node.peer_info().await)
            }
            Request::Append(request) => {
                let request = stream::iter([AppendEntriesRequest::from(request)]);
                let mut results = Box::pin(raft.stream_append(request));
                let result =
                    results.next().await.ok_or_else(|| io::Error::from(io::ErrorKind::BrokenPipe))?;
                let result = result.map_err(io::Error::other)?;
                self.record_leader_contact(&result);
                Reply::Append(result.into())
            }
            Request::Vote(request) => {
                let request = request.received_with(raft.server_metrics().borrow_watched().vote);
                Reply::Vote(raft.vote(request).await.map_err(io::Error::other)?.into())
            }
            Request::PreVote(request) => {
                let request = request.received_with(raft.server_metrics().borrow_watched().vote);
                Reply::Vote(raft.pre_vote(request).await.map_err(io::Error::other)?.into())
            }
            Request::TransferLeader(request) => {
                let outcome = raft.handle_transfer_leader(request.into()).await.map_err(io::Error::other)?;
                Reply::TransferLeader(outcome.into())
            }
            // `serve` handles these requests.
            Request::StreamAppend | Request::Snapshot { .. } => {
                Reply::Refused("unexpected streaming request".into())
            }
        })
    }

    /// Ignores requests from a leader whose term has ended.
    fn record_leader_contact(&self, result: &AppendResult<TypeConfig>) {
        if !matches!(result, Err(AppendError::HigherVote(_))) {
            self.leader_contact.record();
        }
    }

    async fn append_stream(&self, connection: Connection) -> io::Result<()> {
        let (mut sender, receiver) = connection.split();
        let mut results = Box::pin(self.local_node.raft.stream_append(append_requests(receiver)));
        while let Some(result) = results.next().await {
            let result = result.map_err(io::Error::other)?;
            self.record_leader_contact(&result);
            sender.send(&AppendReply::from(result)).await?;
        }
        sender.close().await
    }

    async fn install_snapshot(
        &self,
        connection: &mut Connection,
        vote: Vote,
        meta: SnapshotMetaRecord,
        bytes: u64,
    ) -> io::Result<Reply> {
        let path = self.snapshots.new_incoming_path();
        let outcome = match snapshot_transfer::receive(connection, &path, bytes).await {
            Ok(()) => {
                let file = SnapshotFile { path: path.clone() };
                let snapshot = SnapshotOf::<TypeConfig, _> { meta: meta.into(), snapshot: file };
                self.local_node.raft.install_full_snapshot(vote, snapshot).await.map_err(io::Error::other)
            }
            Err(error) => Err(error),
        };
        // The file still exists if it is incomplete or outdated. An installed snapshot was renamed.
        let _ = env::blocking(move || if fs::exists(&path) { fs::remove_file(&path) } else { Ok(()) }).await;
        Ok(Reply::Snapshot(outcome?.vote.into()))
    }
}

/// Append requests of a leader. The stream ends when the leader closes the connection or is silent for
/// [`IDLE_TIMEOUT`].
fn append_requests(
    receiver: ConnectionReceiver,
) -> impl Stream<Item = AppendEntriesRequest<TypeConfig>> + Send + 'static {
    Box::pin(stream::unfold(receiver, |mut receiver| async move {
        let request = timeout(IDLE_TIMEOUT, receiver.receive::<AppendRequest>()).await;
        let request = request.ok()?.ok()??;
        Some((request.into(), receiver))
    }))
}
