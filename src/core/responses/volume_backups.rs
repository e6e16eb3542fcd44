//! Encodes the backups and moves of volumes.

use crate::api_types::volume_backups::{BackupInfo, BackupStatus, BackupTarget, MoveInfo, MovePhase};
use crate::domain::{AgentId, Backup, ParsedSchedule, Timestamp};
use crate::planner::volume_backups::is_backup_overdue;
use crate::state::{BackupRecord, BackupSubject, ClusterState, PersistentVolume, VolumeMove};

impl BackupInfo {
    pub fn of(backup: &Backup) -> Self {
        let Backup { at, volume, bytes, .. } = backup;
        Self {
            id: backup.short_id().to_owned(),
            at: at.to_string(),
            volume: volume.clone(),
            bytes: *bytes,
            is_of_lost_volume: false,
        }
    }
}

impl BackupStatus {
    /// `None` if the volume is not backed up.
    pub fn of_volume(state: &ClusterState, volume: &PersistentVolume, now: Timestamp) -> Option<Self> {
        let schedule = state.volume_backups.policy.as_ref()?.parse_schedule().ok()?;
        state.backup_plan(volume)?;
        let record = state.volume_backups.of_volume(&volume.instance);
        Some(record.map(|record| Self::of(record, &schedule, now)).unwrap_or_default())
    }

    fn of(record: &BackupRecord, schedule: &ParsedSchedule, now: Timestamp) -> Self {
        let complete = record.complete.as_ref().map(|(_, completed)| completed);
        Self {
            latest: complete.map(|it| BackupInfo::of(&it.backup)),
            pause_millis: complete.map_or(0, |it| u64::try_from(it.pause.as_millis()).unwrap_or(u64::MAX)),
            is_in_progress: record.is_requested || record.running.is_some(),
            is_overdue: is_backup_overdue(record, schedule, now),
            failure: record.failure.as_ref().map(|failure| failure.message.clone()),
            warning: complete.and_then(|it| it.warning.clone()),
        }
    }
}

impl BackupTarget {
    pub fn of(state: &ClusterState, now: Timestamp) -> Self {
        let Some(policy) = &state.volume_backups.policy else { return Self::default() };
        let schedule = policy.parse_schedule().ok();
        let record = state.volume_backups.records.get(&BackupSubject::Cluster);
        Self {
            url: Some(policy.url.clone()),
            schedule: Some(policy.schedule.clone()),
            timezone: Some(policy.timezone.clone()),
            keep: Some(policy.keep.to_string()),
            next_at: schedule.as_ref().and_then(|it| it.next_after(now)).map(|at| at.to_string()),
            cluster: record.zip(schedule).map(|(record, schedule)| BackupStatus::of(record, &schedule, now)),
            warnings: Vec::new(),
        }
    }
}

impl MoveInfo {
    pub fn of(state: &ClusterState, row: &VolumeMove) -> Option<Self> {
        let app = row.volume.parse_app()?;
        let host = |agent: &AgentId| {
            state.agents.get(agent).map_or(agent.to_string(), |it| it.info.hostname.clone())
        };
        let phase = match (&row.result, &row.copy) {
            (Some(Err(_)), _) => MovePhase::Failed,
            (Some(Ok(())), copy) => {
                let instances = state.instances_of_volume(copy.as_ref()?, &app);
                let all_serve = instances.iter().all(|it| !it.is_counted() || state.serves(it));
                if all_serve { MovePhase::Done } else { MovePhase::Starting }
            }
            (None, Some(_)) => MovePhase::Copying,
            (None, None) if row.index == 0 => MovePhase::Checked,
            (None, None) => MovePhase::Stopping,
        };
        Some(Self {
            volume: row.volume.clone(),
            from: host(&row.from),
            to: host(&row.to),
            bytes: row.bytes,
            phase,
            copy: row.copy.clone(),
            failure: row.result.clone().and_then(Result::err),
            app,
        })
    }
}
