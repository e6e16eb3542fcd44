//! Moves relocating instances: starts a replacement on another agent, then stops the old instance.
//!
//! The same bounds apply as for a rolling upgrade. While no agent fits, the replacement is pending and the
//! old instance keeps running.

use super::Intent;
use super::advance::{count, create, is_considered_healthy, select_replaced};
use super::app_instances::{AppInstances, is_unreachable};
use super::capacity::{Bounds, Counts, next_batch};
use super::kill_selection::victims;
use super::rollout::{UNPLACED_AFTER, unplaced_at};
use crate::domain::{AppId, AppVersion, InstanceId, RunSpec, Timestamp};
use crate::policy::gate::Gate;
use crate::scheduler::count_fitting;
use crate::state::{ClusterState, InstanceRow};

/// Whether the app's `upgradeStrategy` allows a replacement to start before the old instance stops.
pub fn starts_replacement_first(spec: &RunSpec) -> bool {
    Bounds::of(spec.instances, 0, &spec.upgrade).allows_surge()
}

/// Plans the next batch of moves. `None` if the app has no relocating instances.
pub(super) fn relocate(
    gate: &Gate<'_>,
    app: &AppId,
    app_version: &AppVersion,
    app_instances: &AppInstances<'_>,
    new_id: &mut dyn FnMut(&AppId) -> InstanceId,
) -> Option<Vec<Intent>> {
    let state = gate.state();
    let target = app_version.spec.instances;
    let (relocating, staying): (Vec<&InstanceRow>, Vec<&InstanceRow>) =
        app_instances.counted.iter().partition(|row| state.is_leaving(row) && !is_unreachable(row));
    if relocating.is_empty() || target == 0 {
        return None;
    }
    let to_u32 = |count: usize| u32::try_from(count).unwrap_or(u32::MAX);
    let serves = state.counts_as_capacity(app);
    let counts = Counts {
        old: count(&relocating),
        old_healthy: to_u32(relocating.iter().filter(|row| is_considered_healthy(state, row)).count()),
        stopping: count(&app_instances.stopping),
        new: count(&staying),
        new_ready: to_u32(staying.iter().filter(|row| serves(row)).count()),
        unplaced: 0,
    };
    let missing = to_u32(missing_before_drain(state, &relocating, &staying));
    let is_short = staying.iter().any(|row| unplaced_at(state, row).is_some_and(|at| at <= gate.now()));
    let bounds =
        Bounds::of(target, if is_short { missing } else { 0 }, &app_version.spec.upgrade).for_relocation();
    let mut batch = next_batch(counts, bounds);
    // An instance that stops before its replacement is placed must be sure of one.
    let replaced = (counts.old + counts.new_ready + missing).saturating_sub(target);
    if !starts_replacement_first(&app_version.spec) && batch.stop > replaced {
        let placed = relocating.len() + staying.iter().filter(|row| !row.is_pending()).count();
        let promised = (target as usize).saturating_sub(placed);
        let fitting = count_fitting(state, app_version, batch.stop as usize + promised, gate.now());
        batch.stop = batch.stop.min(replaced + to_u32(fitting.saturating_sub(promised)));
    }
    let moved = select_replaced(state, app_version, &relocating, batch.stop, serves);
    let surplus_count = staying.len().saturating_sub(usize::try_from(target).unwrap_or(usize::MAX));
    let surplus = victims(state, &staying, surplus_count, &[], &app_version.spec);
    let decommission = |ids, reason| Intent::decommission(state, app, ids, Some(bounds.min_healthy), reason);
    let moved = decommission(moved, "moved to another agent");
    let surplus = decommission(surplus, "more instances than desired");
    Some(moved.into_iter().chain(surplus).chain(create(gate, app, batch.start, new_id)).collect())
}

/// When a replacement will count as having found no agent.
pub(super) fn next_check_at(
    state: &ClusterState,
    app_instances: &AppInstances<'_>,
    now: Timestamp,
) -> Option<Timestamp> {
    let rows = &app_instances.counted;
    rows.iter().find(|row| row.is_relocating())?;
    rows.iter().filter_map(|row| unplaced_at(state, row)).filter(|at| *at > now).min()
}

/// The instances that had already found no agent when the drain began. A drain does not wait until they run, too.
fn missing_before_drain(
    state: &ClusterState,
    relocating: &[&InstanceRow],
    staying: &[&InstanceRow],
) -> usize {
    let drains = relocating.iter().filter_map(|row| state.drains.get(&row.task.as_ref()?.agent));
    let Some(since) = drains.map(|drain| drain.since).min() else { return 0 };
    let was_missing = |row: &&&InstanceRow| {
        row.pending_since.plus(UNPLACED_AFTER) <= since
            && row.task.as_ref().is_none_or(|task| task.attempt == 1 && task.staged_at >= since)
    };
    staying.iter().filter(was_missing).count()
}

#[cfg(test)]
mod tests;
