//! Information that this master reports about itself to other masters.

use std::sync::Arc;

use openraft::async_runtime::watch::WatchReceiver as _;
use tokio::sync::watch;

use super::disk_space::DiskSpace;
use super::level::Release;
use super::membership_status::MembershipStatus;
use super::messages::{LeaderRecord, PeerInfo};
use super::state_machine::PublishedState;
use super::types::{LogId, MasterNode, Raft};
use platformd_base::env::Clock;
use platformd_base::store::Leadership;

/// Number of log entries up to and including `last`. The first entry has index 0, so 0 means none.
pub(crate) fn entries_up_to(last: Option<&LogId>) -> u64 {
    last.map_or(0, |id| id.index.saturating_add(1))
}

#[derive(Clone)]
pub(crate) struct LocalNode {
    pub(crate) clock: std::sync::Arc<dyn Clock>,
    pub(crate) node: u64,
    pub(crate) addresses: MasterNode,
    pub(crate) is_joining: bool,
    pub(crate) raft: Raft,
    pub(crate) disk: DiskSpace,
    pub(crate) election_timeout: std::time::Duration,
    pub(crate) report: watch::Sender<Option<Arc<platformd_core::domain::MasterReport>>>,
    pub(crate) published: Arc<PublishedState>,
    pub(crate) membership_status: watch::Receiver<MembershipStatus>,
    pub(crate) leadership: watch::Receiver<Leadership>,
}

impl LocalNode {
    pub(crate) async fn peer_info(&self) -> PeerInfo {
        // After an error the log counts as not empty. Otherwise another master might bootstrap a second cluster.
        let empty = self.raft.is_initialized().await.is_ok_and(|initialized| !initialized);
        let membership = self.raft.metrics().borrow_watched().membership_config.clone();
        let view = self.published.view();
        PeerInfo {
            node: self.node,
            clock: Some(self.clock.now_millis()),
            addresses: self.addresses.clone(),
            empty,
            is_joining: self.is_joining,
            members: membership.nodes().map(|(node, addresses)| (*node, addresses.clone())).collect(),
            membership_version: entries_up_to(membership.log_id().as_ref()),
            leader: self.leader(),
            release: Release::own(),
            disk: self.disk.report(),
            election_timeout: Some(self.election_timeout),
            report: self.report.borrow().clone(),
            epoch: view.cluster.clone().map(|cluster| (cluster, view.epoch)),
            is_ready: *self.membership_status.borrow() == MembershipStatus::Member,
        }
    }

    fn leader(&self) -> Option<LeaderRecord> {
        let Leadership { term, leader, .. } = self.leadership.borrow().clone();
        let leader = leader?;
        Some(LeaderRecord {
            term,
            node: leader.node,
            addresses: MasterNode { cluster_address: leader.cluster, http: leader.http, https: leader.https },
        })
    }
}
