//! Lifecycle of one task: stop, end and removal. `task_start` handles the start, and `task_reload` handles reloads.
//!
//! A [`Task`] consists of the record on disk and the operations in progress.

use std::collections::BTreeMap;
use std::time::Duration;

use super::effect::{Effect, Timer};
use super::effect_batch::{EffectBatch, next_status};
use super::exit_text;
use super::health_evaluation::{self, ProbeResult};
use super::record::TaskRecord;
use super::task_network::TaskNetwork;
use crate::driver_types::{DriverError, Ended, TaskHandle};
use platformd_core::domain::{Exit, FailedResponse, HealthProtocol, TaskLaunch, TaskState, TaskStatus};

/// Longest output of a check in the message of a task.
const CHECK_OUTPUT_CHARS_MAX: usize = 200;
/// Early probes of a command go on for a whole interval. After this time, their failures are reported.
const EARLY_FAILURE_DELAY: Duration = Duration::from_secs(5);

/// First delay after a failed driver call. Doubles up to [`RETRY_DELAY_MAX`].
const RETRY_DELAY: Duration = Duration::from_millis(500);
const RETRY_DELAY_MAX: Duration = Duration::from_secs(30);
/// Maximum number of attempts to remove an ended task, which take about five minutes. While the runtime is
/// unavailable, the counter stops at half of this, so the agent keeps trying.
const REMOVE_ATTEMPTS_MAX: u32 = 15;

pub(crate) struct Task {
    pub(crate) record: TaskRecord,
    /// Whether the task was started, or may have been: an attempt without a response may have created it.
    pub(crate) may_exist: bool,

    pub(crate) is_starting: bool,
    /// Whether this is an executor whose stream is open.
    pub(crate) is_subscribed: bool,
    is_waiting_for_exit: bool,
    is_stopping: bool,
    is_removing: bool,
    pub(crate) is_start_retry_scheduled: bool,
    is_stop_retry_scheduled: bool,
    /// Configuration that the task does not have yet. See `task_reload`.
    pub(crate) newer_launch: Option<Box<TaskLaunch>>,
    pub(crate) is_reloading: bool,
    /// Number of consecutive failed driver calls.
    pub(crate) failed_attempts: u32,
    /// The final message, while the task is being withdrawn. See `data_trial`.
    pub(crate) withdrawal: Option<String>,
    pub(crate) has_unchanged_data: bool,
    /// The latest response to each health check that failed.
    failed_responses: BTreeMap<u32, String>,
}

impl Task {
    pub(crate) fn new(record: TaskRecord) -> Self {
        Self {
            record,
            may_exist: true,

            is_starting: false,
            is_subscribed: false,
            is_waiting_for_exit: false,
            is_stopping: false,
            is_removing: false,
            is_start_retry_scheduled: false,
            is_stop_retry_scheduled: false,
            newer_launch: None,
            is_reloading: false,
            failed_attempts: 0,
            withdrawal: None,
            has_unchanged_data: false,
            failed_responses: BTreeMap::new(),
        }
    }

    /// Continues after a restart of the agent.
    pub(crate) fn resume(&mut self, boot_id: &str, batch: &mut EffectBatch) {
        if self.record.is_ended() {
            if self.record.unacknowledged.is_empty() {
                self.remove_if_ended(batch);
            }
            return;
        }
        if self.record.launch.in_executor().is_some() {
            return; // It continues when its executor subscribes again.
        }
        let is_container = self.record.handle.as_ref().is_some_and(TaskHandle::needs_runtime);
        if self.record.boot_id != boot_id && !is_container {
            return self.finish(TaskState::Lost, exit_text::HOST_REBOOTED, None, batch);
        }
        match (&self.record.handle, &self.record.stop) {
            (None, None) => return self.start(false, batch),
            (_, Some(_)) => self.send_stop(batch),
            (Some(_), None) => {
                self.expect_subscription(batch);
                self.start_health_checks(false, batch);
                self.check_release(batch);
                self.schedule_readiness_check(batch);
                self.schedule_trial_deadline(batch);
            }
        }
        self.wait_for_exit(batch);
    }

