//! Turns one request into the commands that start its deployment.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::edits::{InstancesToKill, plan};
use super::groups::{Edits, GroupEdit};
use super::hazards::{check_accepted, hazards};
use super::project_edits::{self, ProjectEdit};
use super::{RequestError, authorization, blocked, passwords, projects, releases, stored_images, taken_over};
use crate::domain::validate::SPEC_BYTES_MAX;
use crate::domain::{
    Accepted, Access, AppId, AppVersion, DeploymentId, Hazard, HazardKind, Level, SpecVersion, Timestamp,
};
use crate::planner::{Definitions, Edit, next_version, replaces_instances};
use crate::state::{
    AppChange, ClusterState, Command, DeploymentRow, LogEntry, Origin, Refusal, RequestKey, SecretChange,
    StartDeployment, apply, codec,
};

/// Maximum number of concurrent deployments in a top-level group. Source: Marathon's `max_running_deployments`.
const DEPLOYMENTS_MAX: usize = 100;

/// Largest encoded deployment. Together with 1 MiB of other requests, it still fits into a log entry.
const DEPLOYMENT_BYTES_MAX: usize = 30 << 20;

pub enum Change {
    Apps(Vec<(AppId, Edit)>),
    Group(GroupEdit),
    Definitions(Definitions),
    Project(AppId, ProjectEdit),
    /// From [`super::undo_deployment`].
    Undo(Edits),
}

impl Change {
    pub fn sets_secrets(&self, state: &ClusterState) -> bool {
        !self.secrets(state).is_empty()
    }

    /// Includes those that another request has changed since this one was compared with the state.
    fn secrets(&self, state: &ClusterState) -> Vec<(String, SecretChange)> {
        let Self::Definitions(definitions) = self else { return Vec::new() };
        let overwritten = definitions.unchanged_secrets.iter().filter(|(name, change)| {
            let revision = state.secrets.get(name).map(|row| row.revision);
            matches!(change, SecretChange::Set { same_as, .. } if *same_as != revision)
        });
        definitions.secrets.iter().chain(overwritten).cloned().collect()
    }

    fn edits(&self, access: &Access, state: &ClusterState) -> Result<Edits, RequestError> {
        match self {
            Self::Apps(apps) => Ok(Edits::of_apps(state, apps.clone())),
            Self::Group(edit) => Edits::of_group(state, edit),
            Self::Definitions(definitions) => {
                projects::check_omitted_writers(state, definitions)?;
                Ok(Edits::of_definitions(state, definitions))
            }
            Self::Project(id, edit) => project_edits::edits(state, access, id, edit),
            Self::Undo(edits) => Ok(edits.clone()),
        }
    }
}

pub struct Request {
    pub change: Change,
    pub instances_to_kill: InstancesToKill,
    /// Cancels running deployments of the same apps.
    pub force: bool,
    pub accepted: Accepted,
    /// Idempotency key: a repeated request returns the first result.
    pub key: Option<RequestKey>,
    /// The version of its only app that the client has read.
    pub based_on: Option<SpecVersion>,
    pub origin: Origin,
    pub access: Access,
}

impl From<Change> for Request {
    /// The request of an unknown admin, which forces and accepts nothing.
    fn from(change: Change) -> Self {
        let (instances_to_kill, accepted, origin, access) = Default::default();
        Self { change, instances_to_kill, force: false, accepted, key: None, based_on: None, origin, access }
    }
}

/// Says why the stored secret with this name has no usable passwords. Only the leader can decrypt it.
pub type PasswordCheck = dyn Fn(&ClusterState, &str) -> Option<String> + Send;

/// What planning needs besides the state.
pub struct RequestContext {
    pub now: Timestamp,
    /// First and last service port that is assigned automatically.
    pub service_ports: (u16, u16),
    pub password_error: Box<PasswordCheck>,
}

/// A deployment that a request started.
#[derive(Clone, Debug)]
pub struct StartedDeployment {
    pub deployment: DeploymentId,
    /// New version of the changed apps.
    pub version: SpecVersion,
    /// Whether the request created an app.
    pub created: bool,
    /// Log index of the change.
    pub index: u64,
    /// After [`Edit::Create`]: the app as requested, without assigned service ports.
    pub app: Option<AppVersion>,
    /// About the definitions in the request, each with its app.
    pub warnings: Vec<(AppId, String)>,
    /// Earlier deployments that are still bringing about what the request asks for.
    pub unfinished: Vec<DeploymentId>,
}

