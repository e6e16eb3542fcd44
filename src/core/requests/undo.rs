//! Restores the apps and groups of a deployment that is cancelled.

use std::collections::BTreeSet;

use super::groups::Edits;
use super::{Change, RequestError, rollbacks};
use crate::domain::{AppId, TaskState};
use crate::planner::Edit;
use crate::state::{AppChangeRecord, ClusterState, DeploymentRow};

/// The change that takes all apps of a running deployment back. Its request needs force.
pub fn undo_deployment(state: &ClusterState, row: &DeploymentRow) -> Change {
    Change::Undo(rollback_edits(state, row, &BTreeSet::new()))
}

/// Like [`undo_deployment`], but apps stay whose new version may have converted their data, unless they are included.
///
/// # Errors
/// If an included app is not in the deployment.
pub fn undo_except_writers(
    state: &ClusterState,
    row: &DeploymentRow,
    include: &[AppId],
) -> Result<Change, RequestError> {
    let is_part = |app: &AppId| row.changes.iter().any(|it| it.app == *app) || row.touches(app);
    if let Some(app) = include.iter().find(|app| !is_part(app)) {
        let id = &row.id;
        return Err(RequestError::Invalid(format!(
            "include names {app}, which is not in deployment {id}; give the app's whole id, such as /shop/db"
        )));
    }
    let kept = converted_apps(state, row).filter(|app| !include.contains(app)).collect();
    Ok(Change::Undo(rollback_edits(state, row, &kept)))
}

/// The services whose new version may have converted their data, or is doing so.
fn converted_apps<'a>(state: &'a ClusterState, row: &'a DeploymentRow) -> impl Iterator<Item = &'a AppId> {
    // Many databases convert their files before they are ready. One that has failed without changing a file goes back.
    let is_running = |app: &AppId| {
        let new = state.app_instances(app).filter(|row| !state.is_outdated(row));
        new.filter_map(|row| row.task.as_ref()).any(|task| task.status.state == TaskState::Running)
    };
    let is_converting = move |app: &&AppId| {
        state.current(app).is_some_and(|current| current.spec.is_writing_service())
            && (is_running(app)
                || state.converting_version(app).is_some()
                || row.remaining_apps().all(|other| other != *app))
    };
    let created = row.changes.iter().filter(|change| change.before.is_none()).map(|change| &change.app);
    row.plan.upgraded_apps().chain(created).filter(is_converting).chain(state.upgraded_writers(row))
}

/// Restores apps and groups that the deployment changed and removes those that it created. Keeps later changes of groups.
fn rollback_edits(state: &ClusterState, row: &DeploymentRow, kept: &BTreeSet<&AppId>) -> Edits {
    let edit = |change: &AppChangeRecord| match change.before {
        // As a part of the rollback, it finishes its upgrade.
        _ if kept.contains(&change.app) => {
            let (row, current) = state.apps.get(&change.app).zip(state.current(&change.app))?;
            Some(Edit::Restore { spec: Box::new(current.spec.clone()), version: row.version })
        }
        Some(before) => rollbacks::undo(state, &change.app, before),
        None => Some(Edit::Remove),
    };
    let apps = row.changes.iter().filter_map(|change| Some((change.app.clone(), edit(change)?))).collect();
    let changed = state.group_versions.get(&row.version).into_iter().flat_map(|row| &row.groups);
    let current = |group: &str| state.groups.get(group).map(|settings| &**settings);
    let unchanged_since = changed.filter(|change| current(&change.group) == change.after.as_ref());
    let groups = unchanged_since.map(|change| (change.group.clone(), change.before.clone())).collect();
    let note = |app: &&AppId| {
        let text = format!(
            "{app} is not rolled back, since it may have converted its data; 'platformd rollback {app}' does that"
        );
        ((*app).clone(), text)
    };
    let notes = kept.iter().map(note).collect();
    Edits { apps, groups, notes, include_app_in_errors: true, ..Edits::default() }
}
