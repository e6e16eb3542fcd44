//! Turns changes of an instance into status updates for its framework, and keeps them until they are acknowledged.

use std::sync::Arc;

use crate::domain::framework::{FrameworkTaskState, TaskUpdate, UpdateReason, UpdateSource};
use crate::domain::{Exit, InstanceId, TaskState};
use crate::state::apply::{Recorder, failures};
use crate::state::frameworks::{ENDED_TASKS_MAX, EndedExecutor, FrameworkTask, UPDATES_MAX};
use crate::state::{ClusterState, InstanceRow, TaskRow};

/// Call after a new status of the instance's task is recorded.
pub(in crate::state::apply) fn record_status(
    state: &mut ClusterState,
    id: &InstanceId,
    record: &mut Recorder,
) {
    let Some(row) = state.instances.get(id).cloned() else { return };
    let Some(task) = &row.task else { return };
    if let Some(update) = state.frameworks.tasks.get(id).and_then(|known| update_of(state, known, task)) {
        add(state, id, update);
    }
    if let Some((sent, known)) = task.status.executor_update.as_ref().zip(state.frameworks.tasks.get_mut(id))
    {
        known.executor_update_number = known.executor_update_number.max(sent.number);
    }
    if task.failed_check().is_some() {
        failures::replace_unhealthy(state, std::slice::from_ref(&task.id), record);
    }
}

/// `None` if the status tells the framework nothing new.
fn update_of(state: &ClusterState, known: &FrameworkTask, task: &TaskRow) -> Option<TaskUpdate> {
    let abilities = state.frameworks.active(&known.framework)?.info.abilities;
    let status = &task.status;
    let sent = status.executor_update.as_ref().filter(|sent| sent.number > known.executor_update_number);
    let (mut to, healthy) = (FrameworkTaskState::from(status.state), task.is_healthy());
    let is_new_state = to != known.latest.state;
    let is_news = match status.state {
        _ if sent.is_some() => true,
        TaskState::Staging => false,
        TaskState::Killing => is_new_state && abilities.task_killing_state,
        TaskState::Starting | TaskState::Running if known.executor.is_some() => false,
        TaskState::Starting | TaskState::Running => is_new_state || healthy != known.latest.healthy,
        _ => true,
    };
    if !is_news {
        return None;
    }
    let (source, reason) = match status.state {
        _ if sent.is_some() => (UpdateSource::Executor, None),
        TaskState::Gone => (UpdateSource::Master, Some(UpdateReason::AgentRemovedByOperator)),
        TaskState::Lost | TaskState::Dropped => (UpdateSource::Agent, None),
        _ if status.exit.is_some_and(|exit| exit.out_of_memory) => {
            (UpdateSource::Agent, Some(UpdateReason::ContainerLimitationMemory))
        }
        TaskState::Failed if known.executor.is_some() => {
            (UpdateSource::Agent, Some(UpdateReason::ExecutorTerminated))
        }
        TaskState::Failed if status.exit.is_none() => {
            (UpdateSource::Agent, Some(UpdateReason::ContainerLaunchFailed))
        }
        TaskState::Killed if task.failed_check().is_some() => {
            (UpdateSource::Executor, Some(UpdateReason::TaskHealthCheckStatusUpdated))
        }
        _ if !is_new_state => (UpdateSource::Executor, Some(UpdateReason::TaskHealthCheckStatusUpdated)),
        _ => (UpdateSource::Executor, None),
    };
    let stop_reason =
        known.stop_reason.filter(|_| matches!(status.state, TaskState::Killing | TaskState::Killed));
    if to == FrameworkTaskState::Killed && stop_reason == Some(UpdateReason::MaxCompletionTimeReached) {
        to = FrameworkTaskState::Failed;
    }
    let on_host = || state.agents.get(&task.agent).and_then(|agent| agent.info.ip_address.clone());
    let ip_addresses = if status.ip_addresses.is_empty() {
        on_host().into_iter().collect()
    } else {
        status.ip_addresses.clone()
    };
    Some(TaskUpdate {
        number: 0,
        state: to,
        source,
        at: status.at,
        message: status.message.clone(),
        reason: stop_reason.or(reason),
        healthy,
        ip_addresses,
        encoded: sent.map(|sent| sent.status.clone()),
    })
}

