//! Stops, starts, rolls back and deletes a project or a group, each in one deployment.

use std::collections::BTreeSet;

use super::groups::{Edits, GroupEdit};
use super::releases::ReleaseRequest;
use super::{RequestError, SecretUser, authorization, cancelled_upgrades, secret_users};
use crate::api_types::projects::RollbackRequest;
use crate::domain::group::is_in_group;
use crate::domain::{Access, AppId, Object, Permission, RunSpec, SpecVersion, authorize};
use crate::planner::releases::{plan_rollback, undo_waiting_upgrade};
use crate::planner::{Edit, migrations_and_dependents};
use crate::responses::projects::{is_stopped, jobs_of, made_secrets, spec_before_stop};
use crate::state::{ClusterState, DeploymentExtra, InstanceRow, Release};

#[derive(Clone, Debug)]
pub enum ProjectEdit {
    /// Leaves apps that have finished, so that a migration does not run again at the next start.
    Stop,
    Start,
    Rollback(RollbackRequest),
    /// Takes the id of an app, which need not be in a project.
    RollbackApp(SpecVersion),
    /// Includes the secrets that `deploy` has made. Jobs and volumes stay.
    Delete,
}

pub(super) fn edits(
    state: &ClusterState,
    access: &Access,
    id: &AppId,
    edit: &ProjectEdit,
) -> Result<Edits, RequestError> {
    let is_app = matches!(edit, ProjectEdit::RollbackApp(_));
    authorize(access, Permission::Deploy, if is_app { Object::App(id) } else { Object::Group(id.as_str()) })?;
    if !is_app && state.apps_in_group(id.as_str()).next().is_none() {
        return Err(RequestError::NotFound(format!("Project '{id}' does not exist")));
    }
    match edit {
        ProjectEdit::Stop => Ok(stop(state, id)),
        ProjectEdit::Start => start(state, id),
        ProjectEdit::Rollback(request) => roll_back(state, id, request),
        ProjectEdit::RollbackApp(version) => roll_back_app(state, access, id, *version),
        ProjectEdit::Delete => delete(state, access, id),
    }
}

/// An app that runs on every agent has no number of instances while it does.
fn scale(spec: &RunSpec, instances: u32, is_on_every_agent: bool) -> Edit {
    if spec.is_on_every_agent() == is_on_every_agent {
        return Edit::Scale(instances);
    }
    let mut spec = RunSpec { instances, ..spec.clone() };
    spec.placement.get_or_insert_default().every_agent = is_on_every_agent;
    Edit::Put(Box::new(spec))
}

fn stop(state: &ClusterState, project: &AppId) -> Edits {
    let members = state.apps_in_group(project.as_str()).filter_map(|app| state.current(app));
    let active = members.filter(|member| !is_stopped(&member.spec) && !state.has_app_finished(&member.app));
    Edits::of_apps(state, active.map(|member| (member.app.clone(), scale(&member.spec, 0, false))).collect())
}

/// # Errors
/// If every app that would start lacks its migration.
fn start(state: &ClusterState, project: &AppId) -> Result<Edits, RequestError> {
    let (mut edits, mut refusal) = (Edits::default(), None);
    let members = state.apps_in_group(project.as_str()).filter_map(|app| state.current(app));
    for member in members.filter(|member| is_stopped(&member.spec)) {
        let app = &member.app;
        // Refusing the request would leave the whole project stopped.
        if let Some(migration) =
            state.awaited_migrations(app).find(|it| !runs_at_start(state, project, it, app))
        {
            let is_own = is_in_group(migration.as_str(), project.as_str());
            let name = if is_own { migration.as_str() } else { "in another group" };
            let note = format!(
                "{app} stays stopped, since its migration {name} has not succeeded; deploy both again"
            );
            refusal.get_or_insert_with(|| RequestError::Invalid(note.clone()));
            edits.notes.push((app.clone(), note));
        } else if let Some(earlier) = spec_before_stop(state, app) {
            edits
                .apps
                .push((app.clone(), scale(&member.spec, earlier.instances, earlier.is_on_every_agent())));
        } else {
            let note =
                format!("{app} had no instances, and stays stopped; 'platformd start {app}' starts one");
            edits.notes.push((app.clone(), note));
        }
    }
    refusal.filter(|_| edits.apps.is_empty()).map_or(Ok(edits), Err)
}

/// Whether the start of the project runs the version of a migration that `app` waits for, or that is under way.
fn runs_at_start(state: &ClusterState, project: &AppId, migration: &AppId, app: &AppId) -> bool {
    let is_started = is_in_group(migration.as_str(), project.as_str())
        && (spec_before_stop(state, migration).is_some()
            || state.app_instances(migration).any(|row| row.has_failed));
    (is_started || state.is_migration_under_way(migration)) && !state.is_migration_behind(migration, app)
}

