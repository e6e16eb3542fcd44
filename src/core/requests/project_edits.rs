//! Stops, starts, rolls back and deletes a project or a group, each in one deployment.

use super::groups::{Edits, GroupEdit};
use super::releases::ReleaseRequest;
use super::{RequestError, SecretUser, secret_users};
use crate::api_types::projects::RollbackRequest;
use crate::domain::group::is_in_group;
use crate::domain::{Access, AppId, Object, Permission, RunSpec, SpecVersion, authorize};
use crate::planner::Edit;
use crate::planner::releases::plan_rollback;
use crate::policy::gate::{Blocked, Gate, Verdict};
use crate::responses::projects::{is_stopped, jobs_of, made_secrets, spec_before_stop};
use crate::state::{ClusterState, DeploymentExtra, Release};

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
        ProjectEdit::Start => Ok(start(state, id)),
        ProjectEdit::Rollback(request) => roll_back(state, id, request),
        ProjectEdit::RollbackApp(version) => roll_back_app(state, id, *version),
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
    let gate = Gate::new(state, state.now);
    let active = members.filter(|member| !is_stopped(&member.spec) && !gate.has_finished(&member.app));
    Edits::of_apps(state, active.map(|member| (member.app.clone(), scale(&member.spec, 0, false))).collect())
}

/// Also runs the migrations that have failed.
fn start(state: &ClusterState, project: &AppId) -> Edits {
    // Refusing it for one blocked app would leave the whole project stopped.
    let mut edits = Edits { allows_blocked: true, ..Edits::default() };
    let gate = Gate::new(state, state.now);
    for member in state.apps_in_group(project.as_str()).filter_map(|app| state.current(app)) {
        let app = &member.app;
        if let Some(earlier) = spec_before_stop(state, app) {
            edits
                .apps
                .push((app.clone(), scale(&member.spec, earlier.instances, earlier.is_on_every_agent())));
        } else if is_stopped(&member.spec) {
            let note =
                format!("{app} had no instances, and stays stopped; 'platformd start {app}' starts one");
            edits.notes.push((app.clone(), note));
        } else if gate.verdict(app) == Verdict::Blocked(Blocked::Failed(app.clone())) {
            edits.apps.push((app.clone(), Edit::Scale(member.spec.instances)));
        }
    }
    edits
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

fn roll_back_app(state: &ClusterState, app: &AppId, version: SpecVersion) -> Result<Edits, RequestError> {
    let missing = || RequestError::NotFound(format!("App '{app}' does not exist in version {version}"));
    let mut spec = state.versions.get(&(app.clone(), version)).ok_or_else(missing)?.spec.clone();
    spec.reset_keys();
    let edit = Edit::Redefine { spec: Box::new(spec), images_of: Some(version) };
    Ok(Edits::of_apps(state, vec![(app.clone(), edit)]))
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
