//! How well the members work: their round trips and disks, and whether they keep up with the log.

use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver as _;
use tokio::time::sleep;

use super::membership::Membership;
use platformd_base::store::MasterHealth;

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
