//! The volumes that must be used again, or whose backups must stay.

use super::Intent;
use crate::domain::{AppId, Goal, InstanceId, UnreachableStrategy, VolumeStatus};
use crate::state::{ClusterState, InstanceRow, LostVolume, PersistentVolume};

/// The next step by which an app takes the volumes of a deleted one back. It is empty while the app has to wait, and `None`
/// if there are no such volumes. All are attached together, since the app takes none once it has worked.
pub(super) fn take_back(state: &ClusterState, app: &AppId) -> Option<Vec<Intent>> {
    let spec = &state.current(app)?.spec;
    let volumes = state.returning_volumes(app, spec);
    volumes.first()?;
    if state.is_braked_after_restore() || state.return_obstacle(app, spec, &volumes).is_some() {
        return Some(Vec::new());
    }
    if volumes.iter().all(|it| it.status == VolumeStatus::Unclaimed) {
        let attach = |it: PersistentVolume| Intent::AttachVolume { agent: it.agent, volume: it.instance };
        return Some(volumes.into_iter().map(attach).collect());
    }
    let needs_id = |it: &PersistentVolume| {
        it.status == VolumeStatus::Deleted
            && state.volume_row(&it.agent, &it.instance).is_some_and(|row| row.request.is_none())
    };
    let rename = |it: PersistentVolume| Intent::RenameVolume {
        to: state.returning_id(app, &it.instance),
        agent: it.agent,
        volume: it.instance,
    };
    Some(volumes.into_iter().filter(needs_id).map(rename).collect())
}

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
