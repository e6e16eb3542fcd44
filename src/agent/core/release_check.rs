//! Keeps a new version of a Compose service from being ready until a port is open and the check of its image has passed.
//!
//! Until then the task has a readiness result that says why. Afterwards it has none, and is never checked again.

use super::effect::{Effect, Timer};
use super::effect_batch::EffectBatch;
use super::task::{Task, with_last_line};
use super::task_network::TaskNetwork;
use platformd_core::domain::{ReadinessResult, TaskState};

/// Why a release check has failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Obstacle {
    pub(crate) cause: String,
    /// Of the image's check.
    pub(crate) output: String,
}

impl Task {
    fn awaits_release_check(&self) -> bool {
        let record = &self.record;
        record.status.state == TaskState::Running
            && record.status.readiness.is_some()
            && record.launch.readiness_check.is_none()
    }

    /// With health checks, it begins only once they pass, so that users see their failures first.
    pub(crate) fn begin_release_check(&mut self, batch: &mut EffectBatch) {
        let record = &self.record;
        let is_new = !record.was_ready && !record.status.ready && record.status.readiness.is_none();
        if record.launch.release_check.is_some() && is_new && self.passes_checks() {
            self.record.status.readiness = Some(Box::default());
            self.check_release(batch);
        }
    }

    pub(crate) fn check_release(&mut self, batch: &mut EffectBatch) {
        if !self.awaits_release_check() {
            return;
        }
        match self.record.launch.release_check {
            _ if self.withdrawal.is_some() => self.repeat_release_check(batch),
            Some(check) => batch.act(Effect::CheckRelease {
                ports: self.tcp_ports(),
                network: TaskNetwork::of(&self.record),
                runs_image_check: check.runs_image_check,
            }),
            None => self.on_release_checked(None, batch),
        }
    }

    fn repeat_release_check(&self, batch: &mut EffectBatch) {
        batch.start_timer(self.next_check_delay(batch), Timer::CheckRelease(self.record.task().clone()));
    }

    pub(crate) fn on_release_checked(&mut self, obstacle: Option<Obstacle>, batch: &mut EffectBatch) {
        if !self.awaits_release_check() {
            return;
        }
        if self.withdrawal.is_some() {
            return self.repeat_release_check(batch);
        }
        if let Some(obstacle) = obstacle {
            self.report_obstacle(&obstacle, batch);
            return self.repeat_release_check(batch);
        }
        self.record.status.readiness = None;
        self.record.status.ready = self.has_checks() && self.passes_checks();
        self.report_running(batch);
        self.schedule_readiness_check(batch);
    }

    /// Another output alone is not reported, since it may change with every probe.
    fn report_obstacle(&mut self, obstacle: &Obstacle, batch: &mut EffectBatch) {
        let is_overdue = self.is_release_overdue(batch);
        let is_known = self.record.status.readiness.as_ref().is_some_and(|last| {
            last.is_overdue == is_overdue
                && last.release_obstacle.as_ref().is_some_and(|it| it.starts_with(&obstacle.cause))
        });
        if is_known {
            return;
        }
        if is_overdue {
            self.end_trial(batch);
        }
        // The leader must know what has become of the data before it hears that the release has failed.
        if self.withdrawal.is_none() {
            let release_obstacle = Some(with_last_line(obstacle.cause.clone(), &obstacle.output));
            let result = ReadinessResult { release_obstacle, is_overdue, ..ReadinessResult::default() };
            self.record.status.readiness = Some(Box::new(result));
            self.report_running(batch);
        }
    }

    fn is_release_overdue(&self, batch: &EffectBatch) -> bool {
        let record = &self.record;
        let since = if record.launch.health_checks.is_empty() {
            record.running_since
        } else {
            record.status.health.iter().filter_map(|result| result.first_success).max()
        };
        since
            .zip(record.launch.release_check)
            .is_some_and(|(at, check)| batch.now.since(at) >= check.deadline)
    }
}
