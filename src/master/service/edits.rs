//! Plans edits of apps as a deployment.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use super::authorization::{self, DefinitionCheck};
use super::change_queue::{Change, ChangeRequest};
use super::groups::Edits;
use super::service_ports::FreePorts;
use super::{
    Caller, ClusterService, Edit, ServiceError, StartedDeployment, WriteOptions, running_migrations,
    service_ports,
};
use platformd_core::domain::group::enclosing_groups;
use platformd_core::domain::{
    ANY_ROLE, Access, AppId, AppVersion, HealthCheck, InstanceId, Plan, RunSpec, SpecChange, SpecVersion,
    Violation, validate,
};
use platformd_core::planner::{self, SpecSource, TargetApp, change_app, replaces_instances};
use platformd_core::state::{AppChange, ClusterState, GroupChanges, RequestKey, RequestResult, RequestRow};

/// Maximum number of distinct new regular expressions in one request. Compiling this many takes up to 0.3 s, and blocks
/// other changes.
const PATTERNS_MAX: usize = 256;

/// Instances that a scale-down removes first, by app.
pub(super) type InstancesToKill = BTreeMap<AppId, Vec<InstanceId>>;

impl ClusterService {
    /// Changes apps in one deployment.
    ///
    /// # Errors
    /// Every [`ServiceError`]. Nothing was recorded, except possibly for `OutcomeUnknown`.
    pub async fn edit_apps(
        &self,
        edits: Vec<(AppId, Edit)>,
        options: WriteOptions,
    ) -> Result<StartedDeployment, ServiceError> {
        self.edit_apps_and_kill(edits, InstancesToKill::new(), options).await
    }

    /// Lets a request fail before its changes are merged into definitions that its caller may not see.
    ///
    /// # Errors
    /// `Forbidden`.
    pub fn authorize_apps<'a>(
        &self,
        caller: &Caller,
        mut apps: impl Iterator<Item = &'a AppId> + Clone,
    ) -> Result<(), ServiceError> {
        caller.note_objects(apps.clone());
        let state = self.store.snapshot();
        Ok(apps.try_for_each(|app| authorization::app(&caller.access, &state, app))?)
    }

    /// The result of an earlier request with the same idempotency key.
    ///
    /// # Errors
    /// `IdempotencyKeyReused` if that was a different request.
    pub fn idempotent_result(
        &self,
        options: &WriteOptions,
    ) -> Result<Option<StartedDeployment>, ServiceError> {
        idempotent_result(&self.store.snapshot(), options.request.as_ref())
    }

    pub(super) async fn edit_apps_and_kill(
        &self,
        edits: Vec<(AppId, Edit)>,
        instances_to_kill: InstancesToKill,
        options: WriteOptions,
    ) -> Result<StartedDeployment, ServiceError> {
        options.caller.note_objects(edits.iter().map(|(app, _)| app));
        let change = Change::Apps(edits);
        self.changes.record(ChangeRequest { change, instances_to_kill, options }).await
    }
}

pub(super) fn idempotent_result(
    state: &ClusterState,
    request: Option<&RequestKey>,
) -> Result<Option<StartedDeployment>, ServiceError> {
    let Some(request) = request else { return Ok(None) };
    let Some(row) = state.requests.get(&request.key) else { return Ok(None) };
    if row.digest != request.digest {
        return Err(ServiceError::IdempotencyKeyReused);
    }
    earlier_deployment(row).map(Some)
}

/// The deployment that an earlier request with the same idempotency key has started.
pub(super) fn earlier_deployment(row: &RequestRow) -> Result<StartedDeployment, ServiceError> {
    match row.result.clone() {
        RequestResult::Deployment { id: deployment, version, created } => Ok(StartedDeployment {
            deployment,
            version,
            created,
            index: row.index,
            app: None,
            warnings: Vec::new(),
        }),
        RequestResult::Run(_) => Err(ServiceError::IdempotencyKeyReused),
    }
}