    /// Reports the task as killing and stops it. Later calls have no effect.
    pub(crate) fn request_stop(&mut self, reason: &str, batch: &mut EffectBatch) {
        if self.stop_through_executor(reason, batch) || self.record.is_ended() || self.record.stop.is_some() {
            return;
        }
        self.record.stop = Some(reason.to_owned());
        if self.has_checks() {
            batch.act(Effect::StopHealthChecks(self.record.task().clone()));
        }
        self.set_status(TaskState::Killing, reason, batch);
        if self.is_starting {
            // `on_started` stops the task. A concurrent stop could miss what the start creates.
            batch.act(Effect::CancelStart(self.record.task().clone()));
        } else if self.may_exist {
            self.send_stop(batch);
            self.wait_for_exit(batch);
        } else {
            self.finish_killed(None, batch);
        }
    }

    pub(crate) fn retry_stop(&mut self, batch: &mut EffectBatch) {
        if std::mem::take(&mut self.is_stop_retry_scheduled) {
            self.send_stop(batch);
        }
    }

    pub(crate) fn send_stop(&mut self, batch: &mut EffectBatch) {
        let is_stop_requested = self.record.stop.is_some() && !self.record.is_ended();
        if is_stop_requested && !self.is_starting && !self.is_stopping {
            self.is_stopping = true;
            let (handle, grace) = (self.record.handle_or_id_only(), self.record.launch.kill_grace);
            batch.act(Effect::StopTask { handle, grace });
        }
    }

    pub(crate) fn on_stop_sent(&mut self, result: Result<(), DriverError>, batch: &mut EffectBatch) {
        self.is_stopping = false;
        match result {
            Ok(()) | Err(DriverError::Missing) => self.wait_for_exit(batch),
            Err(_) if self.record.is_ended() => {}
            Err(error) => {
                let task = self.record.task().clone();
                batch.warn(format!("cannot stop task {task}: {error}; retrying"));
                self.is_stop_retry_scheduled = true;
                batch.start_timer(self.next_retry_delay(), Timer::RetryStop(task));
            }
        }
    }

    /// Waits for the end of a task that was started or stopped.
    pub(crate) fn wait_for_exit(&mut self, batch: &mut EffectBatch) {
        let can_end = self.record.handle.is_some() || self.record.stop.is_some();
        if can_end && !self.is_waiting_for_exit && !self.is_starting && !self.record.is_ended() {
            self.is_waiting_for_exit = true;
            batch.act(Effect::WaitForTask(self.record.handle_or_id_only()));
        }
    }

    pub(crate) fn on_wait_finished(
        &mut self,
        result: Result<Ended, DriverError>,
        boot_id: &str,
        batch: &mut EffectBatch,
    ) {
        self.is_waiting_for_exit = false;
        if self.record.is_ended() || result.as_ref().is_ok_and(|ended| self.finish_withdrawn(ended, batch)) {
            return;
        }
        let was_rebooted = self.record.boot_id != boot_id;
        match result {
            Ok(ended) if self.record.stop.is_some() => self.finish_killed(Some(ended.exit), batch),
            Err(DriverError::Missing | DriverError::Interrupted(_)) if self.record.stop.is_some() => {
                self.finish_killed(None, batch);
            }
            Ok(ended) if was_rebooted => {
                self.finish(TaskState::Lost, exit_text::HOST_REBOOTED, Some(ended.exit), batch);
            }
            Err(DriverError::Missing) => {
                let message = if was_rebooted { exit_text::HOST_REBOOTED } else { exit_text::MISSING };
                self.finish(TaskState::Lost, message, None, batch);
            }
            // Unlike `Lost`, `Killed` does not delay the next launch.
            Err(DriverError::Interrupted(reason)) => self.finish(TaskState::Killed, reason, None, batch),
            Ok(ended) => {
                let is_success = ended.exit.code == Some(0) && !ended.exit.out_of_memory;
                let state = if is_success { TaskState::Finished } else { TaskState::Failed };
                let message = exit_text::describe(&ended, &self.record.launch);
                self.finish(state, &message, Some(ended.exit), batch);
            }
            Err(_) => {
                // The task may still be running.
                let timer = Timer::RetryWait(self.record.task().clone());
                batch.start_timer(self.next_retry_delay(), timer);
            }
        }
    }

