//! Applies commands about the brake, and about tasks that a restored state does not know.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::Recorder;
use super::instances::set_goal;
use super::rollouts::record_progress;
use crate::domain::{AgentId, AppId, Goal, InstanceId, TaskId, TaskState, TaskStatus, Timestamp};
use crate::state::event::InstanceChange;
use crate::state::{Brake, BrakeCause, ClusterState, Event, InstanceRow, ReleaseReason, Table};

const UNKNOWN_TASK: &str = "the restored cluster has no record of the task";

pub(super) fn engage(state: &mut ClusterState, lost: &[AgentId], until: Timestamp, record: &mut Recorder) {
    let brake = state.brake.get_or_insert_with(|| {
        record.event(Event::BrakeEngaged);
        let cause = BrakeCause::LostAgents { agents: BTreeSet::new(), until };
        Arc::new(Brake { since: state.now, cause })
    });
    if let BrakeCause::LostAgents { agents, .. } = &mut Arc::make_mut(brake).cause {
        agents.extend(lost.iter().cloned());
    }
}

pub(super) fn record_lost_log(state: &mut ClusterState, epoch: u64, state_at: Timestamp) {
    if epoch > state.epoch {
        state.epoch = epoch;
        state.brake = Some(Arc::new(Brake { since: state.now, cause: BrakeCause::Restored { state_at } }));
        state.engage_brake_after_restore(state.now);
    }
}

pub(super) fn release(
    state: &mut ClusterState,
    since: Timestamp,
    reason: ReleaseReason,
    record: &mut Recorder,
) {
    let was_restored = state.is_braked_after_restore();
    if state.brake.take_if(|brake| brake.since == since).is_none() {
        return;
    }
    record.event(Event::BrakeReleased { reason, user: record.user.clone() });
    // The time with the brake on does not count towards the deadlines of upgrades.
    let upgraded = state.deployments.values().flat_map(|row| row.plan.upgraded_apps());
    for app in upgraded.cloned().collect::<Vec<AppId>>() {
        record_progress(state, &app);
    }
    if was_restored {
        forget_missing_tasks(state, record);
    }
}

/// Removes the pending instances that no volume ties to an agent. The planner creates others, which have the current
/// version, and ids that the lost cluster has not used. Tasks that ended after the backup cause no backoff.
fn forget_missing_tasks(state: &mut ClusterState, record: &mut Recorder) {
    state.unknown_tasks = Table::default();
    let is_replaceable = |row: &InstanceRow| {
        row.is_pending() && state.target_count(&row.app).is_some() && !state.is_resident(row)
    };
    let pending = state.instances.values().filter(|row| is_replaceable(row));
    let pending: Vec<InstanceId> = pending.map(|row| row.id.clone()).collect();
    set_goal(state, &pending, Goal::Decommissioned, "the cluster was restored", true, record);
    let delayed = state.apps.values().filter(|row| row.delay.or(row.old_delay).is_some());
    for app in delayed.map(|row| row.id.clone()).collect::<Vec<AppId>>() {
        if let Some(row) = state.apps.get_mut(&app) {
            (row.delay, row.old_delay) = (None, None);
        }
    }
}

pub(super) fn record_unknown_tasks(
    state: &mut ClusterState,
    agent: &AgentId,
    tasks: &[TaskId],
    record: &mut Recorder,
) {
    let others = tasks.iter().filter(|task| adopt_volume_user(state, agent, task, record).is_none());
    let others: Vec<TaskId> = others.cloned().collect();
    if state.is_braked_after_restore() {
        state.unknown_tasks.insert(agent.clone(), others);
    }
}

/// If the task is a later attempt of an instance with volumes on this agent, makes it the instance's task and requests its
/// stop. The next task then starts only after it has ended, so two never use the same data.
fn adopt_volume_user(
    state: &mut ClusterState,
    agent: &AgentId,
    id: &TaskId,
    record: &mut Recorder,
) -> Option<()> {
    let (instance, attempt) = id.parts().filter(|(instance, attempt)| id.is_attempt(instance, *attempt))?;
    let row = state.instances.get_mut(&instance).filter(|row| row.has_volumes)?;
    let task =
        row.task.as_mut().filter(|task| !task.is_live() && task.agent == *agent && task.attempt < attempt)?;
    (task.id, task.attempt, task.ports) = (id.clone(), attempt, Vec::new());
    task.status = TaskStatus::new(TaskState::Running, state.now, "");
    (task.stop, task.drain) = (Some(UNKNOWN_TASK.to_owned()), None);
    (task.unreachable_since, task.inactive) = (None, false);
    state.by_agent.insert(agent, row.id.clone());
    record.instance_event(row, InstanceChange::Stopping { reason: UNKNOWN_TASK.to_owned() });
    Some(())
}

/// Drops the unknown tasks that have ended.
pub(super) fn forget_ended_tasks(
    state: &mut ClusterState,
    agent: &AgentId,
    statuses: &[(TaskId, TaskStatus)],
) {
    if let Some(tasks) = state.unknown_tasks.get_mut(agent) {
        tasks.retain(|task| !statuses.iter().any(|(id, status)| id == task && status.state.is_terminal()));
    }
}
