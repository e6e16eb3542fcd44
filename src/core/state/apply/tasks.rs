//! Applies commands about tasks: launches, stops, statuses.

use super::Recorder;
use super::backoff::{increase_delay, restart_delay};
use super::drains::{drain_before_stop, request_stop};
use super::failures;
use super::instances::{remove, upgrade_pending};
use super::rollouts::record_progress;
use super::{last_good, order, owner, project_volumes, rooms};
use crate::domain::{
    AgentId, AppVersion, Goal, HealthResult, InstanceId, TaskId, TaskState, TaskStatus, Timestamp,
};
use crate::state::event::InstanceChange;
use crate::state::{
    AgentAvailability, AppRow, ClusterState, InstanceRow, Placement, Refusal, TaskFailure, TaskRow,
};

pub(super) fn launch(
    state: &mut ClusterState,
    placements: &[Placement],
    seen_at: u64,
    record: &mut Recorder,
) {
    for placement in placements {
        let Placement { agent, instance, .. } = placement;
        if order::is_stale(state, instance, seen_at) {
            record.refuse(Refusal::OfferStale { agent: agent.clone(), instance: instance.clone() });
        } else if let Err(refusal) = launch_one(state, placement, record) {
            record.refuse(refusal);
        } else {
            order::record_launch(state, instance);
        }
    }
}

pub(super) fn launch_one(
    state: &mut ClusterState,
    placement: &Placement,
    record: &mut Recorder,
) -> Result<(), Refusal> {
    let id = &placement.instance;
    let not_pending = || Refusal::NotPending(id.clone());
    let instance = state.instances.get(id).ok_or_else(not_pending)?;
    let last = instance.task.as_ref().map_or(0, |task| task.attempt);
    if !instance.is_pending() || placement.attempt != last.saturating_add(1) {
        return Err(not_pending());
    }
    let stale = || Refusal::OfferStale { agent: placement.agent.clone(), instance: id.clone() };
    // Shares the memory of the id in the instances table.
    let id = instance.id.clone();
    if state.drains.contains(&placement.agent) || !project_volumes::admits(state, instance, &placement.agent)
    {
        return Err(stale());
    }
    let own = Some(&**instance).filter(|row| row.has_volumes);
    if state.awaited_move(instance).is_some()
        || state.app_version_of(instance).is_some_and(|it| state.waits_for_data(it, own))
    {
        return Err(stale());
    }
    let returning = instance.returning_task().cloned();
    if returning.as_ref().is_some_and(|task| task.agent != placement.agent) {
        return Err(stale());
    }
    if !state.quotas.is_empty() {
        let kept = returning.as_ref().map(|task| task.resources.clone()).unwrap_or_default();
        let checked = state.check_quota(state.role_of(instance), &placement.resources.minus(&kept));
        checked.map_err(|exceeded| Refusal::QuotaExceeded(Box::new(exceeded)))?;
    }
    let agent = state.agents.get_mut(&placement.agent).ok_or_else(stale)?;
    if let Some(task) = &returning {
        agent.release(task);
    }
    let has_capacity = match agent.pools() {
        None => placement.reserved_part.is_empty() && agent.available().contains(&placement.resources),
        Some(pools) => pools.contains(&placement.resources, &placement.reserved_part),
    };
    if agent.availability != AgentAvailability::Registered || !has_capacity {
        if let Some(task) = &returning {
            agent.occupy(task);
        }
        return Err(stale());
    }
    let task = TaskRow {
        id: TaskId::of(&id, placement.attempt),
        attempt: placement.attempt,
        agent: agent.info.id.clone(),
        hostname: agent.info.hostname.clone(),
        ports: placement.ports.clone(),
        resources: placement.resources.clone(),
        reserved_part: placement.reserved_part.clone(),
        staged_at: state.now,
        started_at: None,
        ready_at: None,
        status: TaskStatus::new(TaskState::Staging, state.now, ""),
        stop: None,
        drain: None,
        unreachable_since: None,
        inactive: false,
    };
    agent.occupy(&task);
    state.by_agent.insert(&task.agent, id.clone());
    if let Some(row) = state.instances.get_mut(&id) {
        let app = row.app.clone();
        row.task = Some(task);
        let version = row.version;
        record.instance_event(row, InstanceChange::Launched);
        restart_delay(state, &app, version);
        state.use_prepared_agent(&app, &placement.agent);
        rooms::record_launch(state, &app, &id, &placement.agent);
    }
    project_volumes::record_launch(state, &id, &placement.agent);
    state.update_role_usage(&id);
    Ok(())
}

