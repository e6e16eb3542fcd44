//! Why a job does not run: scheduled times that were skipped, and runs on unreachable agents.

use serde::{Deserialize, Serialize};

use platformd_core::domain::{ConcurrencyPolicy, JobId, Timestamp};
use platformd_core::state::event::JobChange;
use platformd_core::state::jobs::RUN_LOST_AFTER;
use platformd_core::state::{ClusterState, Event, EventId, RunRow};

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
    for past in state.history.notable_after(EventId::default()) {
        if let Event::TimeCorrected { to, .. } = past.event {
            // Later times are due again.
            skipped.retain(|(due, _)| *due <= to);
        }
        let Event::Job(event) = past.event else { continue };
        match &event.change {
            _ if event.job != *job => {}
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

/// What happens to a run whose agent is unreachable. `None` for other runs.
pub fn waiting_for_agent(state: &ClusterState, run: &RunRow) -> Option<String> {
    let task = state.instance_of_run(run)?.task.as_ref().filter(|task| task.is_live())?;
    let lost_at = task.unreachable_since?.plus(RUN_LOST_AFTER);
    let mut schedules = state.jobs.get(&run.job)?.schedules.iter().map(|row| &row.schedule);
    let blocks = schedules.any(|it| it.enabled && it.concurrency == ConcurrencyPolicy::Forbid);
    Some(format!(
        "agent {} is unreachable, so the command may still run; it counts as failed at {lost_at}{}",
        task.hostname,
        if blocks { ", and scheduled times are skipped until then" } else { "" }
    ))
}
