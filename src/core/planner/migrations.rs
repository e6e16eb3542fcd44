//! What follows when an app with `maxAttempts`, such as a migration, or one with a restart policy fails for good.

use std::collections::BTreeSet;

use super::Edit;
use crate::domain::group::is_in_group;
use crate::domain::{AppId, AppVersion};
use crate::state::{ClusterState, DeploymentRow};

/// Why the current configuration of an app gets no further attempt.
pub(super) fn final_failure(state: &ClusterState, app: &AppId) -> Option<String> {
    if let Some(policy) = state.current(app).filter(|it| it.spec.instances > 0)?.spec.restart_policy() {
        let version = state.apps.get(app)?.version;
        let mut failed = state.app_instances(app).filter(|row| row.has_failed && row.version >= version);
        let task = failed.find(|row| !state.has_tolerated_failure(row))?.task.as_ref()?;
        return Some(format!(
            "it has ended on {}, and has 'restart: {policy}': {}",
            task.hostname, task.status.message
        ));
    }
    state.apps.get(app).filter(|row| row.last_failure.is_some() || row.has_failed_run)?;
    state.current(app).filter(|current| current.is_migration() && current.spec.instances > 0)?;
    let row = state.app_instances(app).find(|row| row.has_failed && !state.is_outdated(row))?;
    let task = row.task.as_ref()?;
    Some(format!(
        "its run on {} failed, and is not repeated by itself: {}",
        task.hostname, task.status.message
    ))
}

/// The apps of a failed deployment that wait, also through others, for a migration that is not among the `continued` apps.
pub(super) fn blocked_apps<'a>(
    state: &'a ClusterState,
    failed: &'a DeploymentRow,
    continued: &BTreeSet<&AppId>,
) -> BTreeSet<&'a AppId> {
    let is_given_up = |app: &&AppId| {
        !continued.contains(app)
            && state
                .current(app)
                .is_some_and(|it| it.spec.max_attempts().is_some() || final_failure(state, app).is_some())
    };
    let mut blocked = waiting_apps(state, failed, failed.remaining_apps().filter(is_given_up).collect());
    let lacks_migration = |app: &&AppId| state.awaited_migrations(app).any(|it| !continued.contains(it));
    blocked.extend(failed.remaining_apps().filter(lacks_migration));
    blocked
}

/// The migrations of a deployment that have not finished, and the apps that wait for them, also through others.
pub fn migrations_and_dependents<'a>(
    state: &'a ClusterState,
    deployment: &'a DeploymentRow,
) -> BTreeSet<&'a AppId> {
    let is_unfinished = |app: &&AppId| {
        state.current(app).is_some_and(AppVersion::is_migration) && !state.has_app_finished(app)
    };
    let migrations: Vec<&AppId> = deployment.remaining_apps().filter(is_unfinished).collect();
    let mut apps = waiting_apps(state, deployment, migrations.clone());
    apps.extend(migrations);
    apps
}

fn waiting_apps<'a>(
    state: &'a ClusterState,
    deployment: &'a DeploymentRow,
    mut next: Vec<&'a AppId>,
) -> BTreeSet<&'a AppId> {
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

/// The failed migrations and other apps that run again with these edits: those that are deployed again, and those for which an app waits
/// that is started.
pub fn migrations_to_retry<'a>(state: &'a ClusterState, edits: &[(AppId, Edit)]) -> Vec<&'a AppVersion> {
    let mut retried = Vec::new();
    for (app, edit) in edits {
        let Some((row, current)) = state.apps.get(app).zip(state.current(app)) else { continue };
        // Without `maxAttempts`, an unchanged definition runs nothing, unless it has yet to have its first run.
        let is_repeated = current.spec.max_attempts().is_some() || state.is_migration_withheld(app);
        let (instances, repeats_failed_run) = match edit {
            Edit::Put(spec) | Edit::Update { spec, .. } => {
                (spec.instances, is_repeated || spec.max_attempts().is_some())
            }
            Edit::Redefine { images_of: None, .. } => (current.spec.instances, is_repeated),
            Edit::Scale(instances) => (*instances, false),
            _ => continue,
        };
        // After a rollback the app has its earlier version, which must not run unless it is deployed.
        let has_failed = |app| state.app_instances(app).any(|row| row.has_failed);
        if instances > 0
            && ((current.is_migration() && repeats_failed_run && row.has_failed_run) || has_failed(&row.id))
        {
            retried.push(current);
        }
        if instances > 0 && current.spec.instances == 0 {
            let awaited = current.spec.dependencies.iter().filter_map(|id| state.apps.key(id.as_str()));
            let failed = awaited.filter(|app| has_failed(app)).filter_map(|app| state.current(app));
            // An earlier definition does not need the migration that has failed.
            retried.extend(failed.filter(|it| !it.is_migration() || state.awaits_migration(app)));
        }
    }
    // A repeated request follows the attempt that is running.
    retried.retain(|it| state.app_deployments(&it.app).all(|deployment| deployment.is_rollback));
    retried
}
