//! Decides what the agent does: a state machine without I/O, whose [`on_input`] turns one event into effects.
//!
//! This file handles the leader's connection, assignments and conditions; `task` and `task_start` a single task.

#[cfg(test)]
mod core_properties;
#[cfg(test)]
pub(super) mod core_tests;
mod data_trial;
pub(super) mod effect;
pub(super) mod effect_batch;
#[cfg_attr(feature = "sim", allow(dead_code, reason = "the simulator has no executor API"))]
pub(super) mod executors;
pub(super) mod exit_text;
pub(super) mod fence_guard;
mod gpus;
pub(super) mod health_evaluation;
mod orphans;
mod ports;
pub(super) mod readiness;
pub(super) mod record;
pub(super) mod release_check;
mod removal;
mod secrets;
pub(super) mod task;
pub(super) mod task_network;
pub(super) mod task_reload;
pub(super) mod task_start;
mod volumes;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use self::effect::{Effect, Input, PortInUse, Timer};
use self::effect_batch::EffectBatch;
use self::fence_guard::{FenceCheck, FenceGuard};
use self::record::TaskRecord;
use self::task::Task;
use self::task_start::{CONTAINERS_ONLY, is_valid_file_name};
use crate::driver_types::{DriverError, TaskHandle};
use platformd_core::domain::{
    AgentConditions, AgentInfo, Evidence, PortRanges, TaskId, TaskLaunch, TaskState, TaskStatus, Timestamp,
    condition_message,
};
use platformd_core::protocol::{
    Assignment, Fence, FromAgent, FromMaster, IdentityToken, PROTOCOL_VERSION, Register, RoutesApplied,
};

/// Interval at which unacknowledged status updates are sent again. Much longer than a commit takes.
pub(crate) const RESEND_INTERVAL: Duration = Duration::from_secs(5);

/// Number of removed tasks whose final status is kept, so that a late assignment does not start them again.
const REMOVED_TASKS_MAX: usize = 4096;

/// Maximum number of failed tasks whose evidence is kept while the agent has no leader.
const UNSENT_EVIDENCE_MAX: usize = 16;

pub(crate) struct AgentCore {
    info: AgentInfo,
    /// Whether this agent answers DNS queries.
    pub(super) has_dns: bool,
    identity_token: IdentityToken,
    tasks: BTreeMap<TaskId, Task>,
    fences: FenceGuard,
    /// Fence of the last accepted message. The simulator uses it to verify `fences`.
    last_fence: Option<Fence>,
    connection: ConnectionState,
    /// Whether a master has refused this agent since its last registration.
    was_refused: bool,
    held_ports: PortRanges,
    conditions: AgentConditions,
    /// `None` if this agent has no proxy.
    routes_applied: Option<RoutesApplied>,
    /// Tasks without a record that the drivers have found. `None` until the drivers have listed their tasks.
    orphaned_tasks: Option<BTreeMap<TaskId, TaskHandle>>,
    /// Tasks without a record that must be stopped, with reasons. Handled once the drivers have listed their tasks.
    pending_stops: BTreeMap<TaskId, String>,
    removed_tasks: VecDeque<(TaskId, TaskStatus)>,
    /// Evidence that was collected while the agent was not registered.
    unsent_evidence: VecDeque<(TaskId, Evidence)>,
    /// Tasks that were removed while a listing was in progress. Its result may still contain them.
    removed_while_listing: BTreeSet<TaskId>,
    is_listing: bool,
    /// Whether the latest report of this registration had no volumes.
    has_reported_no_volumes: bool,
    is_resend_scheduled: bool,
    is_shutting_down: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ConnectionState {
    Disconnected,
    Registering,
    Registered,
}

/// Returns effects in the order in which they must happen: save, send, act.
pub(crate) fn on_input(core: &mut AgentCore, input: Input, now: Timestamp) -> Vec<Effect> {
    let mut batch = EffectBatch::new(now);
    core.handle_input(input, &mut batch);
    core.finish(batch)
}

impl AgentCore {
    /// `last_fence` and `records` are what an earlier run of the agent saved.
    pub(crate) fn new(
        info: AgentInfo,
        identity_token: IdentityToken,
        last_fence: Option<Fence>,
        records: Vec<TaskRecord>,
    ) -> Self {
        Self {
            info,
            has_dns: false,
            identity_token,
            tasks: records.into_iter().map(|record| (record.task().clone(), Task::new(record))).collect(),
            fences: FenceGuard::new(last_fence),
            last_fence: None,
            connection: ConnectionState::Disconnected,
            was_refused: false,
            held_ports: PortRanges::default(),
            conditions: AgentConditions::default(),
            routes_applied: None,
            orphaned_tasks: None,
            pending_stops: BTreeMap::new(),
            removed_tasks: VecDeque::new(),
            unsent_evidence: VecDeque::new(),
            removed_while_listing: BTreeSet::new(),
            is_listing: false,
            has_reported_no_volumes: false,
            is_resend_scheduled: false,
            is_shutting_down: false,
        }
    }

