//! Moves relocating instances: starts a replacement on another agent, then stops the old instance.
//!
//! The same bounds apply as for a rolling upgrade. While no agent fits, the replacement is pending and the
//! old instance keeps running.

use super::Intent;
use super::advance::{count, create, is_considered_healthy, select_replaced};
use super::app_instances::{AppInstances, is_unreachable};
use super::capacity::{Bounds, Counts, next_batch};
use super::kill_selection::victims;
use crate::domain::{AppId, AppVersion, InstanceId, RunSpec};
use crate::policy::gate::Gate;
use crate::state::InstanceRow;

/// Whether the app's `upgradeStrategy` allows a replacement to start before the old instance stops.
pub fn starts_replacement_first(spec: &RunSpec) -> bool {
    Bounds::of(spec.instances, &spec.upgrade).allows_surge()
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
    };
    let bounds = Bounds::of(target, &app_version.spec.upgrade).for_relocation();
    let batch = next_batch(counts, bounds);
    let moved = select_replaced(state, app_version, &relocating, batch.stop, serves);
    let surplus_count = staying.len().saturating_sub(usize::try_from(target).unwrap_or(usize::MAX));
    let surplus = victims(state, &staying, surplus_count, &[], &app_version.spec);
    let decommission = |ids, reason| Intent::decommission(state, app, ids, Some(bounds.min_healthy), reason);
    let moved = decommission(moved, "moved to another agent");
    let surplus = decommission(surplus, "more instances than desired");
    Some(moved.into_iter().chain(surplus).chain(create(gate, app, batch.start, new_id)).collect())
}

#[cfg(test)]
mod tests;