/// Content of the `StartDeployment` command for a set of edits.
pub(super) struct Planned {
    pub(super) plan: Plan,
    pub(super) changes: Vec<AppChange>,
    pub(super) assigned_ports: Vec<u16>,
    pub(super) created: bool,
    /// See [`StartedDeployment::app`].
    pub(super) requested: Option<AppVersion>,
    pub(super) warnings: Vec<(AppId, String)>,
    /// Those of `warnings` that a user confirms beforehand.
    pub(super) dangers: Vec<String>,
    /// Apps that the last steps delete. They are not in `changes`.
    pub(super) removed_last: BTreeSet<AppId>,
}

/// The new definition and its source, or `None` to remove the app.
type EditedApp = Option<(RunSpec, SpecSource)>;

pub(super) fn plan(
    access: &Access,
    state: &ClusterState,
    edits: &Edits,
    instances_to_kill: &InstancesToKill,
    version: SpecVersion,
    service_ports: (u16, u16),
) -> Result<Planned, ServiceError> {
    authorization::edits(access, state, edits)?;
    let definition_check = DefinitionCheck::new(access, state, service_ports);
    check_new_patterns(state, edits)?;
    let mut free_ports =
        FreePorts::without(service_ports, edits.apps.iter().flat_map(|(_, edit)| requested_ports(edit)));
    let mut planned = Planned {
        plan: Plan::default(),
        changes: Vec::new(),
        assigned_ports: Vec::new(),
        created: false,
        requested: None,
        warnings: edits.notes.clone(),
        dangers: Vec::new(),
        removed_last: BTreeSet::new(),
    };
    let mut targets: Vec<(AppId, TargetApp)> = Vec::new();
    let mut released: Vec<AppId> = Vec::new();
    for (app, edit) in &edits.apps {
        let Some((mut spec, source)) = target(state, app, edit)? else {
            targets.push((app.clone(), None));
            planned.changes.push(AppChange {
                app: app.clone(),
                expected: version_of(state, app),
                content: None,
                same_as: None,
                images: None,
            });
            continue;
        };
        definition_check.check(app, &spec)?;
        // Before anything compares the definition with the current one.
        service_ports::keep(state, app, &mut spec, service_ports);
        if !matches!(edit, Edit::Scale(_) | Edit::ScaleDown(_) | Edit::Restore { .. }) {
            planner::resolve_secrets(state, app, source, &mut spec);
            if let SpecSource::PutBack(earlier) = source
                && let Some(note) = planner::kept_credentials(state, app, earlier, &spec)
            {
                planned.warnings.push((app.clone(), note));
            }
        }
        let warnings = requested_spec(edit).map(|_| super::missing_secrets(state, &spec)).unwrap_or_default();
        let warnings = warnings.into_iter().chain(super::volumes::unclaimed_warning(state, app, &spec));
        planned.warnings.extend(warnings.map(|warning| (app.clone(), warning)));
        planner::fit_to_agents(state, &mut spec);
        let current = state.current(app);
        // A restart uses the current values of the app's keys, even if their deployment was rolled back.
        let base = current.filter(|_| source != SpecSource::Restarted);
        if let Err(violations) = planner::resolve_keys(state, app, base, &mut spec) {
            return Err(invalid(app, violations, edits));
        }
        let is_upgrade = |current: &AppVersion| spec.diff(&current.spec) == SpecChange::Replace;
        let is_upgrade = current.is_some_and(is_upgrade);
        if source == SpecSource::Edited && is_upgrade {
            planner::take_current_values(state, &mut spec);
        }
        spec.checks_name_host = match (source, current) {
            (SpecSource::Edited, Some(current)) if !is_upgrade => current.spec.checks_name_host,
            (SpecSource::Edited, _) => should_send_host_name(state, app, &spec),
            (SpecSource::PutBack(version), _) => {
                state.versions.get(&(app.clone(), version)).is_some_and(|it| it.spec.checks_name_host)
            }
            (SpecSource::Restored(_) | SpecSource::Restarted, _) => spec.checks_name_host,
        };
        let earlier = state.app_versions(app).filter(|_| source != SpecSource::Edited).map(|(_, it)| it);
        let earlier: Vec<&RunSpec> = current.into_iter().chain(earlier).map(|it| &it.spec).collect();
        service_ports::record_origins(&earlier, &[], &mut spec);
        let warning = super::autoscaling::fit_instances(state, app, edit, &mut spec);
        let warning = warning.map_err(|violation| invalid(app, vec![violation], edits))?;
        planned.warnings.extend(warning.map(|warning| (app.clone(), warning)));
        let warning = current.and_then(|it| spec.data()?.scaling_warning(it.spec.instances, spec.instances));
        planned.warnings.extend(warning.map(|warning| (app.clone(), format!("{app}: {warning}"))));
        if source == SpecSource::Edited && current.is_some_and(|current| current.spec == spec) {
            targets.push((app.clone(), Some((spec, false))));
            continue;
        }
        if enforces_role(state, &edits.groups, app) {
            set_role(app, current, &mut spec);
        }
        let mut violations = validate::run_spec(app, &spec);
        violations
            .extend(validate::docker_parameters(state.app_versions(app).map(|(_, it)| &it.spec), &spec));
        violations.extend(validate::port_labels(state.app_versions(app).map(|(_, it)| &it.spec), &spec));
        violations.extend(current.and_then(|current| validate::forbidden_change(&current.spec, &spec)));
        if !violations.is_empty() {
            return Err(invalid(app, violations, edits));
        }
        if let Edit::Create(_) = edit {
            let (app, spec) = (app.clone(), spec.clone());
            planned.requested = Some(AppVersion {
                app,
                spec,
                last_scaling: version,
                last_config_change: version,
                keys_index: 0,
            });
        }
        planned
            .warnings
            .extend(service_ports::port_warnings(state, &spec).into_iter().map(|it| (app.clone(), it)));
        let assigned = service_ports::assign(state, &mut spec, &mut free_ports)?;
        service_ports::record_origins(&earlier, &assigned, &mut spec);
        planned.assigned_ports.extend(assigned);
        planned.created |= current.is_none();
        let change = change_app(state, app, spec.clone(), version, source);
        let is_replaced = change.as_ref().is_some_and(|change| replaces_instances(state, change));
        planned.changes.extend(change);
        if is_replaced && source == SpecSource::Edited && !spec.dependencies.is_empty() {
            released.push(app.clone());
        }
        let unjudged =
            current.filter(|_| is_replaced).and_then(|_| super::rollouts::unjudged_ports(state, &spec));
        planned.warnings.extend(unjudged.map(|warning| (app.clone(), warning)));
        // A rollback that leaves an app in its new version must finish that upgrade.
        let is_resumed = matches!(edit, Edit::Restore { .. })
            && state.apps.get(app).is_some_and(|row| row.rollout.is_some());
        targets.push((app.clone(), Some((spec, is_replaced || is_resumed))));
    }
    let moves = super::repeated_migrations::repeat_steps(
        access,
        state,
        (&edits.apps, &released),
        version,
        &mut targets,
        &mut planned.changes,
    );
    planned.dangers.extend(moves.repeated.iter().map(|(_, text)| text.clone()));
    planned.warnings.extend(moves.repeated.into_iter().chain(moves.omitted).chain(moves.emptied));
    super::rollbacks::check_migrations(access, state, edits, &planned.changes)?;
    super::cancelled_upgrades::resume(
        access,
        state,
        &edits.apps,
        version,
        &mut targets,
        &mut planned.changes,
    )?;
    let stopped = super::stopped_migrations::check(access, state, &edits.apps, &planned.changes)?;
    planned.warnings.extend(stopped);
    if !edits.make_rollback() {
        planned.warnings.extend(super::stopped_migrations::stopped_dependencies(
            access,
            state,
            &planned.changes,
        ));
    }
    let aborted = running_migrations::aborted(state, &edits.apps, &planned.changes);
    planned.warnings.extend(aborted.into_iter().filter(|warning| !edits.notes.contains(warning)));
    planned.warnings.extend(super::rollbacks::older_migrations(state, edits, &planned.changes));
    planned.warnings.extend(super::rollbacks::older_writers(state, edits, &planned.changes));
    planned.warnings.extend(super::projects::check_volumes(state, &planned.changes)?);
    super::projects::check_ports(access, state, &planned.changes)?;
    check_paths(state, &targets, &edits.groups)?;
    super::project_addresses::check(state, &planned.changes)?;
    super::hosts::check(access, state, &planned.changes)?;
    if let Some((app, violation)) = super::passwords::missing_secret(state, &planned.changes) {
        return Err(invalid(app, vec![violation], edits));
    }
    planned.plan = planner::plan_deployment(state, &targets, &edits.groups).map_err(|error| {
        let marathon_error = Violation::new("/", "Dependency graph has cyclic dependencies.");
        // The apps that depend on a cycle may be in other scopes.
        let apps = access.scope.is_none().then(|| Violation::new("/", error.to_string()));
        ServiceError::Violations([marathon_error].into_iter().chain(apps).collect())
    })?;
    if !edits.make_rollback() {
        running_migrations::finish_first(state, &planned.changes, &mut planned.plan);
    }
    if edits.release.is_some() {
        planned.removed_last = planner::postpone_removals(state, &mut planned.plan, &mut planned.changes);
    }
    let interrupted =
        running_migrations::interrupted_dependencies(access, state, &planned.changes, &planned.plan);
    planned.warnings.extend(interrupted);
    planned.warnings.extend(super::stopped_migrations::unrepeated(
        access,
        state,
        &edits.apps,
        &planned.changes,
        &planned.plan,
    ));
    let renewed = super::cancelled_upgrades::renew_taken_over(
        state,
        &edits.apps,
        &planned.plan,
        version,
        &planned.changes,
    );
    planned.changes.extend(renewed);
    for action in planned.plan.steps.iter_mut().flat_map(|step| &mut step.actions) {
        if let Some(ids) = instances_to_kill.get(&action.app) {
            action.tasks_to_kill = ids.clone();
        }
    }
    Ok(planned)
}