    fn live_tasks(&self) -> impl Iterator<Item = &Task> {
        self.tasks.values().filter(|task| !task.record.is_ended())
    }

    pub(crate) fn live_task_count(&self) -> usize {
        self.live_tasks().count()
    }

    /// Longest kill grace period of the live tasks.
    pub(crate) fn max_kill_grace(&self) -> Duration {
        self.live_tasks().map(|task| task.record.launch.kill_grace).max().unwrap_or_default()
    }

    /// Whether all tasks have ended, are acknowledged and removed.
    pub(crate) fn has_no_tasks(&self) -> bool {
        self.tasks.is_empty()
    }

    pub(crate) fn has_ended_tasks(&self) -> bool {
        self.tasks.values().any(|task| task.record.is_ended())
    }

    fn unacknowledged_updates(&self) -> impl Iterator<Item = &platformd_core::protocol::StatusUpdate> {
        self.tasks.values().flat_map(|task| &task.record.unacknowledged)
    }

    pub(crate) fn unacknowledged_count(&self) -> usize {
        self.unacknowledged_updates().count()
    }

    /// Ports of the agent's ranges that other programs use.
    pub(crate) fn held_ports(&self) -> &PortRanges {
        &self.held_ports
    }

    pub(crate) fn conditions(&self) -> &AgentConditions {
        &self.conditions
    }

    pub(crate) fn closed_service_ports(&self) -> usize {
        self.routes_applied.as_ref().map_or(0, |report| report.closed_ports.len())
    }

    pub(crate) fn last_fence(&self) -> Option<&Fence> {
        self.last_fence.as_ref()
    }

    pub(crate) fn is_registered(&self) -> bool {
        self.connection == ConnectionState::Registered
    }

