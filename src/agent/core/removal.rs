//! Stops what a removed agent still runs. No leader acknowledges the end of these tasks, so their files stay.

use super::AgentCore;
use super::effect::Effect;
use super::effect_batch::EffectBatch;
use platformd_core::domain::TaskId;
use platformd_core::protocol::Fence;

impl AgentCore {
    pub(super) fn on_agent_removed(&mut self, fence: &Fence, batch: &mut EffectBatch) {
        // A leader that has lost the end of its log may have lost a later join.
        let is_outdated =
            self.fences.latest().is_some_and(|seen| seen.epoch == fence.epoch && seen.index > fence.index);
        if is_outdated || !self.accept_fence(fence, batch) {
            return batch.warn(
                "ignored the removal, since the master's state is outdated; tasks keep running".to_owned(),
            );
        }
        // The tasks of an earlier agent id may belong to another cluster.
        let orphans =
            self.orphaned_tasks.iter().flatten().filter(|(_, handle)| handle.previous_agent.is_none());
        let live = self.live_tasks().map(|task| task.record.task());
        let tasks: Vec<TaskId> = live.chain(orphans.map(|(task, _)| task)).cloned().collect();
        for task in tasks {
            self.stop_task(&task, "its agent was removed", None, batch);
        }
        batch.act(Effect::ClearRoutes);
    }
}