/// Plans one request and applies its commands to `state`, so that the next one is planned on the result. The first command is
/// its `StartDeployment`.
///
/// # Errors
/// If the request is invalid, is not allowed, does not fit the state, or has a hazard that it does not accept.
pub fn plan_request(
    state: &mut ClusterState,
    request: &Request,
    deployment: &DeploymentId,
    context: &RequestContext,
) -> Result<(Vec<Command>, StartedDeployment), RequestError> {
    let Request { change, instances_to_kill, access, .. } = request;
    let version = next_version(state, context.now);
    let edits = change.edits(access, state)?;
    request.based_on.iter().try_for_each(|read| check_base(access, state, change, *read))?;
    let secrets = change.secrets(state);
    let with_secrets = state.with_secrets(&secrets);
    let planned = plan(access, &with_secrets, &edits, instances_to_kill, version, context.service_ports)?;
    passwords::check_new_uses(&with_secrets, context, &planned.changes)?;
    drop(with_secrets);
    // Not a part of `plan`, since a dry run may name images that are yet to be pushed.
    for version in planned.changes.iter().filter_map(|change| change.content.as_ref()) {
        stored_images::check_stored_images(
            state,
            state.current(&version.app).map(|it| &it.spec),
            &version.spec,
        )?;
    }
    let mut cancelled = Vec::new();
    if request.force {
        let affected = planned.plan.affected_apps();
        let touched = state.deployments.values().filter(|row| affected.iter().any(|app| row.touches(app)));
        cancelled.extend(touched.map(Arc::clone));
        cancelled.iter().try_for_each(|row| authorization::deployment(access, state, row))?;
    }
    if !edits.make_rollback() && !matches!(change, Change::Undo(_)) {
        check_deployment_count(state, &planned.changes, &cancelled)?;
    }
    let start = StartDeployment {
        id: deployment.clone(),
        version,
        plan: planned.plan,
        changes: planned.changes,
        groups: edits.groups.clone(),
        assigned_ports: planned.assigned_ports,
        force: request.force,
        request: request.key.clone(),
        is_rollback: edits.make_rollback(),
        failed: None,
        origin: Some(Arc::new(Origin {
            is_polled: request.origin.is_polled && state.level() >= Level::V0_5,
            ..request.origin.clone()
        })),
        secrets,
    };
    check_size(&start)?;
    let may_be_blocked = edits.allows_blocked || start.is_rollback;
    let scaled = scaled_apps(state, &edits, &start.changes);
    let mut extras = releases::plan(state, request, &edits, &start);
    extras.extend(edits.extras);
    let mut commands = vec![Command::StartDeployment(Box::new(start))];
    if !extras.is_empty() {
        commands.push(Command::RecordExtras { deployment: deployment.clone(), extras });
    }
    if let Change::Definitions(definitions) = change {
        commands.extend(projects::record_directories(definitions, deployment));
    }
    let named: BTreeSet<&AppId> = edits.apps.iter().map(|(app, _)| app).collect();
    let is_named = |row: &&Arc<DeploymentRow>| row.actions().any(|action| named.contains(&action.app));
    let outdated = state.failed_deployments.values().filter(is_named);
    commands.extend(outdated.map(|row| Command::CancelDeployment { deployment: row.id.clone() }));
    let mut after = state.clone();
    let mut commands = try_apply(&mut after, context.now, commands)?;
    let waivers = blocked::check(access, state, &after, deployment, may_be_blocked)?;
    let hazards = hazards(state, &after);
    check_scaling(&hazards, &scaled)?;
    check_accepted(hazards, &request.accepted)?;
    *state = after;
    if let Some(row) = state.deployments.get(deployment).map(Arc::clone) {
        let steps = finish_without_instances(state, &row);
        commands.extend(try_apply(state, context.now, steps)?);
    }
    let (created, app, mut warnings) = (planned.created, planned.requested, planned.warnings);
    warnings.extend(waivers);
    // Who rolls back does not want the rest of the release.
    if edits.apps.iter().all(|(_, edit)| edit.restored_version().is_none()) {
        warnings.extend(cancelled.iter().flat_map(|row| taken_over::left_behind(state, row)));
    }
    let is_own = |row: &Arc<DeploymentRow>| authorization::deployment(access, state, row).is_ok();
    let latest = named.iter().filter_map(|app| state.apps.get(*app)?.deployment.as_ref());
    let unfinished: BTreeSet<&DeploymentId> =
        latest.filter(|id| *id != deployment && state.deployments.get(*id).is_some_and(is_own)).collect();
    let (deployment, unfinished) = (deployment.clone(), unfinished.into_iter().cloned().collect());
    Ok((commands, StartedDeployment { deployment, version, created, index: 0, app, warnings, unfinished }))
}

