//! Messages between masters on the cluster port.
//!
//! They are separate from openraft's types and have named fields, so that masters of two versions can
//! form a quorum during an upgrade.

use std::collections::BTreeMap;

use openraft::raft::{
    AppendEntriesRequest, AppendError, AppendResult, TransferLeaderError, TransferLeaderRequest, VoteRequest,
    VoteResponse,
};
use serde::{Deserialize, Serialize};

use super::level::Release;
use super::records::{Blob, EntryRecord, LogIdRecord, SnapshotMetaRecord, VoteRecord};
use super::types::{MasterNode, TypeConfig, Vote};
use platformd_core::domain::ClusterId;

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct RequestEnvelope {
    /// Identifies the reply, which contains the same number. After a timeout, a caller may send the next
    /// request on the same connection and must then skip the late reply.
    pub(crate) number: u64,
    /// Id of the target. If another master now uses the target's address, it refuses the request. If absent,
    /// any master may answer.
    pub(crate) to: Option<u64>,
    pub(crate) request: Request,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct ReplyEnvelope {
    pub(crate) number: u64,
    pub(crate) reply: Reply,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Request {
    /// Exchanges the info of both masters.
    PeerInfo(PeerInfo),
    /// One append request, used for heartbeats.
    Append(AppendRequest),
    /// Turns the connection into a stream of [`AppendRequest`] one way and [`AppendReply`] the other.
    StreamAppend,
    Vote(VoteRequestRecord),
    PreVote(VoteRequestRecord),
    TransferLeader(LeaderTransferRequest),
    /// A snapshot file follows in [`Chunk`]s.
    Snapshot {
        vote: VoteRecord,
        meta: SnapshotMetaRecord,
        bytes: u64,
    },
}

#[expect(clippy::large_enum_variant, reason = "short-lived, and one exists per connection")]
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Reply {
    PeerInfo(PeerInfo),
    Append(AppendReply),
    /// Reply to [`Request::Vote`] and [`Request::PreVote`].
    Vote(VoteReply),
    TransferLeader(LeaderTransferReply),
    /// Reply to [`Request::Snapshot`]: the vote of the receiver.
    Snapshot(VoteRecord),
    /// The reason why the request was not handled.
    Refused(String),
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Chunk {
    pub(crate) data: Blob,
}

/// Information that a master reports about itself. Renamed fields keep the names that earlier versions use.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PeerInfo {
    pub(crate) node: u64,
    /// Milliseconds since the Unix epoch on its clock.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) clock: Option<i64>,
    #[serde(rename = "at")]
    pub(crate) addresses: MasterNode,
    /// Whether its log is empty.
    pub(crate) empty: bool,
    /// Whether it was started with `--join`, and so asks the leader to admit it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_joining: bool,
    /// Members in its log, with their recorded addresses.
    pub(crate) members: BTreeMap<u64, MasterNode>,
    /// Number of log entries up to the latest membership change.
    #[serde(default, rename = "members_at")]
    pub(crate) membership_version: u64,
    /// Whether it has the cluster's state and serves it.
    #[serde(default, rename = "has_copy")]
    pub(crate) is_ready: bool,
    #[serde(default)]
    pub(crate) leader: Option<LeaderRecord>,
    #[serde(default)]
    pub(crate) release: Release,
    /// Cluster id and epoch of its state.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) epoch: Option<(ClusterId, u64)>,
    #[serde(default)]
    pub(crate) disk: DiskReport,
    #[serde(default)]
    pub(crate) election_timeout: Option<std::time::Duration>,
    #[serde(default)]
    pub(crate) report: Option<std::sync::Arc<platformd_core::domain::MasterReport>>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct DiskReport {
    /// The usual time of a recent sync of the log. `None` before the first.
    pub(crate) sync_micros: Option<u64>,
    pub(crate) is_full: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LeaderRecord {
    pub(crate) term: u64,
    pub(crate) node: u64,
    #[serde(rename = "at")]
    pub(crate) addresses: MasterNode,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct AppendRequest {
    vote: VoteRecord,
    previous: Option<LogIdRecord>,
    entries: Vec<EntryRecord>,
    committed: Option<LogIdRecord>,
}

impl From<AppendEntriesRequest<TypeConfig>> for AppendRequest {
    fn from(request: AppendEntriesRequest<TypeConfig>) -> Self {
        Self {
            vote: request.vote.into(),
            previous: request.prev_log_id.map(Into::into),
            entries: request.entries.iter().map(EntryRecord::from).collect(),
            committed: request.leader_commit.map(Into::into),
        }
    }
}

impl From<AppendRequest> for AppendEntriesRequest<TypeConfig> {
    fn from(request: AppendRequest) -> Self {
        Self {
            vote: request.vote.into(),
            prev_log_id: request.previous.map(Into::into),
            entries: request.entries.into_iter().map(Into::into).collect(),
            leader_commit: request.committed.map(Into::into),
        }
    }
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum AppendReply {
    /// All entries up to this one are on disk.
    Done(Option<LogIdRecord>),
    /// The follower's log differs at this entry, which precedes the first appended one.
    Conflict(LogIdRecord),
    HigherVote(VoteRecord),
}

impl From<AppendResult<TypeConfig>> for AppendReply {
    fn from(result: AppendResult<TypeConfig>) -> Self {
        match result {
            Ok(upto) => Self::Done(upto.map(Into::into)),
            Err(AppendError::Conflict { log_id, .. }) => Self::Conflict(log_id.into()),
            Err(AppendError::HigherVote(vote)) => Self::HigherVote(vote.into()),
        }
    }
}

impl From<AppendReply> for AppendResult<TypeConfig> {
    fn from(reply: AppendReply) -> Self {
        match reply {
            AppendReply::Done(upto) => Ok(upto.map(Into::into)),
            AppendReply::Conflict(at) => Err(AppendError::Conflict { log_id: at.into(), hint: None }),
            AppendReply::HigherVote(vote) => Err(AppendError::HigherVote(vote.into())),
        }
    }
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct VoteRequestRecord {
    vote: VoteRecord,
    last: Option<LogIdRecord>,
    #[serde(default)]
    leadership_transfer: bool,
}

impl From<VoteRequest<TypeConfig>> for VoteRequestRecord {
    fn from(request: VoteRequest<TypeConfig>) -> Self {
        Self {
            vote: request.vote.into(),
            last: request.last_log_id.map(Into::into),
            leadership_transfer: request.leadership_transfer_from.is_some(),
        }
    }
}

impl VoteRequestRecord {
    /// The request for a master whose vote is `own`. The message does not name the leader that hands over: a term has
    /// one leader, and its successor asks for the next term.
    pub(crate) fn received_with(self, own: Vote) -> VoteRequest<TypeConfig> {
        let Self { vote, last, leadership_transfer } = self;
        let is_next_term = own.leader_id().term.checked_add(1) == Some(vote.term);
        let mut request = VoteRequest::new(vote.into(), last.map(Into::into));
        request.leadership_transfer_from = (leadership_transfer && is_next_term).then_some(own);
        request
    }
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct VoteReply {
    vote: VoteRecord,
    granted: bool,
    last: Option<LogIdRecord>,
}

impl From<VoteResponse<TypeConfig>> for VoteReply {
    fn from(reply: VoteResponse<TypeConfig>) -> Self {
        let last = reply.last_log_id.map(Into::into);
        Self { vote: reply.vote.into(), granted: reply.vote_granted, last }
    }
}

impl From<VoteReply> for VoteResponse<TypeConfig> {
    fn from(reply: VoteReply) -> Self {
        Self::new(Vote::from(reply.vote), reply.last.map(Into::into), reply.granted)
    }
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct LeaderTransferRequest {
    from: VoteRecord,
    to: u64,
    last: Option<LogIdRecord>,
}

impl From<TransferLeaderRequest<TypeConfig>> for LeaderTransferRequest {
    fn from(request: TransferLeaderRequest<TypeConfig>) -> Self {
        let last = request.last_log_id().map(|id| (*id).into());
        Self { from: (*request.from_leader()).into(), to: *request.to_node_id(), last }
    }
}

impl From<LeaderTransferRequest> for TransferLeaderRequest<TypeConfig> {
    fn from(request: LeaderTransferRequest) -> Self {
        Self::new(request.from.into(), request.to, request.last.map(Into::into))
    }
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum LeaderTransferReply {
    /// The target starts an election.
    Accepted,
    VoteChanged {
        expected: VoteRecord,
        actual: VoteRecord,
    },
    /// The target does not have all of the leader's entries.
    NotFlushed {
        expected: Option<LogIdRecord>,
        actual: Option<LogIdRecord>,
    },
}

impl From<Result<(), TransferLeaderError<TypeConfig>>> for LeaderTransferReply {
    fn from(result: Result<(), TransferLeaderError<TypeConfig>>) -> Self {
        match result {
            Ok(()) => Self::Accepted,
            Err(TransferLeaderError::VoteChanged { expected, actual }) => {
                Self::VoteChanged { expected: expected.into(), actual: actual.into() }
            }
            Err(TransferLeaderError::LogNotFlushed { expected, actual }) => {
                Self::NotFlushed { expected: expected.map(Into::into), actual: actual.map(Into::into) }
            }
        }
    }
}

impl From<LeaderTransferReply> for Result<(), TransferLeaderError<TypeConfig>> {
    fn from(reply: LeaderTransferReply) -> Self {
        match reply {
            LeaderTransferReply::Accepted => Ok(()),
            LeaderTransferReply::VoteChanged { expected, actual } => {
                Err(TransferLeaderError::VoteChanged { expected: expected.into(), actual: actual.into() })
            }
            LeaderTransferReply::NotFlushed { expected, actual } => Err(TransferLeaderError::LogNotFlushed {
                expected: expected.map(Into::into),
                actual: actual.map(Into::into),
            }),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn transfer_overrides_only_the_lease_of_the_leader_that_hands_over() {
        let leader_of = |term| Vote::from(VoteRecord { term, node: 1, committed: true });
        let authority = |leadership_transfer, own| {
            let vote = VoteRecord { term: 5, node: 2, committed: false };
            VoteRequestRecord { vote, last: None, leadership_transfer }
                .received_with(own)
                .leadership_transfer_from
        };
        assert_eq!(authority(true, leader_of(4)), Some(leader_of(4)));
        assert_eq!(authority(false, leader_of(4)), None);
        assert_eq!(authority(true, leader_of(3)), None);
        assert_eq!(authority(true, leader_of(5)), None);
    }
}
