//! The images that versions of apps are pinned to, and those that agents must keep.

use std::collections::BTreeSet;

use super::{ClusterState, InstanceRow};
use crate::domain::image::is_image_digest;
use crate::domain::{
    AgentId, AppId, AppVersion, ImageDigests, ImageName, PinnedImages, RunSpec, SpecVersion, TaskId,
};

/// What follows from the digests that a task runs.
#[derive(Debug, PartialEq, Eq)]
pub struct ImageComparison {
    pub(super) config: (AppId, SpecVersion),
    /// Digests of images that have none yet.
    pub(super) new: ImageDigests,
    /// Whether the task must be replaced, because the tag moved while the first instances started.
    pub(super) has_other_image: bool,
}

impl ClusterState {
    /// `None` for runs of jobs, for definitions without tags, and for versions from before [`crate::domain::Level::V0_2`].
    /// All of these run their images by name.
    pub fn pinned_images(&self, version: &AppVersion) -> Option<&PinnedImages> {
        self.config_images(&version.app, version.last_config_change)
    }

    /// The pinned images of the versions with this `last_config_change`.
    pub fn config_images(&self, app: &AppId, config: SpecVersion) -> Option<&PinnedImages> {
        self.images.get(&(app.clone(), config)).map(|row| &**row)
    }

    pub fn instance_images(&self, instance: &InstanceRow) -> Option<&PinnedImages> {
        self.pinned_images(self.app_version_of(instance)?)
    }

    /// `None` if the digests change nothing, or the task is not on this agent.
    pub fn compare_images(
        &self,
        agent: &AgentId,
        task: &TaskId,
        digests: &ImageDigests,
    ) -> Option<ImageComparison> {
        let (row, task) = self.task(task).filter(|(_, task)| task.agent == *agent)?;
        let version = self.app_version_of(row)?;
        let pinned = self.pinned_images(version)?;
        let (mut new, mut has_other_image) = (ImageDigests::new(), false);
        for docker in version.spec.images() {
            let Some(digest) = digests.get(&docker.image).filter(|digest| is_image_digest(digest)) else {
                continue;
            };
            match pinned.digests.get(&docker.image) {
                None => drop(new.insert(docker.image.clone(), digest.clone())),
                Some(first) => has_other_image |= first != digest && pinned.applies_to(docker),
            }
        }
        has_other_image &= task.is_live() && !task.is_stopping();
        let config = (version.app.clone(), version.last_config_change);
        (has_other_image || !new.is_empty()).then_some(ImageComparison { config, new, has_other_image })
    }

    /// Canonical names of the images of jobs and their runs, of the current and the last good version of each app, and
    /// of the versions that running deployments replace. Reads every app and job.
    pub fn needed_images(&self) -> BTreeSet<String> {
        let of_apps = self.apps.values().flat_map(|row| {
            let earlier = row.last_good.filter(|good| *good != row.version);
            earlier.into_iter().chain([row.version]).map(|version| (row.id.clone(), version))
        });
        let changes = self.deployments.values().flat_map(|row| &row.changes);
        let replaced = changes.filter_map(|change| Some((change.app.clone(), change.before?)));
        let of_runs = self.runs.values().map(|run| (run.owner.clone(), run.version));
        let versions = of_apps.chain(replaced).chain(of_runs).filter_map(|key| self.versions.get(&key));
        let mut needed = BTreeSet::new();
        for version in versions {
            add_names(&mut needed, &version.spec, self.pinned_images(version));
        }
        self.jobs.values().for_each(|job| add_names(&mut needed, &job.definition.spec, None));
        needed
    }
}

fn add_names(names: &mut BTreeSet<String>, spec: &RunSpec, pinned: Option<&PinnedImages>) {
    names.extend(spec.mounted_images().map(str::to_owned));
    for docker in spec.images() {
        let Some(name) = ImageName::parse(&docker.image) else { continue };
        let digest = pinned.and_then(|pinned| pinned.digests.get(&docker.image));
        names.extend(digest.map(|digest| ImageName { digest: Some(digest), ..name }.canonical()));
        names.insert(name.canonical());
    }
}