/// The value of [`RunSpec::checks_name_host`] for a new app or an upgrade. Checks that have passed with the address as `Host`
/// keep it, because a server such as nginx may answer them only there.
fn should_send_host_name(state: &ClusterState, app: &AppId, spec: &RunSpec) -> bool {
    let has_default_host = |spec: &RunSpec| {
        !spec.readiness_checks.is_empty() || spec.health_checks.iter().any(HealthCheck::has_default_host)
    };
    // The first releases did not record the last good version.
    let version = state.apps.get(app).map(|row| row.last_good.unwrap_or(row.version));
    let earlier = version.and_then(|version| state.versions.get(&(app.clone(), version)));
    let sent_address = earlier.is_some_and(|it| has_default_host(&it.spec) && !it.spec.checks_name_host);
    // Also set without a host name, so that an app which gets one later is not taken for one of an earlier release.
    has_default_host(spec) && !sent_address
}

/// Prefixes the path of each violation with the app's place in the request, or with its id.
fn invalid(app: &AppId, violations: Vec<Violation>, edits: &Edits) -> ServiceError {
    let by_id = || edits.include_app_in_errors.then(|| format!("/apps/{app}"));
    ServiceError::Violations(match edits.paths.get(app).cloned().or_else(by_id) {
        Some(parent) => violations.into_iter().map(|violation| violation.below(&parent)).collect(),
        None => violations,
    })
}

