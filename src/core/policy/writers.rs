//! Keeps a writer from returning by itself to another image than the one that has last changed its data.

use crate::domain::{AppId, AppVersion, DataTrial, Level, SpecVersion};
use crate::state::{ClusterState, InstanceRow};

impl ClusterState {
    /// What the agent has to watch in the task of this instance.
    pub fn data_trial(&self, row: &InstanceRow) -> Option<DataTrial> {
        if self.level() < Level::V0_5 || !self.has_untried_image(row) {
            return None;
        }
        let spec = self.effective_spec(row)?;
        let options = &spec.upgrade.options;
        let healthy = options.healthy_deadline.filter(|_| !spec.health_checks.is_empty());
        let deadline = healthy.map_or(options.deadline(), |it| it.min(options.deadline()));
        let deployment = self.begun_rollout(&row.app).and_then(|it| self.deployments.get(&it.deployment));
        let can_go_back = deployment.is_some_and(|it| !it.is_rollback) && !self.has_data_work(row);
        Some(DataTrial { deadline: can_go_back.then_some(deadline) })
    }

    /// Whether the instance is a writer with another image than its last good version.
    pub fn has_untried_image(&self, row: &InstanceRow) -> bool {
        let Some(own) = self.app_version_of(row).filter(|it| asks_the_disk(it)) else { return false };
        let good = self.apps.get(&row.app).and_then(|app| self.version(&app.id, app.last_good?));
        good.is_some_and(|good| !self.have_same_images(good, own))
    }

    fn version(&self, app: &AppId, version: SpecVersion) -> Option<&AppVersion> {
        self.versions.get(&(app.clone(), version)).map(|it| &**it)
    }

    /// A tag that is resolved again may be another image, until its digest is known.
    fn have_same_images(&self, one: &AppVersion, other: &AppVersion) -> bool {
        let digests = |it: &AppVersion| self.pinned_images(it).map(|pinned| &pinned.digests);
        one.spec.images().map(|it| &it.image).eq(other.spec.images().map(|it| &it.image))
            && digests(one) == digests(other)
    }
}

/// With `overlap` or a stated `autoRollback`, the user has said what a failure does.
fn asks_the_disk(version: &AppVersion) -> bool {
    version.spec.is_database() && version.spec.upgrade.options.auto_rollback.is_none()
}
