//! Publishes which master is the leader, and limits the size of the log.
//!
//! In openraft, a leader that has lost its quorum stays leader although the other masters may have elected
//! a new one. Therefore this master no longer counts as leader once the quorum's last acknowledgement is
//! older than the lease.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use openraft::ServerState;
use openraft::async_runtime::Instant as _;
use openraft::async_runtime::watch::WatchReceiver as _;
use tokio::sync::watch;
use tokio::time::sleep;

use super::address_book::AddressBook;
use super::leader_contact::LeaderContact;
use super::local_node::entries_up_to;
use super::log_store::LogReader;
use super::membership_status::{LocalState, MembershipStatus, PeerReports};
use super::messages::LeaderRecord;
use super::stats::Counters;
use super::types::{MasterNode, Metrics, Raft};
use platformd_base::env::injected_bugs;
use platformd_base::store::{Leadership, Master};

/// Added to the time until a lease or timeout ends, so that it has ended when it is checked.
const LEASE_MARGIN: Duration = Duration::from_millis(1);

/// Maximum time between two checks. There is no event for the growth of the log.
const CHECK_INTERVAL_MAX: Duration = Duration::from_secs(1);

/// Log growth that triggers a snapshot even if there are few entries: the log is kept in memory, and
/// entries can be large. If the last snapshot was larger than this, the log may grow by the size of that
/// snapshot, so that snapshots remain a limited share of all disk writes.
const LOG_GROWTH_BYTES_MAX: u64 = 64 << 20;

/// Total size of the entries that stay in the log although a snapshot contains them, for followers that lag by a
/// few seconds.
const CATCH_UP_BYTES: usize = 32 << 20;

pub(crate) struct LeadershipWatcher {
    pub(crate) node: u64,
    pub(crate) raft: Raft,
    pub(crate) address_book: Arc<AddressBook>,
    /// How long an acknowledgement of the quorum is valid.
    pub(crate) lease: Duration,
    pub(crate) counters: Arc<Counters>,
    pub(crate) log: LogReader,
    pub(crate) leadership: watch::Sender<Leadership>,
    pub(crate) membership_status: watch::Sender<MembershipStatus>,
    pub(crate) peer_reports: watch::Receiver<PeerReports>,
    pub(crate) leader_contact: Arc<LeaderContact>,
    /// Receives the reason when Raft stops.
    pub(crate) failed: watch::Sender<Option<String>>,
}

impl LeadershipWatcher {
    /// Runs until Raft stops.
    pub(crate) async fn run(mut self) {
        let mut updates = self.raft.metrics();
        let mut log_bytes_at_snapshot = 0;
        let mut purged_snapshot = None;
        loop {
            let metrics = updates.borrow_watched().clone();
            if let Err(fatal) = &metrics.running_state {
                self.stop(&fatal.to_string());
                return;
            }
            let is_leader = self.is_leader(&metrics);
            self.update_membership_status(&metrics, is_leader);
            // The metrics do not change when the quorum or the leader stops responding.
            let next_check =
                if is_leader { self.lease_remaining(&metrics) } else { self.leader_timeout_remaining() };
            self.publish(self.leadership(&metrics, is_leader));
            log_bytes_at_snapshot = self.snapshot_if_log_grew(log_bytes_at_snapshot).await;
            let snapshot = metrics.snapshot.map(|last| last.index);
            if snapshot != purged_snapshot {
                purged_snapshot = snapshot;
                self.purge_log(snapshot).await;
            }
            tokio::select! {
                changed = updates.changed() => {
                    if changed.is_err() {
                        self.stop("raft stopped");
                        return;
                    }
                }
                Ok(()) = self.peer_reports.changed() => {}
                () = self.leader_contact.resumed() => {}
                () = sleep(next_check) => {}
            }
        }
    }

    /// Triggers a snapshot if the log has grown too much since `log_bytes_before`. Returns the size to
    /// compare with next time.
    async fn snapshot_if_log_grew(&self, log_bytes_before: u64) -> u64 {
        let log_bytes = self.counters.log_bytes.load(Ordering::Relaxed);
        let growth_max = LOG_GROWTH_BYTES_MAX.max(self.counters.snapshot_bytes.load(Ordering::Relaxed));
        if log_bytes.saturating_sub(log_bytes_before) < growth_max {
            return log_bytes_before.min(log_bytes);
        }
        let _ = self.raft.trigger().snapshot().await;
        log_bytes
    }

