//! The trial of a writer with a new image: whether it has changed its data when it ends, or fails to become ready.
//!
//! Only unchanged data lets the leader start the old image again, so every doubt counts as a change.

use super::effect::{Effect, Timer};
use super::effect_batch::EffectBatch;
use super::task::Task;
use crate::driver_types::Ended;
use platformd_core::domain::{DataTrial, DataVerdict, TaskState, Timestamp};

impl Task {
    /// `None` if the task is not, or no longer, to be withdrawn.
    fn trial_deadline(&self) -> Option<Timestamp> {
        let record = &self.record;
        let is_open = record.status.state == TaskState::Running
            && record.status.data_verdict.is_none()
            && !record.was_ready
            && self.withdrawal.is_none();
        Some(record.running_since?.plus(record.launch.data_trial?.deadline?)).filter(|_| is_open)
    }

    pub(crate) fn schedule_trial_deadline(&self, batch: &mut EffectBatch) {
        if let Some(deadline) = self.trial_deadline() {
            batch.start_timer(deadline.since(batch.now), Timer::EndTrial(self.record.task().clone()));
        }
    }

    pub(crate) fn set_trial(&mut self, trial: Option<DataTrial>, batch: &mut EffectBatch) {
        if self.record.launch.data_trial != trial && !self.record.is_ended() {
            self.record.launch.data_trial = trial;
            batch.save(self.record.task());
            self.schedule_trial_deadline(batch);
        }
    }

    pub(crate) fn on_trial_timer(&mut self, batch: &mut EffectBatch) {
        if self.trial_deadline().is_some_and(|deadline| deadline <= batch.now) {
            self.end_trial(batch);
        } else {
            self.schedule_trial_deadline(batch);
        }
    }

    /// Has the task killed unless it has changed its data. Does nothing without a trial that has a deadline.
    pub(crate) fn end_trial(&mut self, batch: &mut EffectBatch) {
        if self.trial_deadline().is_none() {
            return;
        }
        let seconds = self.running_for(batch).as_secs();
        let cause = self.unready_cause().map(|cause| format!(": {cause}")).unwrap_or_default();
        self.withdrawal =
            Some(format!("not ready after {seconds} s{cause}; it was stopped, and had changed no data"));
        // Checks would fail in the pause, and must not make a task ready that is about to be killed.
        if self.has_checks() {
            batch.act(Effect::StopHealthChecks(self.record.task().clone()));
        }
        batch.act(Effect::WithdrawTask(self.record.handle_or_id_only()));
    }

    fn unready_cause(&self) -> Option<&str> {
        let status = &self.record.status;
        let mut failed = status.health.iter().filter(|result| !result.alive);
        let cause = failed.find_map(|result| result.last_failure_cause.as_deref());
        // Failures within the grace period are in the message.
        let cause = cause.or(Some(status.message.as_str()).filter(|message| !message.is_empty()));
        cause.or(status.readiness.as_ref().and_then(|result| result.release_obstacle.as_deref()))
    }

    /// The task has changed its data, or could not be paused.
    pub(crate) fn on_kept(&mut self, batch: &mut EffectBatch) {
        self.withdrawal = None;
        if self.record.status.state == TaskState::Running {
            self.record.status.data_verdict = Some(DataVerdict::Changed);
            self.report_running(batch);
            self.start_health_checks(false, batch);
        }
    }

    /// Precedes the end of the task. This comparison decides, since a pause can end just before the kill.
    pub(crate) fn on_data_unchanged(&mut self) {
        self.has_unchanged_data = true;
    }

    /// Returns whether the end was that of a withdrawal.
    pub(crate) fn finish_withdrawn(&mut self, ended: &Ended, batch: &mut EffectBatch) -> bool {
        let is_withdrawn =
            self.has_unchanged_data && self.record.stop.is_none() && ended.exit.code != Some(0);
        let Some(message) = self.withdrawal.take().filter(|_| is_withdrawn) else { return false };
        self.record.status.data_verdict = Some(DataVerdict::Withdrawn);
        self.finish(TaskState::Failed, &message, Some(ended.exit), batch);
        true
    }

    pub(crate) fn final_data_verdict(&self) -> Option<DataVerdict> {
        let record = &self.record;
        // A pod's first container may have run before the start of the second one failed.
        let has_never_run = !self.may_exist && record.launch.containers.is_empty();
        let is_unchanged = self.has_unchanged_data || has_never_run;
        let verdict = if is_unchanged { DataVerdict::Unchanged } else { DataVerdict::Changed };
        record.status.data_verdict.or(record.launch.data_trial.map(|_| verdict))
    }
}