    pub(crate) fn on_probe_finished(&mut self, result: &ProbeResult, batch: &mut EffectBatch) {
        if self.record.status.state != TaskState::Running || self.withdrawal.is_some() {
            return;
        }
        let launch_check = self.record.launch.health_checks.iter().find(|check| check.index == result.check);
        let Some(check) = launch_check.map(|launch| launch.check.clone()) else { return };
        self.failed_responses.extend(result.response.clone().map(|response| (result.check, response)));
        let since = self.record.running_since.unwrap_or(batch.now);
        let health = &mut self.record.status.health;
        let should_report = health_evaluation::evaluate(&check, health, result, since, batch.now);
        self.begin_release_check(batch);
        let ready = self.passes_checks();
        let is_ready_changed = std::mem::replace(&mut self.record.status.ready, ready) != ready;
        let is_slow =
            check.protocol == HealthProtocol::Command && batch.now.since(since) >= EARLY_FAILURE_DELAY;
        if should_report || is_ready_changed {
            self.set_status(TaskState::Running, "", batch);
        } else if let Some(cause) = result.failure.as_ref().filter(|_| !result.is_early || is_slow)
            && self.record.status.health.iter().all(|reported| reported.check != result.check)
        {
            let output = result.response.as_deref().filter(|_| check.protocol == HealthProtocol::Command);
            self.report_ignored_failure(cause, output, check.grace_period, batch);
        }
        if self.record.status.health.iter().any(|result| result.must_replace) {
            self.end_trial(batch);
        }
    }

    /// A failure in the grace period does not count as a health result, but it explains why a deployment waits.
    /// Another `output` alone is not reported, since it may change with every probe.
    fn report_ignored_failure(
        &mut self,
        cause: &str,
        output: Option<&str>,
        grace_period: Duration,
        batch: &mut EffectBatch,
    ) {
        let seconds = grace_period.as_secs();
        let message =
            format!("{cause}; failures do not count for the first {seconds} s (gracePeriodSeconds)");
        if !self.record.status.message.starts_with(&message) {
            self.set_status(TaskState::Running, &with_last_line(message, output.unwrap_or_default()), batch);
        }
    }

    /// Sets and reports the final status.
    pub(crate) fn finish(
        &mut self,
        state: TaskState,
        message: &str,
        exit: Option<Exit>,
        batch: &mut EffectBatch,
    ) {
        if self.has_checks() && self.record.stop.is_none() {
            batch.act(Effect::StopHealthChecks(self.record.task().clone()));
        }
        self.failed_attempts = 0;
        let status = next_status(&self.record.status, state, batch.now, message);
        let data_verdict = self.final_data_verdict();
        batch.send_update(self.record.queue_update(TaskStatus { exit, data_verdict, ..status }));
        let is_unhealthy = self.record.status.health.iter().any(|result| !result.alive);
        if exit.is_some() && state != TaskState::Lost && (self.record.stop.is_none() || is_unhealthy) {
            let responses = std::mem::take(&mut self.failed_responses).into_iter();
            let responses = responses.map(|(check, body)| FailedResponse { check, body }).collect();
            let secrets = self.record.secrets();
            batch.act(Effect::CollectEvidence {
                handle: self.record.handle_or_id_only(),
                responses,
                secrets,
            });
        }
    }

    pub(crate) fn finish_killed(&mut self, exit: Option<Exit>, batch: &mut EffectBatch) {
        let message = self.record.stop.clone().unwrap_or_default();
        self.finish(TaskState::Killed, &message, exit, batch);
    }