pub(super) fn stop(state: &mut ClusterState, tasks: &[TaskId], reason: &str, record: &mut Recorder) {
    for id in tasks {
        let Some((row, _)) = state.task(id) else {
            record.refuse(Refusal::UnknownTask(id.clone()));
            continue;
        };
        let (instance, drain) = (row.id.clone(), drain_before_stop(state, row, reason, true));
        let Some(row) = state.instances.get_mut(&instance) else { continue };
        if let Some(task) = row.task.as_mut().filter(|task| task.is_live())
            && request_stop(task, drain, reason)
        {
            record.instance_event(row, InstanceChange::Stopping { reason: reason.to_owned() });
        }
    }
}

pub(super) fn record_statuses(
    state: &mut ClusterState,
    agent: &AgentId,
    statuses: &[(TaskId, TaskStatus)],
    record: &mut Recorder,
) {
    super::brake::forget_ended_tasks(state, agent, statuses);
    for (task, status) in statuses {
        if let Err(refusal) = record_status(state, agent, task, status, record) {
            record.refuse(refusal);
        }
    }
}

fn record_status(
    state: &mut ClusterState,
    agent: &AgentId,
    id: &TaskId,
    status: &TaskStatus,
    record: &mut Recorder,
) -> Result<(), Refusal> {
    let unknown = || Refusal::UnknownTask(id.clone());
    let instance = state.task(id).map(|(row, _)| row.id.clone()).ok_or_else(unknown)?;
    let now = state.now;
    let row = state.instances.get_mut(&instance).ok_or_else(unknown)?;
    let task = row.task.as_mut().ok_or_else(unknown)?;
    if task.agent != *agent {
        return Err(Refusal::TaskOfOtherAgent { task: id.clone(), agent: agent.clone() });
    }
    let (from, to) = (task.status.state, status.state);
    let is_change = to.may_follow(from) || (to == from && !to.is_terminal() && task.status != *status);
    if !is_change {
        return Ok(()); // Agents repeat a status until it is acknowledged.
    }
    let was_stopping = task.is_stopping();
    let before = std::mem::replace(&mut task.status, status.clone());
    if to == TaskState::Running {
        task.started_at.get_or_insert(now);
    }
    let is_first_ready = status.ready && task.ready_at.is_none();
    if is_first_ready {
        task.ready_at = Some(now);
    }
    if to != from && !(to == TaskState::Killing && was_stopping) {
        let out_of_memory = status.exit.is_some_and(|exit| exit.out_of_memory);
        let not_started = to.is_terminal() && from < TaskState::Running && status.exit.is_none();
        let message = status.message.clone();
        let change = InstanceChange::State { state: to, message, out_of_memory, not_started };
        record.instance_event(row, change);
    }
    if to == TaskState::Running {
        record_health(row, &before.health, record);
    }
    let (app, version) = (row.app.clone(), row.version);
    // Before the new version can become the last good one.
    if to == TaskState::Running && from != to {
        super::level7::data_moves::record_start(state, &instance);
    }
    order::record_status(state, &instance, from, is_first_ready);
    if is_first_ready {
        last_good::keep_ready_writer(state, &app, version);
        record_progress(state, &app);
        state.record_ready_start(&app, version, agent);
    }
    if to == TaskState::Running && from != to {
        record_volumes(state, &instance);
    }
    if to != from {
        record_host_agent(state, &instance);
    }
    owner::record_status(state, &app, &instance, record);
    if to.is_terminal() {
        record_end(state, &instance, now, record);
    } else if to != from {
        restart_delay(state, &app, version);
    }
    Ok(())
}

/// Records that an instance has data on its agent, if its version has persistent volumes.
fn record_volumes(state: &mut ClusterState, id: &InstanceId) {
    let gets_volumes =
        |row: &InstanceRow| !row.has_volumes && row.goal == Goal::Running && state.is_resident(row);
    if state.instances.get(id).is_some_and(|row| gets_volumes(row))
        && let Some(row) = state.instances.get_mut(id)
    {
        row.has_volumes = true;
    }
}

/// Records where an app that stays on its agent has started. The end of a task counts only while that is unknown, as after
/// the upgrade that makes the app stay.
fn record_host_agent(state: &mut ClusterState, id: &InstanceId) {
    let Some(row) = state.instances.get(id) else { return };
    let Some((app, task)) = state.apps.get(&row.app).zip(row.task.as_ref()) else { return };
    let is_start = task.status.state == TaskState::Running && row.goal == Goal::Running;
    if task.started_at.is_none() || !is_start && app.host_agent.is_some() {
        return;
    }
    let stays = state.current(&row.app).is_some_and(|it| it.spec.lifecycle.stays_on_agent)
        && state.app_version_of(row).is_some_and(|it| it.spec.host_data().next().is_some());
    let (id, agent) = (row.app.clone(), stays.then(|| task.agent.clone()));
    if app.host_agent != agent
        && let Some(app) = state.apps.get_mut(&id)
    {
        app.host_agent = agent;
    }
}

