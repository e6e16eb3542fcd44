//! The types that openraft is parameterized with.
//!
//! Except for [`MasterNode`], they are never serialized directly: [`super::records`] holds the serialized forms.

use std::fmt;

use bytes::Bytes;
use openraft::alias;
use openraft::impls::leader_id_std;
use serde::{Deserialize, Serialize};

use super::state_machine::StateMachine;
use platformd_core::state::Applied;

// `leader_id_std` allows one leader per term. Agents rely on this: they compare only epochs and terms to reject
// stale leaders.
#[cfg(not(feature = "sim"))]
openraft::declare_raft_types!(
    pub(crate) TypeConfig:
        D = Proposal, R = Applied, Node = MasterNode,
        LeaderId = leader_id_std::LeaderId<u64, u64>,
);

#[cfg(feature = "sim")]
openraft::declare_raft_types!(
    /// Same as in real builds, except for a seeded random number generator.
    pub(crate) TypeConfig:
        D = Proposal, R = Applied, Node = MasterNode,
        LeaderId = leader_id_std::LeaderId<u64, u64>,
        AsyncRuntime = openraft_rt::deterministic_rng::DeterministicRng<openraft_rt_tokio::TokioRuntime>,
);

pub(crate) type Raft = openraft::Raft<TypeConfig, StateMachine>;
pub(crate) type Metrics = openraft::RaftMetrics<TypeConfig>;
pub(crate) type Vote = alias::VoteOf<TypeConfig>;
pub(crate) type LogId = alias::LogIdOf<TypeConfig>;
pub(crate) type Entry = alias::EntryOf<TypeConfig>;
pub(crate) type Payload = openraft::EntryPayload<Proposal, MembershipConfig>;
pub(crate) type MembershipConfig = openraft::Membership<u64, MasterNode>;
pub(crate) type StoredMembership = alias::StoredMembershipOf<TypeConfig>;
pub(crate) type SnapshotMeta = alias::SnapshotMetaOf<TypeConfig>;
pub(crate) type LeaderId = leader_id_std::LeaderId<u64, u64>;
pub(crate) type CommittedLeaderId = alias::CommittedLeaderIdOf<TypeConfig>;

/// An encoded `LogEntry`. The proposer encodes it once; `apply` decodes it.
#[derive(Clone, PartialEq, Eq, Default)]
pub(crate) struct Proposal(pub(crate) Bytes);

impl fmt::Debug for Proposal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} bytes", self.0.len())
    }
}

impl fmt::Display for Proposal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} bytes", self.0.len())
    }
}

/// Addresses of a master, as recorded in the membership.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MasterNode {
    /// Address for masters and agents.
    #[serde(rename = "cluster")]
    pub cluster_address: String,
    /// Address of the HTTP API, exactly as configured.
    pub http: String,
    /// Only masters with `--https` have it. Older ones ignore it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub https: Option<String>,
}
