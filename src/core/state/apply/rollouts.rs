//! Applies changes that concern upgrades of apps.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::Recorder;
use super::deployments::record_deployment;
use super::drains::return_to_service;
use super::level7::awaited_migrations;
use crate::domain::run_spec::lifecycle::EndedPredecessor;
use crate::domain::{
    ActionKind, AppId, DeploymentId, ErrorRate, Goal, InstanceId, Level, Pause, Rollout, RolloutPhase,
    SpecVersion, Step, Timestamp, Traffic,
};
use crate::state::event::DeploymentChange;
use crate::state::{AdvanceRollout, ClusterState, DeploymentRow, InstanceRow, Refusal};

/// Moves the instances with configuration `config` to the app's current version without a restart. Used when an app returns
/// to an earlier configuration, as in a rollback. Draining instances with that configuration return to service until
/// the app has enough instances.
pub(super) fn adopt_instances(
    state: &mut ClusterState,
    app: &AppId,
    config: SpecVersion,
    record: &mut Recorder,
) {
    let Some((version, current)) = state.apps.get(app).map(|row| row.version).zip(state.current(app)) else {
        return;
    };
    let desired_count = usize::try_from(current.spec.instances).unwrap_or(usize::MAX);
    let (desired, other): (Vec<&InstanceRow>, Vec<&InstanceRow>) = state
        .app_instances(app)
        .filter(|row| state.config_of(row) == Some(config) && !row.has_failed)
        .partition(|row| row.goal == Goal::Running);
    let missing = desired_count.saturating_sub(desired.iter().filter(|row| row.is_counted()).count());
    let draining = other.into_iter().filter(|row| state.can_stay(row)).take(missing);
    let returning: Vec<InstanceId> = draining.map(|row| row.id.clone()).collect();
    let desired: Vec<InstanceId> = desired.into_iter().map(|row| row.id.clone()).collect();
    for id in desired.iter().chain(&returning) {
        if let Some(row) = state.instances.get_mut(id) {
            row.version = version;
        }
    }
    return_to_service(state, &returning, record);
    let rollout = state.apps.get_mut(app).and_then(|row| row.rollout.as_mut());
    if let Some(configs) = rollout.map(|rollout| &mut rollout.traffic.configs)
        && configs.remove(&config)
    {
        configs.insert(version);
    }
}

/// Begins the upgrades in the current step of a deployment.
pub(in crate::state) fn begin_step(state: &mut ClusterState, id: &DeploymentId) {
    let Some(deployment) = state.deployments.get(id).map(Arc::clone) else { return };
    let step = usize::try_from(deployment.steps_done).ok().and_then(|at| deployment.plan.steps.get(at));
    for app in step.into_iter().flat_map(Step::upgraded_apps) {
        begin(state, &deployment, app);
    }
    for action in step.into_iter().flat_map(|step| &step.actions) {
        let starts_instances = matches!(action.kind, ActionKind::Scale | ActionKind::Restart)
            && state.current(&action.app).is_some_and(|current| current.spec.instances > 0);
        if starts_instances {
            awaited_migrations::release(state, &action.app);
        }
    }
}

