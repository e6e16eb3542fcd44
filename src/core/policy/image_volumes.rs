//! What follows from the volumes of images that agents report.

use crate::domain::image_volume::{ImageVolume, ImageVolumeStatus, ImageVolumeUsage};
use crate::domain::{AgentId, AppVersion, Goal};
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
    /// could get one. That of a crashed instance comes first, since the others may have older data.
    pub fn agents_with_spare_image_volumes(&self, version: &AppVersion) -> Vec<(&AgentId, usize)> {
        let app = &version.app;
        if version.spec.name_in_project(app).is_none() || version.spec.is_on_every_agent() {
            return Vec::new();
        }
        let mut found = Vec::new();
        for (agent, _) in self.agents.iter() {
            let is_own = |it: &&ImageVolume| it.app == *app && it.usage != ImageVolumeUsage::Copied;
            let own = || self.image_volumes_on(agent).iter().filter(is_own);
            let Some(first) = own().next() else { continue };
            let there = || {
                self.app_instances(app).filter(|row| row.task.as_ref().is_some_and(|it| it.agent == *agent))
            };
            let users = there().filter(|row| row.is_live() && row.goal == Goal::Running).count();
            let spare = own().filter(|it| it.path == first.path).count().saturating_sub(users);
            let age = (!there().any(InstanceRow::is_pending), own().map(|it| it.usage).min());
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
            })
        };
        assert_eq!([status(None), status(Some(1))], [ImageVolumeStatus::Unclaimed; 2]);
        assert_eq!(status(Some(2)), ImageVolumeStatus::Obsolete);
    }
}
