//! Reports persistent volumes to the leader, and guards those that a task may use against its actions.

use std::collections::BTreeSet;

use super::AgentCore;
use super::effect::Effect;
use super::effect_batch::EffectBatch;
use platformd_core::domain::{InstanceId, StoredVolume, TaskLaunch, VolumeAction};
use platformd_core::protocol::FromAgent;

impl AgentCore {
    /// Instances with a task here, with or without a record, and the volumes of projects that these tasks mount.
    pub(crate) fn instances_with_tasks(&self) -> BTreeSet<InstanceId> {
        let orphans = self.orphaned_tasks.iter().flat_map(|orphans| orphans.keys());
        let tasks = self.tasks.keys().chain(orphans);
        let mounts = self.tasks.values().flat_map(|task| task.record.launch.project_mounts());
        let instances = tasks.filter_map(|task| Some(task.without_container().parts()?.0));
        instances.chain(mounts.map(|(volume, ..)| volume.clone())).collect()
    }

    /// Whether a task that is stopping may still write to a directory that `launch` writes to. The masters wait for the
    /// tasks that they know, but a restored cluster does not know all of them.
    pub(super) fn has_stopping_writer(&self, launch: &TaskLaunch) -> bool {
        let mut stopping = self.live_tasks().filter(|task| task.record.stop.is_some());
        let written = || launch.project_mounts().filter(|(.., is_written)| *is_written);
        written().next().is_some()
            && stopping.any(|task| {
                let other = &task.record.launch;
                // Nothing is known about a task without a record.
                other.app.is_empty() || other.project_mounts().any(|mount| written().any(|own| own == mount))
            })
    }

    pub(super) fn report_volumes(&mut self, volumes: Vec<StoredVolume>, batch: &mut EffectBatch) {
        let is_repeated = volumes.is_empty() && self.has_reported_no_volumes;
        if self.is_registered() && !is_repeated {
            self.has_reported_no_volumes = volumes.is_empty();
            // Unlike `send`, `act` puts the message after the status updates of this batch.
            batch.act(Effect::Send(FromAgent::Volumes { volumes }));
        }
    }

    /// The leader repeats its actions after the next report.
    pub(super) fn change_volumes(
        &self,
        mut actions: Vec<(InstanceId, VolumeAction)>,
        batch: &mut EffectBatch,
    ) {
        let with_tasks = self.instances_with_tasks();
        // Until the drivers have listed their tasks, any task may exist.
        let is_unused =
            |instance: &InstanceId| self.orphaned_tasks.is_some() && !with_tasks.contains(instance);
        actions.retain(|(instance, action)| *action == VolumeAction::Keep || is_unused(instance));
        if !actions.is_empty() {
            batch.act(Effect::ChangeVolumes(actions));
        }
    }
}