/// Begins the upgrade of one app. Versions that receive requests now keep receiving them.
fn begin(state: &mut ClusterState, deployment: &DeploymentRow, app: &AppId) {
    let Some((row, current)) = state.apps.get(app).zip(state.current(app)) else { return };
    let config = current.last_config_change;
    let mut configs: BTreeSet<SpecVersion> = match &row.rollout {
        Some(rollout) => rollout.traffic.configs.clone(),
        None => {
            let desired = state.app_instances(app).filter(|row| row.goal == Goal::Running);
            desired.filter_map(|row| state.config_of(row)).collect()
        }
    };
    let strategy = &current.spec.upgrade;
    let has_canary = strategy.options.canary.is_some() && !deployment.is_rollback;
    let starts_without_traffic =
        !configs.is_empty() && !configs.contains(&config) && (strategy.is_blue_green() || has_canary);
    if !starts_without_traffic {
        configs.insert(config);
    }
    // An instance that has crashed does not show that the app runs without its ports.
    let may_listen = |row: &InstanceRow| {
        row.task.as_ref().is_some_and(|task| task.ready_at.is_some() || task.attempt > 1 || !task.is_live())
    };
    let expects_listening = strategy.options.healthy_deadline.is_some()
        && !deployment.is_rollback
        && state.app_instances(app).any(may_listen);
    let rollout = Rollout {
        deployment: deployment.id.clone(),
        phase: if starts_without_traffic { RolloutPhase::Starting } else { RolloutPhase::Replacing },
        phase_since: state.now,
        progress_at: state.now,
        failures: 0,
        traffic: Traffic { configs, canary: None },
        fallback: None,
        paused: None,
        baseline: None,
        prepared_agents: Vec::new(),
        expects_listening,
        missing: missing_instances(state, deployment, app).unwrap_or(0),
        ended_predecessor: ended_predecessor(state, deployment, app),
    };
    if let Some(row) = state.apps.get_mut(app) {
        row.rollout = Some(rollout);
    }
}

/// See [`Rollout::missing`]. Instances that the deployment adds do not count.
fn missing_instances(state: &ClusterState, deployment: &DeploymentRow, app: &AppId) -> Option<u32> {
    let (row, current) =
        state.apps.get(app).zip(state.current(app)).filter(|_| state.level() >= Level::V0_5)?;
    let inherited = row.rollout.as_ref().map(|replaced| replaced.missing);
    // Otherwise each attempt with a version that does not fit would excuse the instances that the last one has stopped.
    if inherited.is_some() && !deployment.is_rollback {
        return inherited;
    }
    let before = deployment.changes.iter().find(|change| change.app == *app).and_then(|change| change.before);
    let before = before.and_then(|version| state.versions.get(&(app.clone(), version)));
    let desired = current.spec.instances.min(before.map_or(u32::MAX, |before| before.spec.instances));
    let is_placed = |row: &&InstanceRow| {
        let is_reachable =
            row.task.as_ref().is_none_or(|task| !task.is_live() || task.unreachable_since.is_none());
        row.is_counted() && !row.is_pending() && is_reachable && state.has_traffic(row)
    };
    let placed = u32::try_from(state.app_instances(app).filter(is_placed).count()).unwrap_or(u32::MAX);
    inherited.max(Some(desired.saturating_sub(placed)))
}

/// Records that an instance of an app has become unreachable, or reachable again.
pub(super) fn record_reachability(state: &mut ClusterState, id: &InstanceId, is_reachable: bool) {
    let app = state.instances.get(id).map(|row| row.app.clone()).filter(|_| state.level() >= Level::V0_5);
    if let Some(app) = app.filter(|app| state.apps.get(app).is_some_and(|row| row.rollout.is_some()))
        && let Some(rollout) = state.apps.get_mut(&app).and_then(|row| row.rollout.as_mut())
    {
        rollout.missing = rollout.missing.saturating_add_signed(if is_reachable { -1 } else { 1 });
    }
}

fn ended_predecessor(
    state: &ClusterState,
    deployment: &DeploymentRow,
    app: &AppId,
) -> Option<EndedPredecessor> {
    let (row, spec) = (state.apps.get(app)?, &state.current(app)?.spec);
    if state.level() < Level::V0_4 || spec.completion.is_none() && spec.restart_policy().is_none() {
        return None;
    }
    if let Some(replaced) = &row.rollout {
        return replaced.ended_predecessor;
    }
    let old: Vec<&InstanceRow> =
        state.app_instances(app).filter(|row| row.is_counted() && state.is_outdated(row)).collect();
    // A user may go back because the later version has exited by mistake.
    if !old.is_empty() && old.iter().all(|row| row.is_finished) && !deployment.is_rollback {
        return Some(EndedPredecessor::Finished);
    }
    old.iter().all(|row| row.is_finished || row.has_failed).then_some(EndedPredecessor::Stopped)
}

