//! How well the members work: their round trips and disks, and whether they keep up with the log.

use std::sync::Arc;
use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver as _;
use tokio::time::sleep;

use super::membership::Membership;
use platformd_base::store::MasterHealth;
use platformd_core::domain::MasterReport;

/// A member lags if it lacks entries that the leader had this long ago.
const LAG_MAX: Duration = Duration::from_secs(10);

impl Membership {
    /// Asks nobody.
    pub fn health(&self, node: u64) -> MasterHealth {
        let (round_trip, disk, election_timeout) = if node == self.local_node.node {
            (None, self.local_node.disk.report(), Some(self.local_node.election_timeout))
        } else {
            self.address_book.timing(node).unwrap_or_default()
        };
        MasterHealth {
            round_trip,
            election_timeout,
            sync_time: disk.sync_micros.map(Duration::from_micros),
            is_disk_full: disk.is_full,
            is_lagging: self.address_book.lagging().contains(&node),
        }
    }

    /// Sets what this master tells the others with its next query.
    pub fn set_report(&self, report: MasterReport) {
        self.local_node.report.send_replace(Some(Arc::new(report)));
    }

    /// `None` for a master of an earlier release, and for one that has not reported yet.
    pub fn report(&self, node: u64) -> Option<Arc<MasterReport>> {
        if node == self.local_node.node {
            self.local_node.report.borrow().clone()
        } else {
            self.address_book.report(node)
        }
    }

    /// Runs until it is dropped.
    pub(super) async fn watch_lag(&self) {
        let metrics = self.local_node.raft.metrics();
        loop {
            let earlier = {
                let metrics = metrics.borrow_watched();
                metrics.last_log_index.filter(|_| metrics.state.is_leader())
            };
            sleep(LAG_MAX).await;
            let replicated = metrics.borrow_watched().replication.clone().unwrap_or_default();
            let behind = replicated.into_iter().filter(|(_, last)| last.map(|id| id.index) < earlier);
            *self.address_book.lagging() = behind.map(|(node, _)| node).collect();
        }
    }
}
