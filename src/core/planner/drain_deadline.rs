//! Tasks that are still on a draining agent when its deadline passes.

use crate::domain::{TaskId, Timestamp};
use crate::state::ClusterState;

/// Tasks to stop now, and when the next deadline passes.
pub(super) fn overdue_tasks(state: &ClusterState, now: Timestamp) -> (Vec<TaskId>, Option<Timestamp>) {
    let deadlines = || state.drains.iter().filter_map(|(agent, drain)| Some((agent, drain.deadline?)));
    let overdue = deadlines().filter(|(_, deadline)| *deadline <= now);
    let tasks =
        overdue.flat_map(|(agent, _)| state.live_instances_on(agent)).filter_map(|row| row.task.as_ref());
    let to_stop = tasks.filter(|task| !task.is_stopping()).map(|task| task.id.clone()).collect();
    (to_stop, deadlines().map(|(_, deadline)| deadline).filter(|deadline| *deadline > now).min())
}

#[cfg(test)]
mod tests;
