//! What a client must know early about an upgrade that is failing.

use std::time::Duration;

use platformd_core::api_types::progress::{Note, NoteCode};
use platformd_core::domain::{AppId, DeploymentId, SpecChange, TaskState, Timestamp};
use platformd_core::state::{ClusterState, TaskRow};

/// Checks fail for some seconds at most starts.
const START_TIME: Duration = Duration::from_secs(10);

/// A task of the current configuration that has never been healthy, and has had a failure that is worth showing.
pub(super) fn unhealthy_task<'a>(
    state: &'a ClusterState,
    app: &'a AppId,
    now: Timestamp,
) -> Option<&'a TaskRow> {
    state.current(app).filter(|current| !current.spec.health_checks.is_empty())?;
    let mut tasks =
        state.app_instances(app).filter(|row| !state.is_outdated(row)).filter_map(|row| row.task.as_ref());
    tasks.find(|task| {
        // Agents report failures within the grace period as the task's message.
        let is_late =
            !task.status.message.is_empty() && task.started_at.is_some_and(|at| now.since(at) >= START_TIME);
        task.status.state == TaskState::Running
            && task.ready_at.is_none()
            && (is_late || task.is_healthy() == Some(false))
    })
}

pub(super) fn service_down(state: &ClusterState, app: &AppId, now: Timestamp) -> Option<Note> {
    let (row, current) = state.apps.get(app).zip(state.current(app))?;
    let rollout = state.begun_rollout(app).filter(|_| row.last_good.is_some() && !current.is_migration())?;
    let is_failing = rollout.failures > 0 || unhealthy_task(state, app, now).is_some();
    let is_up =
        state.app_instances(app).any(|row| row.is_ready() || (state.is_outdated(row) && state.serves(row)));
    // A rollback would run the earlier version of a command again.
    if !is_failing || is_up || state.is_command(app) {
        return None;
    }
    let is_restored = state.deployments.get(&rollout.deployment).is_some_and(|deployment| {
        deployment.is_rollback && state.restored_apps(deployment).any(|restored| restored == app)
    });
    let good = row.last_good.and_then(|good| state.versions.get(&(app.clone(), good)));
    let has_worked =
        is_restored || good.is_some_and(|good| current.spec.diff(&good.spec) != SpecChange::Replace);
    let mut message = if has_worked {
        "is down: this version has worked before, but no instance is healthy now".to_owned()
    } else {
        format!(
            "is down: no old instance serves, and no new one is healthy; 'platformd rollback {app}' goes back now"
        )
    };
    if current.spec.is_exclusive_writer() && has_worked {
        message.push_str(". If a later version has converted its data, deploy one that can read it");
    } else if current.spec.is_exclusive_writer() {
        message.push_str(
            ", but fails if the new version has converted its data. If it is no database, and two versions may share its data, \
             'x-platformd: {overlap: true}' in a Compose file keeps the old one serving",
        );
    }
    Some(Note::new(NoteCode::ServiceDown, message))
}

/// Whether the app has `dependencyTimeouts`, and its deployment still waits for an earlier step.
pub(super) fn is_ahead_of_step(state: &ClusterState, app: &AppId) -> bool {
    let mut later =
        state.app_deployments(app).flat_map(|row| row.plan.steps.iter().skip(row.steps_done as usize + 1));
    state.current(app).is_some_and(|it| !it.spec.lifecycle.dependency_timeouts.is_empty())
        && later.any(|step| step.actions.iter().any(|action| action.app == *app))
}

/// Why an instance stays stopped. `None` until the rest of the deployment is done.
pub(super) fn final_exit(state: &ClusterState, app: &AppId, deployment: &str) -> Option<String> {
    let is_done = !state.deployments.contains(&DeploymentId::new(deployment));
    let spec = &state.current(app).filter(|_| is_done)?.spec;
    let policy = spec.restart_policy()?;
    let task =
        state.app_instances(app).find(|row| row.has_failed && !state.is_outdated(row))?.task.as_ref()?;
    Some(format!("{}; with 'restart: {policy}', it runs again at the next deploy", task.status.message))
}
