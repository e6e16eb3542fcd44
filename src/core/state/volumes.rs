//! Persistent volumes on agents, and whether an app still has them.
//!
//! A volume counts as deleted only if this state once recorded it together with its instance, which a later command
//! removed. A state from an old backup has no such record of newer volumes, so they are unclaimed and stay.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::{ClusterState, InstanceRow};
use crate::domain::{
    AGENT_VOLUMES_MAX, AgentId, AppId, Goal, InstanceId, Level, Scalar, StoredVolume, Timestamp,
    VolumeAction, VolumeContent, VolumeStatus,
};

/// A new estimate of [`VolumeRow::expires_at`] is recorded if it differs by more than this.
const EXPIRY_TOLERANCE: Duration = Duration::from_secs(3600);

/// Written by `RecordVolumes`, unless a field names other commands.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct VolumeRow {
    pub agent: AgentId,
    pub instance: InstanceId,
    /// Whether the state has had this instance with its volumes on this agent.
    pub was_claimed: bool,
    /// Whether the agent has a task of the instance that the state does not have.
    pub has_unknown_task: bool,
    pub content: Option<VolumeContent>,
    /// An estimate for display. The agent measures the retention itself.
    pub expires_at: Option<Timestamp>,
    /// Part of the agent's used disk. Zero while an instance accounts for the volume.
    pub disk: Scalar,
    /// What a user asked for (`PurgeVolumes`, `DiscardVolumes`, `RenameVolume`).
    pub request: Option<VolumeAction>,
    /// Whether the agent has stopped reporting a volume that an app has. Never set below [`Level::V0_4`].
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_missing: bool,
}

/// A volume as users see it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PersistentVolume {
    pub agent: AgentId,
    pub instance: InstanceId,
    /// The app that has or had it.
    pub app: AppId,
    pub status: VolumeStatus,
    /// In MiB, from the definition of its app. `None` without an instance.
    pub reserved: Option<Scalar>,
    pub content: Option<VolumeContent>,
    pub expires_at: Option<Timestamp>,
    /// Whether a task may be using it.
    pub has_task: bool,
}

impl VolumeRow {
    pub(super) fn new(agent: &AgentId, instance: &InstanceId) -> Self {
        Self {
            agent: agent.clone(),
            instance: instance.clone(),
            was_claimed: false,
            has_unknown_task: false,
            content: None,
            expires_at: None,
            disk: Scalar::ZERO,
            request: None,
            is_missing: false,
        }
    }

    pub(super) fn key(&self) -> (AgentId, InstanceId) {
        (self.agent.clone(), self.instance.clone())
    }

    /// Disk space in use, as far as it is known.
    pub fn bytes(&self) -> u64 {
        self.content.as_ref().map_or(0, |content| content.bytes)
    }
}

impl ClusterState {
    /// In the order of their ids.
    pub fn volumes_on<'a>(&'a self, agent: &'a AgentId) -> impl Iterator<Item = &'a VolumeRow> {
        let rows = self.volumes.range_from(&(agent.clone(), InstanceId::new("")));
        rows.map(|(_, row)| &**row).take_while(move |row| row.agent == *agent)
    }

    pub fn volume_row(&self, agent: &AgentId, instance: &InstanceId) -> Option<&VolumeRow> {
        self.volumes.get(&(agent.clone(), instance.clone())).map(|row| &**row)
    }

    /// The instance, if it has a live task or its volumes on `agent`.
    pub(crate) fn instance_on(&self, agent: &AgentId, instance: &InstanceId) -> Option<&InstanceRow> {
        let row = self.instances.get(instance)?;
        row.occupying_task().filter(|task| task.agent == *agent).map(|_| &**row)
    }

    /// Whether the app of an instance still exists. An app that was created later with the same id does not count.
    pub(crate) fn has_app(&self, row: &InstanceRow) -> bool {
        self.apps.get(&row.app).is_some_and(|app| row.version >= app.created.unwrap_or_default())
    }

    pub fn volume_status(&self, agent: &AgentId, instance: &InstanceId) -> VolumeStatus {
        let row = self.volume_row(agent, instance);
        if row.is_some_and(|row| row.request == Some(VolumeAction::Purge)) {
            return VolumeStatus::Purging;
        }
        if let Some(project) = self.project_of_volume(agent, instance) {
            return self.project_volume_status(&project);
        }
        if let Some(owner) = self.instance_on(agent, instance) {
            let is_kept = self.has_app(owner) && (owner.has_volumes || owner.goal == Goal::Running);
            return match (is_kept, owner.is_live()) {
                (true, true) => VolumeStatus::InUse,
                (true, false) => VolumeStatus::Stopped,
                (false, _) => VolumeStatus::Deleted,
            };
        }
        let was_removed = row.is_some_and(|row| row.was_claimed) && !self.instances.contains(instance);
        // A task that fails to start leaves empty directories, about which nobody needs to decide.
        let is_empty = row.and_then(|row| row.content.as_ref()).is_some_and(|content| content.bytes == 0);
        if was_removed || is_empty { VolumeStatus::Deleted } else { VolumeStatus::Unclaimed }
    }