    fn handle_input(&mut self, input: Input, batch: &mut EffectBatch) {
        match input {
            Input::AgentStarted => self.resume_tasks(batch),
            Input::AgentRemoved(fence) => self.on_agent_removed(&fence, batch),
            Input::Connected => self.register(batch),
            Input::Disconnected => self.connection = ConnectionState::Disconnected,
            Input::MessageReceived(message) => self.on_message(message, batch),
            Input::TasksListed(result) => self.on_tasks_listed(result, batch),
            Input::PortsScanned(ports) => self.set_held_ports(&ports, batch),
            Input::RuntimeChecked(reason) => {
                let runtime_unavailable = reason.as_deref().map(condition_message);
                self.set_conditions(
                    AgentConditions { runtime_unavailable, ..self.conditions.clone() },
                    batch,
                );
            }
            Input::DiskChecked(reason) => {
                let disk_pressure = reason.as_deref().map(condition_message);
                self.set_conditions(AgentConditions { disk_pressure, ..self.conditions.clone() }, batch);
            }
            Input::ProxyReported(report) => {
                if self.is_registered() {
                    batch.send(FromAgent::RoutesApplied(report.clone()));
                }
                self.routes_applied = Some(report);
            }
            Input::ImagesChecked(report) if self.is_registered() => {
                batch.send(FromAgent::Images(report));
            }
            Input::ImagesChecked(_) => {}
            Input::StopAllTasks => self.stop_all_tasks(batch),
            Input::PortConflict { task, ports } => self.on_port_conflict(&task, &ports, batch),
            Input::TaskStarted { task, mut result } => {
                self.hide_secrets(&task, result.as_mut().err().and_then(DriverError::message_mut));
                self.with_task(&task, |task| task.on_started(result, batch));
            }
            Input::TaskEnded { task, mut result } => {
                self.hide_secrets(&task, result.iter_mut().map(|ended| &mut ended.message));
                let boot_id = self.info.incarnation.boot_id.clone();
                self.with_task(&task, |task| task.on_wait_finished(result, &boot_id, batch));
            }
            Input::StopSent { task, result } => {
                self.with_task(&task, |task| task.on_stop_sent(result, batch));
            }
            Input::TaskReloaded { task, index, result } => {
                self.with_task(&task, |task| task.on_reloaded(index, result, batch));
            }
            Input::EvidenceCollected { task, evidence } => self.send_evidence(task, evidence, batch),
            Input::TaskRemoved { task, result } => self.on_removed(&task, result, batch),
            Input::ExecutorCalled { executor, call } => self.on_executor_call(&executor, call, batch),
            Input::VolumesListed(volumes) => self.report_volumes(volumes, batch),
            Input::VolumesChanged => batch.act(Effect::ListVolumes),
            Input::ProbeFinished { task, mut result } => {
                self.hide_secrets(&task, result.failure.iter_mut().chain(&mut result.response));
                self.with_task(&task, |task| task.on_probe_finished(&result, batch));
            }
            Input::ReadinessChecked { task, mut result } => {
                self.hide_secrets(&task, result.last_response.iter_mut().map(|response| &mut response.body));
                self.with_task(&task, |task| task.on_readiness_checked(result, batch));
            }
            Input::PortsChecked { task, is_listening } => {
                self.with_task(&task, |task| task.on_ports_checked(is_listening, batch));
            }
            Input::ReleaseChecked { task, mut obstacle } => {
                self.hide_secrets(&task, obstacle.iter_mut().map(|obstacle| &mut obstacle.output));
                self.with_task(&task, |task| task.on_release_checked(obstacle, batch));
            }
            Input::DataUnchanged(task) => self.with_task(&task, Task::on_data_unchanged),
            Input::TaskKept(task) => self.with_task(&task, |task| task.on_kept(batch)),
            Input::TimerFired(timer) => self.on_timer(timer, batch),
        }
    }

    fn with_task(&mut self, task: &TaskId, act: impl FnOnce(&mut Task)) {
        if let Some(task) = self.tasks.get_mut(task) {
            act(task);
        }
    }

    fn on_timer(&mut self, timer: Timer, batch: &mut EffectBatch) {
        let is_shutting_down = self.is_shutting_down;
        match timer {
            Timer::ResendStatuses => {
                self.is_resend_scheduled = false;
                self.resend_unacknowledged(batch);
            }
            Timer::ListTasks => self.list_tasks(batch),
            Timer::ReportSlowStart(task) => self.with_task(&task, |task| task.report_slow_start(batch)),
            Timer::RetryStart(task) if !is_shutting_down => {
                let waits = self
                    .record(&task)
                    .is_some_and(|it| it.stop.is_none() && self.has_stopping_writer(&it.launch));
                self.with_task(
                    &task,
                    |task| if waits { task.start_later(batch) } else { task.retry_start(batch) },
                );
            }
            Timer::RetryStart(_) => {}
            Timer::RetryWait(task) => self.with_task(&task, |task| task.wait_for_exit(batch)),
            Timer::RetryStop(task) => self.with_task(&task, |task| task.retry_stop(batch)),
            Timer::RetryReload(task) => self.with_task(&task, |task| task.retry_reload(batch)),
            Timer::RetryRemove(task) => self.with_task(&task, |task| task.remove_if_ended(batch)),
            Timer::CheckSubscription(task) => self.with_task(&task, |task| task.check_subscription(batch)),
            Timer::SignalExecutor(task) => self.with_task(&task, |task| task.send_stop(batch)),
            Timer::CheckReadiness(task) => self.with_task(&task, |task| task.check_readiness(batch)),
            Timer::CheckRelease(task) => self.with_task(&task, |task| task.check_release(batch)),
            Timer::EndTrial(task) => self.with_task(&task, |task| task.on_trial_timer(batch)),
        }
    }

