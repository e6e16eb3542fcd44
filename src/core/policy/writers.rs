//! Keeps a writer from returning by itself to another image than the one that has last changed its data.

use super::gate::Rule;
use crate::domain::{AppId, AppVersion, DataTrial, Level, SpecChange, SpecVersion};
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
        let good = self.apps.get(&row.app).and_then(|app| self.stored_version(&app.id, app.last_good?));
        good.is_some_and(|good| !self.have_same_images(good, own))
    }

    /// The version to which an app returns if its current one fails. `None` if there is none, or it has the same configuration.
    pub fn way_back(&self, app: &AppId) -> Option<SpecVersion> {
        let good = self.apps.get(app)?.last_good?;
        let version = self.converting_version(app).unwrap_or(good);
        (self.stored_version(app, version)?.last_config_change != self.current(app)?.last_config_change)
            .then_some(version)
    }

    /// Whether a writer has the definition to which it would return, so that a rollback would only restart it.
    pub fn is_back_already(&self, app: &AppId) -> bool {
        let earlier = self.way_back(app).and_then(|version| self.stored_version(app, version));
        earlier.zip(self.current(app)).is_some_and(|(earlier, current)| {
            asks_the_disk(current)
                && current.spec.diff(&earlier.spec) != SpecChange::Replace
                && self.have_same_images(earlier, current)
        })
    }

    /// The version of a writer that may have changed its data with another image than that of the last good one.
    pub fn converting_version(&self, app: &AppId) -> Option<SpecVersion> {
        self.current(app).filter(|it| asks_the_disk(it) && Rule::WriterStays.holds())?;
        let good = self.apps.get(app)?.last_good?;
        // Its task may start before the leader learns of that.
        let running = self.app_instances(app).filter(|row| row.is_live()).map(|row| row.version);
        let opened = running.chain(self.order.data.get(app).and_then(|row| row.opened)).max()?;
        let is_same = self.stored_version(app, good).zip(self.stored_version(app, opened));
        (opened > good && !is_same.is_some_and(|(good, opened)| self.have_same_images(good, opened)))
            .then_some(opened)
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
