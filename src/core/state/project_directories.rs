//! The directories in the volume of a project, and the names that Compose has for them.
//!
//! They are stored apart from the apps, so that recording a name restarts nothing, and a deleted project keeps them.

use std::collections::BTreeSet;

use super::{ClusterState, GroupVersionRow};
use crate::domain::{AppId, DeploymentId, ProjectDirectories, VolumeAction, VolumeStatus};

impl ClusterState {
    /// The directories that the volume of `project` has, or gets when its apps start.
    pub fn directories_of_project(&self, project: &AppId) -> ProjectDirectories {
        let (own, recorded) = (self.project_volumes.get(project), self.project_directories.get(project));
        let mounts = self.apps_needing_volume(project).flat_map(|it| it.spec.project_volumes());
        let mut directories: BTreeSet<&str> = mounts.map(|(directory, _)| directory).collect();
        let mut volumes = self.persistent_volumes(Some(project));
        volumes.retain(|it| {
            let request = self.volume_row(&it.agent, &it.instance).and_then(|row| row.request.as_ref());
            !matches!(request, Some(VolumeAction::Purge | VolumeAction::Release))
                && own.is_none_or(|own| own.volume == it.instance)
        });
        for volume in &volumes {
            directories.extend(volume.content.iter().flat_map(|it| &it.paths).map(String::as_str));
            // An agent lists the directories only some time after the last task has ended.
            if volume.has_task || volume.content.is_none() {
                directories.extend(recorded.iter().flat_map(|it| it.keys()).map(String::as_str));
            }
            if own.is_some() && volume.status == VolumeStatus::Deleted {
                let changes = self.group_versions.values().map(|row| self.mounted_before(row, project));
                directories.extend(changes.filter(|mounted| !mounted.is_empty()).last().unwrap_or_default());
            }
        }
        let name = |directory: &str| recorded?.get(directory)?.clone();
        directories.into_iter().map(|directory| (directory.to_owned(), name(directory))).collect()
    }

    /// The directories that the changed apps of `project` mounted before `change`.
    fn mounted_before(&self, change: &GroupVersionRow, project: &AppId) -> Vec<&str> {
        let members = change.apps.iter().filter(|it| it.app.parent() == project.as_str());
        let versions = members.filter_map(|it| self.versions.get(&(it.app.clone(), it.before?)));
        versions.flat_map(|it| it.spec.project_volumes()).map(|(directory, _)| directory).collect()
    }

    pub(super) fn record_directories(
        &mut self,
        deployment: &DeploymentId,
        project: &AppId,
        directories: &ProjectDirectories,
    ) {
        if self.find_deployment(deployment).is_some() {
            self.project_directories.insert(project.clone(), directories.clone());
            self.forget_unused_directories();
        }
    }

    /// Drops the records of projects that neither have nor need a volume.
    pub(super) fn forget_unused_directories(&mut self) {
        let is_unused = |project: &&AppId| {
            !self.project_volumes.contains(*project)
                && self.apps_needing_volume(project).next().is_none()
                && self.persistent_volumes(Some(project)).is_empty()
        };
        let projects = self.project_directories.iter().map(|(project, _)| project);
        let unused: Vec<AppId> = projects.filter(is_unused).cloned().collect();
        for project in &unused {
            self.project_directories.remove(project);
        }
    }
}
