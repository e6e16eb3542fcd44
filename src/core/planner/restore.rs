//! Rolls back a failed deployment: which of its apps return to their last good version, and which stay.

use std::collections::BTreeSet;

use super::every_agent::fit_to_agents;
use super::final_failures::{dependents_of_failed, final_failure};
use super::rollback::NewIds;
use super::rollout::rollout_counts;
use super::{SpecSource, change_app, next_version, plan_deployment};
use crate::domain::{
    Action, ActionKind, AppData, AppId, AppVersion, Plan, RunSpec, SpecVersion, Step, Timestamp,
};
use crate::policy::gate::Gate;
use crate::state::{
    AppChange, ClusterState, Command, DeploymentRow, GroupChanges, InstanceRow, StartDeployment,
};

/// The reason of a rollback names at most so many apps that stay.
const NAMED_MAX: usize = 10;

/// The version that is restored if the upgrade of `app` fails: the latest one that was deployed successfully. `None` if
/// there is none, if the app forbids it, or if the deployment is a rollback itself.
pub fn rollback_target<'a>(
    state: &'a ClusterState,
    deployment: &DeploymentRow,
    app: &AppId,
) -> Option<(SpecVersion, &'a AppVersion)> {
    let is_possible = !deployment.is_rollback
        && state.current(app)?.spec.upgrade.options.has_auto_rollback()
        && deployment.changes.iter().any(|change| change.app == *app);
    way_back(state, app).filter(|_| is_possible)
}

fn way_back<'a>(state: &'a ClusterState, app: &AppId) -> Option<(SpecVersion, &'a AppVersion)> {
    let version = state.way_back(app).filter(|_| !state.is_back_already(app))?;
    Some((version, state.stored_version(app, version)?))
}

/// `None` if the app that has failed cannot be rolled back, and may still succeed. One that is blocked, and a writer that must
/// stay as it is, end their deployment even then, and keep their version.
pub(super) fn roll_back(
    gate: &Gate<'_>,
    failed: &DeploymentRow,
    app: &AppId,
    reason: &str,
    ids: &mut dyn NewIds,
    now: Timestamp,
) -> Option<Command> {
    let state = gate.state();
    let (version, mut kept) = (next_version(state, now), Vec::new());
    let (mut changes, mut actions) = if rollback_target(state, failed, app).is_some() {
        restore(state, app, version).map(|(change, actions)| (vec![change], actions))?
    } else {
        if !failed.is_rollback && state.converting_version(app).is_some() {
            kept.push(format!(
                "; {app} is not rolled back, since its new image may have changed its data; deploy a version that can read it, or go \
                 back all the same with 'platformd rollback {app}'"
            ));
        } else if state.is_back_already(app)
            || (failed.is_rollback && state.current(app)?.spec.is_writing_service())
        {
            kept.push(format!("; {app} has worked in this version; if a later one has converted its data, deploy one that can read it"));
        } else {
            final_failure(gate, failed, app)?;
        }
        // The action does nothing, but lets this deployment replace the failed one.
        (Vec::new(), vec![action(app, ActionKind::Start)])
    };
    let changed: BTreeSet<&AppId> = failed.changes.iter().map(|change| &change.app).collect();
    let mut continued: BTreeSet<&AppId> = failed.actions().map(|action| &action.app).collect();
    continued.remove(app);
    continued.retain(|other| !super::prune::awaits_removal(state, other));
    for (at, step) in (0u32..).zip(&failed.plan.steps) {
        for other in step.upgraded_apps().filter(|other| *other != app) {
            let why = reason_to_keep(state, other, at < failed.steps_done, now);
            let is_restored = why.is_none() && changed.contains(other);
            let restored = is_restored.then(|| restore(state, other, version)).flatten();
            // An upgrade that has not begun may depend on the one that has failed.
            if restored.is_some() || at > failed.steps_done {
                continued.remove(other);
            }
            if let Some((change, more)) = restored {
                changes.push(change);
                actions.extend(more);
            } else {
                let why = why.unwrap_or("it has no earlier version that worked");
                kept.push(format!("; {other} keeps its new version, since {why}"));
            }
        }
    }
    // They stay pending, or keep their earlier instances, until their migrations have succeeded.
    let is_given_up = |migration: &AppId| failed.touches(migration) && !continued.contains(migration);
    let waiting: BTreeSet<&AppId> =
        failed.remaining_apps().filter(|other| gate.lacked_migrations(other).any(is_given_up)).collect();
    continued.retain(|other| !waiting.contains(other));
    for other in dependents_of_failed(state, failed, &continued) {
        if changes.iter().all(|change| change.app != *other)
            && other != app
            && let Some(change) = keep_stopped(state, other, version)
        {
            continued.remove(other);
            changes.push(change);
            actions.push(action(other, ActionKind::Scale));
            kept.push(format!(
                "; {other} is not started, since it waits for a service that has not succeeded"
            ));
        }
    }
    // `DeploymentRow::touches` searches them by app.
    actions.sort_by_key(|action| action.app.clone());
    let mut reason = if changed.iter().any(|other| *other != app) {
        format!("{app} failed: {reason}")
    } else {
        reason.to_owned()
    };
    let unnamed = kept.len().saturating_sub(NAMED_MAX);
    reason.extend(kept.into_iter().take(NAMED_MAX));
    reason.extend((unnamed > 0).then(|| format!("; so do {unnamed} other apps")));
    let rollback = Box::new(StartDeployment {
        id: ids.deployment(),
        version,
        // In one step, so that the app that has failed does not wait for its dependencies.
        plan: Plan { steps: vec![Step { actions }] },
        changes,
        groups: GroupChanges::new(),
        assigned_ports: Vec::new(),
        force: true,
        secrets: Vec::new(),
        request: None,
        origin: None,
        is_rollback: true,
        failed: Some((failed.id.clone(), reason)),
    });
    Some(if continued.is_empty() {
        Command::StartDeployment(rollback)
    } else {
        let apps = continued.into_iter().cloned().collect();
        Command::RollBackPartly { rollback, rest: ids.deployment(), apps }
    })
}