pub(super) fn advance(state: &mut ClusterState, change: &AdvanceRollout, record: &mut Recorder) {
    let app = &change.app;
    let rollout = state.apps.get(app).and_then(|row| row.rollout.as_ref());
    let Some(rollout) = rollout.filter(|rollout| rollout.deployment == change.deployment) else {
        return record.refuse(Refusal::UnknownDeployment(change.deployment.clone()));
    };
    if rollout.paused.is_some() {
        return record.refuse(Refusal::Paused(app.clone()));
    }
    if rollout.phase != change.from {
        return record.refuse(Refusal::StepConflict(change.deployment.clone()));
    }
    let can_serve = state.can_serve(app);
    let serving = |traffic: &Traffic| {
        let has_traffic = |row: &&InstanceRow| state.config_of(row).is_some_and(|it| traffic.includes(it));
        state.app_instances(app).filter(|row| can_serve(row)).filter(has_traffic).count()
    };
    let min = serving(&rollout.traffic).min(usize::try_from(change.keep_serving).unwrap_or(usize::MAX));
    if serving(&change.traffic) < min {
        return record.refuse(Refusal::TooFewReady(app.clone()));
    }
    let now = state.now;
    if let Some(rollout) = state.apps.get_mut(app).and_then(|row| row.rollout.as_mut()) {
        (rollout.phase, rollout.phase_since, rollout.progress_at) = (change.to, now, now);
        rollout.traffic = change.traffic.clone();
        if change.fallback.is_some() {
            rollout.fallback.clone_from(&change.fallback);
        }
    }
    if let Some(row) = state.deployments.get(&change.deployment) {
        record_deployment(row, DeploymentChange::PhaseBegan(change.to), record);
    }
}

pub(super) fn record_baseline(
    state: &mut ClusterState,
    app: &AppId,
    deployment: &DeploymentId,
    rate: ErrorRate,
) {
    let rollout = state.apps.get_mut(app).and_then(|row| row.rollout.as_mut());
    if let Some(rollout) = rollout.filter(|rollout| rollout.deployment == *deployment) {
        rollout.baseline = Some(rate);
    }
}

/// Pauses or resumes the upgrades of a deployment. Time spent paused does not count towards their timeouts.
pub(super) fn set_paused(
    state: &mut ClusterState,
    id: &DeploymentId,
    is_paused: bool,
    record: &mut Recorder,
) {
    let Some(deployment) = state.deployments.get(id).map(Arc::clone) else {
        return record.refuse(Refusal::UnknownDeployment(id.clone()));
    };
    let now = state.now;
    let (mut is_upgrading, mut has_changed) = (false, false);
    for app in deployment.plan.upgraded_apps() {
        let rollout = state.apps.get_mut(app).and_then(|row| row.rollout.as_mut());
        let Some(rollout) = rollout.filter(|rollout| rollout.deployment == *id) else { continue };
        is_upgrading = true;
        has_changed |= rollout.paused.is_some() != is_paused;
        if is_paused {
            rollout.paused.get_or_insert_with(|| Pause { since: now, by: record.user.clone() });
        } else if let Some(pause) = rollout.paused.take() {
            let shift_by_pause = |at: Timestamp| at.plus(now.since(pause.since)).min(now);
            (rollout.phase_since, rollout.progress_at) =
                (shift_by_pause(rollout.phase_since), shift_by_pause(rollout.progress_at));
        }
    }
    if !is_upgrading {
        return record.refuse(Refusal::NotUpgrading(id.clone()));
    }
    if has_changed {
        let change = if is_paused { DeploymentChange::Paused } else { DeploymentChange::Resumed };
        record_deployment(&deployment, change, record);
    }
}

/// Records progress in the upgrade of an app. Does nothing if the app is not being upgraded.
pub(super) fn record_progress(state: &mut ClusterState, app: &AppId) {
    let now = state.now;
    if state.apps.get(app).is_some_and(|row| row.rollout.is_some())
        && let Some(rollout) = state.apps.get_mut(app).and_then(|row| row.rollout.as_mut())
    {
        rollout.progress_at = now;
    }
}
