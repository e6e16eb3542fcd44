//! What becomes of a deleted volume: whether it expires, and whether its app takes it back.

use crate::domain::{
    AgentId, AppId, InstanceId, Retention, RunSpec, VolumeAction, VolumeStatus, fingerprint,
};
use crate::state::{ClusterState, PersistentVolume, RecoveryPhase};

/// Maximum number of volumes that a sentence names.
const NAMED_MAX: usize = 10;

impl ClusterState {
    /// `None` unless the volume is deleted. Without evidence of another copy or of a user's decision, it is the only copy.
    pub fn retention(&self, agent: &AgentId, volume: &InstanceId) -> Option<Retention> {
        if self.volume_status(agent, volume) != VolumeStatus::Deleted {
            return None;
        }
        let is_discarded = self.volume_row(agent, volume).is_some_and(|row| {
            row.request == Some(VolumeAction::Release) || row.content.as_ref().is_some_and(|it| it.bytes == 0)
        });
        Some(if is_discarded || self.has_successor(volume) {
            Retention::Discarded
        } else if self.has_sound_backup(volume) {
            Retention::BackedUp
        } else {
            Retention::Unlimited
        })
    }

    /// Whether a move or a recovery has put another volume in its place.
    fn has_successor(&self, volume: &InstanceId) -> bool {
        let mut recoveries = self.recoveries.ended.values();
        self.volume_moves.rows.get(volume).is_some_and(|row| row.result == Some(Ok(())))
            || recoveries
                .any(|row| row.phase == RecoveryPhase::Switched && row.replaced.as_ref() == Some(volume))
    }

    /// A backup of an earlier epoch does not count: a restored state cannot know what was written after it was saved.
    fn has_sound_backup(&self, volume: &InstanceId) -> bool {
        let record = self.volume_backups.of_volume(volume).filter(|record| record.failure.is_none());
        record.and_then(|record| record.latest()).is_some_and(|latest| {
            let tags = &latest.backup.tags;
            !tags.is_unpaused
                && tags.cluster == self.backup_identity()
                && latest.report.open_findings().is_none()
        })
    }

    /// What the agent must do with a volume. Agents of all releases delete one only in response to such an action.
    pub fn volume_action(&self, agent: &AgentId, instance: &InstanceId) -> VolumeAction {
        let row = self.volume_row(agent, instance).filter(|_| self.instance_on(agent, instance).is_none());
        let expires = || self.retention(agent, instance).is_some_and(|it| it != Retention::Unlimited);
        match row.map(|row| &row.request) {
            Some(Some(request)) => request.clone(),
            Some(None) if expires() => VolumeAction::Release,
            Some(None) | None => VolumeAction::Keep,
        }
    }

    /// The id under which `app` takes a volume back. An instance must not have the id of an earlier one, since the ids of
    /// their tasks would repeat. The first half marks the volume, which is unclaimed between its renaming and its use.
    pub fn returning_id(&self, app: &AppId, volume: &InstanceId) -> InstanceId {
        InstanceId::new_id(
            app,
            uuid::Uuid::from_u64_pair(self.return_mark(app), fingerprint(volume.as_str())),
        )
    }

    fn return_mark(&self, app: &AppId) -> u64 {
        let created = self.apps.get(app).and_then(|row| row.created).unwrap_or_default();
        fingerprint(format!("{app} {}", created.0))
    }

    fn has_returning_id(&self, volume: &PersistentVolume) -> bool {
        volume
            .instance
            .uuid(&volume.app)
            .is_some_and(|id| id.as_u64_pair().0 == self.return_mark(&volume.app))
    }

    /// The volumes of a deleted app that `app` must take back before it creates empty ones, if it has the definition `spec`.
    /// They are unclaimed once they have their [`Self::returning_id`].
    ///
    /// Only a new or stopped app takes any, so that an instance which follows a wipe is empty.
    pub fn returning_volumes(&self, app: &AppId, spec: &RunSpec) -> Vec<PersistentVolume> {
        if !spec.is_resident() || self.instances_without_volume(app, spec) == 0 {
            return Vec::new();
        }
        let last_good = self.apps.get(app).and_then(|row| self.versions.get(&(app.clone(), row.last_good?)));
        if last_good.is_some_and(|it| it.spec.instances > 0) {
            return Vec::new();
        }
        let of_project = self.project_volumes.get(app).map(|row| &row.volume);
        let mut volumes = self.persistent_volumes(Some(app));
        volumes.retain(|it| match self.retention(&it.agent, &it.instance) {
            Some(retention) => retention != Retention::Discarded && Some(&it.instance) != of_project,
            None => it.status == VolumeStatus::Unclaimed && self.has_returning_id(it),
        });
        volumes
    }

    fn instances_without_volume(&self, app: &AppId, spec: &RunSpec) -> usize {
        let holders =
            self.app_instances(app).filter(|row| self.has_app(row) && (row.has_volumes || row.is_counted()));
        (spec.instances as usize).saturating_sub(holders.count())
    }

    /// Why `app` cannot take its [`Self::returning_volumes`] back now, as a sentence without its subject and its final stop.
    pub fn return_obstacle(
        &self,
        app: &AppId,
        spec: &RunSpec,
        volumes: &[PersistentVolume],
    ) -> Option<String> {
        volumes.first()?;
        // An unclaimed volume may be newer, or be one that a user is restoring.
        let mut candidates = self.persistent_volumes(Some(app));
        candidates.retain(|it| it.status == VolumeStatus::Unclaimed && !self.has_returning_id(it));
        if !candidates.is_empty() || volumes.len() > self.instances_without_volume(app, spec) {
            let names: Vec<&str> =
                volumes.iter().chain(&candidates).take(NAMED_MAX).map(|it| it.instance.short()).collect();
            return Some(format!(
                "waits for a choice among its earlier volumes {}; 'platformd volumes restore VOLUME' uses one",
                names.join(", ")
            ));
        }
        let is_mounted = |path: &String| spec.persistent_volumes().any(|it| it.container_path == *path);
        volumes.iter().find_map(|volume| {
            let (name, host) = (volume.instance.short(), self.agent_name(&volume.agent));
            let reason = match &volume.content {
                _ if !self.is_registered(&volume.agent) => "which is unreachable".to_owned(),
                Some(content) if !content.paths.iter().any(is_mounted) => {
                    format!("but has none of its directories as a containerPath: {}", content.paths.join(", "))
                }
                Some(_) if !volume.has_task => return None,
                _ => "until its last task has stopped".to_owned(),
            };
            Some(format!(
                "waits for its earlier volume {name} on {host}, {reason}; 'platformd volumes purge {name}' starts empty"
            ))
        })
    }
}
