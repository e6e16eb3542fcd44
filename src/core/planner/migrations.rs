//! Gives a migration instances while its ticket is not met, and removes those of other runs.

use super::Intent;
use super::advance::{count, create};
use super::app_instances::AppInstances;
use super::rollout::REPLACED;
use crate::domain::{ActionKind, AppId, AppVersion, InstanceId, Level};
use crate::policy::gate::Gate;
use crate::state::{ClusterState, InstanceRow, RunOutcome};

pub(super) fn reconcile(
    gate: &Gate<'_>,
    current: &AppVersion,
    app_instances: &AppInstances<'_>,
    new_id: &mut dyn FnMut(&AppId) -> InstanceId,
) -> Vec<Intent> {
    let (state, app, target) = (gate.state(), &current.app, current.spec.instances);
    let remove = |rows: Vec<&InstanceRow>, reason| {
        Intent::decommission(state, app, rows.into_iter().map(|row| row.id.clone()).collect(), None, reason)
    };
    let mut rows: Vec<&InstanceRow> = app_instances.counted.clone();
    if target == 0 {
        rows.extend(&app_instances.inactive);
        return remove(rows, "scaled down").into_iter().collect();
    }
    if state.level() < Level::V0_5 || state.is_paused(app) {
        return Vec::new();
    }
    let (verdict, is_done) = (gate.verdict(app), gate.has_finished(app));
    // A failed pull would roll the deployment back, and the run would have been stopped in vain.
    let is_deployed = state.app_deployments(app).any(|it| !state.is_pulling(it));
    let may_run = !is_done && verdict.is_open() && !is_before_its_step(state, current);
    let has_ended = |row: &&InstanceRow| row.is_finished || row.has_failed;
    let is_over =
        may_run && rows.iter().all(has_ended) && (count(&rows) >= target || !is_partly_done(state, app));
    let is_obsolete = |row: &mut &InstanceRow| match () {
        // Only a deployment interrupts a run.
        () if row.is_live() => is_deployed && state.is_outdated(row),
        () if row.is_pending() => is_done || verdict.is_blocked() || state.is_outdated(row),
        () => is_over || state.is_outdated(row),
    };
    let obsolete: Vec<&InstanceRow> = rows.extract_if(.., is_obsolete).collect();
    if !obsolete.is_empty() {
        return remove(obsolete, REPLACED).into_iter().collect();
    }
    // A spare copy returns with its agent. The run that has begun first goes on.
    rows.sort_by_key(|row| (!row.is_finished, !row.is_live(), row.created_at));
    let surplus = rows.split_off(rows.len().min(target as usize));
    let missing = if may_run { target - count(&rows) } else { 0 };
    let stop = remove(surplus, "more instances than desired");
    stop.into_iter()
        .chain(if missing > 0 { create(gate, app, missing, new_id) } else { Vec::new() })
        .collect()
}

/// Whether some instances have done their part of the present run.
fn is_partly_done(state: &ClusterState, app: &AppId) -> bool {
    let order = state.apps.get(app).and_then(|row| state.order.of_version(app, row.version));
    state.order.runs_of(app).last().is_some_and(|run| {
        order.is_some_and(|it| it.ticket == Some(run.ticket))
            && matches!(run.outcome, RunOutcome::Open | RunOutcome::Aborted)
    })
}

/// Only the first run of a migration with `dependencyTimeouts` starts early. An upgrade has a deadline instead.
fn is_before_its_step(state: &ClusterState, current: &AppVersion) -> bool {
    let later = state
        .app_deployments(&current.app)
        .flat_map(|it| it.plan.steps.iter().skip(it.steps_done as usize + 1));
    let mut own = later.flat_map(|step| &step.actions).filter(|action| action.app == current.app);
    own.any(|action| {
        action.kind != ActionKind::Scale || current.spec.lifecycle.dependency_timeouts.is_empty()
    })
}
