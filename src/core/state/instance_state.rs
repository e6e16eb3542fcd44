//! The state of an instance, as the API, the metrics and the web UI show it.

use std::time::Duration;

use super::{ClusterState, InstanceRow};
use crate::domain::{Goal, TaskState, Timestamp};

/// Time for the agent to report the first check of a task's ports, which follows `minReadySeconds`.
const PORT_CHECK_TIME: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum InstanceState {
    /// Runs and passes its health checks, if it has any.
    Healthy,
    /// Is starting, or has no health check results yet.
    Starting,
    Unhealthy,
    /// Its agent is unreachable.
    Unreachable,
    /// Has no task.
    Pending,
    /// Finishes its open requests, or was asked to stop.
    Stopping,
}

impl InstanceState {
    /// In the order of declaration.
    pub const ALL: [Self; 6] =
        [Self::Healthy, Self::Starting, Self::Unhealthy, Self::Unreachable, Self::Pending, Self::Stopping];

    pub fn as_str(self) -> &'static str {
        match self {
            Self::Healthy => "healthy",
            Self::Starting => "starting",
            Self::Unhealthy => "unhealthy",
            Self::Unreachable => "unreachable",
            Self::Pending => "pending",
            Self::Stopping => "stopping",
        }
    }
}

impl ClusterState {
    /// `None` for an instance that has ended or was expunged.
    pub fn instance_state(&self, instance: &InstanceRow) -> Option<InstanceState> {
        let Some(task) = instance.task.as_ref().filter(|task| task.is_live() && !instance.expunged) else {
            return instance.is_pending().then_some(InstanceState::Pending);
        };
        Some(if task.unreachable_since.is_some() {
            InstanceState::Unreachable
        } else if task.is_stopping() || instance.goal != Goal::Running {
            InstanceState::Stopping
        } else if self.serves(instance) {
            InstanceState::Healthy
        } else if task.status.state == TaskState::Running && task.is_healthy() == Some(false) {
            InstanceState::Unhealthy
        } else {
            InstanceState::Starting
        })
    }

    /// For a [healthy](InstanceState::Healthy) instance without checks that has not opened its ports: when it should have.
    pub fn listening_due_at(&self, instance: &InstanceRow) -> Option<Timestamp> {
        let task = instance.task.as_ref().filter(|task| !task.status.ready && !task.ports.is_empty())?;
        let spec = &self.app_version_of(instance)?.spec;
        let has_checks = !spec.health_checks.is_empty() || !spec.readiness_checks.is_empty();
        let serves = instance.is_counted() && instance.is_serving(0) && instance.owner().has_endpoints();
        let started_at = task.started_at.filter(|_| serves && !has_checks)?;
        Some(started_at.plus(spec.upgrade.options.min_ready()).plus(PORT_CHECK_TIME))
    }

    /// Whether the ports of such an instance are overdue. It is not shown as ready, but nothing waits for it: workers get
    /// a default port that they never open.
    pub fn is_not_listening(&self, instance: &InstanceRow, now: Timestamp) -> bool {
        self.listening_due_at(instance).is_some_and(|at| at <= now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::domain::InstanceId;
    use crate::testkit::{TestCluster, an_app};

    #[test]
    fn follows_instance_from_placement_to_end() {
        let mut test_cluster = TestCluster::with_agents(1);
        test_cluster.put(&an_app("/web").health_check());
        let id = test_cluster.create("/web", 1).remove(0);
        let check = |test_cluster: &TestCluster, id: &InstanceId, expected: Option<InstanceState>| {
            assert_eq!(test_cluster.state.instance_state(test_cluster.row(id)), expected);
        };
        check(&test_cluster, &id, Some(InstanceState::Pending));
        test_cluster.place();
        check(&test_cluster, &id, Some(InstanceState::Starting));
        test_cluster.start_unready(&id);
        check(&test_cluster, &id, Some(InstanceState::Starting));
        test_cluster.report_health(&id, true);
        check(&test_cluster, &id, Some(InstanceState::Healthy));
        test_cluster.report_health(&id, false);
        check(&test_cluster, &id, Some(InstanceState::Unhealthy));
        test_cluster.remove(&an_app("/web"));
        test_cluster.plan();
        check(&test_cluster, &id, Some(InstanceState::Stopping));
        test_cluster.mark_unreachable("a1");
        check(&test_cluster, &id, Some(InstanceState::Unreachable));
    }
}
