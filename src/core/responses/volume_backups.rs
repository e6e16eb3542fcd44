//! Encodes the backups and moves of volumes.

use crate::api_types::status::ProblemCode;
use crate::api_types::volume_backups::{BackupInfo, BackupStatus, BackupTarget, MoveInfo, MovePhase};
use crate::domain::{AgentId, Backup, CompletedBackup, ParsedSchedule, Timestamp, format_size};
use crate::planner::volume_backups::is_backup_overdue;
use crate::state::{BackupRecord, BackupSubject, ClusterState, PersistentVolume, VolumeMove};

impl BackupInfo {
    pub fn of(backup: &Backup) -> Self {
        let Backup { at, volume, bytes, tags, .. } = backup;
        Self {
            id: backup.short_id().to_owned(),
            at: at.to_string(),
            volume: volume.clone(),
            bytes: *bytes,
            is_of_lost_volume: false,
            is_unpaused: tags.is_unpaused,
            is_verified: tags.is_verified,
            is_shrunk: tags.shrunk_after.is_some(),
            is_damaged: false,
            is_of_other_cluster: false,
        }
    }

    /// With what only the state knows about it.
    pub fn listed(state: &ClusterState, backup: &Backup) -> Self {
        let mut latest = state.volume_backups.records.values().filter_map(|record| record.last_report());
        Self {
            is_of_lost_volume: state.is_of_lost_volume(backup),
            is_damaged: latest.any(|it| it.report.findings.damaged.contains(&backup.id)),
            is_of_other_cluster: backup.tags.cluster.is_some()
                && backup.tags.cluster != state.backup_identity(),
            ..Self::of(backup)
        }
    }
}

/// A finding that no admin has accepted.
pub struct OpenFinding {
    pub code: ProblemCode,
    pub fact: String,
    pub advice: String,
}

impl OpenFinding {
    pub fn all_of(completed: &CompletedBackup) -> Vec<Self> {
        let Some(findings) = completed.report.open_findings() else { return Vec::new() };
        let volume = &completed.backup.volume;
        let (what, accept) = match volume.parse_app() {
            Some(app) => (format!("volume {}", volume.short()), format!("'platformd backup accept {app}'")),
            None => ("the cluster's state".to_owned(), "'platformd backup accept'".to_owned()),
        };
        let of_store = |fact, effect| Self {
            code: ProblemCode::VolumeBackupDamaged,
            fact,
            advice: format!(
                "find out what deletes or changes objects in the store, and then run {accept}{effect}"
            ),
        };
        let mut all = Vec::new();
        if let Some(error) = &findings.damage {
            let fact =
                format!("the repository of {what} has failed a check ({error}); the newest backup is intact");
            all.push(match findings.damaged.len() {
                0 => of_store(fact, ""),
                count => of_store(
                    format!("{fact}, but 'platformd volumes backups' marks {count} as damaged"),
                    ", which lets those be deleted",
                ),
            });
        }
        if findings.vanished > 0 {
            all.push(of_store(
                format!("the store has lost {} of the backups of {what}", findings.vanished),
                "",
            ));
        }
        if let Some(large) = &findings.shrunk_from {
            let (id, before, now) =
                (large.short_id(), format_size(large.bytes), format_size(completed.backup.bytes));
            let recover = format!("'platformd volumes recover {} --backup {id}'", volume.short());
            all.push(Self {
                code: ProblemCode::VolumeShrunk,
                fact: format!("{what} shrank after backup {id} of {before}, and now has {now}"),
                advice: format!(
                    "{recover} brings the data back, and {accept} lets the earlier backups expire"
                ),
            });
        }
        all
    }

    pub fn message(&self) -> String {
        format!("{}; {}", self.fact, self.advice)
    }
}

impl BackupStatus {
    /// `None` if the volume is not backed up.
    pub fn of_volume(state: &ClusterState, volume: &PersistentVolume, now: Timestamp) -> Option<Self> {
        let schedule = state.volume_backups.writing_policy()?.parse_schedule().ok()?;
        state.backup_plan(volume)?;
        let record = state.volume_backups.of_volume(&volume.instance);
        let mut status = record.map(|record| Self::of(record, &schedule, now)).unwrap_or_default();
        if status.latest.is_none()
            && let Some(backup) = recovered_backup(state, volume)
        {
            status.latest = Some(BackupInfo::of(backup));
            status.verified_at = backup.tags.is_verified.then(|| backup.at.to_string());
        }
        Some(status)
    }

    pub fn is_healthy(&self) -> bool {
        let has_problem =
            self.is_overdue || self.failure.is_some() || self.warning.is_some() || !self.findings.is_empty();
        self.latest.is_some() && !has_problem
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
            verified_at: record.verified_at().map(|at| at.to_string()),
            copy_failure: complete.and_then(|it| it.report.copy_failure.clone()),
            findings: record
                .last_report()
                .into_iter()
                .flat_map(OpenFinding::all_of)
                .map(|it| it.message())
                .collect(),
        }
    }
}

/// The backup from which the whole volume was recovered, unless the cluster has got another store since.
fn recovered_backup<'a>(state: &'a ClusterState, volume: &PersistentVolume) -> Option<&'a Backup> {
    let recovery = state.recoveries.ended.get(&volume.instance)?;
    let store_since = state.volume_backups.records.get(&BackupSubject::Cluster)?.since;
    state
        .newest_backup(&volume.instance)
        .filter(|_| recovery.only.is_empty() && store_since <= recovery.phase_since)
}

impl BackupTarget {
    pub fn of(state: &ClusterState, now: Timestamp) -> Self {
        let Some(policy) = &state.volume_backups.policy else { return Self::default() };
        let schedule = policy.parse_schedule().ok().filter(|_| !policy.options.is_read_only);
        let record = state.volume_backups.records.get(&BackupSubject::Cluster);
        Self {
            url: Some(policy.url.clone()),
            schedule: Some(policy.schedule.clone()),
            timezone: Some(policy.timezone.clone()),
            keep: Some(policy.keep.to_string()),
            verify: policy.options.verify,
            read_only: policy.options.is_read_only,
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