/// The app's version once `changes` are recorded. `None` if it then does not exist.
pub(super) fn version_after<'a>(
    state: &'a ClusterState,
    changes: &'a [AppChange],
    app: &AppId,
) -> Option<&'a AppVersion> {
    let change = changes.iter().find(|change| change.app == *app);
    change.map_or(state.current(app), |change| change.content.as_deref())
}

/// The definition that the client sent, unless the edit uses a stored one.
pub(super) fn requested_spec(edit: &Edit) -> Option<&RunSpec> {
    match edit {
        Edit::Create(spec)
        | Edit::Put(spec)
        | Edit::PutBack { spec, .. }
        | Edit::Redefine { spec, .. }
        | Edit::Update { spec, .. } => Some(spec),
        Edit::Rollback(_)
        | Edit::Restore { .. }
        | Edit::Scale(_)
        | Edit::ScaleDown(_)
        | Edit::Restart
        | Edit::Remove => None,
    }
}

/// Limits the cost of compiling regular expressions. Those of stored versions do not count, so that these can always be
/// scaled and restored.
fn check_new_patterns(state: &ClusterState, edits: &Edits) -> Result<(), ServiceError> {
    let mut all = BTreeSet::new();
    for (app, edit) in &edits.apps {
        let mut new: BTreeSet<&str> = requested_spec(edit).into_iter().flat_map(RunSpec::patterns).collect();
        if new.is_empty() {
            continue;
        }
        for stored in state.app_versions(app).flat_map(|(_, version)| version.spec.patterns()) {
            new.remove(stored);
        }
        new.retain(|pattern| all.insert(*pattern));
        if all.len() > PATTERNS_MAX {
            return Err(ServiceError::Violations(vec![too_many_patterns()]));
        }
        if let Some(violation) = validate::costly_pattern(new) {
            return Err(invalid(app, vec![violation], edits));
        }
    }
    Ok(())
}

