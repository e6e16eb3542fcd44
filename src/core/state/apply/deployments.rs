//! Applies commands about deployments and versions of apps.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use super::instances::{remove_detached, upgrade_pending};
use super::level7::{awaited_migrations, empty_volumes, held_apps};
use super::rollouts::{adopt_instances, begin_step};
use super::{Recorder, is_repeated, last_good, order, project_volumes, releases, replaced_versions, secrets};
use crate::domain::{
    ActionKind, AppId, AppVersion, DeploymentId, Level, Plan, SpecChange, SpecVersion, Step,
};
use crate::state::event::{AppEvent, AppEventKind, DeploymentChange, DeploymentEvent, LivePlan};
use crate::state::{
    AppChange, AppChangeRecord, AppRow, ClusterState, DataMoves, DeploymentOutcome, DeploymentRow,
    EndedDeployment, Event, GroupChanges, Refusal, RequestResult, RequestRow, SecretChange, StartDeployment,
};

/// Number of ended deployments that are kept.
const ENDED_DEPLOYMENTS_MAX: usize = 100;
const FAILED_DEPLOYMENTS_MAX: usize = 1_000;

/// Versions kept per app, besides those in use. Source: Marathon's `zk_max_versions`.
const VERSIONS_KEPT: usize = 50;

pub(super) fn start(state: &mut ClusterState, start: &StartDeployment, record: &mut Recorder) {
    record.user = start.origin.as_ref().and_then(|origin| origin.user.clone());
    if is_repeated(state, start.request.as_ref(), record) {
        return;
    }
    let conflicts = match admit(state, start) {
        Ok(conflicts) => conflicts,
        Err(refusal) => return record.refuse(refusal),
    };
    let with_secrets = (!start.secrets.is_empty()).then(|| secrets::set_for_deployment(state, start, record));
    let start = with_secrets.as_ref().unwrap_or(start);
    last_good::keep_working_versions(state, start);
    for id in conflicts {
        let failure = start.failed.as_ref().filter(|(failed, _)| *failed == id);
        let outcome = match failure {
            Some((_, reason)) => DeploymentOutcome::Failed { reason: reason.clone() },
            None => DeploymentOutcome::Cancelled,
        };
        end(state, &id, outcome, Some(start), record);
    }
    state.last_version = state.last_version.max(start.version);
    replaced_versions::record(state, start);
    empty_volumes::record_deletions(state, start);
    let changes: Vec<AppChangeRecord> =
        start.changes.iter().map(|change| record_change(state, change, start, record)).collect();
    state.record_group_version(start.version, changes.clone(), &start.groups);
    releases::forget_deleted(state, &changes);
    if state.level() == Level::V0_4 {
        awaited_migrations::record(state, start);
        empty_volumes::record_returns(state, start);
        if start.is_rollback {
            held_apps::hold_for_rollback(state, start);
        }
    }
    for change in &changes {
        upgrade_pending(state, &change.app);
    }
    if let Some(request) = &start.request {
        let created = changes.iter().any(|change| change.before.is_none());
        let result = RequestResult::Deployment { id: start.id.clone(), version: start.version, created };
        let row = RequestRow { digest: request.digest.clone(), result, index: state.index, at: state.now };
        state.requests.insert(request.key.clone(), row);
    }
    let row = DeploymentRow {
        id: start.id.clone(),
        version: start.version,
        plan: Arc::new(start.plan.clone()),
        steps_done: 0,
        changes,
        started_at: state.now,
        is_rollback: start.is_rollback,
        is_polled: start.origin.as_ref().is_some_and(|origin| origin.is_polled),
    };
    record_deployment(&row, DeploymentChange::Started, record);
    let has_steps = !row.plan.steps.is_empty();
    state.deployments.insert(start.id.clone(), row);
    if has_steps {
        begin_step(state, &start.id);
    } else {
        end(state, &start.id, DeploymentOutcome::Succeeded, None, record);
    }
}