/// The project whose start runs a stopped migration, and then the stopped app that waits for it.
pub(super) fn project_to_start(state: &ClusterState, app: &AppId, migration: &AppId) -> Option<AppId> {
    let project = app.project()?;
    let is_started = spec_before_stop(state, app).is_some()
        && spec_before_stop(state, migration).is_some()
        && state.awaited_migrations(app).any(|it| it == migration)
        && state.awaited_migrations(app).all(|it| runs_at_start(state, &project, it, app));
    is_started.then_some(project)
}

fn roll_back(
    state: &ClusterState,
    project: &AppId,
    request: &RollbackRequest,
) -> Result<Edits, RequestError> {
    let rollback =
        plan_rollback(state, project, request).map_err(|error| RequestError::Invalid(error.to_string()))?;
    let about = Release {
        commit: rollback.target.commit.clone(),
        message: request.message.clone(),
        restores: Some(rollback.target.number),
        ..Release::default()
    };
    Ok(Edits {
        notes: rollback.notes,
        release: Some(ReleaseRequest { groups: [project.to_string()].into(), about }),
        include_app_in_errors: true,
        ..Edits::of_apps(state, rollback.edits)
    })
}

fn roll_back_app(
    state: &ClusterState,
    access: &Access,
    app: &AppId,
    version: SpecVersion,
) -> Result<Edits, RequestError> {
    let missing = || RequestError::NotFound(format!("App '{app}' does not exist in version {version}"));
    let mut spec = state.versions.get(&(app.clone(), version)).ok_or_else(missing)?.spec.clone();
    spec.reset_keys();
    let edit = Edit::Redefine { spec: Box::new(spec), images_of: Some(version) };
    let (mut edits, mut notes) = (vec![(app.clone(), edit)], Vec::new());
    // This ends the app's deployment, which is all that keeps new versions away from data that is not converted.
    let waiting = state.app_deployments(app).flat_map(|row| migrations_and_dependents(state, row));
    // Once a migration is back at a version that has finished, nothing says that these still need it.
    let waiting: BTreeSet<&AppId> = waiting.chain(cancelled_upgrades::waiting_for(state, app)).collect();
    let may_change = |other: &&AppId| *other != app && authorization::app(access, state, other).is_ok();
    for other in waiting.into_iter().filter(may_change) {
        if let Some((edit, effect)) = hold_back(state, other) {
            edits.push((other.clone(), edit));
            notes.push((other.clone(), format!("{other} {effect}")));
        }
    }
    // Otherwise the failure of that migration would undo the rollback, although an earlier version does not need it.
    let is_rollback = edits.iter().any(|(other, _)| other != app && state.has_running_migration(other))
        && state.current(app).is_some_and(|current| version < current.last_config_change);
    Ok(Edits { notes, is_rollback, ..Edits::of_apps(state, edits) })
}

/// The edit that keeps the current version of an app from starting outside of a deployment, and its description.
fn hold_back(state: &ClusterState, app: &AppId) -> Option<(Edit, String)> {
    let spec = &state.current(app).filter(|current| !is_stopped(&current.spec))?.spec;
    if state.has_running_migration(app) {
        // An edit that changes nothing makes it a part of the new deployment.
        return Some((
            Edit::Scale(spec.instances),
            "keeps running, and the rollback waits for it".to_owned(),
        ));
    }
    let why = "since a migration of the same deployment has not succeeded";
    if let Some(edit) = undo_waiting_upgrade(state, app) {
        return Some((edit, format!("is rolled back, too, {why}")));
    }
    let is_new = !state.app_instances(app).any(InstanceRow::is_counted);
    is_new.then(|| (scale(spec, 0, false), format!("is not started, {why}; deploy both again")))
}

fn delete(state: &ClusterState, access: &Access, project: &AppId) -> Result<Edits, RequestError> {
    let mut edits = Edits::of_group(state, &GroupEdit::Remove { group: project.to_string() })?;
    let users = secret_users(state);
    let is_deleted = |user: &SecretUser<'_>| matches!(user, SecretUser::App(app) if is_in_group(app.as_str(), project.as_str()));
    for name in made_secrets(state, project) {
        if users.get(&name).is_none_or(|users| users.iter().all(is_deleted)) {
            edits.extras.push(DeploymentExtra::DeleteSecret { name });
        } else {
            edits.notes.push((
                project.clone(),
                format!("secret {name} stays, because another app or a job uses it"),
            ));
        }
    }
    for job in jobs_of(state, project).into_iter().filter(|job| access.can_see(Object::Job(job.as_str()))) {
        edits
            .notes
            .push((project.clone(), format!("job {job} stays; 'platformd job delete {job}' deletes it")));
    }
    Ok(edits)
}
