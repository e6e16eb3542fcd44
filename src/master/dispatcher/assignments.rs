//! Computes the assignments of an agent from the cluster state, and their difference to what was already sent.

use std::collections::BTreeMap;

use super::launch::{launch_of, reload_index};
use platformd_core::domain::{
    AgentId, Goal, InstanceId, SpecVersion, TaskId, TaskState, TaskStatus, Timestamp,
};
use platformd_core::protocol::{Assignment, OrphanedTask, TaskReport};
use platformd_core::state::{ClusterState, InstanceRow, TaskRow};

/// Keeps messages far below the maximum frame size.
const ASSIGNMENTS_PER_MESSAGE_MAX: usize = 256;

/// Maximum size of the environment variables and files in a message, not counting its last assignment.
const VALUE_BYTES_PER_MESSAGE_MAX: usize = 4 << 20;

/// What was last sent for each instance on an agent.
pub(super) type SentAssignments = BTreeMap<InstanceId, SentAssignment>;

/// Attempt, desired state and reload index.
pub(super) type SentAssignment = (u32, DesiredState, u64);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum DesiredState {
    Run,
    Stop,
    /// Nothing is sent yet; see [`ClusterState::awaits_image_volume`].
    Wait,
}

/// Returns `None` if the task should be neither started nor stopped.
fn desired_state(row: &InstanceRow, task: &TaskRow) -> Option<DesiredState> {
    // A draining task is stopped later, by the `StopDrained` command.
    if task.stop.is_some() || (row.goal == Goal::Decommissioned && task.drain.is_none()) {
        return Some(DesiredState::Stop);
    }
    // Expunged instances are neither started nor stopped until `controllers::instances` decides.
    (!row.expunged).then_some(DesiredState::Run)
}

/// Agent, attempt, desired state and version of an instance with a live task. The agent is notified only if these change.
pub(super) fn desired_assignment(
    row: &InstanceRow,
) -> Option<(&AgentId, u32, Option<DesiredState>, SpecVersion)> {
    let task = row.task.as_ref().filter(|task| task.is_live())?;
    Some((&task.agent, task.attempt, desired_state(row, task), row.version))
}

/// Assignments of all instances on the agent that differ from `sent`. Updates `sent`.
pub(super) fn changed_assignments(
    agent: &AgentId,
    state: &ClusterState,
    sent: &mut SentAssignments,
) -> Vec<Assignment> {
    let mut previous = std::mem::take(sent);
    let rows = state.live_instances_on(agent);
    rows.filter_map(|row| changed_assignment(state, row, previous.remove(&row.id), sent)).collect()
}

/// Like [`changed_assignments`], but only for some instances, and for those that wait.
pub(super) fn changed_assignments_of(
    agent: &AgentId,
    instances: &[InstanceId],
    state: &ClusterState,
    sent: &mut SentAssignments,
) -> Vec<Assignment> {
    let waiting: Vec<InstanceId> = waiting_instances(sent).cloned().collect();
    let is_on_agent = |row: &&std::sync::Arc<InstanceRow>| {
        row.task.as_ref().is_some_and(|task| task.is_live() && task.agent == *agent)
    };
    let mut changed = Vec::new();
    for id in instances.iter().chain(&waiting) {
        let previous = sent.remove(id);
        let row = state.instances.get(id).filter(is_on_agent);
        changed.extend(row.and_then(|row| changed_assignment(state, row, previous, sent)));
    }
    changed
}

pub(super) fn waiting_instances(sent: &SentAssignments) -> impl Iterator<Item = &InstanceId> {
    sent.iter().filter(|(_, (_, state, _))| *state == DesiredState::Wait).map(|(id, _)| id)
}

/// Returns the assignment if it differs from the `previous` one, and adds it to `sent`.
fn changed_assignment(
    state: &ClusterState,
    row: &InstanceRow,
    previous: Option<SentAssignment>,
    sent: &mut SentAssignments,
) -> Option<Assignment> {
    let task = row.task.as_ref()?;
    let desired_state = desired_state(row, task)?;
    let was_sent =
        previous.is_some_and(|(attempt, sent, _)| attempt == task.attempt && sent != DesiredState::Wait);
    if desired_state == DesiredState::Run && !was_sent && state.awaits_image_volume(row, task) {
        sent.insert(row.id.clone(), (task.attempt, DesiredState::Wait, 0));
        return None;
    }
    let current = (task.attempt, desired_state, state.app_version_of(row).map_or(0, reload_index));
    if previous == Some(current) {
        sent.insert(row.id.clone(), current);
        return None;
    }
    let assignment = match desired_state {
        DesiredState::Wait => None,
        DesiredState::Run => launch_of(state, row, task).map(|launch| Assignment::Run(Box::new(launch))),
        DesiredState::Stop => Some(stop(state, row, task)),
    }?;
    sent.insert(row.id.clone(), current);
    Some(assignment)
}