pub(super) fn roll_back_partly(
    state: &mut ClusterState,
    rollback: &StartDeployment,
    rest: &DeploymentId,
    apps: &[AppId],
    record: &mut Recorder,
) {
    if let Err(refusal) = admit(state, rollback) {
        return record.refuse(refusal);
    }
    let failed =
        rollback.failed.as_ref().and_then(|(failed, _)| state.deployments.get(failed)).map(Arc::clone);
    if let Some(failed) = failed {
        continue_as(state, &failed, rest, &apps.iter().collect(), record);
    }
    start(state, rollback, record);
}

/// Copies the part of a deployment that concerns `apps` to a new one. Their upgrades keep their phases.
fn continue_as(
    state: &mut ClusterState,
    row: &DeploymentRow,
    id: &DeploymentId,
    apps: &BTreeSet<&AppId>,
    record: &mut Recorder,
) {
    let (mut steps, mut steps_done) = (Vec::new(), 0);
    for (at, step) in (0u32..).zip(&row.plan.steps) {
        let actions: Vec<_> =
            step.actions.iter().filter(|action| apps.contains(&action.app)).cloned().collect();
        if !actions.is_empty() {
            steps.push(Step { actions });
            steps_done += u32::from(at < row.steps_done);
        }
    }
    for app in apps {
        let Some(app) = state.apps.get_mut(*app) else { continue };
        app.deployment = Some(id.clone());
        app.rollout.iter_mut().for_each(|rollout| rollout.deployment = id.clone());
    }
    let changes = row.changes.iter().filter(|change| apps.contains(&change.app)).cloned().collect();
    let rest = DeploymentRow { id: id.clone(), plan: Arc::new(Plan { steps }), steps_done, changes, ..*row };
    record_deployment(&rest, DeploymentChange::Started, record);
    let is_done = usize::try_from(steps_done).is_ok_and(|done| done >= rest.plan.steps.len());
    state.deployments.insert(id.clone(), rest);
    if is_done {
        succeed(state, id, record);
    }
}

/// Ends a deployment if it is running. `replaced_by` is the deployment that takes its place, if any.
fn end(
    state: &mut ClusterState,
    id: &DeploymentId,
    outcome: DeploymentOutcome,
    replaced_by: Option<&StartDeployment>,
    record: &mut Recorder,
) {
    let Some(row) = state.deployments.remove(id) else { return };
    order::record_deployment_end(state, &row);
    if outcome == DeploymentOutcome::Cancelled && state.level() >= Level::V0_4 {
        last_good::keep_upgraded_writers(state, &row);
    }
    if outcome == DeploymentOutcome::Succeeded && row.is_rollback && state.level() >= Level::V0_4 {
        last_good::keep_awaited_writers(state, &row);
    }
    let is_upgraded_next =
        |app: &AppId| replaced_by.is_some_and(|next| next.plan.upgraded_apps().any(|other| other == app));
    for app in row.plan.upgraded_apps() {
        if outcome != DeploymentOutcome::Succeeded {
            held_apps::hold_again(state, app);
        }
        let rollout = state.apps.get(app).and_then(|row| row.rollout.as_ref());
        let is_continued = rollout.is_some_and(|it| state.deployments.contains(&it.deployment));
        if !is_continued && let Some(row) = state.apps.get_mut(app) {
            row.rollout = row.rollout.take().filter(|_| is_upgraded_next(app));
            row.rollout.iter_mut().for_each(|rollout| rollout.paused = None);
        }
    }
    let change = match &outcome {
        DeploymentOutcome::Succeeded => DeploymentChange::Finished,
        DeploymentOutcome::Cancelled => DeploymentChange::Cancelled,
        DeploymentOutcome::Failed { reason } => DeploymentChange::Failed { reason: reason.clone() },
    };
    record_deployment(&row, change, record);
    releases::record_outcome(state, &row, &outcome);
    if row.is_polled && matches!(outcome, DeploymentOutcome::Failed { .. }) {
        keep_failed(state, &row);
    }
    let replaced_by = replaced_by.map(|next| next.id.clone());
    let ended = EndedDeployment { deployment: (*row).clone(), at: state.now, outcome, replaced_by };
    state.ended_deployments.insert((state.index, id.clone()), ended);
    if state.ended_deployments.len() > ENDED_DEPLOYMENTS_MAX {
        let oldest = state.ended_deployments.iter().next().map(|(key, _)| key.clone());
        oldest.into_iter().for_each(|key| {
            state.ended_deployments.remove(&key);
        });
    }
}

