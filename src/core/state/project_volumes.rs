//! The volume of a project: one directory tree on one agent, which all apps of the project that mount it share.

use serde::{Deserialize, Serialize};

use super::{ClusterState, InstanceRow};
use crate::domain::{AgentId, AppId, AppVersion, Goal, InstanceId, RunSpec, VolumeStatus};

/// Written by `LaunchTasks` for the first task that needs it, and by `SetProjectVolume`. It outlives the project's apps
/// until the agent has deleted the data.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProjectVolume {
    pub agent: AgentId,
    /// Has the form of an instance's id, with the project in place of the app.
    pub volume: InstanceId,
    /// The cluster's epoch when an app last needed the volume. A project that is deleted in a backup may have been
    /// deployed again afterwards, so its volume counts as deleted only within that epoch.
    pub epoch: u64,
}

impl ClusterState {
    /// The volume of the project of `app`.
    pub fn project_volume_for(&self, app: &AppId) -> Option<&ProjectVolume> {
        self.project_volumes.get(app.parent()).map(|row| &**row)
    }

    /// The current versions of the apps that need the volume of `project`.
    pub fn apps_needing_volume<'a>(&'a self, project: &'a AppId) -> impl Iterator<Item = &'a AppVersion> {
        let members = self.apps_in_group(project.as_str()).filter(|app| app.parent() == project.as_str());
        members.filter_map(|app| self.current(app)).filter(|current| current.spec.needs_project_volume())
    }

    /// The projects whose apps need a volume on `agent`.
    pub fn projects_with_volume_on<'a>(&'a self, agent: &'a AgentId) -> impl Iterator<Item = &'a AppId> {
        let there = self.project_volumes.iter().filter(move |(_, row)| row.agent == *agent);
        there.map(|(project, _)| project).filter(|project| self.apps_needing_volume(project).next().is_some())
    }

    /// Whether the data of an instance keeps it on its agent.
    pub fn stays_with_data(&self, instance: &InstanceRow) -> bool {
        self.app_version_of(instance).is_some_and(|it| it.spec.stays_with_data())
    }

    /// The live instances that use the volume of `project`, also those of removed apps, with their definitions.
    fn volume_users<'a>(&'a self, project: &'a str) -> impl Iterator<Item = (&'a InstanceRow, &'a RunSpec)> {
        let volume = self.project_volumes.get(project).into_iter();
        let live = volume.flat_map(|volume| self.live_instances_on(&volume.agent));
        let members = live.filter(move |row| row.app.parent() == project);
        let with_specs = members.filter_map(|row| Some((row, &self.app_version_of(row)?.spec)));
        with_specs.filter(|(_, spec)| spec.needs_project_volume())
    }

    pub fn has_volume_users(&self, project: &AppId) -> bool {
        self.volume_users(project.as_str()).next().is_some()
    }

    /// A live instance that must end before one of `version` starts, because both would write to the same directory. It is
    /// of another version of the app, is about to stop, or belongs to a removed app.
    pub fn earlier_writer<'a>(&'a self, version: &'a AppVersion) -> Option<&'a InstanceRow> {
        if !version.spec.is_exclusive_writer() {
            return None;
        }
        let is_earlier = |row: &InstanceRow| {
            let is_other =
                row.goal != Goal::Running || self.config_of(row) != Some(version.last_config_change);
            !self.has_app(row) || (row.app == version.app && is_other)
        };
        let mut users = self.volume_users(version.app.parent());
        let found =
            users.find(|(row, spec)| is_earlier(row) && spec.shared_directory(&version.spec).is_some());
        found.map(|(row, _)| row)
    }

    /// Data of a project without a volume that the cluster has no record of, as after a restore from an early backup.
    pub fn unclaimed_project_volume(&self, project: &AppId) -> Option<&InstanceId> {
        let mut own = self.volumes.values().filter(|row| row.instance.uuid(project).is_some());
        let found = own.find(|row| self.volume_status(&row.agent, &row.instance) == VolumeStatus::Unclaimed);
        found.map(|row| &row.instance)
    }

    /// The project that has this volume.
    pub(super) fn project_of_volume(&self, agent: &AgentId, volume: &InstanceId) -> Option<AppId> {
        let project = (!self.project_volumes.is_empty()).then(|| volume.parse_app())??;
        let row = self.project_volumes.get(&project)?;
        (row.agent == *agent && row.volume == *volume).then_some(project)
    }

    pub(super) fn project_volume_status(&self, project: &AppId) -> VolumeStatus {
        let is_recent = self.project_volumes.get(project).is_some_and(|row| row.epoch == self.epoch);
        match self.apps_needing_volume(project).next() {
            Some(_) if self.has_volume_users(project) => VolumeStatus::InUse,
            Some(_) => VolumeStatus::Stopped,
            None if is_recent => VolumeStatus::Deleted,
            None => VolumeStatus::Unclaimed,
        }
    }
}
