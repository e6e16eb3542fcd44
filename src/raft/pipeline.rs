//! Streams log entries to one follower without waiting for each batch's acknowledgement.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use futures_util::stream::{self, Stream, StreamExt};
use openraft::OptionalSend;
use openraft::base::BoxStream;
use openraft::errors::RPCError;
use openraft::raft::{AppendEntriesRequest, AppendResult};
use tokio::task::JoinHandle;
use tokio::time::timeout;

use super::messages::{AppendReply, AppendRequest, Request, RequestEnvelope};
use super::network::{Peer, unreachable};
use super::records::entry_bytes;
use super::types::{TypeConfig, Vote};
use platformd_base::env;
use platformd_base::transport::{ConnectionReceiver, ConnectionSender};

/// A batch takes longer than a heartbeat: 4 MiB need 3.4 s at 10 Mbit/s.
const ACK_TIMEOUT_FACTOR: u32 = 2;

type RpcError = RPCError<TypeConfig>;
type Item = Result<AppendResult<TypeConfig>, RpcError>;

#[derive(Default)]
struct Progress {
    sent: AtomicU64,
    input_ended: AtomicBool,
}

/// Stops the sending task when the receiving half is dropped.
struct AbortOnDrop(JoinHandle<()>);

impl Drop for AbortOnDrop {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// Sends the batches of `input` to `peer` and returns its acknowledgements in order.
///
/// Waits for the first batch before it connects: openraft's backoff sleeps inside `input`, so
/// connecting first would retry an unreachable peer in a busy loop.
pub(super) async fn open<'s, S>(peer: Peer, mut input: S) -> Result<BoxStream<'s, Item>, RpcError>
where
    S: Stream<Item = AppendEntriesRequest<TypeConfig>> + OptionalSend + Unpin + 'static,
{
    let Some(first) = input.next().await else { return Ok(Box::pin(stream::empty())) };
    let vote = first.vote;
    let (mut sender, receiver) = peer.connect().await.map_err(|error| unreachable(&error))?.split();
    let begin = async {
        sender
            .feed(&RequestEnvelope { number: 0, to: Some(peer.target), request: Request::StreamAppend })
            .await?;
        sender.send(&AppendRequest::from(first)).await
    };
    let limit = peer.reply_timeout * ACK_TIMEOUT_FACTOR;
    let begun = timeout(limit, begin).await.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()));
    begun.map_err(|error| unreachable(&error))?;
    let progress = Arc::new(Progress { sent: AtomicU64::new(1), ..Progress::default() });
    let sending = AbortOnDrop(env::spawn(forward(input, sender, Arc::clone(&progress))));
    let acks = Acknowledgements { peer, vote, receiver, limit, progress, received: 0, _sending: sending };
    Ok(Box::pin(stream::unfold(Some(acks), next)))
}

async fn forward<S>(mut input: S, mut sender: ConnectionSender, progress: Arc<Progress>)
where
    S: Stream<Item = AppendEntriesRequest<TypeConfig>> + Unpin,
{
    while let Some(batch) = input.next().await {
        progress.sent.fetch_add(1, Ordering::SeqCst);
        let bytes = batch.entries.iter().map(entry_bytes).sum();
        if sender.send_sized(&AppendRequest::from(batch), bytes).await.is_err() {
            return; // The receiving half reports the broken connection.
        }
    }
    progress.input_ended.store(true, Ordering::SeqCst);
    let _ = sender.close().await;
}

struct Acknowledgements {
    peer: Peer,
    /// The same for all batches of a stream.
    vote: Vote,
    receiver: ConnectionReceiver,
    /// Longest wait for an acknowledgement.
    limit: Duration,
    progress: Arc<Progress>,
    received: u64,
    _sending: AbortOnDrop,
}

impl Acknowledgements {
    fn has_unacknowledged(&self) -> bool {
        self.progress.sent.load(Ordering::SeqCst) > self.received
    }

    /// `None` once every batch is acknowledged and none will follow.
    async fn receive(&mut self) -> io::Result<Option<AppendReply>> {
        loop {
            let has_pending = self.has_unacknowledged();
            match timeout(self.limit, self.receiver.receive()).await {
                Ok(Ok(Some(reply))) => {
                    self.received += 1;
                    return Ok(Some(reply));
                }
                Ok(Ok(None))
                    if self.progress.input_ended.load(Ordering::SeqCst) && !self.has_unacknowledged() =>
                {
                    return Ok(None);
                }
                // openraft treats the end of the stream as success.
                Ok(Ok(None)) => return Err(io::ErrorKind::UnexpectedEof.into()),
                Ok(Err(error)) => return Err(error),
                Err(_) if has_pending => return Err(io::ErrorKind::TimedOut.into()),
                Err(_) => {}
            }
        }
    }
}

async fn next(acks: Option<Acknowledgements>) -> Option<(Item, Option<Acknowledgements>)> {
    let mut acks = acks?;
    match acks.receive().await {
        Ok(Some(reply)) => {
            acks.peer.on_append_reply(acks.vote, &reply);
            let result = AppendResult::from(reply);
            let rest = result.is_ok().then_some(acks);
            Some((Ok(result), rest))
        }
        Ok(None) => None,
        Err(error) => Some((Err(unreachable(&error)), None)),
    }
}