fn keep_failed(state: &mut ClusterState, row: &DeploymentRow) {
    state.failed_deployments.insert(row.id.clone(), row.clone());
    if state.failed_deployments.len() > FAILED_DEPLOYMENTS_MAX
        && let Some(oldest) = state.failed_deployments.values().min_by_key(|row| row.version).map(Arc::clone)
    {
        state.failed_deployments.remove(&oldest.id);
    }
}

/// Checks that a deployment is still valid in the current state. Returns the deployments that it cancels.
fn admit(state: &ClusterState, start: &StartDeployment) -> Result<Vec<DeploymentId>, Refusal> {
    if let Some((failed, _)) = start.failed.as_ref().filter(|(failed, _)| !state.deployments.contains(failed))
    {
        return Err(Refusal::UnknownDeployment(failed.clone()));
    }
    if !start.groups.is_empty() && start.version <= state.last_version {
        return Err(Refusal::GroupsChanged);
    }
    for change in &start.changes {
        let found = state.apps.get(&change.app).map(|row| row.version);
        if found != change.expected || start.version <= state.last_version {
            let (app, expected) = (change.app.clone(), change.expected);
            return Err(Refusal::VersionConflict { app, expected, found });
        }
    }
    let affected = start.plan.affected_apps();
    let conflicts: Vec<DeploymentId> = state
        .deployments
        .values()
        .filter(|row| row.actions().any(|action| affected.binary_search(&action.app).is_ok()))
        .map(|row| row.id.clone())
        .collect();
    if !conflicts.is_empty() && !start.force {
        return Err(Refusal::Locked(conflicts));
    }
    check_ports(state, start)?;
    // Automatic rollbacks have no origin. They must not fail.
    if let Some(conflict) = start.origin.as_ref().and_then(|_| state.host_conflict(&start.changes)) {
        return Err(Refusal::HostTaken(conflict.route.to_string()));
    }
    let has_lost_key = |change: &SecretChange| matches!(change, SecretChange::Set { value, .. } if state.has_lost_key_of(value));
    if start.secrets.iter().any(|(_, change)| has_lost_key(change)) {
        return Err(Refusal::DataKeyChanged);
    }
    let state = state.with_secrets(&start.secrets);
    let app_versions = start.changes.iter().filter_map(|change| change.content.as_ref());
    let mut specs = app_versions.map(|app_version| &app_version.spec);
    match specs.find_map(|spec| state.kv.missing_file(spec).or_else(|| state.missing_secret(spec))) {
        Some(key) => Err(Refusal::KeyChanged(key.to_owned())),
        None => Ok(conflicts),
    }
}

fn check_ports(state: &ClusterState, start: &StartDeployment) -> Result<(), Refusal> {
    if start.assigned_ports.is_empty() {
        return Ok(());
    }
    let changed: BTreeSet<&AppId> = start.changes.iter().map(|change| &change.app).collect();
    for &port in &start.assigned_ports {
        let mut apps = state.apps_with_service_port(port).iter();
        if let Some(by) = apps.find(|app| !changed.contains(app)) {
            return Err(Refusal::ServicePortTaken { port, by: by.clone() });
        }
    }
    Ok(())
}

