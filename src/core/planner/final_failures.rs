//! Finds the apps of a deployment that cannot succeed without a user.

use std::collections::BTreeSet;

use super::unready::overdue_release;
use crate::domain::group::is_in_group;
use crate::domain::{AppId, AppVersion};
use crate::policy::gate::{Blocked, Gate, Rule, Verdict};
use crate::state::{ClusterState, DeploymentRow};

/// Why the current configuration of an app gets no further attempt.
pub(super) fn final_failure(gate: &Gate<'_>, deployment: &DeploymentRow, app: &AppId) -> Option<String> {
    let (state, verdict) = (gate.state(), gate.verdict(app));
    if !verdict.is_blocked() || !Rule::BlockedFails.holds() {
        return failed_service(state, app).filter(|_| !deployment.is_rollback);
    }
    let failed = state.app_instances(app).filter(|row| row.has_failed).find_map(|row| row.task.as_ref());
    match failed.filter(|_| verdict == Verdict::Blocked(Blocked::Failed(app.clone()))) {
        Some(task) => Some(format!(
            "its run on {} failed, and is not repeated by itself: {}",
            state.host_label(task),
            task.status.message
        )),
        None => Some(format!("it {}", verdict.describe(state, app)?)),
    }
}

fn failed_service(state: &ClusterState, app: &AppId) -> Option<String> {
    // An upgrade has its own deadlines.
    let overdue = || overdue_release(state, app).filter(|_| state.begun_rollout(app).is_none());
    used_up_restarts(state, app).or_else(overdue)
}

fn used_up_restarts(state: &ClusterState, app: &AppId) -> Option<String> {
    let policy = state.current(app).filter(|it| it.spec.instances > 0)?.spec.restart_policy()?;
    let version = state.apps.get(app)?.version;
    let mut failed = state.app_instances(app).filter(|row| row.has_failed && row.version >= version);
    let task = failed.find(|row| !state.has_tolerated_failure(row))?.task.as_ref()?;
    Some(format!(
        "it has ended on {}, and has 'restart: {policy}': {}",
        state.host_label(task),
        task.status.message
    ))
}

/// The apps of a failed deployment that wait, also through others, for a service that has failed for good.
pub(super) fn dependents_of_failed<'a>(
    state: &'a ClusterState,
    deployment: &'a DeploymentRow,
    continued: &BTreeSet<&AppId>,
) -> BTreeSet<&'a AppId> {
    let is_given_up = |app: &&AppId| !continued.contains(app) && failed_service(state, app).is_some();
    let mut next: Vec<&AppId> = deployment.remaining_apps().filter(is_given_up).collect();
    let mut blocked = BTreeSet::new();
    while let Some(awaited) = next.pop() {
        let is_awaited = |id: &String| id == awaited.as_str() || is_in_group(awaited.as_str(), id);
        // The chain may lead through unchanged apps of the project.
        for app in deployment.remaining_apps().chain(state.apps_in_group(awaited.parent())) {
            // An app that is not blocked itself has started, which is all that a dependency with a timeout needs.
            let needs_more = |it: &AppVersion| {
                blocked.contains(awaited)
                    || !it.spec.lifecycle.dependency_timeouts.contains_key(awaited.as_str())
            };
            if state
                .current(app)
                .is_some_and(|it| it.spec.dependencies.iter().any(is_awaited) && needs_more(it))
                && blocked.insert(app)
            {
                next.push(app);
            }
        }
    }
    deployment.remaining_apps().filter(|app| blocked.contains(app)).collect()
}