fn check_base(
    access: &Access,
    state: &ClusterState,
    change: &Change,
    read: SpecVersion,
) -> Result<(), RequestError> {
    let invalid =
        || RequestError::Invalid("If-Match works only for a change of one app or pod; remove it.".to_owned());
    let Change::Apps(apps) = change else { return Err(invalid()) };
    let [(app, _)] = apps.as_slice() else { return Err(invalid()) };
    authorization::app(access, state, app)?;
    // The response to a request that changes nothing has a later version than the app.
    let now = match state.apps.get(app) {
        Some(row) if (row.version..=state.last_version).contains(&read) => return Ok(()),
        Some(row) => format!("has the version {}", row.version),
        None => "does not exist".to_owned(),
    };
    Err(RequestError::Outdated(format!(
        "Nothing was changed: {app} {now}, and If-Match names {read}. Read it again."
    )))
}

/// Each top-level group has its own limit, so that one team cannot block another. Deleting an app is always possible.
fn check_deployment_count(
    state: &ClusterState,
    changes: &[AppChange],
    cancelled: &[Arc<DeploymentRow>],
) -> Result<(), RequestError> {
    if state.deployments.len() < DEPLOYMENTS_MAX {
        return Ok(());
    }
    let kept = changes.iter().filter(|change| change.content.is_some());
    let mut running: BTreeMap<&str, usize> = kept.map(|change| (top_group(&change.app), 0)).collect();
    for row in state.deployments.values().filter(|row| cancelled.iter().all(|other| other.id != row.id)) {
        for group in row.remaining_apps().map(top_group).collect::<BTreeSet<&str>>() {
            running.entry(group).and_modify(|count| *count += 1);
        }
    }
    match running.into_iter().find(|(_, count)| *count >= DEPLOYMENTS_MAX) {
        Some((group, _)) => Err(RequestError::TooManyDeployments(DEPLOYMENTS_MAX, format!("/{group}"))),
        None => Ok(()),
    }
}

/// `shop` for `/shop/eu/web`. Empty for an app that is in no group.
fn top_group(app: &AppId) -> &str {
    app.parent().split('/').nth(1).unwrap_or_default()
}

/// The apps of which a request sets only the number of instances. Marathon's clients do that with a partial update.
pub(super) fn scaled_apps(state: &ClusterState, edits: &Edits, changes: &[AppChange]) -> BTreeSet<AppId> {
    let is_partial = |edit: &Edit| matches!(edit, Edit::Scale(_) | Edit::Update { .. });
    let mut apps: BTreeSet<AppId> =
        edits.apps.iter().filter(|(_, edit)| is_partial(edit)).map(|(app, _)| app.clone()).collect();
    for change in changes.iter().filter(|change| replaces_instances(state, change)) {
        apps.remove(&change.app);
    }
    // A host path is often made for several instances, as one for uploads is.
    apps.retain(|app| state.current(app).is_none_or(|it| !it.spec.lifecycle.stays_on_agent));
    apps
}

/// Only a definition can accept a second writer: who scales cannot have meant to say that the service is made for it.
pub(super) fn check_scaling(hazards: &[Hazard], scaled: &BTreeSet<AppId>) -> Result<(), RequestError> {
    match hazards.iter().find(|it| it.kind == HazardKind::SecondWriter && scaled.contains(&it.app)) {
        Some(hazard) => Err(RequestError::Invalid(hazard.message.clone())),
        None => Ok(()),
    }
}

fn check_size(start: &StartDeployment) -> Result<(), RequestError> {
    // A few definitions always fit, so most requests need not be encoded for this.
    let may_exceed = start.changes.len() * SPEC_BYTES_MAX > DEPLOYMENT_BYTES_MAX / 2;
    if may_exceed && codec::deployment_bytes(start) > DEPLOYMENT_BYTES_MAX {
        let max = DEPLOYMENT_BYTES_MAX >> 20;
        let message =
            format!("One request may change at most {max} MiB of definitions. Change fewer apps at a time.");
        return Err(RequestError::Invalid(message));
    }
    Ok(())
}

fn try_apply(
    state: &mut ClusterState,
    now: Timestamp,
    commands: Vec<Command>,
) -> Result<Vec<Command>, Refusal> {
    let entry = LogEntry { at: now, commands };
    let applied = apply(state, state.index.saturating_add(1), &entry);
    applied.refusal().map_or(Ok(entry.commands), |refusal| Err(refusal.clone()))
}

/// Finishes all steps of a deployment whose apps neither have nor need instances. This saves the log entry in which
/// `controllers` would do so.
fn finish_without_instances(state: &ClusterState, deployment: &DeploymentRow) -> Vec<Command> {
    let needs_none = |app: &AppId| state.current(app).is_none_or(|current| current.spec.instances == 0);
    let has_none = |app: &AppId| state.app_instances(app).next().is_none();
    if !deployment.plan.affected_apps().iter().all(|app| needs_none(app) && has_none(app)) {
        return Vec::new();
    }
    let steps = (0..).zip(&deployment.plan.steps);
    steps.map(|(step, _)| Command::FinishStep { deployment: deployment.id.clone(), step }).collect()
}
