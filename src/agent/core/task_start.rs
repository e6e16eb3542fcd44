//! Start of one task. Retries while the runtime is unavailable, and eventually reports the task as failed.
//!
//! Reports a failure only if no attempt can have created the task, since the masters then start a replacement.

use std::time::Duration;

use super::effect::{Effect, PortInUse, Timer};
use super::effect_batch::EffectBatch;
use super::task::Task;
use crate::driver_types::{DriverError, Started};
use platformd_core::domain::{TaskId, TaskState};

/// Time after which a start is reported as `TASK_STARTING`. Usually an image is being pulled.
const SLOW_START_DELAY: Duration = Duration::from_secs(1);
/// Interval at which a task checks whether an earlier writer of its volume has ended.
const WRITER_CHECK_DELAY: Duration = Duration::from_millis(250);
/// Maximum number of attempts while the runtime is unavailable. They span 7.5 s; Docker restarts within about 2 s.
const START_ATTEMPTS_MAX: u32 = 5;

pub(crate) const CONTAINERS_ONLY: &str =
    "this agent runs containers only; give the app an image, or start the agent with --runtime auto";

/// Task ids are used as names of files and containers.
const TASK_ID_BYTES_MAX: usize = 240;

pub(crate) fn is_valid_file_name(task: &TaskId) -> bool {
    let text = task.as_str();
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'-' | b'_');
    !text.is_empty()
        && text.len() <= TASK_ID_BYTES_MAX
        && !text.starts_with('.')
        && text.bytes().all(is_allowed)
}

impl Task {
    /// `check_ports`: whether to fail if the task's host ports are in use. Must be false if the task may already use them.
    pub(crate) fn start(&mut self, check_ports: bool, batch: &mut EffectBatch) {
        batch.save(self.record.task());
        self.send_start(check_ports, batch);
        batch.start_timer(SLOW_START_DELAY, Timer::ReportSlowStart(self.record.task().clone()));
    }

    /// Tries again shortly, while another task has to end first.
    pub(crate) fn start_later(&mut self, batch: &mut EffectBatch) {
        if !std::mem::replace(&mut self.is_start_retry_scheduled, true) {
            batch.save(self.record.task());
        }
        batch.start_timer(WRITER_CHECK_DELAY, Timer::RetryStart(self.record.task().clone()));
    }

    fn send_start(&mut self, check_ports: bool, batch: &mut EffectBatch) {
        self.is_starting = true;
        let launch = Box::new(self.record.launch.clone());
        batch.act(Effect::StartTask { launch, check_ports });
    }

    pub(crate) fn retry_start(&mut self, batch: &mut EffectBatch) {
        let is_scheduled = std::mem::take(&mut self.is_start_retry_scheduled);
        if is_scheduled && self.record.stop.is_none() && !self.record.is_ended() {
            self.send_start(!self.may_exist, batch);
        }
    }

    pub(crate) fn report_slow_start(&mut self, batch: &mut EffectBatch) {
        if self.is_starting && self.record.status.state == TaskState::Staging {
            self.set_status(TaskState::Starting, "starting; the image may still be pulled", batch);
        }
    }

    pub(crate) fn on_started(&mut self, result: Result<Started, DriverError>, batch: &mut EffectBatch) {
        self.is_starting = false;
        if self.record.is_ended() {
            return;
        }
        match result {
            Ok(started) => self.on_running(started, batch),
            Err(DriverError::Unavailable { driver_name, reason, had_no_effect }) => {
                self.may_exist |= !had_no_effect;
                self.on_runtime_unavailable(&format!("{driver_name} does not answer: {reason}"), batch);
            }
            Err(DriverError::Stalled(reason)) if self.may_exist || self.record.stop.is_some() => {
                self.on_runtime_unavailable(&reason, batch);
            }
            Err(DriverError::Stalled(reason)) => {
                self.finish(TaskState::Dropped, &format!("could not be started: {reason}"), None, batch);
            }
            Err(_) if self.record.stop.is_some() => self.finish_killed(None, batch),
            Err(error) => self.finish(TaskState::Failed, &error.to_string(), None, batch),
        }
    }

    fn on_running(&mut self, started: Started, batch: &mut EffectBatch) {
        self.failed_attempts = 0;
        self.may_exist = true;
        self.record.handle = Some(started.handle);
        self.record.running_since = Some(batch.now);
        self.record.status.ip_addresses = started.ip_addresses;
        let launch = &self.record.launch;
        let is_checked =
            launch.readiness_check.is_some() || launch.release_check.is_some() && !self.has_checks();
        self.record.status.readiness = is_checked.then(Box::default);
        if self.record.stop.is_some() {
            batch.save(self.record.task());
            self.send_stop(batch);
        } else {
            self.set_status(TaskState::Running, "", batch);
            self.expect_subscription(batch);
            self.start_health_checks(true, batch);
            self.check_release(batch);
            self.schedule_readiness_check(batch);
            self.schedule_trial_deadline(batch);
            self.send_reload(batch);
        }
        self.wait_for_exit(batch);
    }

    fn on_runtime_unavailable(&mut self, reason: &str, batch: &mut EffectBatch) {
        if self.record.stop.is_some() {
            if !self.may_exist {
                return self.finish_killed(None, batch);
            }
            self.send_stop(batch);
            return self.wait_for_exit(batch);
        }
        if !self.may_exist && self.failed_attempts + 1 >= START_ATTEMPTS_MAX {
            let message = format!("could not be started: {reason}");
            // `Dropped` rather than `Failed`, since the task did not cause this.
            return self.finish(TaskState::Dropped, &message, None, batch);
        }
        let message = if self.may_exist {
            format!("may be running; will be checked once the runtime is available: {reason}")
        } else {
            format!("waiting for the runtime: {reason}")
        };
        if self.record.status.message != message {
            batch.warn(format!("task {}: {message}", self.record.task()));
            self.set_status(self.record.status.state, &message, batch);
        }
        self.is_start_retry_scheduled = true;
        batch.start_timer(self.next_retry_delay(), Timer::RetryStart(self.record.task().clone()));
    }

    pub(crate) fn on_port_conflict(&mut self, ports: &[PortInUse], batch: &mut EffectBatch) {
        self.is_starting = false;
        if self.record.is_ended() {
            return;
        }
        if self.record.stop.is_some() {
            return self.finish_killed(None, batch);
        }
        let describe = |conflict: &PortInUse| match &conflict.process {
            Some(process) => format!("{} (by {process})", conflict.port),
            None => conflict.port.to_string(),
        };
        let ports: Vec<String> = ports.iter().map(describe).collect();
        let message = format!("host port already in use: {}", ports.join(", "));
        // The masters learn which ports are in use, and place the instance where its ports are free.
        self.finish(TaskState::Dropped, &message, None, batch);
    }
}