    /// Purges entries that the snapshot contains, except for the latest [`CATCH_UP_BYTES`]. openraft
    /// limits only the number of entries, not their size.
    async fn purge_log(&self, snapshot: Option<u64>) {
        if let (Some(snapshot), Some(last)) = (snapshot, self.log.last_purgeable(CATCH_UP_BYTES)) {
            let _ = self.raft.trigger().purge_log(snapshot.min(last)).await;
        }
    }

    fn stop(&self, reason: &str) {
        self.leadership.send_if_modified(|current| std::mem::take(&mut current.is_leader));
        self.failed.send_replace(Some(reason.to_owned()));
    }

    fn publish(&self, leadership: Leadership) {
        self.leadership.send_if_modified(|current| {
            let is_modified = *current != leadership;
            *current = leadership;
            is_modified
        });
    }

    fn update_membership_status(&self, metrics: &Metrics, is_leader: bool) {
        let membership = &metrics.membership_config;
        let membership_version = entries_up_to(membership.log_id().as_ref());
        let local = LocalState {
            is_member: membership.get_node(&self.node).is_some(),
            membership_version,
            has_applied: metrics.last_applied.is_some()
                && entries_up_to(metrics.last_applied.as_ref()) >= membership_version,
            is_leader,
            has_leader_contact: self.leader_contact.has_had_contact(),
        };
        let peer_reports = self.peer_reports.borrow();
        self.membership_status.send_if_modified(|current| {
            let next = current.next(local, &peer_reports);
            std::mem::replace(current, next) != next
        });
    }

    fn leadership(&self, metrics: &Metrics, is_leader: bool) -> Leadership {
        let is_non_member = matches!(
            *self.membership_status.borrow(),
            MembershipStatus::NotAMember | MembershipStatus::Replaced
        );
        // Leaders do not contact masters that are not members.
        if is_non_member
            && let Some(LeaderRecord { term, node, addresses }) = self.peer_reports.borrow().leader.clone()
        {
            return Leadership {
                term: term.max(metrics.current_term),
                is_leader,
                leader: Some(master(node, addresses)),
            };
        }
        // openraft also reports a leader that it has read from disk, or that no longer responds.
        let has_contact = self.leader_contact.remaining().is_some();
        let leader = metrics.current_leader.filter(|node| *node == self.node || has_contact);
        let address = |node| {
            let recorded = || metrics.membership_config.get_node(&node).cloned();
            self.address_book.get(node).or_else(recorded)
        };
        let leader = leader.and_then(|node| Some(master(node, address(node)?)));
        Leadership { term: metrics.current_term, is_leader, leader }
    }

    fn is_leader(&self, metrics: &Metrics) -> bool {
        let is_elected = metrics.state == ServerState::Leader && metrics.current_leader == Some(self.node);
        let has_applied_own_entry =
            metrics.last_applied.is_some_and(|id| id.leader_id.term == metrics.current_term);
        is_elected && has_applied_own_entry && self.has_quorum(metrics)
    }

    fn has_quorum(&self, metrics: &Metrics) -> bool {
        // openraft records no acknowledgement if there is one voter only.
        if injected_bugs::skips_term_check() || self.is_only_voter(metrics) {
            return true;
        }
        metrics.last_quorum_acked.as_ref().is_some_and(|acknowledged| acknowledged.elapsed() < self.lease)
    }

    fn is_only_voter(&self, metrics: &Metrics) -> bool {
        metrics.membership_config.voter_ids().eq([self.node])
    }

    fn lease_remaining(&self, metrics: &Metrics) -> Duration {
        let acknowledged = metrics.last_quorum_acked.as_ref().filter(|_| !self.is_only_voter(metrics));
        acknowledged
            .map_or(CHECK_INTERVAL_MAX, |time| self.lease.saturating_sub(time.elapsed()) + LEASE_MARGIN)
    }

    fn leader_timeout_remaining(&self) -> Duration {
        let remaining = self.leader_contact.remaining();
        remaining.map_or(CHECK_INTERVAL_MAX, |left| (left + LEASE_MARGIN).min(CHECK_INTERVAL_MAX))
    }
}

fn master(node: u64, addresses: MasterNode) -> Master {
    Master { node, http: addresses.http, https: addresses.https, cluster: addresses.cluster_address }
}
