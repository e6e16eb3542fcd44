//! Why a job does not run: scheduled times that were skipped.

use serde::{Deserialize, Serialize};

use platformd_core::domain::{JobId, Timestamp};
use platformd_core::state::event::JobChange;
use platformd_core::state::{ClusterState, Event};

/// Maximum number of skipped times that are listed.
const SKIPPED_MAX: usize = 100;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct SkippedTime {
    pub scheduled_for: String,
    pub reason: String,
}

/// The skipped times that the event history still has, the latest first.
pub(super) fn skipped_times(state: &ClusterState, job: &JobId) -> Vec<SkippedTime> {
    let mut skipped: Vec<(&Timestamp, &String)> = Vec::new();
    for event in state.history.of_job(job) {
        if let Event::TimeCorrected { to, .. } = event {
            // Later times are due again.
            skipped.retain(|(due, _)| *due <= to);
        }
        let Event::Job(event) = event else { continue };
        match &event.change {
            JobChange::Created => skipped.clear(),
            JobChange::RunSkipped { due, reason } => skipped.push((due, reason)),
            _ => {}
        }
    }
    let latest = skipped.into_iter().rev().take(SKIPPED_MAX);
    latest
        .map(|(due, reason)| SkippedTime { scheduled_for: due.to_string(), reason: reason.clone() })
        .collect()
}
