//! Rolling upgrades: how many old instances may stop and how many new ones may start.
//!
//! Implements Marathon's `upgradeStrategy`.

use crate::domain::UpgradeStrategy;

/// Instances of one app during an upgrade or a relocation.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Counts {
    /// Live, reachable instances to replace.
    pub(super) old: u32,
    pub(super) old_healthy: u32,
    /// Decommissioned instances whose task has not ended.
    pub(super) stopping: u32,
    /// Instances that are not being replaced, including pending ones.
    pub(super) new: u32,
    /// New instances that serve.
    pub(super) new_ready: u32,
    /// New instances that find no agent.
    pub(super) unplaced: u32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Bounds {
    /// Desired number of instances; above 0.
    pub(super) target: u32,
    /// How many of them have to run at the end; above 0.
    pub(super) required: u32,
    /// Minimum number of healthy instances that must remain after a stop.
    pub(super) min_healthy: u32,
    /// No instance is created beyond this total.
    pub(super) max_instances: u32,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct RolloutBatch {
    /// Number of old instances to stop. The caller must stop those that do not serve first.
    pub(super) stop: u32,
    pub(super) start: u32,
}

impl Bounds {
    /// `missing` instances may find no agent. The minimum then refers to the others.
    pub(super) fn of(target: u32, missing: u32, strategy: &UpgradeStrategy) -> Self {
        let required = target.saturating_sub(missing).max(target.min(1));
        let min_healthy = strategy.minimum_health_capacity.times_ceil(required);
        let max_instances = target.saturating_add(strategy.maximum_over_capacity.times_floor(target));
        Self { target, required, min_healthy, max_instances }
    }

    /// Whether a replacement may start before the old instance stops.
    pub(super) fn allows_surge(&self) -> bool {
        self.max_instances > self.target || self.min_healthy >= self.required
    }

    /// The bounds for relocations. Replacements start first if the strategy [allows a surge](Self::allows_surge).
    /// Otherwise old instances stop first, as in an upgrade.
    pub(super) fn for_relocation(self) -> Self {
        let min_healthy = if self.allows_surge() { self.required } else { self.min_healthy };
        Self { min_healthy, ..self }
    }

    /// The bounds for restarts in place: no extra instance may start, and at least one instance may stop.
    pub(super) fn for_restart(self) -> Self {
        let min_healthy = self.min_healthy.min(self.required.saturating_sub(1));
        Self { min_healthy, max_instances: self.target, ..self }
    }

    /// Allows one more instance if the strategy permits neither fewer nor more; otherwise the upgrade could
    /// not start.
    fn max_instances_with(&self, healthy: u32) -> u32 {
        if self.min_healthy == self.max_instances && self.max_instances <= healthy {
            return self.max_instances.saturating_add(1);
        }
        self.max_instances
    }
}

/// How many old instances to stop and new ones to start now.
///
/// Keeps `min_healthy`, provided that the caller first stops the instances that do not serve. A stopping
/// instance counts towards `max_instances` until its task has ended.
///
/// Unlike Marathon, stops one unhealthy old instance if unhealthy ones use up `max_instances` or the room of new
/// ones. Marathon waits until their health checks kill them.
///
/// Source: Marathon `TaskReplaceActor`; the level-triggered form of its kill-and-start rules.
pub(super) fn next_batch(counts: Counts, bounds: Bounds) -> RolloutBatch {
    let healthy = counts.old_healthy + counts.new_ready;
    let above_minimum = healthy.saturating_sub(bounds.min_healthy);
    let no_longer_needed = (counts.old + counts.new_ready).saturating_sub(bounds.required);
    let stop = above_minimum.max(no_longer_needed).min(counts.old);

    let existing = counts.old + counts.stopping + counts.new;
    let capacity = bounds.max_instances_with(healthy).saturating_sub(existing);
    let start = bounds.target.saturating_sub(counts.new).min(capacity);

    let is_idle = stop + start + counts.stopping == 0 && counts.new == counts.new_ready + counts.unplaced;
    let is_stuck = is_idle && counts.new_ready < bounds.target && counts.old > counts.old_healthy;
    RolloutBatch { stop: if is_stuck { 1 } else { stop }, start }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::domain::Millionths;

    fn bounds(target: u32, min: f64, over: f64) -> Bounds {
        let strategy = UpgradeStrategy {
            minimum_health_capacity: Millionths::from_f64(min).unwrap(),
            maximum_over_capacity: Millionths::from_f64(over).unwrap(),
            ..UpgradeStrategy::default()
        };
        Bounds::of(target, 0, &strategy)
    }

    /// Checks the first batch when `healthy` of the `existing` old instances are healthy. `expected` is
    /// `(max_instances, stop)`.
    #[track_caller]
    fn check_first_batch(
        target: u32,
        min: f64,
        over: f64,
        (healthy, existing): (u32, u32),
        expected: (u32, u32),
    ) {
        let bounds = bounds(target, min, over);
        let counts = Counts { old: existing, old_healthy: healthy, ..Counts::default() };
        assert_eq!((bounds.max_instances_with(healthy), next_batch(counts, bounds).stop), expected);
    }

    #[test]
    fn matches_marathon_table_for_first_upgrade_step() {
        check_first_batch(1, 1.0, 1.0, (1, 1), (2, 0));
        check_first_batch(1, 1.0, 0.0, (1, 1), (2, 0));
        check_first_batch(1, 0.5, 0.0, (1, 1), (2, 0));
        check_first_batch(1, 0.5, 0.0, (0, 0), (1, 0));
        check_first_batch(1, 0.0, 0.0, (1, 1), (1, 1));
        check_first_batch(2, 0.5, 0.0, (2, 2), (2, 1));
        check_first_batch(3, 0.5, 0.0, (3, 3), (3, 1));
        check_first_batch(3, 1.0, 0.0, (3, 3), (4, 0));
        check_first_batch(3, 1.0, 0.7, (3, 3), (5, 0));
        check_first_batch(3, 1.0, 0.3, (4, 4), (4, 1));
        check_first_batch(3, 0.5, 1.0, (3, 3), (6, 1));
        check_first_batch(2, 1.0, 1.0, (3, 3), (4, 1));
        check_first_batch(10, 0.1, 0.0, (1, 1), (10, 0));
        check_first_batch(10, 0.1, 1.0, (10, 10), (20, 9));
        check_first_batch(10, 1.0, 1.0, (10, 10), (20, 0));
    }

    /// Unlike Marathon, stops an unhealthy instance in the second and fifth row instead of waiting.
    #[test]
    fn stops_resident_instances_before_their_replacements_start() {
        for (target, min, old_healthy, old, stop) in [
            (1, 0.5, 1, 1, 1),
            (1, 0.5, 0, 1, 1),
            (5, 0.5, 5, 5, 2),
            (5, 1.0, 7, 7, 3),
            (5, 1.0, 3, 5, 1),
            (5, 1.0, 5, 5, 1),
        ] {
            let counts = Counts { old, old_healthy, ..Counts::default() };
            let batch = next_batch(counts, bounds(target, min, 0.0).for_restart());
            assert_eq!(batch, RolloutBatch { stop, start: 0 }, "{target} instances, {min}, {counts:?}");
        }
    }

    /// Checks that the counts `(old, healthy, stopping, new, ready)` result in the batch `(stop, start)`.
    #[track_caller]
    fn check(bounds: Bounds, counts: (u32, u32, u32, u32, u32), batch: (u32, u32)) {
        let (old, old_healthy, stopping, new, new_ready) = counts;
        let got = next_batch(Counts { old, old_healthy, stopping, new, new_ready, unplaced: 0 }, bounds);
        assert_eq!((got.stop, got.start), batch);
    }

    #[test]
    fn starts_one_extra_instance_without_overcapacity() {
        let one_by_one = bounds(3, 1.0, 0.0);
        check(one_by_one, (3, 3, 0, 0, 0), (0, 1));
        check(one_by_one, (3, 3, 0, 1, 0), (0, 0));
        check(one_by_one, (3, 3, 0, 1, 1), (1, 0));
        check(one_by_one, (2, 2, 1, 1, 1), (0, 0));
        check(one_by_one, (2, 2, 0, 1, 1), (0, 1));
        check(one_by_one, (1, 1, 0, 3, 3), (1, 0));
    }

    #[test]
    fn counts_stopping_instances_against_capacity() {
        let half = bounds(2, 0.5, 0.0);
        check(half, (2, 2, 0, 0, 0), (1, 0));
        check(half, (1, 1, 1, 0, 0), (0, 0));
        check(half, (1, 1, 0, 0, 0), (0, 1));
        check(half, (1, 1, 0, 1, 1), (1, 0));
    }

    #[test]
    fn stops_unhealthy_old_instances_as_new_become_ready() {
        let double = bounds(2, 1.0, 1.0);
        check(double, (2, 0, 0, 0, 0), (0, 2));
        check(double, (2, 0, 0, 2, 1), (1, 0));
        check(double, (1, 0, 0, 2, 2), (1, 0));
    }

    #[test]
    fn stops_one_unhealthy_instance_at_full_capacity() {
        check(bounds(1, 1.0, 0.0), (1, 0, 0, 0, 0), (1, 0));
        check(bounds(3, 1.0, 0.0), (3, 2, 0, 0, 0), (1, 0));
        check(bounds(3, 1.0, 0.0), (2, 2, 0, 1, 0), (0, 0));
    }

    proptest! {
        /// Simulates an upgrade in which instances become ready in any order.
        #[test]
        fn completes_every_upgrade_within_capacity_bounds(
            target in 1u32..12, old in 0u32..20, unhealthy in 0u32..20,
            min in 0.0f64..=1.0, over in 0.0f64..=1.0, order in any::<u64>(),
        ) {
            let bounds = bounds(target, min, over);
            let unhealthy = unhealthy.min(old);
            let mut counts = Counts { old, old_healthy: old - unhealthy, ..Counts::default() };
            for round in 0u32..400 {
                if counts.old + counts.stopping == 0 && counts.new_ready == target {
                    return Ok(());
                }
                let healthy = counts.old_healthy + counts.new_ready;
                let batch = next_batch(counts, bounds);
                let not_serving = counts.old - counts.old_healthy;
                let stopped_healthy = batch.stop.saturating_sub(not_serving);
                prop_assert!(healthy - stopped_healthy >= bounds.min_healthy.min(healthy));
                let existing = counts.old + counts.stopping + counts.new;
                prop_assert!(batch.start == 0 || existing + batch.start <= bounds.max_instances.max(bounds.min_healthy + 1));
                counts.old -= batch.stop;
                counts.old_healthy -= stopped_healthy;
                counts.stopping += batch.stop;
                counts.new += batch.start;
                let chance = order.rotate_left(round % 64);
                if chance & 1 == 0 && counts.stopping > 0 {
                    counts.stopping -= 1;
                } else if counts.new > counts.new_ready {
                    counts.new_ready += 1;
                } else {
                    counts.stopping = counts.stopping.saturating_sub(1);
                }
            }
            prop_assert!(false, "never ended: {counts:?} in {bounds:?}");
        }
    }
}
