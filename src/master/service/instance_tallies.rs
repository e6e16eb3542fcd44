//! Sums up the instances of each app, so that a repeated status reads only those of the apps that have changed.

use std::collections::BTreeMap;

use platformd_core::domain::{AppId, Scalar, TaskId, TaskState, Timestamp};
use platformd_core::state::{ClusterState, InstanceRow, InstanceState};

/// Depends only on the instances and versions of its app, and on the brake of a restored cluster; not on the time.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct InstanceTally {
    /// Includes those that have finished.
    pub running: usize,
    /// Finished with the current definition.
    pub finished: usize,
    pub serving: usize,
    /// The CPUs of its reachable tasks, if it has any.
    pub cpus: Option<Scalar>,
    /// The start of the longest wait.
    pub pending_since: Option<Timestamp>,
    /// Tasks without checks that have not opened their ports, each with the time by which it should.
    pub awaited_ports: Vec<(TaskId, Timestamp)>,
    /// Some are known only from a restored state. The other fields leave them out, except for `cpus`.
    pub has_unconfirmed: bool,
    pub has_failed: bool,
    pub has_live: bool,
    /// One that has finished, or is reachable and meant to stay.
    pub has_outdated: bool,
    /// Also of a task that is stopping or unreachable.
    pub has_failed_check: bool,
    pub has_unhealthy: bool,
    pub has_unreachable: bool,
}

impl InstanceTally {
    fn of(state: &ClusterState, app: &AppId) -> Self {
        let mut tally = Self::default();
        for row in state.app_instances(app) {
            tally.add(state, row);
        }
        tally
    }

    fn add(&mut self, state: &ClusterState, row: &InstanceRow) {
        let live = row.task.as_ref().filter(|task| task.is_live());
        let reachable = live.filter(|task| task.unreachable_since.is_none());
        if let Some(task) = reachable {
            self.cpus = Some(self.cpus.unwrap_or_default().plus(task.resources.cpus));
        }
        if row.expunged {
            return;
        }
        if state.is_unconfirmed(row) {
            self.has_unconfirmed = true;
            return;
        }
        self.running += usize::from(reachable.is_some_and(|task| task.status.state == TaskState::Running));
        if row.is_finished && row.is_counted() {
            self.running += 1;
            self.finished += usize::from(!state.is_outdated(row));
        }
        self.serving += usize::from(row.is_counted() && state.serves(row));
        if row.is_pending() && self.pending_since.is_none_or(|since| row.pending_since < since) {
            self.pending_since = Some(row.pending_since);
        }
        if let (Some(task), Some(due_at)) = (&row.task, state.listening_due_at(row)) {
            self.awaited_ports.push((task.id.clone(), due_at));
        }
        self.has_failed |= row.has_failed;
        self.has_live |= row.is_live();
        self.has_outdated |=
            row.is_counted() && (row.is_finished || reachable.is_some()) && state.is_outdated(row);
        self.has_unreachable |= live.is_some() && reachable.is_none();
        if live.is_some_and(|task| task.is_healthy() == Some(false)) {
            self.has_failed_check = true;
            self.has_unhealthy |= state.instance_state(row) == Some(InstanceState::Unhealthy);
        }
    }
}

/// Whoever computes the status again and again keeps this in between. The default knows nothing yet.
#[derive(Default)]
pub struct InstanceTallies {
    /// The state that `by_app` is of.
    state: ClusterState,
    by_app: BTreeMap<AppId, InstanceTally>,
}

impl InstanceTallies {
    /// Forgets the apps that differ in `state`.
    pub(super) fn advance_to(&mut self, state: &ClusterState) {
        if state.is_braked_after_restore() || self.state.is_braked_after_restore() {
            self.by_app.clear();
        }
        if !self.by_app.is_empty() {
            for app in state.apps_changed_since(&self.state) {
                self.by_app.remove(&app);
            }
        }
        self.state = state.clone();
    }

    pub(super) fn of_app(&mut self, app: &AppId) -> &InstanceTally {
        self.by_app.entry(app.clone()).or_insert_with(|| InstanceTally::of(&self.state, app))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use platformd_core::testkit::{TestCluster, an_app};

    #[test]
    fn counts_again_only_the_apps_that_have_changed() {
        let (mut cluster, mut tallies) = (TestCluster::with_agents(1), InstanceTallies::default());
        cluster.put(&an_app("/web").health_check());
        cluster.put(&an_app("/other"));
        let id = cluster.create("/web", 1).remove(0);
        let web = cluster.row(&id).app.clone();
        let other = cluster.state.apps.values().next().unwrap().id.clone();
        tallies.advance_to(&cluster.state);
        tallies.of_app(&other);
        let mut next = |cluster: &TestCluster| {
            tallies.advance_to(&cluster.state);
            assert_eq!(Vec::from_iter(tallies.by_app.keys()), [&other]);
            tallies.of_app(&web).clone()
        };
        assert!(next(&cluster).pending_since.is_some());
        cluster.place();
        cluster.start_unready(&id);
        cluster.report_health(&id, true);
        assert_eq!(next(&cluster).serving, 1);
        cluster.report_health(&id, false);
        assert!(next(&cluster).has_unhealthy);
        cluster.mark_unreachable("a1");
        let tally = next(&cluster);
        assert_eq!((tally.running, tally.has_unhealthy, tally.has_unreachable), (0, false, true));
    }
}