/// Service ports that a new definition names.
fn requested_ports(edit: &Edit) -> Vec<u16> {
    let mut ports = requested_spec(edit).map(RunSpec::service_ports).unwrap_or_default();
    ports.retain(|port| *port != 0);
    ports
}

fn too_many_patterns() -> Violation {
    let message = format!(
        "the constraints of all apps in one request may have at most {PATTERNS_MAX} different regular expressions; \
         send the apps in several requests"
    );
    Violation::new("/", message)
}

/// Rejects paths that would name both an app and a group.
fn check_paths(
    state: &ClusterState,
    targets: &[(AppId, TargetApp)],
    groups: &GroupChanges,
) -> Result<(), ServiceError> {
    let changed: BTreeMap<AppId, bool> =
        targets.iter().map(|(app, target)| (app.clone(), target.is_some())).collect();
    let will_exist = |app: &AppId| changed.get(app).copied().unwrap_or_else(|| state.apps.contains(app));
    let is_app = |path: &str| AppId::parse(path).is_ok_and(|app| will_exist(&app));
    let is_below_app = |path: &str| enclosing_groups(path).any(is_app);
    let is_new = |app: &AppId| !state.apps.contains(app);
    let mut is_ambiguous =
        groups.iter().any(|(group, settings)| settings.is_some() && (is_app(group) || is_below_app(group)));
    for (app, _) in targets.iter().filter(|(app, target)| target.is_some() && is_new(app)) {
        let below = format!("{app}/");
        let changed_below = changed
            .range::<str, _>((Bound::Included(below.as_str()), Bound::Unbounded))
            .map(|(other, _)| other);
        let mut changed_below = changed_below.take_while(|other| other.as_str().starts_with(&below));
        is_ambiguous |= changed_below.any(will_exist)
            || state.apps_in_group(app.as_str()).any(will_exist)
            || is_below_app(app.as_str());
    }
    if is_ambiguous {
        let message = "Groups and Applications may not have the same identifier.";
        return Err(ServiceError::Violations(vec![Violation::new("/id", message)]));
    }
    Ok(())
}

/// Whether the top-level group of an app enforces its role after the change.
fn enforces_role(state: &ClusterState, groups: &GroupChanges, app: &AppId) -> bool {
    let Some(top) = enclosing_groups(app.as_str()).next() else { return false };
    let settings = match groups.get(top) {
        Some(changed) => changed.as_ref(),
        None => state.groups.get(top).map(|settings| &**settings),
    };
    settings.is_some_and(|settings| settings.enforce_role == Some(true))
}

