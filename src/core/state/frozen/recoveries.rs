//! When a recovery can go on, and which apps it stops and starts again.

use std::collections::BTreeSet;

use crate::domain::{AppData, AppId, AppVersion, InstanceId};
use crate::state::{
    Absence, ClusterState, InstanceRow, PersistentVolume, Recoveries, Recovery, RecoveryPhase,
};

impl AppVersion {
    pub fn is_migration(&self) -> bool {
        self.spec.is_migration()
    }

    /// Whether it writes data, and is no migration.
    pub fn is_service_with_data(&self) -> bool {
        !self.is_migration() && self.spec.data().is_some_and(AppData::is_written)
    }
}

impl ClusterState {
    /// The volume with this id, while a project or an instance has it.
    pub fn attached_volume(&self, owner: &AppId, id: &InstanceId) -> Option<PersistentVolume> {
        let agent = match self.project_volumes.get(owner).filter(|row| row.volume == *id) {
            Some(row) => &row.agent,
            None => &self.instances.get(id)?.occupying_task()?.agent,
        };
        self.persistent_volume(agent, id)
    }

    /// `None` after the switch.
    pub fn replaced_volume(&self, row: &Recovery) -> Option<PersistentVolume> {
        self.attached_volume(&row.owner, row.replaced.as_ref()?)
    }

    /// The directories that the apps of `owner` expect in its volume.
    pub fn mounted_directories<'a>(&'a self, owner: &'a AppId) -> BTreeSet<&'a str> {
        let specs = self.apps_of_volume(owner).into_iter().map(|it| &it.spec);
        specs
            .flat_map(|spec| {
                let own = spec.persistent_volumes().map(|volume| volume.container_path.as_str());
                own.chain(spec.project_volumes().map(|(name, _)| name))
            })
            .collect()
    }

    /// The apps that start again when `owner` gets other data: its migrations, the apps that mount the volume of a project, and
    /// all in the group that depend on these.
    pub fn apps_to_restart<'a>(&'a self, owner: &'a AppId) -> Vec<&'a AppVersion> {
        let is_app = self.apps.contains(owner);
        let group = if is_app { owner.parent() } else { owner.as_str() };
        let depends_on =
            |it: &AppVersion, app: &AppId| it.spec.dependencies.iter().any(|id| id.as_str() == app.as_str());
        let members = self.apps_in_group(group).filter(|app| app.parent() == group && *app != owner);
        let (mut found, mut others): (Vec<&AppVersion>, Vec<&AppVersion>) =
            members.filter_map(|app| self.current(app)).partition(|it| match is_app {
                true => self.is_migration_of(&it.app, owner),
                false => it.is_migration() || it.spec.needs_project_volume(),
            });
        let mut visited = 0;
        while let Some(&next) = found.get(visited) {
            found.extend(others.extract_if(.., |it| depends_on(it, &next.app)));
            visited += 1;
        }
        found
    }

    /// Whether a deployment is about to replace the instance. After a cancelled one, an outdated migration stays, and must
    /// itself run again.
    pub(in crate::state) fn awaits_upgrade(&self, row: &InstanceRow) -> bool {
        self.is_outdated(row) && self.app_deployments(&row.app).next().is_some()
    }

    /// Whether an instance of `version` must not start, because its data is not on the disk or is being replaced. `own` is
    /// the instance, if it has volumes.
    pub fn waits_for_data(&self, version: &AppVersion, own: Option<&InstanceRow>) -> bool {
        let Recoveries { running, held_apps, .. } = &self.recoveries;
        let is_missing = |agent, volume| self.absence(agent, volume) == Some(Absence::NotOnDisk);
        if held_apps.contains(&version.app) {
            return true;
        }
        let (recovery, volume) = if version.spec.needs_project_volume() {
            let volume = self.project_volume_for(&version.app).map(|row| (&row.agent, &row.volume));
            (running.get(version.app.parent()), volume)
        } else {
            (running.get(&version.app), own.and_then(|row| Some((&row.task.as_ref()?.agent, &row.id))))
        };
        let Some((agent, volume)) = volume else { return recovery.is_some() };
        let is_replaced = recovery.is_some_and(|row| {
            row.phase != RecoveryPhase::Downloading && row.replaced.as_ref() == Some(volume)
        });
        is_replaced || is_missing(agent, volume)
    }

    /// Why a recovery cannot start or go on.
    pub fn recovery_obstacle(&self, row: &Recovery) -> Option<String> {
        let host = self.agent_name(&row.agent);
        let must_exist = row.phase != RecoveryPhase::Downloading
            || row.backup.is_none()
            || self.volume_row(&row.agent, &row.volume).is_some();
        let has_same_volume = match self.current(&row.owner) {
            Some(current) => current.spec.is_resident(),
            None => self.project_volumes.get(&row.owner).map(|it| &it.volume) == row.replaced.as_ref(),
        };
        let replaced = self.replaced_volume(row);
        let is_absent = replaced.as_ref().map(|it| self.absence(&it.agent, &it.instance).is_some());
        if row.epoch != self.epoch {
            Some("the cluster was restored".to_owned())
        } else if must_exist && !self.is_untouched_copy(&row.agent, &row.volume) {
            Some(format!("the new volume {} is gone", row.volume.short()))
        } else if !has_same_volume || replaced.is_some_and(|it| self.is_moving(&it.instance)) {
            Some(format!("the volume of {} is being moved, or has changed", row.owner))
        } else if row.phase == RecoveryPhase::TakingOver {
            None
        } else if !self.is_registered(&row.agent) || self.drains.contains(&row.agent) {
            Some(format!("agent {host} takes no new tasks"))
        } else if is_absent == Some(false) && row.was_absent {
            Some("the volume is back, and may have newer data".to_owned())
        } else if is_absent == Some(true) && !row.was_absent {
            Some("the present volume has become unavailable".to_owned())
        } else {
            None
        }
    }

    /// Whether no task uses the replaced volume, except on an agent that cannot be asked to stop it.
    pub fn is_replaced_unused(&self, row: &Recovery) -> bool {
        self.replaced_volume(row).is_none_or(|it| !it.has_task || !self.is_registered(&it.agent))
    }

    /// Whether the agent was lost in the one phase that waits for it. Another recovery may then take the place of this one.
    pub fn is_stranded(&self, row: &Recovery) -> bool {
        row.phase == RecoveryPhase::TakingOver && !self.is_registered(&row.agent)
    }
}