/// Call after the agent of the instance has become unreachable, or has returned. Only frameworks that know
/// `TASK_UNREACHABLE` are told.
pub(in crate::state::apply) fn record_reachability(state: &mut ClusterState, id: &InstanceId) {
    let Some(known) = state.frameworks.tasks.get(id) else { return };
    let is_aware =
        state.frameworks.active(&known.framework).is_some_and(|row| row.info.abilities.partition_aware);
    let Some(task) = state.instances.get(id).and_then(|row| row.task.as_ref()).filter(|_| is_aware) else {
        return;
    };
    let (to, reason, message, at) = match task.unreachable_since {
        Some(at) => {
            (FrameworkTaskState::Unreachable, UpdateReason::AgentRemoved, "its agent is unreachable", at)
        }
        None => {
            (task.status.state.into(), UpdateReason::AgentReregistered, "its agent has returned", state.now)
        }
    };
    let update = TaskUpdate {
        healthy: task.is_healthy(),
        ip_addresses: known.latest.ip_addresses.clone(),
        ..TaskUpdate::of_master(to, Some(reason), message, at)
    };
    add(state, id, update);
}

/// Call after `row` was removed from the instances.
pub(in crate::state::apply) fn record_removal(state: &mut ClusterState, row: &InstanceRow) {
    // Has an effect only if the instance is removed without a final status of its task.
    add(
        state,
        &row.id,
        TaskUpdate::of_master(FrameworkTaskState::Dropped, None, "it was not launched", state.now),
    );
    if state.frameworks.tasks.get(&row.id).is_some_and(|task| !task.is_listed()) {
        state.frameworks.tasks.remove(&row.id);
    }
    let Some(executor) = state.frameworks.executors.remove(&row.id) else { return };
    let Some(ended) = state.frameworks.ended.get_mut(&row.app) else { return };
    ended.executor_count += 1;
    ended.executors.push_back(Arc::new(EndedExecutor {
        id: executor.definition.id.clone(),
        task: executor.task_id(),
        agent: executor.agent.clone(),
        status: row.task.as_ref().and_then(|task| wait_status(task.status.exit?)),
    }));
    if ended.executors.len() > ENDED_TASKS_MAX {
        ended.executors.pop_front();
    }
}

fn wait_status(exit: Exit) -> Option<i32> {
    exit.signal.or(exit.code.map(|code| (code & 0xff) << 8))
}

/// Gives the update its number and queues it, unless the task has had its final one.
pub(super) fn add(state: &mut ClusterState, id: &InstanceId, update: TaskUpdate) {
    let frameworks = &mut state.frameworks;
    if frameworks.tasks.get(id).is_none_or(|task| task.is_over()) {
        return;
    }
    let Some(task) = frameworks.tasks.get_mut(id) else { return };
    task.latest = Arc::new(TaskUpdate { number: task.latest.number + 1, ..update });
    task.unacknowledged.push_back(Arc::clone(&task.latest));
    if task.unacknowledged.len() > UPDATES_MAX {
        // The framework may have the first one already.
        let states = || task.unacknowledged.iter().map(|update| update.state);
        let repeated = states().zip(states().skip(1)).position(|(earlier, later)| earlier == later);
        let dropped = repeated.map(|at| at + 1).filter(|at| *at < UPDATES_MAX).unwrap_or(1);
        task.unacknowledged.remove(dropped);
    }
    if !task.is_over() {
        return;
    }
    let Some(ended) = frameworks.ended.get_mut(&task.owner) else { return };
    ended.unacknowledged += 1;
    ended.tasks.push_back(Arc::new(task.summary()));
    if ended.tasks.len() > ENDED_TASKS_MAX {
        ended.tasks.pop_front();
    }
}

pub(super) fn acknowledge(state: &mut ClusterState, id: &InstanceId, number: u64) {
    let frameworks = &mut state.frameworks;
    let Some(task) = frameworks.tasks.get_mut(id).filter(|task| task.is_listed()) else { return };
    task.unacknowledged.retain(|update| update.number > number);
    if task.is_listed() {
        return;
    }
    frameworks.by_id.remove(&task.key());
    if let Some(ended) = frameworks.ended.get_mut(&task.owner) {
        ended.unacknowledged = ended.unacknowledged.saturating_sub(1);
    }
    if !state.instances.contains(id) {
        frameworks.tasks.remove(id);
    }
}
