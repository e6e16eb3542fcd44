//! Interface to the replicated state: [`StateStore`] reads snapshots and proposes commands.
//!
//! `raft::store` implements it for masters, [`in_memory`] for tests.

mod after_raise;
pub mod in_memory;
mod offered_agents;
mod session_renewals;

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::sync::watch;

use platformd_core::state::{Applied, ClusterState, Command};

pub use after_raise::AfterRaise;
pub use offered_agents::{OfferHold, OfferedAgents};
pub use session_renewals::SessionRenewals;

pub type View = Arc<ClusterState>;

/// Maximum time for a proposal to be committed. After a timeout its outcome is unknown.
pub const PROPOSE_TIMEOUT: Duration = Duration::from_secs(10);

pub trait StateStore: Send + Sync + 'static {
    /// The state that this master has applied. May lag behind the leader's.
    fn snapshot(&self) -> View;

    /// A state that contains every write acknowledged before this call. Only the leader can return it.
    fn consistent_snapshot(&self) -> BoxFuture<'_, Result<View, ReadError>>;

    /// Appends commands to the log as one entry. Returns once a majority has it on disk and this master has
    /// applied it. With `term`, fails unless this master is the leader in that term.
    fn propose(
        &self,
        commands: Vec<Command>,
        term: Option<u64>,
    ) -> BoxFuture<'_, Result<Applied, ProposeError>>;

    /// Log index of the state that [`StateStore::snapshot`] returns. Notifies of each change.
    fn applied_index(&self) -> watch::Receiver<u64>;

    fn leadership(&self) -> watch::Receiver<Leadership>;
}

/// The most masters that a cluster has.
pub const MASTERS_MAX: usize = 5;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Leadership {
    /// Latest term seen.
    pub term: u64,
    /// Whether this master is the leader, has applied the first entry of its term, and has heard from a quorum
    /// within the lease. Another one may be elected meanwhile; only [`StateStore::consistent_snapshot`] rules that out.
    pub is_leader: bool,
    pub leader: Option<Master>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Master {
    pub node: u64,
    /// Advertised address of the API. The same as `https` if plain HTTP is off, or if only HTTPS is served beyond loopback.
    pub http: String,
    pub https: Option<String>,
    /// Advertised address for masters and agents.
    pub cluster: String,
}

impl Master {
    /// Whether `http` is an address for plain HTTP.
    pub fn has_plain_http(&self) -> bool {
        self.https.as_ref() != Some(&self.http)
    }

    /// The host of its cluster address.
    pub fn host(&self) -> &str {
        self.cluster.rsplit_once(':').map_or("", |(host, _)| host.trim_matches(['[', ']']))
    }

    /// `http` with its scheme.
    pub fn url(&self) -> String {
        format!("{}://{}", if self.has_plain_http() { "http" } else { "https" }, self.http)
    }
}

/// What one master has measured or been told about another, or about itself.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MasterHealth {
    pub round_trip: Option<Duration>,
    pub election_timeout: Option<Duration>,
    /// The usual time of a recent sync of its log.
    pub sync_time: Option<Duration>,
    pub is_disk_full: bool,
    /// Whether it has stayed behind the leader's log for some seconds. Only the leader knows.
    pub is_lagging: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReadError {
    #[error("this master is not the leader")]
    NotLeader,
    #[error("no majority of masters answered in time")]
    NoQuorum,
}

/// The commands were not applied, except possibly after [`ProposeError::OutcomeUnknown`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProposeError {
    #[error("this master is not the leader")]
    NotLeader,
    /// This master is no longer the leader in the given term.
    #[error("the leader's term has ended")]
    TermEnded,
    #[error("too many proposals are pending")]
    Busy,
    #[error("the leader's disk is full, and it accepts no keys or sessions until space is freed")]
    DiskFull,
    /// The entry may still be committed. If the commands are proposed again, they may be applied twice.
    #[error("outcome unknown: {0}")]
    OutcomeUnknown(String),
}
