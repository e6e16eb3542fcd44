//! Records why tasks failed, and stops unhealthy tasks.

use std::sync::Arc;

use super::Recorder;
use crate::domain::{AgentId, Evidence, Goal, TaskId, TaskState};
use crate::state::event::InstanceChange;
use crate::state::{ClusterState, FailedTask, InstanceRow, TaskRow};

/// Records a failure if the task exited without being asked to, or was killed as unhealthy. Ignores outdated instances.
pub(super) fn record_failure(state: &mut ClusterState, row: &InstanceRow, task: &TaskRow) {
    let is_failure = match task.status.state {
        TaskState::Finished | TaskState::Failed | TaskState::Error => !task.is_stopping(),
        TaskState::Killed => is_unhealthy_kill(task),
        _ => false,
    };
    if !is_failure || row.goal != Goal::Running || row.expunged || state.is_outdated(row) {
        return;
    }
    let Some(app) = state.apps.get(&row.app) else { return };
    let Some(deployment) = app.deployment.clone() else { return };
    let (version, status) = (app.version, &task.status);
    let failure = FailedTask {
        task: task.id.clone(),
        app: row.app.clone(),
        version: row.version,
        agent: task.agent.clone(),
        hostname: task.hostname.clone(),
        state: status.state,
        message: status.message.clone(),
        at: status.at,
        exit: status.exit,
        health: status.health.clone(),
        evidence: None,
    };
    state.add_failure(&deployment, version, failure);
}

/// Whether a task was stopped because it failed its health checks.
pub(super) fn is_unhealthy_kill(task: &TaskRow) -> bool {
    task.status.state == TaskState::Killed && task.failed_check().is_some()
}

/// Stops tasks without a drain, since they do not serve requests properly.
pub(super) fn replace_unhealthy(state: &mut ClusterState, tasks: &[TaskId], record: &mut Recorder) {
    for id in tasks {
        let task = state.task(id).filter(|(_, task)| task.is_live() && !task.is_stopping());
        let Some((row, result)) = task.and_then(|(row, task)| Some((row, task.failed_check()?))) else {
            continue;
        };
        let cause = result.last_failure_cause.as_deref().unwrap_or_default();
        // Marathon's text, which clients may parse in `lastTaskFailure`.
        let reason = format!("Task was killed since health check failed. Reason: {cause}");
        let instance = row.id.clone();
        let Some(row) = state.instances.get_mut(&instance) else { continue };
        let Some(task) = row.task.as_mut() else { continue };
        task.stop = Some(reason.clone());
        record.instance_event(row, InstanceChange::StoppingUnhealthy { reason });
    }
}

/// Adds the agent's diagnostics to a task's failure record, if the record still exists.
pub(super) fn record_evidence(state: &mut ClusterState, agent: &AgentId, task: &TaskId, evidence: &Evidence) {
    let Some(deployment) = state.deployment_lacking_evidence(agent, task).cloned() else { return };
    let failures = state.failures.get_mut(&deployment);
    let failures = failures.into_iter().flat_map(|failures| &mut failures.tasks);
    for failure in failures.filter(|failure| failure.task == *task) {
        Arc::make_mut(failure).evidence = Some(evidence.clone());
    }
}