/// An app without a role gets the role of its top-level group, unless it already exists without one.
fn set_role(app: &AppId, current: Option<&AppVersion>, spec: &mut RunSpec) {
    let had_none = current.is_some_and(|current| current.spec.role == ANY_ROLE);
    if spec.role == ANY_ROLE && !had_none {
        let top = enclosing_groups(app.as_str()).next().unwrap_or_default();
        spec.role = top.trim_start_matches('/').to_owned();
    }
}

fn version_of(state: &ClusterState, app: &AppId) -> Option<SpecVersion> {
    state.apps.get(app).map(|row| row.version)
}

fn target(state: &ClusterState, app: &AppId, edit: &Edit) -> Result<EditedApp, ServiceError> {
    let current = state.current(app).map(|current| &current.spec);
    let existing = || current.ok_or_else(|| ServiceError::NotFound(format!("App '{app}' does not exist")));
    let scaled = |instances: u32| {
        if let Some(violation) = existing()?.scaling_violation() {
            return Err(ServiceError::Violations(vec![violation]));
        }
        let spec = RunSpec { instances, ..existing()?.clone() };
        Ok(Some((spec, SpecSource::Edited)))
    };
    let earlier = |version| {
        let missing = || ServiceError::NotFound(format!("App '{app}' does not exist in version {version}"));
        state.versions.get(&(app.clone(), version)).ok_or_else(missing)
    };
    let is_other_kind =
        |spec: &RunSpec| current.is_some_and(|current| current.pod.is_some() != spec.pod.is_some());
    match edit {
        Edit::Create(spec)
        | Edit::Put(spec)
        | Edit::PutBack { spec, .. }
        | Edit::Redefine { spec, .. }
        | Edit::Restore { spec, .. }
        | Edit::Update { spec, .. }
            if is_other_kind(spec) =>
        {
            let message = "Applications and Pods may not share the same id.";
            Err(ServiceError::Violations(vec![Violation::new("/id", message)]))
        }
        Edit::Create(_) if current.is_some() => Err(ServiceError::AppExists(app.clone())),
        Edit::Update { base, .. } if version_of(state, app) != *base => {
            Err(ServiceError::VersionConflict(app.clone()))
        }
        Edit::Create(spec) | Edit::Put(spec) | Edit::Update { spec, .. } => {
            Ok(Some(((**spec).clone(), SpecSource::Edited)))
        }
        Edit::Rollback(version) => {
            Ok(Some((earlier(*version)?.spec.clone(), SpecSource::Restored(*version))))
        }
        Edit::Restore { spec, version } => {
            // Instances of that version can stay only if they have the same values.
            let is_same = spec.diff(&earlier(*version)?.spec) != SpecChange::Replace;
            let source = if is_same { SpecSource::Restored(*version) } else { SpecSource::PutBack(*version) };
            Ok(Some(((**spec).clone(), source)))
        }
        Edit::PutBack { spec, images_of } => {
            existing().and(earlier(*images_of))?;
            Ok(Some(((**spec).clone(), SpecSource::PutBack(*images_of))))
        }
        Edit::Redefine { spec, images_of } => {
            let instances = current.map_or(spec.instances, |current| current.instances);
            let source = match images_of {
                Some(version) => existing().and(earlier(*version)).map(|_| SpecSource::PutBack(*version))?,
                None => SpecSource::Edited,
            };
            Ok(Some((RunSpec { instances, ..(**spec).clone() }, source)))
        }
        Edit::Scale(instances) => scaled(*instances),
        Edit::ScaleDown(by) => scaled(existing()?.instances.saturating_sub(*by)),
        Edit::Restart => {
            let mut spec = existing()?.clone();
            spec.reset_keys();
            Ok(Some((spec, SpecSource::Restarted)))
        }
        Edit::Remove => existing().map(|_| None),
    }
}