    fn resume_tasks(&mut self, batch: &mut EffectBatch) {
        let boot_id = self.info.incarnation.boot_id.clone();
        for task in self.tasks.values_mut() {
            task.resume(&boot_id, batch);
        }
        self.end_tasks_of_ended(self.executors_in_use(), batch);
        self.list_tasks(batch);
    }

    fn list_tasks(&mut self, batch: &mut EffectBatch) {
        self.is_listing = true;
        batch.act(Effect::ListTasks);
    }

    fn register(&mut self, batch: &mut EffectBatch) {
        self.connection = ConnectionState::Registering;
        self.has_reported_no_volumes = false;
        let is_reported = |task: &&Task| !(task.record.is_ended() && task.record.unacknowledged.is_empty());
        batch.send(FromAgent::Register(Register {
            protocol: PROTOCOL_VERSION,
            cluster: self.fences.latest().map(|fence| fence.cluster.clone()),
            seen: self.fences.latest().cloned(),
            agent: self.info.clone(),
            // The event loop reads it.
            machine: String::new(),
            identity_token: self.identity_token.clone(),
            was_refused: self.was_refused,
            held_ports: self.held_ports.clone(),
            has_dns: self.has_dns,
            tasks: self.tasks.values().filter(is_reported).map(|task| task.record.report()).collect(),
        }));
    }

    fn on_message(&mut self, message: FromMaster, batch: &mut EffectBatch) {
        match message {
            FromMaster::Welcome { fence, .. } => {
                if self.accept_fence(&fence, batch) {
                    self.connection = ConnectionState::Registered;
                    self.was_refused = false;
                    // Always sent, since the leader may still have conditions of an earlier run.
                    batch.send(FromAgent::Conditions { conditions: self.conditions.clone() });
                    self.routes_applied
                        .iter()
                        .for_each(|report| batch.send(FromAgent::RoutesApplied(report.clone())));
                    self.resend_unacknowledged(batch);
                    for (task, evidence) in std::mem::take(&mut self.unsent_evidence) {
                        self.send_evidence(task, evidence, batch);
                    }
                    self.report_orphaned_tasks(batch);
                }
            }
            FromMaster::Assign { fence, full, tasks } => {
                if self.accept_fence(&fence, batch) && self.fences.accepts_assignments(&fence) {
                    self.on_assignments(full, tasks, batch);
                }
            }
            FromMaster::Acknowledge { fence, updates } => {
                if self.accept_fence(&fence, batch) {
                    for id in updates {
                        self.with_task(&id.task, |task| task.on_update_acknowledged(id.seq, batch));
                    }
                }
            }
            FromMaster::HeartbeatAck { fence, .. } => {
                self.accept_fence(&fence, batch);
            }
            FromMaster::Routes(routes) => {
                if self.accept_fence(&routes.fence, batch) {
                    batch.act(Effect::UpdateRoutes(routes));
                }
            }
            FromMaster::Settings { fence, settings } => {
                if self.accept_fence(&fence, batch) {
                    batch.act(Effect::ApplySettings(settings));
                }
            }
            FromMaster::SendCatalog => batch.act(Effect::SendCatalog),
            FromMaster::Catalog(changes) => {
                if self.accept_fence(&changes.fence, batch) {
                    batch.act(Effect::UpdateCatalog(changes));
                }
            }
            FromMaster::ChangeVolumes { fence, actions } => {
                if self.accept_fence(&fence, batch) {
                    self.change_volumes(actions, batch);
                }
            }
            FromMaster::ImageVolumes { fence, statuses } => {
                if self.accept_fence(&fence, batch) {
                    batch.act(Effect::ExpireImageVolumes { epoch: fence.epoch, statuses });
                }
            }
            FromMaster::PullImages { fence, pull } => {
                if self.accept_fence(&fence, batch) {
                    batch.act(Effect::PullImages(pull));
                }
            }
            FromMaster::RemoveImages { fence, images } => {
                if self.accept_fence(&fence, batch) {
                    batch.act(Effect::RemoveImages(images));
                }
            }
            FromMaster::ExecutorMessage { fence, executor, data } => {
                if self.accept_fence(&fence, batch) {
                    self.send_to_executor(&executor, &data, batch);
                }
            }
            FromMaster::Refuse { .. } => self.was_refused = true,
            FromMaster::Redirect { .. } | FromMaster::Measure(_) => {} // Handled outside the core.
        }
    }

