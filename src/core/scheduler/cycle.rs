//! The report of one scheduling cycle, and [`run_cycle`] for callers without a placement index.

use std::collections::BTreeMap;

use super::free_capacity::FreeCapacity;
use super::requirements::Requirements;
use super::{HeldRoom, PlacementIndex, RejectionReason, SchedulingView, feasibility};
use crate::domain::{AppId, InstanceId, SpecVersion, Timestamp};
use crate::state::Placement;

/// Default maximum of placements in one cycle.
pub const PLACEMENTS_MAX: usize = 1_024;

/// Maximum placements per agent in one cycle of a large cluster. An agent gets all placements of a cycle in one
/// message, and messages cost more than placements.
const PLACEMENTS_PER_AGENT: usize = 8;

/// Maximum placements in one cycle for clusters of any size. Recording this many takes seconds.
const PLACEMENTS_LIMIT: usize = 65_536;

/// Maximum placements in one cycle for a cluster with this many agents.
pub fn placements_per_cycle(agents: usize) -> usize {
    agents.saturating_mul(PLACEMENTS_PER_AGENT).clamp(PLACEMENTS_MAX, PLACEMENTS_LIMIT)
}

/// Swaps interchangeable instances so that each agent gets instances with adjacent ids, which are cheaper to
/// record and to send.
pub(super) fn group_by_agent(placements: &mut [Placement]) {
    let instances: Vec<(InstanceId, u32)> =
        placements.iter().map(|placement| (placement.instance.clone(), placement.attempt)).collect();
    placements.sort_by(|a, b| a.agent.cmp(&b.agent));
    for (placement, (instance, attempt)) in placements.iter_mut().zip(instances) {
        (placement.instance, placement.attempt) = (instance, attempt);
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CycleReport {
    /// Placements to record. All of them fit at the same time.
    pub placements: Vec<Placement>,
    /// Apps with instances that stay pending. Omits apps that the cycle skipped after reaching its placement limit.
    pub pending: BTreeMap<AppId, PendingApp>,
    /// App versions of which no further instance fits, in queue order.
    pub blocked: Vec<(AppId, SpecVersion)>,
    /// Total number of instances that stay pending.
    pub left: usize,
    /// When to run the next cycle even if nothing changes: now if the cycle reached its placement limit, or when the first
    /// backoff ends.
    pub next_check_at: Option<Timestamp>,
}

/// Instances of one app that stay pending.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PendingApp {
    pub count: usize,
    /// End of the backoff after failures.
    pub backing_off_until: Option<Timestamp>,
    /// Number of agents by the first reason why they were rejected. Empty while the app backs off, and in the
    /// reports of a [`PlacementIndex`], which does not check every agent.
    pub rejections: BTreeMap<RejectionReason, u32>,
}

/// Runs [`PlacementIndex::cycle`] with a new index, and counts why agents are rejected. The cost grows with the
/// number of agents and instances.
pub fn run_cycle(view: &SchedulingView<'_>, now: Timestamp) -> CycleReport {
    let mut report = PlacementIndex::new(view.strategy).cycle(view.state, &view.excluded, now);
    count_rejections(view, &HeldRoom::of(view.state, now), &mut report);
    report
}

/// Counts why agents are rejected for the blocked versions, with the placements of the cycle applied.
fn count_rejections(view: &SchedulingView<'_>, held: &HeldRoom, report: &mut CycleReport) {
    let mut free_capacity = FreeCapacity::of(view);
    if !report.blocked.is_empty() {
        report.placements.iter().for_each(|placement| free_capacity.take(placement));
    }
    for key in &report.blocked {
        let Some(app_version) = view.state.versions.get(key) else { continue };
        let mut requirements = Requirements::of(view.state, app_version);
        requirements.add_placements(view.state, app_version, &report.placements);
        let pending = report.pending.entry(key.0.clone()).or_default();
        for mut capacity in free_capacity.agents.iter().cloned() {
            capacity.hide(held, &requirements);
            if let Err(reason) = feasibility::check(&requirements, &capacity) {
                *pending.rejections.entry(reason).or_default() += 1;
            }
        }
    }
}

impl CycleReport {
    /// Requests the next cycle at this time or earlier.
    pub(super) fn check_at(&mut self, at: Timestamp) {
        self.next_check_at = Some(self.next_check_at.map_or(at, |other| other.min(at)));
    }

    /// Counts instances of an app that stay pending.
    pub(super) fn add_pending(&mut self, app: &AppId, count: usize) -> &mut PendingApp {
        let pending = self.pending.entry(app.clone()).or_default();
        pending.count += count;
        pending
    }
}

#[cfg(test)]
mod tests;
