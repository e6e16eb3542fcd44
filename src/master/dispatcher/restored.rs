//! Sessions of a restored cluster, whose state may be older than what the agents run.

use std::collections::BTreeSet;

use super::assignments::missing_tasks;
use platformd_core::domain::{AgentId, TaskId, TaskState, TaskStatus, Timestamp};
use platformd_core::protocol::{FromMaster, Register};
use platformd_core::state::{ClusterState, Command};

const ENDED_MEANWHILE: &str = "the task ended after the restored state was saved";

/// Whether a message may be sent while the brake of a restored cluster is on. The others would start or stop tasks, change
/// routes or settings, or delete data. The sessions end when the brake is released, and the next ones send everything.
pub(super) fn is_allowed_while_braked(message: &FromMaster) -> bool {
    matches!(
        message,
        FromMaster::Redirect { .. }
            | FromMaster::Acknowledge { .. }
            | FromMaster::HeartbeatAck { .. }
            | FromMaster::SendCatalog
            | FromMaster::Catalog(_)
    )
}

/// The command that makes a cluster count as restored, if an agent has seen log entries that it lacks.
pub(super) fn lost_log(state: &ClusterState, register: &Register, state_at: Timestamp) -> Option<Command> {
    let seen = register.seen.as_ref().filter(|seen| state.cluster.as_ref() == Some(&seen.cluster))?;
    let is_lost = seen.epoch == state.epoch && seen.index > state.index;
    is_lost.then(|| Command::RecordLostLog { epoch: state.epoch.saturating_add(1), state_at })
}

/// The commands that bring the state in line with the tasks that a registering agent lists.
pub(super) fn registration_commands(
    agent: &AgentId,
    state: &ClusterState,
    register: &Register,
) -> Vec<Command> {
    let mut statuses = missing_tasks(agent, state, &register.tasks, state.now);
    let is_from_lost_cluster = register.seen.as_ref().is_some_and(|seen| seen.epoch < state.epoch);
    let unknown = (state.is_braked_after_restore() || is_from_lost_cluster).then(|| {
        statuses.extend(forgotten_statuses(agent, state, register));
        // The lost cluster has stopped or replaced these tasks, which is no failure of their apps. The outcome of a run is
        // unknown, so it stays lost.
        let is_listed = |task: &TaskId| register.tasks.iter().any(|report| report.task == *task);
        let has_no_outcome =
            |task: &TaskId| state.task(task).is_some_and(|(row, _)| !row.owner().has_outcome());
        for (_, status) in statuses.iter_mut().filter(|(task, _)| !is_listed(task) && has_no_outcome(task)) {
            *status = TaskStatus::new(TaskState::Killed, state.now, ENDED_MEANWHILE);
        }
        Command::RecordUnknownTasks { agent: agent.clone(), tasks: unknown_tasks(agent, state, register) }
    });
    if unknown.is_none() && !statuses.is_empty() {
        tracing::warn!(%agent, tasks = statuses.len(), "agent has lost tasks");
    }
    let statuses = (!statuses.is_empty()).then(|| Command::RecordStatuses { agent: agent.clone(), statuses });
    statuses.into_iter().chain(unknown).collect()
}

/// Statuses that the agent does not send again, because the lost cluster has acknowledged them. A staged task that the
/// agent does not list may have run since, so it is not assigned again.
fn forgotten_statuses(
    agent: &AgentId,
    state: &ClusterState,
    register: &Register,
) -> Vec<(TaskId, TaskStatus)> {
    let tasks = state.live_instances_on(agent).filter_map(|row| row.task.as_ref());
    tasks
        .filter_map(|task| {
            let status = match register.tasks.iter().find(|report| report.task == task.id) {
                Some(report) => (report.status != task.status).then(|| report.status.clone()),
                None => (task.status.state == TaskState::Staging)
                    .then(|| TaskStatus::new(TaskState::Lost, state.now, "the task is not on its agent")),
            };
            Some((task.id.clone(), status?))
        })
        .collect()
}

fn unknown_tasks(agent: &AgentId, state: &ClusterState, register: &Register) -> Vec<TaskId> {
    let known: BTreeSet<&TaskId> =
        state.live_instances_on(agent).filter_map(|row| Some(&row.task.as_ref()?.id)).collect();
    let live = register.tasks.iter().filter(|report| !report.status.state.is_terminal());
    live.map(|report| &report.task).filter(|task| !known.contains(task)).cloned().collect()
}