    /// Returns whether `fence` is from the current leader. Otherwise disconnects from the master.
    fn accept_fence(&mut self, fence: &Fence, batch: &mut EffectBatch) -> bool {
        match self.fences.verify(fence) {
            FenceCheck::Current => {}
            FenceCheck::Newer => batch.fence = Some(fence.clone()),
            FenceCheck::Stale(reason) => {
                batch.act(Effect::Disconnect(reason));
                return false;
            }
        }
        self.last_fence = Some(fence.clone());
        true
    }

    fn on_assignments(&mut self, is_full: bool, mut assignments: Vec<Assignment>, batch: &mut EffectBatch) {
        if is_full {
            self.warn_about_unassigned_tasks(&assignments, batch);
        }
        // Executors come before their tasks, and the stop of a writer before the start of the next one.
        let is_later =
            |launch: &TaskLaunch| launch.in_executor().is_some() || launch.project_mounts().next().is_some();
        assignments.sort_by_key(|it| matches!(it, Assignment::Run(launch) if is_later(launch)));
        for assignment in assignments {
            match assignment {
                Assignment::Run(launch) => self.run_task(self.with_gpus(*launch), batch),
                Assignment::Stop { task, reason, grace } => self.stop_task(&task, &reason, grace, batch),
            }
        }
    }

    pub(crate) fn record(&self, task: &TaskId) -> Option<&TaskRecord> {
        self.tasks.get(task).map(|task| &task.record)
    }

    /// Tasks that are missing in a full list keep running: only an explicit stop ends a task.
    fn warn_about_unassigned_tasks(&self, assignments: &[Assignment], batch: &mut EffectBatch) {
        let assigned: BTreeSet<&TaskId> = assignments.iter().map(Assignment::task).collect();
        for task in self.live_tasks().map(|task| task.record.task()) {
            if !assigned.contains(task) {
                batch.warn(format!("task {task} runs here but is not assigned by the leader; keeping it"));
            }
        }
    }

    fn run_task(&mut self, launch: TaskLaunch, batch: &mut EffectBatch) {
        let id = launch.task.clone();
        if let Some(task) = self.tasks.get_mut(&id) {
            return task.reload(launch, batch);
        }
        if self.is_shutting_down {
            return;
        }
        if !is_valid_file_name(&id) {
            return batch.warn(format!("rejected task {id:?}: its id is not a valid file name"));
        }
        let mut task = Task::new(TaskRecord::accepted(launch, &self.info.incarnation.boot_id, batch.now));
        let is_orphan = self.orphaned_tasks.as_mut().is_some_and(|orphans| orphans.remove(&id).is_some());
        // Until the drivers have listed their tasks, any task may exist.
        task.may_exist = is_orphan || self.orphaned_tasks.is_none();
        let final_status = self.removed_tasks.iter().find(|(removed, _)| *removed == id);
        if let Some((_, status)) = final_status {
            batch.send_update(task.record.queue_update(status.clone()));
        } else if task.record.launch.in_executor().is_some() {
            self.launch_in_executor(&mut task, batch);
        } else if self.info.refuses_processes && !is_orphan && task.record.launch.has_process() {
            task.finish(TaskState::Failed, CONTAINERS_ONLY, None, batch);
        } else if !task.may_exist
            && let Some(reason) = &self.conditions.disk_pressure
        {
            let message = format!("rejected by the agent: {reason}");
            task.finish(TaskState::Dropped, &message, None, batch);
        } else if !is_orphan && self.has_stopping_writer(&task.record.launch) {
            task.start_later(batch);
        } else {
            task.start(!is_orphan, batch);
        }
        self.tasks.insert(id, task);
    }

    fn stop_task(&mut self, id: &TaskId, reason: &str, grace: Option<Duration>, batch: &mut EffectBatch) {
        if let Some(task) = self.tasks.get_mut(id) {
            task.record.launch.kill_grace = grace.unwrap_or(task.record.launch.kill_grace);
            return task.request_stop(reason, batch);
        }
        if !is_valid_file_name(id) {
            return;
        }
        let Some(orphaned_tasks) = &mut self.orphaned_tasks else {
            self.pending_stops.insert(id.clone(), reason.to_owned());
            return;
        };
        let mut record = TaskRecord::with_id_only(id, &self.info.incarnation.boot_id, batch.now);
        record.handle = orphaned_tasks.remove(id);
        let is_orphan = record.handle.is_some();
        let mut task = Task::new(record);
        if is_orphan {
            task.request_stop(reason, batch);
        } else {
            let message = format!("{reason}; the task was no longer on this agent");
            task.finish(TaskState::Killed, &message, None, batch);
        }
        self.tasks.insert(id.clone(), task);
    }

