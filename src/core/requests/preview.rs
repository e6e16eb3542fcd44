//! Plans requests without recording them.

use super::edits::{InstancesToKill, Planned, plan};
use super::groups::{Edits, GroupEdit};
use super::hazards::{hazards, state_after};
use super::project_edits::{self, ProjectEdit};
use super::request::{check_scaling, scaled_apps};
use super::{RequestContext, RequestError, passwords, projects};
use crate::domain::{Access, AppId, DeploymentId, Hazard, Plan, RunSpec, SpecVersion};
use crate::planner::{Definitions, next_version, replaces_instances};
use crate::policy::gate::Gate;
use crate::state::{AppChange, ClusterState, Command, GroupChanges, StartDeployment};

/// What a deployment would change.
pub struct Preview {
    pub apps: Vec<AppPreview>,
    pub groups: GroupChanges,
    /// The release to which it rolls back.
    pub restores: Option<u32>,
    /// Running deployments that it could only replace by force.
    pub locked_by: Vec<DeploymentId>,
    /// See [`super::StartedDeployment::warnings`].
    pub warnings: Vec<(AppId, String)>,
    /// All of them, whatever the request accepts.
    pub hazards: Vec<Hazard>,
}

pub struct AppPreview {
    pub app: AppId,
    /// `None` if the app would be removed.
    pub spec: Option<RunSpec>,
    pub replaces_instances: bool,
}

/// # Errors
/// Those of [`super::plan_request`], except for locked apps and missing images.
pub fn preview_definitions(
    access: &Access,
    state: &ClusterState,
    definitions: &Definitions,
    context: &RequestContext,
) -> Result<Preview, RequestError> {
    projects::check_omitted_writers(state, definitions)?;
    let state = &*state.with_secrets(&definitions.secrets);
    preview(access, state, Edits::of_definitions(state, definitions), context)
}

/// # Errors
/// As [`preview_definitions`].
pub fn preview_project(
    access: &Access,
    state: &ClusterState,
    id: &AppId,
    edit: &ProjectEdit,
    context: &RequestContext,
) -> Result<Preview, RequestError> {
    preview(access, state, project_edits::edits(state, access, id, edit)?, context)
}

/// # Errors
/// As [`preview_definitions`].
pub fn preview_group(
    access: &Access,
    state: &ClusterState,
    edit: &GroupEdit,
    context: &RequestContext,
) -> Result<(Plan, Vec<Hazard>), RequestError> {
    let (planned, hazards) = dry_run(access, state, &Edits::of_group(state, edit)?, context)?;
    Ok((planned.plan, hazards))
}

/// The deployment of `definitions` for a simulation. Checks no access, since a viewer may simulate any change.
///
/// # Errors
/// If the definitions are invalid, or do not fit the state.
pub fn simulated_deployment(
    state: &ClusterState,
    definitions: &Definitions,
    version: SpecVersion,
    service_ports: (u16, u16),
    force: bool,
) -> Result<StartDeployment, RequestError> {
    let edits = Edits::of_definitions(state, definitions);
    let planned = plan(&Access::default(), state, &edits, &InstancesToKill::new(), version, service_ports)?;
    Ok(StartDeployment { force, ..forced_start(&edits, &planned, version) })
}

fn forced_start(edits: &Edits, planned: &Planned, version: SpecVersion) -> StartDeployment {
    StartDeployment {
        id: DeploymentId::new("what-if"),
        version,
        plan: planned.plan.clone(),
        changes: planned.changes.clone(),
        groups: edits.groups.clone(),
        assigned_ports: planned.assigned_ports.clone(),
        force: true,
        secrets: Vec::new(),
        request: None,
        is_rollback: edits.make_rollback(),
        failed: None,
        origin: None,
    }
}

fn dry_run(
    access: &Access,
    state: &ClusterState,
    edits: &Edits,
    context: &RequestContext,
) -> Result<(Planned, Vec<Hazard>), RequestError> {
    let version = next_version(state, context.now);
    let mut planned = plan(access, state, edits, &InstancesToKill::new(), version, context.service_ports)?;
    passwords::check_new_uses(state, context, &planned.changes)?;
    let start = forced_start(edits, &planned, version);
    let (id, may_be_blocked) = (start.id.clone(), edits.allows_blocked || start.is_rollback);
    let after = state_after(state, context.now, vec![Command::StartDeployment(Box::new(start))]);
    planned.warnings.extend(super::blocked::check(access, state, &after, &id, may_be_blocked)?);
    let hazards = hazards(state, &after);
    check_scaling(&hazards, &scaled_apps(state, edits, &planned.changes))?;
    Ok((planned, hazards))
}

fn preview(
    access: &Access,
    state: &ClusterState,
    edits: Edits,
    context: &RequestContext,
) -> Result<Preview, RequestError> {
    let (planned, hazards) = dry_run(access, state, &edits, context)?;
    let affected = planned.plan.affected_apps();
    let locks = state
        .deployments
        .values()
        .filter(|row| row.actions().any(|action| affected.binary_search(&action.app).is_ok()));
    let gate = Gate::new(state, context.now);
    let preview = |change: AppChange| AppPreview {
        replaces_instances: (replaces_instances(state, &change) || gate.has_unfinished_upgrade(&change.app))
            && state.current(&change.app).is_some_and(|current| current.spec.instances > 0),
        spec: change.content.map(|version| version.spec),
        app: change.app,
    };
    let removed =
        planned.removed_last.into_iter().map(|app| AppPreview { app, spec: None, replaces_instances: false });
    Ok(Preview {
        apps: planned.changes.into_iter().map(preview).chain(removed).collect(),
        restores: edits.release.and_then(|release| release.about.restores),
        groups: edits.groups,
        warnings: planned.warnings,
        hazards,
        locked_by: locks.map(|row| row.id.clone()).collect(),
    })
}
