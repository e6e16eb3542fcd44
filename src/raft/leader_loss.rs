//! Shortens the wait of a follower whose leader has failed.
//!
//! In openraft, a follower waits for the lease and then for an election timeout. This module ends the lease earlier, with
//! the message of a transfer of leadership:
//!
//! * A leader that closes its connection and refuses new ones has crashed. The followers start an election at once.
//! * After a leader has been silent for the election timeout, the followers wait as long as those of etcd.
//!
//! A wrong guess costs at most one election. That needs a majority in the pre-vote, and no read relies on the lease.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver as _;
use openraft::raft::TransferLeaderRequest;
use tokio::time::{Instant, sleep, sleep_until};
use tracing::info;

use super::address_book::AddressBook;
use super::leader_contact::LeaderContact;
use super::settings::RaftTiming;
use super::types::{Raft, Vote};
use platformd_base::transport::{Purpose, Security};

/// The id of no master.
const NOBODY: u64 = 0;

/// The kernel may close the connections of a process before its listener, so the first probe may be accepted.
const PROBES_MAX: u32 = 3;
const PROBE_PAUSE: Duration = Duration::from_millis(10);

/// Followers campaign in turns, so that they do not split the votes. A turn is this long, plus [`TURN_ROUND_TRIPS`].
const TURN_MIN: Duration = Duration::from_millis(40);

/// A pre-vote takes three.
const TURN_ROUND_TRIPS: u32 = 4;

pub(crate) struct LeaderLoss {
    pub(crate) node: u64,
    pub(crate) raft: Raft,
    pub(crate) address_book: Arc<AddressBook>,
    pub(crate) leader_contact: Arc<LeaderContact>,
    pub(crate) security: Security,
    pub(crate) timing: RaftTiming,
}

impl LeaderLoss {
    /// Runs until it is dropped.
    pub(crate) async fn run(self) {
        let crashes = async {
            loop {
                self.leader_contact.disconnected().await;
                self.elect_if_crashed().await;
            }
        };
        tokio::join!(crashes, self.watch_silence());
    }

    async fn watch_silence(&self) {
        let limit = self.timing.election_timeout;
        let (mut vote, mut followed_since) = (None, Instant::now());
        loop {
            // The first contact of a new leader is recorded only after a sync.
            let followed = self.followed();
            if std::mem::replace(&mut vote, followed) != followed {
                followed_since = Instant::now();
            }
            let silence = self.leader_contact.silence().min(followed_since.elapsed());
            if let Some(vote) = vote.filter(|_| silence >= limit) {
                self.end_lease(vote).await;
            }
            sleep(limit.checked_sub(silence).filter(|left| !left.is_zero()).unwrap_or(limit / 4)).await;
        }
    }

    /// The vote of the leader that this master follows, or was itself before its restart.
    fn followed(&self) -> Option<Vote> {
        let metrics = self.raft.server_metrics();
        let metrics = metrics.borrow_watched();
        (metrics.vote.committed && !metrics.state.is_leader()).then_some(metrics.vote)
    }

    /// Has no effect unless `vote` is still current.
    async fn end_lease(&self, vote: Vote) {
        let _raft_may_have_stopped =
            self.raft.handle_transfer_leader(TransferLeaderRequest::new(vote, NOBODY, None)).await;
    }

    async fn elect_if_crashed(&self) {
        let Some(vote) = self.followed() else { return };
        let leader = vote.leader_id().voted_for;
        let members = Arc::clone(&self.raft.server_metrics().borrow_watched().membership_config);
        let address = self.address_book.get(leader).or_else(|| members.get_node(&leader).cloned());
        let Some(address) = address.map(|it| it.cluster_address) else { return };
        let Some(round_trip) = self.time_to_refusal(&address).await else { return };
        info!(leader = address, "leader has stopped");
        self.end_lease(vote).await;
        let followers: Vec<u64> = members.voter_ids().filter(|node| *node != leader).collect();
        let turn = TURN_MIN + round_trip * TURN_ROUND_TRIPS;
        let mut turn_at = Instant::now();
        // Each has a second turn, since the others may not have noticed the crash at its first.
        for follower in followers.iter().chain(&followers) {
            if *follower == self.node {
                sleep_until(turn_at).await;
                // Unlike the metrics, the state has a vote that is still being written.
                if self.raft.with_raft_state(|state| *state.vote_ref()).await.ok() != Some(vote) {
                    return;
                }
                let _raft_may_have_stopped = self.raft.trigger().elect(/* pre_vote */ true).await;
            }
            turn_at += turn;
        }
    }

    /// `None` unless the host says that nothing listens at `address`.
    async fn time_to_refusal(&self, address: &str) -> Option<Duration> {
        for _ in 0..PROBES_MAX {
            let started_at = Instant::now();
            match self.security.dial(address, Purpose::Masters).await.map_err(|error| error.kind()) {
                Err(io::ErrorKind::ConnectionRefused) => return Some(started_at.elapsed()),
                Err(io::ErrorKind::TimedOut) => return None,
                Ok(_) | Err(_) => sleep(PROBE_PAUSE).await,
            }
        }
        None
    }
}