    fn on_port_conflict(&mut self, task: &TaskId, ports: &[PortInUse], batch: &mut EffectBatch) {
        // End the task first, because `set_held_ports` ignores the ports of live tasks.
        self.with_task(task, |task| task.on_port_conflict(ports, batch));
        let in_use = PortRanges::of(ports.iter().map(|conflict| conflict.port));
        self.set_held_ports(&self.held_ports.plus(&in_use), batch);
    }

    fn set_held_ports(&mut self, in_use: &PortRanges, batch: &mut EffectBatch) {
        let held_ports = in_use.minus(&self.task_ports());
        if held_ports == self.held_ports {
            return;
        }
        self.held_ports = held_ports.clone();
        if self.is_registered() {
            batch.send(FromAgent::HeldPorts { ports: held_ports });
        }
    }

    fn set_conditions(&mut self, conditions: AgentConditions, batch: &mut EffectBatch) {
        if conditions == self.conditions {
            return;
        }
        let previous = std::mem::replace(&mut self.conditions, conditions);
        if self.is_registered() {
            batch.send(FromAgent::Conditions { conditions: self.conditions.clone() });
        }
        if previous.runtime_unavailable.is_some() && self.conditions.runtime_unavailable.is_none() {
            for task in self.tasks.values_mut().filter(|task| task.record.launch.needs_runtime()) {
                if !self.is_shutting_down {
                    task.retry_start(batch);
                }
                task.retry_stop(batch);
            }
        }
    }

    /// The leader ignores evidence that precedes the status update about the failure.
    fn send_evidence(&mut self, task: TaskId, evidence: Evidence, batch: &mut EffectBatch) {
        if self.is_registered() {
            // Unlike `send`, `act` puts the message after the status updates of this batch.
            return batch.act(Effect::Send(FromAgent::Evidence { task, evidence }));
        }
        self.unsent_evidence.push_back((task, evidence));
        if self.unsent_evidence.len() > UNSENT_EVIDENCE_MAX {
            self.unsent_evidence.pop_front();
        }
    }

    fn on_removed(&mut self, id: &TaskId, result: Result<(), DriverError>, batch: &mut EffectBatch) {
        let Some(task) = self.tasks.get_mut(id) else { return };
        if !task.on_removed(result, batch) {
            return;
        }
        let Some(task) = self.tasks.remove(id) else { return };
        batch.act(Effect::DeleteRecord(id.clone()));
        if task.record.launch.has_persistent_volumes() {
            batch.act(Effect::ListVolumes); // The app may have been deleted.
        }
        if self.is_listing {
            self.removed_while_listing.insert(id.clone());
        }
        self.removed_tasks.push_back((id.clone(), task.record.status));
        if self.removed_tasks.len() > REMOVED_TASKS_MAX {
            self.removed_tasks.pop_front();
        }
    }

    fn resend_unacknowledged(&self, batch: &mut EffectBatch) {
        batch.resend_updates(self.unacknowledged_updates().cloned());
    }

    fn stop_all_tasks(&mut self, batch: &mut EffectBatch) {
        self.is_shutting_down = true;
        for task in self.tasks.values_mut() {
            task.request_stop("the agent is shutting down", batch);
        }
    }

    fn finish(&mut self, mut batch: EffectBatch) -> Vec<Effect> {
        self.end_tasks_of_ended(self.changed_executors(&batch), &mut batch);
        let is_resend_due = self.is_registered() && !self.is_resend_scheduled;
        if is_resend_due && self.unacknowledged_updates().next().is_some() {
            self.is_resend_scheduled = true;
            batch.start_timer(RESEND_INTERVAL, Timer::ResendStatuses);
        }
        batch.into_effects(&self.tasks, self.is_registered())
    }
}
