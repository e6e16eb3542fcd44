//! What follows from the volumes of images that agents report.

use crate::domain::image_volume::{ImageVolume, ImageVolumeContent, ImageVolumeStatus, ImageVolumeUsage};
use crate::domain::{AgentId, AppId, AppVersion, Goal};
use crate::state::{ClusterState, InstanceRow, TaskRow};

impl ClusterState {
    pub fn image_volumes_on(&self, agent: &AgentId) -> &[ImageVolume] {
        let machine = self.agents.get(agent).and_then(|row| row.machine.as_ref());
        machine.map_or(&[], |machine| &machine.image_volumes)
    }

    pub fn image_volume_status(&self, volume: &ImageVolume) -> ImageVolumeStatus {
        let Some(current) = self.current(&volume.app) else {
            // Within an epoch, only a deletion takes an app out of the state.
            let is_deleted = volume.epoch == Some(self.epoch);
            return if is_deleted { ImageVolumeStatus::Obsolete } else { ImageVolumeStatus::Unclaimed };
        };
        let desired = usize::try_from(current.spec.instances).unwrap_or(usize::MAX);
        let serving = self.app_instances(&volume.app).filter(|row| row.is_live() && self.serves(row));
        match volume.usage {
            ImageVolumeUsage::Copied => ImageVolumeStatus::Obsolete,
            ImageVolumeUsage::Unused if desired > 0 && serving.count() >= desired => {
                ImageVolumeStatus::LeftBehind
            }
            ImageVolumeUsage::Unused | ImageVolumeUsage::Mounted => ImageVolumeStatus::Needed,
        }
    }

    /// The data that an app with one instance has in a `VOLUME` of its image on `agent`. Replicas are taken to do without
    /// the files of any one of them.
    pub fn image_data_on(&self, app: &AppId, agent: &AgentId) -> Option<&ImageVolume> {
        let spec = &self.current(app)?.spec;
        let is_single = spec.instances == 1 && !spec.is_on_every_agent() && !spec.is_migration();
        let mut volumes = self.image_volumes_on(agent).iter().filter(|_| is_single);
        volumes.find(|it| it.app == *app && it.content == ImageVolumeContent::Files && it.has_data())
    }

    /// [`Self::image_data_on`] the agent of an instance that is live or waits for its next task.
    pub fn image_data_of(&self, row: &InstanceRow) -> Option<&ImageVolume> {
        let is_desired = row.goal == Goal::Running && (row.is_live() || row.is_pending());
        self.image_data_on(&row.app, &row.task.as_ref().filter(|_| is_desired)?.agent)
    }

    /// Whether the drain of `agent` must not take an app from its [data there](Self::image_data_on).
    pub fn drain_keeps(&self, app: &AppId, agent: &AgentId) -> bool {
        self.drains.get(agent).is_some_and(|drain| !drain.leaves_image_volumes)
            && self.is_registered(agent)
            && self.image_data_on(app, agent).is_some()
    }

    /// Whether an instance is relocating, and is not [kept](Self::drain_keeps) with its data.
    pub fn is_leaving(&self, row: &InstanceRow) -> bool {
        row.is_relocating() && !row.task.as_ref().is_some_and(|task| self.drain_keeps(&row.app, &task.agent))
    }

    /// The draining agent for which the next task of an app waits, since it has the app's latest data.
    pub fn awaited_drain(&self, version: &AppVersion) -> Option<&AgentId> {
        self.drains.iter().find(|(agent, _)| self.drain_keeps(&version.app, agent))?;
        let (agent, _) = *self.agents_with_spare_image_volumes(version).first()?;
        self.drain_keeps(&version.app, agent).then_some(agent)
    }

    /// Whether old instances must stop first, so that new ones get their volumes. A canary or a bake time asks for two
    /// versions at once.
    pub fn passes_on_image_volumes(&self, version: &AppVersion) -> bool {
        let options = version.spec.upgrade.options;
        options.canary.is_none()
            && options.bake.is_none_or(|bake| bake.is_zero())
            && self
                .app_instances(&version.app)
                .any(|row| self.may_have_image_volume(row) && self.is_outdated(row))
    }

    /// The agents on which earlier instances of a project's app have left volumes, each with the number of instances that
    /// could get one. That of a crashed instance comes first, and those that the app has run without come last.
    pub fn agents_with_spare_image_volumes(&self, version: &AppVersion) -> Vec<(&AgentId, usize)> {
        let app = &version.app;
        if version.spec.name_in_project(app).is_none() || version.spec.is_on_every_agent() {
            return Vec::new();
        }
        let mut found = Vec::new();
        for (agent, _) in self.agents.iter() {
            let is_own = |it: &&ImageVolume| {
                it.app == *app
                    && it.usage != ImageVolumeUsage::Copied
                    && it.content != ImageVolumeContent::Vanished
            };
            let own = || self.image_volumes_on(agent).iter().filter(is_own);
            let Some(first) = own().next() else { continue };
            let there = || {
                self.app_instances(app).filter(|row| row.task.as_ref().is_some_and(|it| it.agent == *agent))
            };
            let users = there().filter(|row| row.is_live() && row.goal == Goal::Running).count();
            let spare = own().filter(|it| it.path == first.path).count().saturating_sub(users);
            let rank = |it: &ImageVolume| (it.usage, it.content != ImageVolumeContent::Files);
            let age = (!there().any(InstanceRow::is_pending), own().map(rank).min());
            found.extend((spare > 0).then_some((age, agent, spare)));
        }
        found.sort();
        found.into_iter().map(|(_, agent, spare)| (agent, spare)).collect()
    }

    /// Whether the task must not start yet, because one that is stopping on its agent has a volume for it.
    pub fn awaits_image_volume(&self, row: &InstanceRow, task: &TaskRow) -> bool {
        let is_stopping = |other: &InstanceRow| {
            other.goal != Goal::Running || other.task.as_ref().is_some_and(TaskRow::is_stopping)
        };
        task.started_at.is_none()
            && self.may_have_image_volume(row)
            && self
                .live_instances_on(&task.agent)
                .any(|other| other.app == row.app && other.id != row.id && is_stopping(other))
    }

    pub(super) fn may_have_image_volume(&self, row: &InstanceRow) -> bool {
        let Some(task) = row.task.as_ref().filter(|task| task.is_live()) else { return false };
        let mut of_app = self.image_volumes_on(&task.agent).iter().filter(|volume| volume.app == row.app);
        of_app.any(|volume| match volume.usage {
            ImageVolumeUsage::Mounted => true,
            ImageVolumeUsage::Unused => task.started_at.is_none(),
            ImageVolumeUsage::Copied => false,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::domain::AppId;

    #[test]
    fn keeps_the_volume_of_an_app_that_a_restored_state_lacks() {
        let mut state = ClusterState::default();
        state.epoch = 2;
        let status = |epoch| {
            let (app, usage) = (AppId::parse("/shop/db").unwrap(), ImageVolumeUsage::Unused);
            state.image_volume_status(&ImageVolume {
                name: "a".into(),
                app,
                path: "/data".into(),
                usage,
                epoch,
                content: ImageVolumeContent::Files,
            })
        };
        assert_eq!([status(None), status(Some(1))], [ImageVolumeStatus::Unclaimed; 2]);
        assert_eq!(status(Some(2)), ImageVolumeStatus::Obsolete);
    }
}