fn record_change(
    state: &mut ClusterState,
    change: &AppChange,
    start: &StartDeployment,
    record: &mut Recorder,
) -> AppChangeRecord {
    let (app, version) = (change.app.clone(), start.version);
    project_volumes::record_use(state, &app);
    order::record_version(state, change, version);
    let kind = kind_of(state.current(&app), change.content.as_deref());
    let is_going_back =
        (start.is_rollback || change.same_as.is_some()) && matches!(kind, AppEventKind::Updated);
    let was_migration = state.current(&app).is_some_and(AppVersion::is_migration);
    let event = AppEvent {
        app: app.clone(),
        change: kind,
        version,
        user: record.user.clone(),
        origin: start.origin.clone(),
        failure: start.failed.as_ref().map(|(_, reason)| reason.as_str().into()),
    };
    record.event(Event::App(Arc::new(event)));
    let known = state.apps.get(&app).map(|row| (**row).clone());
    let before = known.as_ref().map(|row| row.version);
    let ports = |app_version: &AppVersion| app_version.spec.service_ports();
    let old_ports = state.current(&app).map(ports).unwrap_or_default();
    let new_ports = change.content.as_deref().map(ports).unwrap_or_default();
    let is_taken = |port: &u16| !old_ports.contains(port) && !state.apps_with_service_port(*port).is_empty();
    let late_ports: Vec<u16> =
        new_ports.iter().copied().filter(|port| state.level() >= Level::V0_5 && is_taken(port)).collect();
    state.service_ports.replace(&app, &old_ports, &new_ports);
    let hosts = |app_version: &AppVersion| app_version.spec.port_hosts();
    let old_hosts = state.current(&app).map(hosts).unwrap_or_default();
    state.hosts.replace(&app, &old_hosts, &change.content.as_deref().map(hosts).unwrap_or_default());
    let after = change.content.as_ref().map(|app_version| {
        let config_changed = app_version.last_config_change == version;
        state.kv.store_files(&app_version.spec);
        releases::follow_restored_values(state, app_version);
        state.versions.insert((app.clone(), version), (**app_version).clone());
        if let Some(images) = &change.images {
            state.images.insert((app.clone(), app_version.last_config_change), images.clone());
        }
        let mut row = known.unwrap_or(AppRow {
            id: app.clone(),
            version,
            created: Some(version),
            deployment: None,
            delay: None,
            old_delay: None,
            last_failure: None,
            failed_starts: Vec::new(),
            rollout: None,
            last_good: None,
            unsuccessful: Vec::new(),
            late_ports: BTreeMap::new(),
            autoscaling: None,
            has_failed_run: false,
            last_run: None,
            has_unmigrated_data: false,
            directories: BTreeSet::new(),
            moves: DataMoves::default(),
            awaited_migrations: BTreeMap::new(),
            host_agent: None,
        });
        row.version = version;
        row.late_ports.retain(|port, _| new_ports.contains(port));
        row.late_ports.extend(late_ports.iter().map(|port| (*port, version)));
        row.deployment = Some(start.id.clone());
        if config_changed {
            row.old_delay = row.delay.take(); // Backoff belongs to the configuration.
            row.failed_starts.clear();
        }
        state.apps.insert(app.clone(), row);
        version
    });
    match change.same_as.filter(|_| after.is_some()) {
        Some(config) => adopt_instances(state, &app, config, record),
        None if after.is_none() => {
            state.apps.remove(&app);
            remove_detached(state, &app, record);
        }
        None => {}
    }
    // An earlier definition does not need the migrations of the one that it replaces.
    if is_going_back {
        awaited_migrations::release(state, &app);
    }
    if let Some(config) = change.same_as.filter(|_| start.is_rollback && state.level() < Level::V0_5) {
        awaited_migrations::restore(state, &app, config);
    }
    if state.level() < Level::V0_5
        && was_migration
        && !state.current(&app).is_some_and(AppVersion::is_migration)
    {
        awaited_migrations::release_dependents(state, &app);
    }
    AppChangeRecord { app, before, after }
}

