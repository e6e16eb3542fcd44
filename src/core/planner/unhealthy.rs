//! Replaces instances that fail their health checks, a few at a time.

use std::time::Duration;

use super::app_instances::{AppInstances, is_unreachable, serves};
use crate::domain::{TaskId, Timestamp};
use crate::state::{ClusterState, InstanceRow, TaskRow};

/// A fifth of an app's instances, but at least one, are replaced at the same time. A cause that all instances share, such
/// as a database that is down, then does not restart all of them.
const REPLACED_DIVISOR: usize = 5;

/// How long a replacement that is not healthy yet delays the next one. Each new attempt restarts this time.
const REPLACEMENT_TIME_MAX: Duration = Duration::from_secs(60);

#[derive(Default)]
pub(super) struct UnhealthyInstances {
    pub(super) to_replace: Vec<TaskId>,
    pub(super) next_check_at: Option<Timestamp>,
}

impl UnhealthyInstances {
    /// Adds the instances of one app with `target` desired instances.
    pub(super) fn add(
        &mut self,
        state: &ClusterState,
        app_instances: &AppInstances<'_>,
        target: u32,
        now: Timestamp,
    ) {
        let failed = app_instances
            .counted
            .iter()
            .filter_map(|row| row.task.as_ref().filter(|task| has_failed(task) && can_replace(state, row)));
        let (mut served, never_ready): (Vec<&TaskRow>, Vec<&TaskRow>) =
            failed.partition(|task| task.ready_at.is_some());
        // Tasks that were never ready have no traffic, so all of them can stop at once.
        self.to_replace.extend(never_ready.iter().map(|task| task.id.clone()));
        if served.is_empty() {
            return;
        }
        let in_progress = app_instances.counted.iter().filter_map(|row| blocks_others_until(state, row, now));
        let in_progress: Vec<Timestamp> = in_progress.collect();
        let max = (usize::try_from(target).unwrap_or(usize::MAX) / REPLACED_DIVISOR).max(1);
        let count = max.saturating_sub(in_progress.len());
        if served.len() > count {
            self.next_check_at = self.next_check_at.into_iter().chain(in_progress).min();
        }
        served.sort_by_key(|task| task.failed_check().and_then(|result| result.last_success));
        self.to_replace.extend(served.into_iter().take(count).map(|task| task.id.clone()));
    }
}

/// A replacement would get around a limit of restarts. An upgrade with a start period needs the kill to fail.
fn can_replace(state: &ClusterState, row: &InstanceRow) -> bool {
    let is_limited = state.restart_policy(row).is_some_and(|policy| policy.retries.is_some());
    // It may be converting its data. Its agent stops it if it is not.
    let is_on_trial =
        state.data_trial(row).is_some() && row.task.as_ref().is_some_and(|it| it.ready_at.is_none());
    !is_on_trial && !state.has_data_work(row) && (!is_limited || state.start_period(row).is_some())
}

fn has_failed(task: &TaskRow) -> bool {
    task.failed_check().is_some() && task.unreachable_since.is_none() && !task.is_stopping()
}

