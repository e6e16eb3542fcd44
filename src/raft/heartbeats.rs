//! Sends heartbeats at the usual rate from a master that started alone and has got other members since.
//!
//! Such a master has long timers, which openraft cannot change while it runs. Its followers would start elections.

use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver as _;
use tokio::time::sleep;

use super::settings::RaftTiming;
use super::types::Raft;

/// Runs until Raft stops.
pub(super) async fn send_while_needed(raft: Raft) {
    let interval = Duration::from_millis(RaftTiming::default().heartbeat_ms);
    let mut metrics = raft.server_metrics();
    loop {
        let is_needed = {
            let metrics = metrics.borrow_watched();
            metrics.state.is_leader() && metrics.membership_config.nodes().count() > 1
        };
        if is_needed {
            if raft.trigger().heartbeat().await.is_err() {
                return;
            }
            sleep(interval).await;
        } else if metrics.changed().await.is_err() {
            return;
        }
    }
}
