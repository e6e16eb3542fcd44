//! Lets the upgrade of a writer with a new image wait for its agent, which knows whether it has changed a file.

use std::time::Duration;

use super::unready::unready_reason;
use crate::domain::{AppVersion, DataVerdict, Timestamp};
use crate::state::ClusterState;

/// Time for an agent to compare the files and report. One of an earlier release never does.
const COMPARISON_TIME: Duration = Duration::from_secs(120);

/// Until when no other failure of the upgrade counts. `Err` if the verdict has failed it.
pub(super) fn awaited_verdict(
    state: &ClusterState,
    current: &AppVersion,
    now: Timestamp,
    leading_since: Timestamp,
) -> Result<Option<Timestamp>, String> {
    let app = &current.app;
    let mut awaited = None;
    for row in state.app_instances(app).filter(|row| !state.is_outdated(row)) {
        let starting = row.task.as_ref().filter(|task| task.is_live() && task.ready_at.is_none());
        let deadline = state.data_trial(row).and_then(|trial| trial.deadline);
        let Some((task, deadline)) = starting.zip(deadline) else { continue };
        if task.status.data_verdict == Some(DataVerdict::Changed) {
            let why = unready_reason(state, app, now).map(|why| format!(": {why}")).unwrap_or_default();
            return Err(format!(
                "its new instance on {} was not ready in time, and runs on{why}",
                state.host_label(task)
            ));
        }
        let due =
            task.started_at.unwrap_or(task.staged_at).plus(deadline).max(leading_since).plus(COMPARISON_TIME);
        awaited = awaited.max((due > now).then_some(due));
    }
    let withdrawn = state.order.data.get(app).and_then(|row| row.withdrawn);
    let failure = state.apps.get(app).and_then(|row| row.last_failure.as_ref());
    match failure.filter(|_| awaited.is_none() && withdrawn >= Some(current.last_config_change)) {
        Some(failure) => Err(format!(
            "its new instance on {} was stopped: {}",
            state.label_or(&failure.agent, &failure.hostname),
            failure.message
        )),
        None => Ok(awaited),
    }
}