fn kind_of(before: Option<&AppVersion>, after: Option<&AppVersion>) -> AppEventKind {
    let (Some(before), Some(after)) = (before, after) else {
        return if after.is_some() { AppEventKind::Created } else { AppEventKind::Removed };
    };
    match after.spec.diff(&before.spec) {
        SpecChange::Nothing => AppEventKind::Restarted,
        SpecChange::Scale => AppEventKind::Scaled { from: before.spec.instances, to: after.spec.instances },
        SpecChange::Replace => AppEventKind::Updated,
    }
}

pub(super) fn record_deployment(row: &DeploymentRow, change: DeploymentChange, record: &mut Recorder) {
    let apps = match change {
        DeploymentChange::StepFinished(step) => {
            let step = usize::try_from(step).ok().and_then(|step| row.plan.steps.get(step));
            step.map_or_else(Vec::new, |step| Plan { steps: vec![step.clone()] }.affected_apps())
        }
        _ => row.plan.affected_apps(),
    };
    // The plan is empty if nothing has to start or stop.
    let changed = || row.changes.iter().map(|change| change.app.clone()).collect();
    let apps = if apps.is_empty() { changed() } else { apps };
    let (deployment, plan) = (row.id.clone(), LivePlan(Arc::clone(&row.plan)));
    let user = record.user.clone();
    let event = DeploymentEvent { deployment, version: row.version, change, apps, user, plan };
    record.event(Event::Deployment(Arc::new(event)));
}

pub(super) fn finish_step(state: &mut ClusterState, id: &DeploymentId, step: u32, record: &mut Recorder) {
    let Some(row) = state.deployments.get_mut(id) else {
        return record.refuse(Refusal::UnknownDeployment(id.clone()));
    };
    if row.steps_done != step {
        return record.refuse(Refusal::StepConflict(id.clone()));
    }
    row.steps_done += 1;
    let is_done = usize::try_from(row.steps_done).is_ok_and(|done| done >= row.plan.steps.len());
    record_deployment(row, DeploymentChange::StepFinished(step), record);
    if !is_done {
        remove_omitted(state, id, record);
        return begin_step(state, id);
    }
    succeed(state, id, record);
}

/// Removes the apps that the current step stops, if the start of the deployment has left them.
fn remove_omitted(state: &mut ClusterState, id: &DeploymentId, record: &mut Recorder) {
    let step = state.deployments.get(id).and_then(|row| row.plan.steps.get(row.steps_done as usize));
    let stopped = step.iter().flat_map(|step| &step.actions).filter(|action| action.kind == ActionKind::Stop);
    let removal = |row: &Arc<AppRow>| AppChange {
        app: row.id.clone(),
        expected: None,
        content: None,
        same_as: None,
        images: None,
        order: None,
    };
    let changes: Vec<AppChange> =
        stopped.filter_map(|action| state.apps.get(&action.app)).map(removal).collect();
    if changes.is_empty() || state.level() < Level::V0_4 {
        return;
    }
    state.last_version = SpecVersion(state.now.max(state.last_version.0.plus(Duration::from_millis(1))));
    let removals = StartDeployment {
        id: id.clone(),
        version: state.last_version,
        plan: Plan::default(),
        changes,
        groups: GroupChanges::new(),
        assigned_ports: Vec::new(),
        force: false,
        request: None,
        is_rollback: false,
        failed: None,
        origin: None,
        secrets: Vec::new(),
    };
    replaced_versions::record(state, &removals);
    let changes: Vec<AppChangeRecord> =
        removals.changes.iter().map(|change| record_change(state, change, &removals, record)).collect();
    state.record_group_version(removals.version, changes.clone(), &removals.groups);
    releases::forget_deleted(state, &changes);
    if let Some(row) = state.deployments.get_mut(id) {
        row.changes.extend(changes);
    }
}

fn succeed(state: &mut ClusterState, id: &DeploymentId, record: &mut Recorder) {
    let changes = state.deployments.get(id).map(|row| row.changes.clone()).unwrap_or_default();
    last_good::record_success(state, &changes);
    end(state, id, DeploymentOutcome::Succeeded, None, record);
}

