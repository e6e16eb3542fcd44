//! Decides whether a running task is ready for traffic.
//!
//! A task with checks is ready while all health checks pass, once its readiness check has passed. A task without checks is
//! ready once it has run for `min_ready` and accepts connections on all of its TCP ports. Then it stays ready until it
//! stops.

use std::time::Duration;

use super::effect::{Effect, Timer};
use super::effect_batch::EffectBatch;
use super::task::Task;
use super::task_network::TaskNetwork;
use platformd_core::domain::{PortProtocol, ReadinessResult, TaskState};

/// Minimum and maximum delay before the ports of a task are checked again. In between, the delay is a tenth of the time
/// that the task has run, since many tasks never listen.
const CHECK_DELAYS: (Duration, Duration) = (Duration::from_millis(250), Duration::from_secs(10));

impl Task {
    /// Whether each health check passed last time, and the readiness check has passed.
    pub(crate) fn passes_checks(&self) -> bool {
        let results = &self.record.status.health;
        let passes = |index: u32| results.iter().any(|result| result.check == index && result.alive);
        let checks = &self.record.launch.health_checks;
        checks.iter().all(|launch| passes(launch.index)) && self.has_passed_readiness_check()
    }

    pub(crate) fn has_passed_readiness_check(&self) -> bool {
        self.record.status.readiness.as_ref().is_none_or(|result| result.is_ready)
    }

    pub(crate) fn on_readiness_checked(&mut self, result: ReadinessResult, batch: &mut EffectBatch) {
        let repeats = self.record.launch.readiness_check.as_ref().is_some_and(|check| check.repeats);
        let status = &mut self.record.status;
        let differs = |last: &ReadinessResult| {
            if last.is_ready { repeats && !result.is_ready } else { *last != result }
        };
        let is_new = status.readiness.as_deref().is_some_and(differs);
        if status.state != TaskState::Running || !is_new || self.withdrawal.is_some() {
            return;
        }
        status.readiness = Some(Box::new(result));
        self.record.status.ready = self.passes_checks();
        self.report_running(batch);
    }

    /// If the task has no health or readiness checks, schedules a check of its ports after `min_ready`.
    pub(crate) fn schedule_readiness_check(&self, batch: &mut EffectBatch) {
        if self.can_become_ready() {
            let delay = self.record.launch.min_ready.saturating_sub(self.running_for(batch));
            batch.start_timer(delay, Timer::CheckReadiness(self.record.task().clone()));
        }
    }

    pub(crate) fn check_readiness(&mut self, batch: &mut EffectBatch) {
        if !self.can_become_ready() {
            return;
        }
        let ports = self.tcp_ports();
        if ports.is_empty() {
            return self.on_ports_checked(true, batch);
        }
        // Compose files publish ports that a service opens only sometimes, such as a debugger's.
        let needs_all = self.record.launch.container.as_ref().is_none_or(|it| it.project.is_none());
        let network = TaskNetwork::of(&self.record);
        batch.act(Effect::CheckPorts { task: self.record.task().clone(), ports, network, needs_all });
    }

    pub(crate) fn on_ports_checked(&mut self, is_listening: bool, batch: &mut EffectBatch) {
        if !self.can_become_ready() {
            return;
        }
        if is_listening && self.withdrawal.is_none() {
            self.record.status.ready = true;
            self.report_running(batch);
        } else {
            batch
                .start_timer(self.next_check_delay(batch), Timer::CheckReadiness(self.record.task().clone()));
        }
    }

    /// On the host.
    pub(crate) fn tcp_ports(&self) -> Vec<u16> {
        let ports = self.record.launch.ports.iter().filter(|port| port.transport != PortProtocol::Udp);
        ports.map(|port| port.host).collect()
    }

    pub(crate) fn next_check_delay(&self, batch: &EffectBatch) -> Duration {
        let (min, max) = CHECK_DELAYS;
        (self.running_for(batch) / 10).clamp(min, max)
    }

    fn can_become_ready(&self) -> bool {
        let status = &self.record.status;
        status.state == TaskState::Running
            && !status.ready
            && !self.has_checks()
            && self.has_passed_readiness_check()
    }

    pub(crate) fn running_for(&self, batch: &EffectBatch) -> Duration {
        self.record.running_since.map_or(Duration::ZERO, |since| batch.now.since(since))
    }
}
