//! Implements [`StateStore`] with Raft: proposals are appended to the log, consistent reads confirm the
//! leadership with a quorum.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{BoxFuture, FutureExt};
use openraft::ReadPolicy;
use openraft::errors::{ClientWriteError, LinearizableReadError, RaftError};
use openraft::impls::ProgressResponder;
use openraft::raft::ClientWriteResult;
use tokio::sync::{Semaphore, watch};
use tokio::time::timeout;
use tracing::warn;

use super::disk_space::DiskSpace;
use super::settings::RaftTiming;
use super::state_machine::PublishedState;
use super::types::{CommittedLeaderId, Proposal, Raft, TypeConfig};
use platformd_base::env::{Clock, injected_bugs};
use platformd_base::store::{Leadership, PROPOSE_TIMEOUT, ProposeError, ReadError, StateStore, View};
use platformd_core::domain::Timestamp;
use platformd_core::state::{Applied, Command, LogEntry, codec};

/// Maximum number of uncommitted proposals. It is reached only if the disk or the other masters have
/// stopped.
pub const PROPOSALS_IN_FLIGHT_MAX: usize = 4096;

/// Maximum size of an encoded proposal. It must fit into one message to a follower.
pub const PROPOSAL_BYTES_MAX: usize = 32 << 20;

pub struct RaftStateStore {
    raft: Raft,
    clock: Arc<dyn Clock>,
    published: Arc<PublishedState>,
    leadership: watch::Receiver<Leadership>,
    in_flight: Semaphore,
    disk: DiskSpace,
    /// Maximum time to confirm with a majority that this master is the leader, and to apply what it has committed.
    read_timeout: Duration,
}

impl RaftStateStore {
    pub(super) fn new(
        raft: Raft,
        clock: Arc<dyn Clock>,
        published: Arc<PublishedState>,
        leadership: watch::Receiver<Leadership>,
        disk: DiskSpace,
        timing: RaftTiming,
    ) -> Self {
        let (in_flight, read_timeout) = (Semaphore::new(PROPOSALS_IN_FLIGHT_MAX), timing.lease() * 2);
        Self { raft, clock, published, leadership, in_flight, disk, read_timeout }
    }

    async fn write(&self, commands: Vec<Command>, term: Option<u64>) -> Result<Applied, ProposeError> {
        let _permit = self.in_flight.try_acquire().map_err(|_| ProposeError::Busy)?;
        if self.disk.refuses(&commands) {
            return Err(ProposeError::DiskFull);
        }
        let entry = LogEntry { at: Timestamp::from_millis(self.clock.now_millis()), commands };
        let bytes: Bytes = codec::encode_entry(&entry).into();
        if bytes.len() > PROPOSAL_BYTES_MAX {
            warn!(bytes = bytes.len(), max = PROPOSAL_BYTES_MAX, "rejected a proposal that is too large");
            return Err(ProposeError::Busy);
        }
        let (responder, outcome) =
            ProgressResponder::<TypeConfig, ClientWriteResult<TypeConfig>>::complete_only();
        let mut request = self.raft.write(Proposal(bytes)).responder(responder);
        let fence = term.filter(|_| !injected_bugs::skips_term_check());
        if let Some(term) = fence {
            request = request.with_leader(CommittedLeaderId::new(term));
        }
        request.await.map_err(|fatal| ProposeError::OutcomeUnknown(fatal.to_string()))?;
        let result = outcome.await.map_err(|_| ProposeError::OutcomeUnknown("raft stopped".into()))?;
        result.map(|written| written.data).map_err(|error| propose_error(&error, fence))
    }

    async fn read(&self) -> Result<View, ReadError> {
        let confirmed = self.raft.ensure_linearizable(ReadPolicy::ReadIndex);
        match timeout(self.read_timeout, confirmed).await {
            Ok(Ok(_)) => Ok(self.published.view()),
            Ok(Err(RaftError::APIError(LinearizableReadError::ForwardToLeader(_)))) => {
                Err(ReadError::NotLeader)
            }
            Ok(Err(_)) | Err(_) => Err(ReadError::NoQuorum),
        }
    }
}

fn propose_error(error: &ClientWriteError<TypeConfig>, fence: Option<u64>) -> ProposeError {
    match error {
        ClientWriteError::ForwardToLeader(_) if fence.is_some() => ProposeError::TermEnded,
        ClientWriteError::ForwardToLeader(_) => ProposeError::NotLeader,
        other => ProposeError::OutcomeUnknown(other.to_string()),
    }
}

impl StateStore for RaftStateStore {
    fn snapshot(&self) -> View {
        self.published.view()
    }

    fn consistent_snapshot(&self) -> BoxFuture<'_, Result<View, ReadError>> {
        self.read().boxed()
    }

    fn propose(
        &self,
        commands: Vec<Command>,
        term: Option<u64>,
    ) -> BoxFuture<'_, Result<Applied, ProposeError>> {
        async move {
            let written = timeout(PROPOSE_TIMEOUT, self.write(commands, term)).await;
            written
                .unwrap_or_else(|_| Err(ProposeError::OutcomeUnknown("no majority answered in time".into())))
        }
        .boxed()
    }

    fn applied_index(&self) -> watch::Receiver<u64> {
        self.published.applied_index()
    }

    fn leadership(&self) -> watch::Receiver<Leadership> {
        self.leadership.clone()
    }
}