pub(super) fn cancel(state: &mut ClusterState, id: &DeploymentId, record: &mut Recorder) {
    if state.failed_deployments.remove(id).is_none() && !state.deployments.contains(id) {
        return record.refuse(Refusal::UnknownDeployment(id.clone()));
    }
    end(state, id, DeploymentOutcome::Cancelled, None, record);
}

/// Changes the number of instances without a new version, since the definition stays the same.
pub(super) fn set_instances(
    state: &mut ClusterState,
    app: &AppId,
    version: SpecVersion,
    instances: u32,
    record: &mut Recorder,
) {
    let found = state.apps.get(app).map(|row| row.version);
    let app_version = state.versions.get_mut(&(app.clone(), version)).filter(|_| found == Some(version));
    let Some(app_version) = app_version else {
        return record.refuse(Refusal::VersionConflict { app: app.clone(), expected: Some(version), found });
    };
    let from = std::mem::replace(&mut app_version.spec.instances, instances);
    if from != instances {
        let (change, user) = (AppEventKind::Scaled { from, to: instances }, record.user.clone());
        let event = AppEvent { app: app.clone(), change, version, user, origin: None, failure: None };
        record.event(Event::App(Arc::new(event)));
    }
}

/// Also forgets versions that are no longer stored, which limits the list.
pub(super) fn record_unsuccessful(state: &mut ClusterState, versions: &[(AppId, SpecVersion)]) {
    for (app, version) in versions {
        let Some(row) = state.apps.get_mut(app) else { continue };
        row.unsuccessful.retain(|it| it != version && state.versions.contains(&(app.clone(), *it)));
        row.unsuccessful.push(*version);
    }
}

pub(super) fn reset_delay(state: &mut ClusterState, app: &AppId, record: &mut Recorder) {
    let Some(row) = state.apps.get_mut(app) else {
        return record.refuse(Refusal::UnknownApp(app.clone()));
    };
    (row.delay, row.old_delay) = (None, None);
    let (app, version) = (app.clone(), row.version);
    let (change, user) = (AppEventKind::DelayReset, record.user.clone());
    let event = AppEvent { app, change, version, user, origin: None, failure: None };
    record.event(Event::App(Arc::new(event)));
}

/// Deletes versions that are not current, not among the latest [`VERSIONS_KEPT`] of an app, not used by
/// an instance and not needed to roll back a deployment, a group or a release.
pub(super) fn drop_unused_versions(state: &mut ClusterState) {
    let mut used: BTreeSet<(AppId, SpecVersion)> =
        state.instances.values().map(|row| (row.app.clone(), row.version)).collect();
    for deployment in state.deployments.values() {
        used.extend(deployment.changes.iter().filter_map(|c| Some((c.app.clone(), c.before?))));
    }
    // Restoring a group version undoes all later changes, which needs the app versions from before them.
    let changes = state.group_versions.values().skip(1).flat_map(|row| &row.apps);
    used.extend(changes.filter_map(|change| Some((change.app.clone(), change.before?))));
    used.extend(state.releases.values().flat_map(|release| release.apps.clone()));
    for row in state.apps.values() {
        let kept: Vec<SpecVersion> = state.app_versions(&row.id).map(|(version, _)| version).collect();
        used.extend(kept.into_iter().rev().take(VERSIONS_KEPT).map(|version| (row.id.clone(), version)));
        used.insert((row.id.clone(), row.version));
        used.extend(row.last_good.map(|version| (row.id.clone(), version)));
    }
    let unused: Vec<(AppId, SpecVersion)> =
        state.versions.iter().map(|(key, _)| key.clone()).filter(|key| !used.contains(key)).collect();
    for key in unused {
        state.versions.remove(&key);
        state.replaced_versions.remove(&key);
    }
    state.kv.drop_unused_files(state.versions.values().map(|version| &**version));
}
