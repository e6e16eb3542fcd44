//! The volumes that must be used again, or whose backups must stay.

use crate::domain::{AppId, Goal, InstanceId, UnreachableStrategy};
use crate::state::{ClusterState, InstanceRow, LostVolume};

impl ClusterState {
    /// The stopped instances whose volumes a scale-up must use before it creates empty ones, even if it has to wait for them.
    pub fn stopped_with_volumes<'a>(&'a self, app: &'a AppId) -> Vec<&'a InstanceRow> {
        let Some(current) = self.current(app).filter(|current| current.spec.is_resident()) else {
            return Vec::new();
        };
        let waits_for_lost_agent = current.spec.unreachable_strategy() == UnreachableStrategy::Disabled;
        let is_awaited = |row: &&InstanceRow| {
            let has_agent = row.task.as_ref().is_some_and(|task| self.is_registered(&task.agent));
            row.has_volumes
                && row.goal != Goal::Running
                && self.has_app(row)
                && (has_agent || waits_for_lost_agent)
        };
        self.app_instances(app).filter(is_awaited).collect()
    }

    /// The volumes whose backups must not expire by their age: those that exist, and those that are lost.
    pub fn protected_series(&self, owner: &AppId) -> Vec<InstanceId> {
        let existing = self.persistent_volumes(Some(owner)).into_iter().map(|it| it.instance);
        existing.chain(self.lost_volumes(owner).flat_map(LostVolume::series).cloned()).collect()
    }
}