/// Always returns at least one message, which may be empty.
pub(super) fn split_into_messages(assignments: Vec<Assignment>) -> Vec<Vec<Assignment>> {
    let mut messages = vec![Vec::new()];
    let mut bytes = 0;
    for assignment in assignments {
        let is_full = |message: &Vec<_>| {
            message.len() >= ASSIGNMENTS_PER_MESSAGE_MAX || bytes >= VALUE_BYTES_PER_MESSAGE_MAX
        };
        if messages.last().is_some_and(is_full) {
            messages.push(Vec::new());
            bytes = 0;
        }
        if let Assignment::Run(launch) = &assignment {
            bytes += launch.values_bytes();
        }
        if let Some(message) = messages.last_mut() {
            message.push(assignment);
        }
    }
    messages
}

fn stop(state: &ClusterState, row: &InstanceRow, task: &TaskRow) -> Assignment {
    let reason = task.stop.clone().unwrap_or_else(|| "no longer needed".to_owned());
    let grace = state.frameworks.tasks.get(&row.id).and_then(|task| task.kill_grace);
    Assignment::Stop { task: task.id.clone(), reason, grace }
}

/// Returns terminal statuses for tasks that the state places on the agent, but that its registration does not list.
/// Omits tasks that were never reported and should still run: they are assigned again.
pub(super) fn missing_tasks(
    agent: &AgentId,
    state: &ClusterState,
    reported: &[TaskReport],
    now: Timestamp,
) -> Vec<(TaskId, TaskStatus)> {
    let is_reported = |task: &TaskRow| reported.iter().any(|report| report.task == task.id);
    let rows = state.live_instances_on(agent).filter_map(|row| Some((row, row.task.as_ref()?)));
    let missing = rows.filter(|(_, task)| !is_reported(task));
    missing
        .filter_map(|(row, task)| {
            let was_reported = task.status.state > TaskState::Staging;
            let (state, message) = match (was_reported, desired_state(row, task)) {
                (true, _) => (TaskState::Lost, "the task is no longer on its agent"),
                (false, Some(DesiredState::Run)) => return None,
                (false, _) => (TaskState::Killed, "stopped before it was sent to its agent"),
            };
            Some((task.id.clone(), TaskStatus::new(state, now, message)))
        })
        .collect()
}

/// Finds tasks on an agent that the cluster does not need.
pub(super) struct UnneededTasks<'a> {
    pub(super) agent: &'a AgentId,
    pub(super) state: &'a ClusterState,
    /// Whether the state was restored from a backup that is older than what the agent has seen. Tasks that are not in
    /// the state then keep running.
    pub(super) is_outdated: bool,
}

impl UnneededTasks<'_> {
    pub(super) fn stop_reported(&self, reported: &[TaskReport]) -> Vec<Assignment> {
        let live = reported.iter().filter(|report| !report.status.state.is_terminal());
        live.filter_map(|report| self.stop(&report.task).or_else(|| self.stop_duplicate(&report.task)))
            .collect()
    }

    /// A restored cluster may give a task the id that the lost cluster gave to a task on another agent.
    fn stop_duplicate(&self, task: &TaskId) -> Option<Assignment> {
        self.state.task(task).filter(|(_, known)| known.agent != *self.agent && !self.is_outdated)?;
        Some(Assignment::Stop {
            task: task.clone(),
            reason: "the task runs on another agent".to_owned(),
            grace: None,
        })
    }

    /// Ignores tasks whose agent is unknown, since they belong to another cluster.
    pub(super) fn stop_orphaned(&self, orphans: &[OrphanedTask]) -> Vec<Assignment> {
        let own = orphans.iter().filter(|orphan| self.state.agents.contains(&orphan.agent));
        own.filter_map(|orphan| self.stop(&orphan.task)).collect()
    }

    fn stop(&self, task: &TaskId) -> Option<Assignment> {
        if self.state.is_braked_after_restore() {
            return None;
        }
        let instance = task.parts().and_then(|(instance, _)| self.state.instances.get(&instance));
        let reason = match instance.and_then(|row| Some((row, row.task.as_ref()?))) {
            None if self.is_outdated => return None,
            None => "the cluster has no record of the task",
            Some((_, latest)) if latest.id != *task || !latest.is_live() => {
                "the task was already reported as ended or replaced"
            }
            Some((row, latest)) if latest.agent != *self.agent && is_replaced(self.state, row) => {
                "the task was replaced after its agent lost its data directory"
            }
            Some(_) => return None,
        };
        tracing::warn!(agent = %self.agent, %task, reason, "stopping unneeded task");
        Some(Assignment::Stop { task: task.clone(), reason: reason.to_owned(), grace: None })
    }
}

/// Whether the app no longer needs an instance whose agent does not return.
fn is_replaced(state: &ClusterState, row: &InstanceRow) -> bool {
    let is_serving = |other: &&InstanceRow| {
        other.goal == Goal::Running && other.is_serving(state.health_check_count(other))
    };
    let target = state.current(&row.app).map_or(0, |app_version| app_version.spec.instances);
    let target = usize::try_from(target).unwrap_or(usize::MAX);
    let has_enough = || state.app_instances(&row.app).filter(is_serving).count() >= target;
    row.goal == Goal::Decommissioned || (row.expunged && has_enough())
}
