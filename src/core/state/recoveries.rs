//! Recoveries: an app or a project gets a new volume in place of its present one, and its apps start again in order.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::{Absence, ClusterState, InstanceRow, LostVolume, PersistentVolume, Table};
use crate::domain::{AgentId, AppData, AppId, AppVersion, Backup, InstanceId, Level, Timestamp};

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Recoveries {
    /// By the app or project.
    pub running: Table<AppId, Recovery>,
    /// The latest ones, by their new volume.
    pub ended: Table<InstanceId, Recovery>,
    pub lost: Table<InstanceId, LostVolume>,
    /// Apps that start no task until their dependencies serve, each with the owner of the volume that has changed.
    pub held_apps: Table<AppId, AppId>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Recovery {
    /// The app or project that gets the volume.
    pub owner: AppId,
    pub agent: AgentId,
    /// The new volume. Its id also identifies the recovery.
    pub volume: InstanceId,
    /// `None` if the volume exists already.
    pub backup: Option<Backup>,
    /// The directories to download; all if it is empty.
    pub only: Vec<String>,
    /// The present volume, or an instance that would start with an empty one.
    pub replaced: Option<InstanceId>,
    /// Whether the data of `replaced` was absent when the user decided.
    pub was_absent: bool,
    /// The volume whose loss this ends.
    pub lost: Option<InstanceId>,
    pub epoch: u64,
    pub phase: RecoveryPhase,
    pub phase_since: Timestamp,
    /// Those of the new volume, before it has taken over any. Empty during the download.
    pub directories: Vec<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RecoveryPhase {
    Downloading,
    Stopping,
    /// The directories that the new volume lacks move into it. Neither volume is whole, so this cannot be cancelled.
    TakingOver,
    Switched,
    Failed(String),
}

/// A step names its recovery by the new volume, and is refused unless it is the next one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RecoveryChange {
    Start(Box<Recovery>),
    Stop(InstanceId),
    TakeOver(InstanceId),
    Switch(InstanceId),
    /// Ignored unless the recovery is in this phase.
    Fail {
        volume: InstanceId,
        phase: RecoveryPhase,
        reason: String,
    },
    /// Follows the `AttachVolume` that has restored this volume.
    RecordRestore(InstanceId),
    /// Precedes the commands that give these volumes up.
    RecordLoss(Vec<(AgentId, InstanceId)>),
    ForgetLoss(Vec<InstanceId>),
    /// Lets held apps start. Migrations that have finished run again.
    Release(Vec<AppId>),
}

impl From<RecoveryChange> for super::Command {
    fn from(change: RecoveryChange) -> Self {
        Self::ChangeRecovery(Box::new(change))
    }
}

impl Recoveries {
    pub fn is_empty(&self) -> bool {
        self.running.is_empty() && self.ended.is_empty() && self.lost.is_empty() && self.held_apps.is_empty()
    }

    pub fn running_for(&self, volume: &InstanceId) -> Option<&Recovery> {
        self.running.get(&volume.parse_app()?).map(|row| &**row).filter(|row| row.volume == *volume)
    }

    pub fn find(&self, volume: &InstanceId) -> Option<&Recovery> {
        self.running_for(volume).or_else(|| self.ended.get(volume).map(|row| &**row))
    }
}

impl Recovery {
    /// The recovery that gives an existing volume to `owner`.
    pub fn new(
        state: &ClusterState,
        owner: AppId,
        agent: AgentId,
        volume: InstanceId,
        replaced: Option<InstanceId>,
    ) -> Self {
        let present = replaced.as_ref().and_then(|id| state.attached_volume(&owner, id));
        Self {
            was_absent: present.is_some_and(|it| state.absence(&it.agent, &it.instance).is_some()),
            owner,
            agent,
            volume,
            backup: None,
            only: Vec::new(),
            replaced,
            lost: None,
            epoch: state.epoch,
            phase: RecoveryPhase::Downloading,
            phase_since: state.now,
            directories: Vec::new(),
        }
    }

    pub fn fail(&self, reason: String) -> RecoveryChange {
        RecoveryChange::Fail { volume: self.volume.clone(), phase: self.phase.clone(), reason }
    }
}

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
    pub(super) fn awaits_upgrade(&self, row: &InstanceRow) -> bool {
        self.is_outdated(row) && self.app_deployments(&row.app).next().is_some()
    }

    /// The app that must serve or finish before a held one starts.
    pub fn awaited_app(&self, app: &AppId) -> Option<&AppId> {
        let (owner, held) = self.recoveries.held_apps.get(app).zip(self.current(app))?;
        let is_stopped = |it: &AppVersion| it.spec.instances == 0;
        if held.is_migration() {
            // It may need the database without naming it, so it waits while the whole project is stopped.
            let mut servers = [self.apps_of_volume(owner), self.apps_to_restart(owner)].concat();
            servers.retain(|it| !it.is_migration());
            if let Some(first) = servers.first().filter(|_| servers.iter().all(|it| is_stopped(it))) {
                return Some(&first.app);
            }
        }
        // After a cancelled release, nothing starts such a service before the next deployment.
        let is_left_down = |it: &AppVersion| {
            !it.is_migration()
                && self.startable_version(&it.app).is_none()
                && !self.recoveries.held_apps.contains(&it.app)
                && self.app_deployments(&it.app).next().is_none()
                && !self.app_instances(&it.app).any(InstanceRow::is_counted)
        };
        let is_awaited = |it: &&AppVersion| {
            if is_stopped(it) || is_left_down(it) {
                return held.is_migration() && !it.is_migration() && it.spec.stays_with_data();
            }
            let counted = || self.app_instances(&it.app).filter(|row| row.is_counted());
            // An upgrade would take the database from the migration.
            let must_be_current = it.is_migration() || held.is_migration() && it.is_service_with_data();
            let serves = |row| {
                self.has_tolerated_failure(row)
                    || self.serves(row) && !(must_be_current && self.awaits_upgrade(row))
            };
            let needs_all = it.is_migration() || it.app == **owner;
            self.recoveries.held_apps.contains(&it.app)
                || !counted().any(serves)
                || (needs_all && !counted().all(serves))
        };
        let dependencies =
            held.spec.dependencies.iter().filter_map(|id| self.current(self.apps.key(id.as_str())?));
        let in_group = dependencies.filter(|it| it.app.parent() == app.parent());
        // An app between a migration and its database, such as a pool, serves all the time.
        let all = if held.is_migration() { self.all_dependencies(&held.app) } else { BTreeSet::new() };
        let on_new_data = all.into_iter().filter_map(|other| self.current(other)).filter(|it| {
            let has_volume = it.volume_owner().as_ref() == Some(&**owner);
            it.app != *app && (has_volume || self.recoveries.held_apps.contains(&it.app))
        });
        in_group.chain(on_new_data).find(is_awaited).map(|it| &it.app)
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

    /// Whether the agent can move directories from the replaced volume into the new one.
    pub fn can_take_over(&self, row: &Recovery) -> bool {
        !row.was_absent
            && self.replaced_volume(row).is_some_and(|it| it.agent == row.agent)
            && self.agents.get(&row.agent).is_some_and(|agent| agent.info.level >= Level::V0_4)
    }

    /// Whether the agent was lost in the one phase that waits for it. Another recovery may then take the place of this one.
    pub fn is_stranded(&self, row: &Recovery) -> bool {
        row.phase == RecoveryPhase::TakingOver && !self.is_registered(&row.agent)
    }
}