    pub fn persistent_volume(&self, agent: &AgentId, instance: &InstanceId) -> Option<PersistentVolume> {
        let (row, owner) = (self.volume_row(agent, instance), self.instance_on(agent, instance));
        let project = self.project_of_volume(agent, instance);
        if row.is_none()
            && project.is_none()
            && !owner.is_some_and(|owner| self.is_resident(owner) || owner.has_volumes)
        {
            return None;
        }
        Some(PersistentVolume {
            agent: agent.clone(),
            instance: instance.clone(),
            app: instance.parse_app()?,
            status: self.volume_status(agent, instance),
            reserved: owner.and_then(|owner| Some(self.app_version_of(owner)?.spec.volume_size())),
            content: row.and_then(|row| row.content.clone()),
            expires_at: row.and_then(|row| row.expires_at),
            has_task: owner.is_some_and(InstanceRow::is_live)
                || row.is_some_and(|row| row.has_unknown_task)
                || project.is_some_and(|project| self.has_volume_users(&project)),
        })
    }

    /// The volumes that an app has or had, sorted by id. Without `app`, lists all and visits all instances.
    pub fn persistent_volumes(&self, app: Option<&AppId>) -> Vec<PersistentVolume> {
        let instances: Box<dyn Iterator<Item = &InstanceRow>> = match app {
            Some(app) => Box::new(self.app_instances(app)),
            None => Box::new(self.instances.values().map(|row| &**row)),
        };
        // Agents of an older level report nothing about volumes that are in use.
        let claimed = instances.filter(|row| row.has_volumes);
        let claimed = claimed.filter_map(|row| Some((&row.id, &row.task.as_ref()?.agent)));
        let reported =
            self.volumes.values().filter(|row| app.is_none_or(|app| row.instance.uuid(app).is_some()));
        let of_projects =
            self.project_volumes.iter().filter(|(project, _)| app.is_none_or(|app| app == *project));
        let claimed = claimed.chain(of_projects.map(|(_, row)| (&row.volume, &row.agent)));
        let mut keys: Vec<_> = claimed.chain(reported.map(|row| (&row.instance, &row.agent))).collect();
        keys.sort_unstable();
        keys.dedup();
        keys.into_iter().filter_map(|(instance, agent)| self.persistent_volume(agent, instance)).collect()
    }

    /// Whether `RecordVolumes` would change the state.
    pub fn differs_from_volumes(&self, agent: &AgentId, reported: &[StoredVolume]) -> bool {
        !self.volumes_on(agent).eq(&self.volumes_after(agent, reported))
    }

    /// The rows of an agent after its report, in the order of their ids.
    pub(super) fn volumes_after(&self, agent: &AgentId, reported: &[StoredVolume]) -> Vec<VolumeRow> {
        let mut rows: Vec<VolumeRow> =
            reported.iter().map(|volume| self.volume_after(agent, volume)).collect();
        let lists_all = reported.len() < AGENT_VOLUMES_MAX
            && self.agents.get(agent).is_some_and(|row| row.info.level >= Level::RECOVERY);
        if lists_all && self.level() >= Level::V0_4 {
            // Of the rows with one id, only the first stays, so these remain only if they were not reported.
            let needed = self.volumes_on(agent).filter(|row| {
                matches!(
                    self.volume_status(agent, &row.instance),
                    VolumeStatus::InUse | VolumeStatus::Stopped
                )
            });
            rows.extend(needed.map(|row| VolumeRow {
                is_missing: true,
                has_unknown_task: false,
                content: None,
                disk: Scalar::ZERO,
                ..row.clone()
            }));
        }
        // The report may be older than the volume, for which a user may already have asked something.
        rows.extend(
            self.volumes_on(agent).filter(|row| self.instance_on(agent, &row.instance).is_some()).cloned(),
        );
        rows.sort_by(|a, b| a.instance.cmp(&b.instance));
        rows.dedup_by(|a, b| a.instance == b.instance);
        rows
    }

    fn volume_after(&self, agent: &AgentId, volume: &StoredVolume) -> VolumeRow {
        let before = self.volume_row(agent, &volume.instance).cloned();
        let mut row = before.unwrap_or_else(|| VolumeRow::new(agent, &volume.instance));
        let owner = self.instance_on(agent, &volume.instance);
        row.was_claimed |= owner.is_some_and(|owner| owner.has_volumes);
        row.has_unknown_task = volume.has_task && owner.is_none();
        row.is_missing = false;
        row.content.clone_from(&volume.content);
        row.expires_at = volume.retention_left.map(|left| {
            let estimate = self.now.plus(left);
            let is_close =
                |known: &Timestamp| known.since(estimate).max(estimate.since(*known)) <= EXPIRY_TOLERANCE;
            row.expires_at.filter(is_close).unwrap_or(estimate)
        });
        let mebibytes = if owner.is_some() { 0 } else { row.bytes().div_ceil(1 << 20).min(u32::MAX.into()) };
        row.disk = Scalar::from_thousandths(mebibytes * 1000);
        row
    }
}
