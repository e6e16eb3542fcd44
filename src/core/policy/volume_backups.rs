//! Which volumes are backed up, in which way, and which agents can work on the store.

use std::collections::BTreeSet;

use crate::domain::{AppId, AppVersion, BackupPlan, VolumeStatus};
use crate::state::{AgentAvailability, AgentRow, ClusterState, PersistentVolume};

impl ClusterState {
    /// `None` if no app has the volume, or all have opted out.
    pub fn backup_plan(&self, volume: &PersistentVolume) -> Option<BackupPlan> {
        if !matches!(volume.status, VolumeStatus::InUse | VolumeStatus::Stopped) {
            return None;
        }
        let mut apps = self.apps_of_volume(&volume.app);
        apps.retain(|it| it.spec.is_resident() || it.spec.project_volumes().next().is_some());
        let enabled = || apps.iter().filter(|it| it.spec.is_backed_up());
        enabled().next()?;
        let included: BTreeSet<&str> =
            enabled().flat_map(|it| it.spec.project_volumes()).map(|(name, _)| name).collect();
        let mounted = apps.iter().flat_map(|it| it.spec.project_volumes()).map(|(name, _)| name);
        let excluded: BTreeSet<&str> = mounted.filter(|name| !included.contains(name)).collect();
        let writes = |it: &AppVersion| {
            it.spec.is_resident() || it.spec.written_directories().any(|it| included.contains(it))
        };
        let pause =
            |it: &AppVersion| Some(it.spec.backup_pause()).filter(|pause| writes(it) && !pause.is_zero());
        let before = |it: &&AppVersion| Some((it.app.to_string(), it.spec.backup.as_ref()?.before.clone()?));
        let stated_limit = apps.iter().filter_map(|it| pause(it).and(it.spec.backup.as_ref()?.pause)).min();
        Some(BackupPlan {
            excluded: excluded.into_iter().map(str::to_owned).collect(),
            before: enabled().filter_map(before).collect(),
            unpaused: apps.iter().filter(|it| pause(it).is_none()).map(|it| it.app.to_string()).collect(),
            has_unpaused_writer: apps.iter().any(|it| writes(it) && pause(it).is_none()),
            pause_limit: stated_limit.or_else(|| apps.iter().find_map(|it| pause(it))),
        })
    }

    /// The volumes that are to be backed up. Without `app`, visits all instances.
    pub fn backed_up_volumes(&self, app: Option<&AppId>) -> Vec<(PersistentVolume, BackupPlan)> {
        let volumes = self.persistent_volumes(app).into_iter();
        volumes.filter_map(|volume| self.backup_plan(&volume).map(|plan| (volume, plan))).collect()
    }

    /// The agents that can work on any repository, the best first. Those with volumes get the password anyway.
    pub fn store_agents(&self) -> Vec<&AgentRow> {
        let rows = self.agents.values().map(|row| &**row);
        let mut rows: Vec<&AgentRow> = rows
            .filter(|row| row.availability == AgentAvailability::Registered && row.info.is_supported())
            .collect();
        rows.sort_by_cached_key(|row| {
            let lacks_restic = row.machine.as_ref().is_some_and(|machine| machine.lacks_restic);
            (lacks_restic, self.volumes_on(&row.info.id).next().is_none(), !row.can_run_tasks())
        });
        rows
    }
}