    /// Does not save the record. After a restart, the agent sends the update again, which is harmless.
    pub(crate) fn on_update_acknowledged(&mut self, seq: u64, batch: &mut EffectBatch) {
        self.record.acknowledge(seq);
        if self.record.unacknowledged.is_empty() {
            self.remove_if_ended(batch);
        }
    }

    /// Removes the files or the container of an ended task.
    pub(crate) fn remove_if_ended(&mut self, batch: &mut EffectBatch) {
        if self.record.is_ended() && !self.is_removing {
            self.is_removing = true;
            // The launch of an orphan is unknown.
            let secrets = (!self.record.launch.app.is_empty()).then(|| self.record.secrets());
            batch.act(Effect::RemoveTask(self.record.handle_or_id_only().with_secrets(secrets.as_ref())));
        }
    }

    /// Returns whether the record can be deleted. Otherwise retries the removal later.
    pub(crate) fn on_removed(&mut self, result: Result<(), DriverError>, batch: &mut EffectBatch) -> bool {
        self.is_removing = false;
        let error = match result {
            Ok(()) | Err(DriverError::Missing) => return true,
            Err(error) => error,
        };
        let task = self.record.task().clone();
        if matches!(error, DriverError::Unavailable { .. }) {
            self.failed_attempts = self.failed_attempts.min(REMOVE_ATTEMPTS_MAX / 2);
        } else {
            // It may still run, for example after a start that the runtime reported as failed.
            let (handle, grace) = (self.record.handle_or_id_only(), self.record.launch.kill_grace);
            batch.act(Effect::StopTask { handle, grace });
        }
        if self.failed_attempts >= REMOVE_ATTEMPTS_MAX {
            batch.warn(format!("cannot remove task {task}: {error}; remove its files or container manually"));
            return true;
        }
        batch.start_timer(self.next_retry_delay(), Timer::RetryRemove(task));
        false
    }

    pub(crate) fn set_status(&mut self, state: TaskState, message: &str, batch: &mut EffectBatch) {
        let status = next_status(&self.record.status, state, batch.now, message);
        batch.send_update(self.record.queue_update(status));
    }

    /// Reports a change of a running task, and keeps its message.
    pub(crate) fn report_running(&mut self, batch: &mut EffectBatch) {
        let message = self.record.status.message.clone();
        self.set_status(TaskState::Running, &message, batch);
    }

    pub(crate) fn start_health_checks(&self, is_new_task: bool, batch: &mut EffectBatch) {
        if self.has_checks() {
            let launch = &self.record.launch;
            let checks = launch.health_checks.iter().cloned();
            batch.act(Effect::StartHealthChecks {
                task: self.record.task().clone(),
                checks: checks.map(|check| (self.record.health_check_target(check.index), check)).collect(),
                readiness_check: launch
                    .readiness_check
                    .clone()
                    .filter(|check| check.repeats || !self.has_passed_readiness_check()),
                network: TaskNetwork::of(&self.record),
                is_new_task,
            });
        }
    }

    pub(crate) fn has_checks(&self) -> bool {
        let launch = &self.record.launch;
        !launch.health_checks.is_empty() || launch.readiness_check.is_some()
    }

    pub(crate) fn next_retry_delay(&mut self) -> Duration {
        let delay = RETRY_DELAY.saturating_mul(1 << self.failed_attempts.min(6)).min(RETRY_DELAY_MAX);
        self.failed_attempts = self.failed_attempts.saturating_add(1);
        delay
    }
}

/// Adds the end of a check's output, if it has any.
pub(crate) fn with_last_line(mut message: String, output: &str) -> String {
    if let Some(line) = output.lines().rfind(|line| !line.trim().is_empty()) {
        message.push_str("; its output ends with: ");
        message.extend(line.trim().chars().take(CHECK_OUTPUT_CHARS_MAX));
    }
    message
}
