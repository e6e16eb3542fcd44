//! Reloads a running task when a key that it uses changes in the key/value store: rewrites the files that contain the
//! value, and sends SIGHUP.

use std::time::Duration;

use super::effect::{Effect, Timer};
use super::effect_batch::EffectBatch;
use super::task::Task;
use crate::driver_types::DriverError;
use platformd_core::domain::TaskLaunch;

/// Time for a new process to install its signal handler. Without one, SIGHUP ends it.
const SIGNAL_DELAY: Duration = Duration::from_secs(5);

impl Task {
    /// Does nothing unless `launch` is newer than every configuration received so far.
    pub(crate) fn reload(&mut self, launch: TaskLaunch, batch: &mut EffectBatch) {
        // The task has started under an earlier release, or before the agent had a firewall.
        let known = &mut self.record.launch;
        if (&known.private_ports, &known.guarded_ports) != (&launch.private_ports, &launch.guarded_ports) {
            known.private_ports.clone_from(&launch.private_ports);
            known.guarded_ports.clone_from(&launch.guarded_ports);
            batch.save(self.record.task());
        }
        self.set_trial(launch.data_trial, batch);
        if let Some(newer) = &mut self.newer_launch {
            newer.data_trial = launch.data_trial;
        }
        let latest = self.newer_launch.as_deref().unwrap_or(&self.record.launch);
        if launch.reload_index > latest.reload_index {
            if self.record.remember_secrets(&launch) {
                batch.save(self.record.task());
            }
            self.newer_launch = Some(Box::new(launch));
            self.send_reload(batch);
        }
    }

    pub(crate) fn retry_reload(&mut self, batch: &mut EffectBatch) {
        self.is_reloading = false;
        self.send_reload(batch);
    }

    /// A task that has not started yet is reloaded after its start.
    pub(crate) fn send_reload(&mut self, batch: &mut EffectBatch) {
        let is_running = self.record.stop.is_none() && !self.record.is_ended();
        let handle = self.record.handle.as_ref().filter(|_| is_running && !self.is_reloading);
        let (Some(launch), Some(handle)) = (&self.newer_launch, handle) else { return };
        self.is_reloading = true;
        let age = batch.now.since(self.record.running_since.unwrap_or_default());
        if age < SIGNAL_DELAY {
            return batch.start_timer(SIGNAL_DELAY - age, Timer::RetryReload(self.record.task().clone()));
        }
        batch.act(Effect::ReloadTask { handle: handle.clone(), launch: launch.clone() });
    }

    /// Saves the new configuration only after the reload. If the agent restarts before that, it reloads the task again.
    pub(crate) fn on_reloaded(
        &mut self,
        index: u64,
        result: Result<(), DriverError>,
        batch: &mut EffectBatch,
    ) {
        match result {
            Ok(()) => {
                self.is_reloading = false;
                self.failed_attempts = 0;
                if let Some(launch) = self.newer_launch.take_if(|launch| launch.reload_index == index) {
                    self.record.launch = *launch;
                    batch.save(self.record.task());
                }
                self.send_reload(batch);
            }
            // The task has ended, which is reported separately.
            Err(DriverError::Missing) => {}
            Err(error) => {
                let task = self.record.task().clone();
                batch.warn(format!("cannot give task {task} its changed configuration: {error}; retrying"));
                batch.start_timer(self.next_retry_delay(), Timer::RetryReload(task));
            }
        }
    }
}
