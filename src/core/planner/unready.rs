//! Explains to users why new instances of an upgrade are not ready.

use crate::domain::{AppId, TaskState, Timestamp};
use crate::state::{ClusterState, InstanceRow, TaskRow};

/// Why a new instance is not ready although it should be by now. `None` if no instance has a known reason.
pub fn unready_reason(state: &ClusterState, app: &AppId, now: Timestamp) -> Option<String> {
    let mut new = state.app_instances(app).filter(|row| row.is_counted() && !state.is_outdated(row));
    new.find_map(|row| instance_unready_reason(state, row, now))
}

fn instance_unready_reason(state: &ClusterState, row: &InstanceRow, now: Timestamp) -> Option<String> {
    let spec = &state.app_version_of(row)?.spec;
    let min_ready = spec.upgrade.options.min_ready();
    let is_late = |task: &&TaskRow| {
        task.status.state == TaskState::Running
            && !task.status.ready
            && !task.is_stopping()
            && task.unreachable_since.is_none()
            && task.started_at.is_some_and(|at| at.plus(min_ready) <= now)
    };
    let task = row.task.as_ref().filter(is_late)?;
    let host = &task.hostname;
    if let Some(address) = state.unready_address(row) {
        let index = state.first_tcp_port(spec)?.index;
        let port = match spec.ports().nth(index)?.container_port.filter(|port| *port != 0) {
            Some(port) => format!("its containerPort {port}"),
            None => format!("$PORT{index}"),
        };
        return Some(format!("{address} does not answer; the app must listen on {port}"));
    }
    let cause = task.status.health.iter().filter(|result| !result.alive);
    let cause = cause.filter_map(|result| result.last_failure_cause.as_deref()).next();
    let has_fallback =
        state.apps.get(&row.app)?.rollout.as_ref().is_some_and(|rollout| rollout.fallback.is_some());
    Some(match cause {
        Some(cause) => format!("a health check on {host} fails: {cause}"),
        // Agents report failures within the grace period as the task's message.
        None if !task.status.message.is_empty() => {
            format!("a health check on {host} fails: {}", task.status.message)
        }
        // The reason for a fallback explains the delay better.
        None if !has_fallback && !spec.health_checks.is_empty() && task.status.health.is_empty() => {
            format!("no health check on {host} has passed yet")
        }
        None if task.status.readiness.as_ref().is_some_and(|result| !result.is_ready) => {
            format!("the readiness check on {host} has not passed")
        }
        None => return None,
    })
}