/// The time until which this instance's replacement delays other replacements. `None` if it is not being replaced.
fn blocks_others_until(state: &ClusterState, row: &InstanceRow, now: Timestamp) -> Option<Timestamp> {
    // A replacement that fails its checks before it was ever ready still blocks the others.
    let task = row.task.as_ref().filter(|task| !has_failed(task) || task.ready_at.is_none())?;
    let since = if task.is_live() && task.is_stopping() {
        now
    } else if task.attempt > 1 || !task.is_live() {
        row.pending_since
    } else {
        return None;
    };
    let until = since.plus(REPLACEMENT_TIME_MAX);
    (until > now && !is_unreachable(row) && !serves(state, row)).then_some(until)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::domain::{InstanceId, TaskState};
    use crate::planner::Reconciler;
    use crate::state::Command;
    use crate::testkit::{TestCluster, an_app};

    /// An app whose instances are healthy.
    fn healthy(instances: u32) -> (TestCluster, Vec<InstanceId>) {
        let mut test_cluster = TestCluster::with_agents(1);
        test_cluster.deploy(&an_app("/web").cpus(0.01).mem(1.0).instances(instances).health_check());
        test_cluster.settle();
        test_cluster.advance_time(Duration::from_secs(3_600));
        let ids = test_cluster.counted_instances("/web");
        assert_eq!(ids.len(), usize::try_from(instances).unwrap());
        (test_cluster, ids)
    }

    /// One pass of the planner. Returns the number of tasks that it stops.
    fn stopped(test_cluster: &mut TestCluster) -> usize {
        let stopping = |test_cluster: &TestCluster| {
            let tasks = test_cluster.state.instances.values().filter_map(|row| row.task.as_ref());
            tasks.filter(|task| task.is_live() && task.is_stopping()).count()
        };
        let before = stopping(test_cluster);
        test_cluster.plan();
        stopping(test_cluster) - before
    }

    /// Makes `failed` instances unhealthy, and asserts that `expected` of them are replaced at once.
    #[track_caller]
    fn check(instances: u32, failed: usize, expected: usize) {
        let (mut test_cluster, ids) = healthy(instances);
        for id in &ids[..failed] {
            test_cluster.exceed_check_failures(id, "500");
        }
        assert_eq!(stopped(&mut test_cluster), expected, "{failed} of {instances}");
        assert_eq!(stopped(&mut test_cluster), 0, "{failed} of {instances}");
    }

    #[test]
    fn limits_concurrent_replacements_to_a_fifth_of_instances() {
        check(1, 1, 1);
        check(3, 1, 1);
        check(3, 3, 1);
        check(10, 2, 2);
        check(10, 10, 2);
        check(20, 5, 4);
    }

    #[test]
    fn replaces_next_instance_when_previous_one_is_healthy() {
        let (mut test_cluster, ids) = healthy(3);
        ids.iter().for_each(|id| test_cluster.exceed_check_failures(id, "500"));
        let mut stops = 0;
        for _ in 0..20 {
            stops += stopped(&mut test_cluster);
            let away = ids.iter().filter(|id| !test_cluster.row(id).is_live()).count();
            assert!(away <= 1, "{away} instances are down");
            test_cluster.place();
            test_cluster.apply_agent_updates();
        }
        assert_eq!(stops, 3);
        assert!(ids.iter().all(|id| test_cluster.state.serves(test_cluster.row(id))));
    }

    #[test]
    fn restarts_no_others_while_replacement_fails() {
        let (mut test_cluster, ids) = healthy(3);
        ids.iter().for_each(|id| test_cluster.exceed_check_failures(id, "500"));
        for _ in 0..10 {
            assert_eq!(stopped(&mut test_cluster), 1);
            let is_stopping = |id: &&InstanceId| test_cluster.row(id).task.as_ref().unwrap().is_stopping();
            let replaced = ids.iter().find(is_stopping).unwrap();
            test_cluster.report_state(replaced, TaskState::Killed);
            test_cluster.place();
            test_cluster.start_unready(replaced);
            test_cluster.exceed_check_failures(replaced, "500");
        }
        let attempts = ids.iter().map(|id| test_cluster.row(id).task.as_ref().unwrap().attempt);
        assert_eq!(attempts.max(), Some(11));
    }

    #[test]
    fn waits_limited_time_for_replacement() {
        let (mut test_cluster, ids) = healthy(3);
        ids.iter().for_each(|id| test_cluster.exceed_check_failures(id, "500"));
        assert_eq!(stopped(&mut test_cluster), 1);
        let first = ids.iter().find(|id| test_cluster.row(id).task.as_ref().unwrap().is_stopping()).unwrap();
        test_cluster.report_state(first, TaskState::Killed);
        let now = test_cluster.now();
        let next =
            Reconciler::default().reconcile(&test_cluster.state, now, &mut |_| panic!("creates nothing"));
        assert_eq!(
            next.next_check_at,
            Some(test_cluster.row(first).pending_since.plus(REPLACEMENT_TIME_MAX))
        );
        assert_eq!(stopped(&mut test_cluster), 0);
        test_cluster.advance_time(REPLACEMENT_TIME_MAX);
        assert_eq!(stopped(&mut test_cluster), 1);
    }

    #[test]
    fn ignores_instances_that_have_recovered_or_are_unreachable() {
        let (mut test_cluster, ids) = healthy(2);
        test_cluster.exceed_check_failures(&ids[0], "500");
        let task = test_cluster.row(&ids[0]).task.as_ref().unwrap().id.clone();
        test_cluster.report_health(&ids[0], true);
        assert_eq!(stopped(&mut test_cluster), 0);
        test_cluster.record(vec![Command::ReplaceUnhealthy { tasks: vec![task] }]);
        assert!(!test_cluster.row(&ids[0]).task.as_ref().unwrap().is_stopping(), "the decision is outdated");
        test_cluster.exceed_check_failures(&ids[0], "500");
        test_cluster.mark_unreachable("a1");
        assert_eq!(stopped(&mut test_cluster), 0);
    }
}
