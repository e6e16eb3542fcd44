//! Describes runs of jobs.

use crate::domain::ConcurrencyPolicy;
use crate::state::jobs::RUN_LOST_AFTER;
use crate::state::{ClusterState, RunRow};

/// What happens to a run whose agent is unreachable. `None` for other runs.
pub fn waiting_for_agent(state: &ClusterState, run: &RunRow) -> Option<String> {
    let task = state.instance_of_run(run)?.task.as_ref().filter(|task| task.is_live())?;
    let lost_at = task.unreachable_since?.plus(RUN_LOST_AFTER);
    let mut schedules = state.jobs.get(&run.job)?.schedules.iter().map(|row| &row.schedule);
    let blocks = schedules.any(|it| it.enabled && it.concurrency == ConcurrencyPolicy::Forbid);
    Some(format!(
        "agent {} is unreachable, so the command may still run; it counts as failed at {lost_at}{}",
        state.host_label(task),
        if blocks { ", and scheduled times are skipped until then" } else { "" }
    ))
}
