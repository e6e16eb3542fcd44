//! Status updates of simulated agents, which start and stop tasks immediately.

use crate::domain::image::{ImageDigests, PullResult};
use crate::domain::{AgentId, Completion, Goal, HealthResult, TaskState, TaskStatus, Timestamp};
use crate::state::{ClusterState, Command, InstanceRow};

/// Status updates of all agents that `is_reachable` accepts, one command per task. Launched tasks run, pass
/// their health checks and are ready, and tasks that should stop have ended. Unhealthy tasks stay unhealthy.
pub fn simulated_agent_updates(
    state: &ClusterState,
    now: Timestamp,
    is_reachable: impl Fn(&AgentId) -> bool,
) -> Vec<Command> {
    let rows = state.instances.values();
    rows.filter_map(|row| simulated_update(state, row, now, &is_reachable)).collect()
}

fn simulated_update(
    state: &ClusterState,
    row: &InstanceRow,
    now: Timestamp,
    is_reachable: impl Fn(&AgentId) -> bool,
) -> Option<Command> {
    let task = row.task.as_ref().filter(|task| task.is_live() && task.unreachable_since.is_none())?;
    if let Some(new) = state.awaited_pull(row).filter(|_| is_reachable(&task.agent)) {
        let result = PullResult {
            task: task.id.clone(),
            config: new.last_config_change,
            outcome: Ok(ImageDigests::new()),
        };
        return Some(Command::RecordPull { agent: task.agent.clone(), result: Box::new(result) });
    }
    let is_to_stop = row.goal == Goal::Decommissioned || task.is_stopping();
    let checks = state.health_check_count(row);
    let has_missing_results = task.is_healthy() != Some(false) && task.status.health.len() < checks;
    let must_end =
        state.app_version_of(row).is_some_and(|it| it.spec.completion == Some(Completion::Required));
    let next = match task.status.state {
        _ if !is_reachable(&task.agent) => return None,
        _ if is_to_stop => TaskState::Killed,
        TaskState::Staging | TaskState::Starting if !row.expunged => TaskState::Running,
        TaskState::Running if must_end => TaskState::Finished,
        TaskState::Running if !row.expunged && has_missing_results => TaskState::Running,
        _ => return None,
    };
    let mut status = TaskStatus::new(next, now, "");
    status.ready = next == TaskState::Running;
    status.health = vec![HealthResult { alive: true, ..HealthResult::default() }; checks.max(1)];
    Some(Command::RecordStatuses { agent: task.agent.clone(), statuses: vec![(task.id.clone(), status)] })
}