/// Records what health checks found since the previous status.
fn record_health(row: &InstanceRow, before: &[HealthResult], record: &mut Recorder) {
    let Some(task) = &row.task else { return };
    let cause = |result: &HealthResult| result.last_failure_cause.clone().unwrap_or_default();
    for result in task.status.health.iter().filter(|result| !result.alive) {
        let known = before.iter().find(|known| known.check == result.check);
        if result.last_failure.is_some()
            && known.is_none_or(|known| known.last_failure != result.last_failure)
        {
            let change = InstanceChange::CheckFailed { check: result.check, cause: cause(result) };
            record.instance_event(row, change);
        }
    }
    let was_healthy = (!before.is_empty()).then(|| before.iter().all(|result| result.alive));
    match task.is_healthy() {
        is_healthy if is_healthy == was_healthy => {}
        Some(true) => record.instance_event(row, InstanceChange::Healthy),
        Some(false) => {
            let failed = task.status.health.iter().find(|result| !result.alive);
            let cause = failed.map(cause).unwrap_or_default();
            record.instance_event(row, InstanceChange::Unhealthy { cause });
        }
        None => {}
    }
}

/// Frees the resources of an ended task and notifies its owner. Its instance becomes pending or is removed.
fn record_end(state: &mut ClusterState, id: &InstanceId, now: Timestamp, record: &mut Recorder) {
    let Some(row) = state.instances.get(id).cloned() else { return };
    let Some(task) = &row.task else { return };
    state.by_agent.remove(&task.agent, id);
    if let Some(agent) = state.agents.get_mut(&task.agent) {
        agent.release(task);
        agent.free_ports(&task.ports);
        if row.has_volumes {
            let mut kept = task.clone();
            kept.drop_ports();
            agent.occupy(&kept);
            if let Some(row) = state.instances.get_mut(id) {
                row.task = Some(kept);
            }
        }
    }
    state.update_role_usage(id);
    if !owner::record_task_end(state, &row, task, record) {
        remove(state, id, record);
        return rooms::record_end(state, &row, task);
    }
    rooms::record_end(state, &row, task);
    if let Some(row) = state.instances.get_mut(id) {
        row.pending_since = now;
        row.relocation_reason = None;
    }
    let app = row.app.clone();
    if upgrade_pending(state, &app) {
        record_progress(state, &app);
    }
}

/// Updates the failures and the backoff of an app after one of its tasks has ended.
pub(super) fn record_end_in_app(state: &mut ClusterState, row: &InstanceRow, task: &TaskRow) {
    let now = state.now;
    failures::record_failure(state, row, task);
    let app_version = state.app_version_of(row).cloned();
    let is_agent_healthy = state.agents.get(&task.agent).is_some_and(|agent| agent.conditions.is_empty());
    let has_failed = is_agent_healthy
        && !state.is_outdated(row)
        && app_version.as_ref().is_some_and(|app_version| is_caused_by_app(row, task, app_version, now));
    if has_failed {
        state.record_failed_start(row, task);
    }
    if let Some(app) = state.apps.get_mut(&row.app) {
        record_failure(app, row, task);
        if let Some(rollout) = app.rollout.as_mut().filter(|_| has_failed) {
            rollout.failures = rollout.failures.saturating_add(1);
        }
    }
    if let Some(app_version) = app_version {
        increase_delay(state, row, task, &app_version);
    }
}

/// Whether the app itself caused the end of a task, rather than its agent or a stop request.
fn is_caused_by_app(row: &InstanceRow, task: &TaskRow, app_version: &AppVersion, now: Timestamp) -> bool {
    let min_ready = app_version.spec.upgrade.options.min_ready();
    let is_app_fault = match task.status.state {
        TaskState::Killed => failures::is_unhealthy_kill(task),
        _ if task.is_stopping() => false,
        TaskState::Finished => task.started_at.is_none_or(|started| now.since(started) < min_ready),
        state => matches!(state, TaskState::Failed | TaskState::Error),
    };
    is_app_fault && row.goal == Goal::Running
}

fn record_failure(app: &mut AppRow, row: &InstanceRow, task: &TaskRow) {
    let state = task.status.state;
    let was_unhealthy = row.goal == Goal::Running && failures::is_unhealthy_kill(task);
    if was_unhealthy || !matches!(state, TaskState::Finished | TaskState::Killed | TaskState::Dropped) {
        app.last_failure = Some(TaskFailure {
            task: task.id.clone(),
            agent: task.agent.clone(),
            hostname: task.hostname.clone(),
            state,
            message: task.status.message.clone(),
            at: task.status.at,
            version: row.version,
        });
    }
}
