//! Groups the instances of one app by their effect on its capacity.

use crate::domain::{AppId, Goal, InstanceId, RunSpec, TaskState};
use crate::state::{ClusterState, InstanceRow};

#[derive(Default)]
pub(super) struct AppInstances<'a> {
    /// Count towards the app's number of instances: desired, and neither inactive nor expunged.
    pub(super) counted: Vec<&'a InstanceRow>,
    /// Desired but unreachable for so long that they are replaced.
    pub(super) inactive: Vec<&'a InstanceRow>,
    /// Decommissioned, with a live task on a reachable agent.
    pub(super) stopping: Vec<&'a InstanceRow>,
    /// Decommissioned, on an unreachable agent.
    pub(super) stopping_unreachable: Vec<&'a InstanceRow>,
    /// Expunged while their agent was unreachable, and still running after it returned.
    pub(super) reconnected: Vec<&'a InstanceRow>,
    /// Removed by a scale-down, with volumes that can be used again.
    pub(super) detached: Vec<&'a InstanceRow>,
}

impl<'a> AppInstances<'a> {
    pub(super) fn of(state: &'a ClusterState, app: &'a AppId) -> Self {
        Self::group(state.app_instances(app))
    }

    /// Groups the rows of one app.
    pub(super) fn group(rows: impl Iterator<Item = &'a InstanceRow>) -> Self {
        let mut app_instances = Self::default();
        for row in rows {
            let is_desired = row.goal == Goal::Running;
            if row.is_detached() {
                app_instances.detached.push(row);
            } else if row.expunged {
                if is_desired && can_keep_running(row) {
                    app_instances.reconnected.push(row);
                }
            } else if row.is_counted() {
                app_instances.counted.push(row);
            } else if is_desired {
                app_instances.inactive.push(row);
            } else if is_unreachable(row) {
                app_instances.stopping_unreachable.push(row);
            } else if row.is_live() {
                app_instances.stopping.push(row);
            }
        }
        app_instances
    }
}

/// At most `count` draining or detached instances that can replace missing ones.
pub(super) fn returning_instances(
    state: &ClusterState,
    app_instances: &AppInstances<'_>,
    count: u32,
) -> Vec<InstanceId> {
    let candidates = app_instances.stopping.iter().chain(&app_instances.detached);
    let returning = candidates.filter(|row| state.can_return_to_service(row));
    returning.take(usize::try_from(count).unwrap_or(usize::MAX)).map(|row| row.id.clone()).collect()
}

/// Whether the instance has a live task on an unreachable agent.
pub(super) fn is_unreachable(row: &InstanceRow) -> bool {
    row.task.as_ref().is_some_and(|task| task.is_live() && task.unreachable_since.is_some())
}

/// Whether the instance has a live, reachable task that was not requested to stop.
pub(super) fn can_keep_running(row: &InstanceRow) -> bool {
    row.task.as_ref().is_some_and(|task| {
        task.status.state <= TaskState::Running && task.unreachable_since.is_none() && !task.is_stopping()
    })
}

/// Number of health and readiness checks.
pub(super) fn health_check_count(state: &ClusterState, row: &InstanceRow) -> usize {
    let count = |spec: &RunSpec| spec.health_checks.len() + spec.readiness_checks.len();
    state.app_version_of(row).map_or(0, |app_version| count(&app_version.spec))
}

pub(super) fn serves(state: &ClusterState, row: &InstanceRow) -> bool {
    state.serves(row)
}