fn action(app: &AppId, kind: ActionKind) -> Action {
    Action { app: app.clone(), kind, tasks_to_kill: Vec::new() }
}

/// Without its deployment, an app would get its instances at once. `None` if it has some already, or is to have none.
fn keep_stopped(state: &ClusterState, app: &AppId, version: SpecVersion) -> Option<AppChange> {
    let current = state.current(app).filter(|_| !state.app_instances(app).any(InstanceRow::is_counted))?;
    let mut spec = RunSpec { instances: 0, ..current.spec.clone() };
    // Such an app cannot be scaled. The next deployment brings its placement back.
    spec.placement.take_if(|_| current.spec.is_on_every_agent());
    change_app(state, app, spec, version, SpecSource::Edited)
}

/// Why an app that has not failed is not rolled back with the others.
fn reason_to_keep(
    state: &ClusterState,
    app: &AppId,
    is_upgraded: bool,
    now: Timestamp,
) -> Option<&'static str> {
    let spec = &state.current(app)?.spec;
    if !spec.upgrade.options.has_auto_rollback() {
        return Some("it has autoRollback: false");
    }
    if state.data_work_since(app).is_some() {
        return Some("it may be changing data");
    }
    let was_ready =
        is_upgraded || rollout_counts(state, app, now).new_ready > 0 || state.was_new_instance_ready(app);
    let is_converted = state.converting_version(app).is_some() && state.way_back(app).is_none();
    (is_converted || (was_ready && spec.data().is_some_and(AppData::is_written)))
        .then_some("that may have converted the data in its volume")
}

fn restore(state: &ClusterState, app: &AppId, version: SpecVersion) -> Option<(AppChange, Vec<Action>)> {
    let ((good, earlier), current) = (way_back(state, app)?, state.current(app)?);
    let mut spec = earlier.spec.clone();
    if state.apps.get(app)?.autoscaling.is_some() {
        spec.instances = current.spec.instances; // The load has not gone back with the version.
    }
    fit_to_agents(state, &mut spec);
    let mut change = change_app(state, app, spec.clone(), version, SpecSource::Restored(good))?;
    if let Some(restored) = &mut change.content {
        // A key that was corrected while the upgrade was failing is deployed after the rollback.
        restored.keys_index = current.keys_index.max(earlier.keys_index);
    }
    let force_replace = true;
    let plan =
        plan_deployment(state, &[(app.clone(), Some((spec, force_replace)))], &GroupChanges::new()).ok()?;
    Some((change, plan.steps.into_iter().flat_map(|step| step.actions).collect()))
}
