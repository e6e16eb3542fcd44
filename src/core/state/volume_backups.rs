//! What the cluster knows about the backups of its volumes. The backups themselves are listed only by their repositories.

use serde::{Deserialize, Serialize};

use super::{ClusterState, Refusal, Sealed, SettingChange, Table};
use crate::domain::{
    AgentId, AppId, AppVersion, BackupPolicy, CompletedBackup, InstanceId, Timestamp, VolumeFailure,
};

/// The row of the settings that has the sealed [`crate::domain::BackupStore`], or no secret if an admin has turned
/// backups off.
pub const BACKUP_STORE_KEY: &str = "backup-to";

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct VolumeBackups {
    pub policy: Option<BackupPolicy>,
    pub records: Table<BackupSubject, BackupRecord>,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum BackupSubject {
    /// The state of the cluster.
    Cluster,
    Volume(InstanceId),
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct BackupRecord {
    /// Since when it is to be backed up.
    pub since: Timestamp,
    /// Whether a user waits for a backup that has not started.
    pub is_requested: bool,
    /// The agent and the id of its job.
    pub running: Option<(AgentId, String)>,
    /// Of the latest attempt.
    pub started_at: Option<Timestamp>,
    /// The latest complete backup, with the start of its attempt.
    pub complete: Option<(Timestamp, CompletedBackup)>,
    pub maintained_at: Option<Timestamp>,
    /// Of the latest attempt that has ended.
    pub failure: Option<VolumeFailure>,
    /// In a row, like the next one.
    pub failures: u32,
    /// Only a leader of 0.3.0 reads it.
    pub exceeded_pauses: u32,
    /// From a recovery until the first backup: the latest one of the replaced volume.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub inherited: Option<CompletedBackup>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum BackupChange {
    /// `None` turns backups off. With another URL, nothing counts as backed up.
    Configure(Option<(BackupPolicy, Sealed)>),
    Track {
        added: Vec<BackupSubject>,
        removed: Vec<BackupSubject>,
    },
    Request(Vec<BackupSubject>),
    /// Ignored while the subject is being backed up or moved.
    Start {
        subject: BackupSubject,
        agent: AgentId,
        job: String,
    },
    /// Ignored unless this job runs.
    End {
        subject: BackupSubject,
        job: String,
        result: Result<CompletedBackup, VolumeFailure>,
    },
    /// Accepts the findings of the backups with these ids, unless later ones have followed.
    Accept(Vec<(BackupSubject, String)>),
}

impl VolumeBackups {
    pub fn is_off(&self) -> bool {
        self.policy.is_none()
    }

    /// `None` unless the cluster makes backups.
    pub fn writing_policy(&self) -> Option<&BackupPolicy> {
        self.policy.as_ref().filter(|policy| !policy.options.is_read_only)
    }

    pub fn is_verifying(&self) -> bool {
        self.writing_policy().is_some_and(|policy| policy.options.verify == Some(true))
    }

    /// Hands what is known about the repository to the volume that a recovery has put in the place of `old`.
    pub(super) fn inherit(&mut self, old: &InstanceId, new: &InstanceId, now: Timestamp) {
        let Some(mut inherited) = self.of_volume(old).and_then(BackupRecord::last_report).cloned() else {
            return;
        };
        // These are about the replaced data.
        (inherited.report.verified_at, inherited.report.findings.shrunk_from) = (None, None);
        let record = BackupRecord { since: now, inherited: Some(inherited), ..BackupRecord::default() };
        self.records.insert(BackupSubject::Volume(new.clone()), record);
    }

    pub fn of_volume(&self, volume: &InstanceId) -> Option<&BackupRecord> {
        self.records.get(&BackupSubject::Volume(volume.clone())).map(|record| &**record)
    }
}

impl BackupSubject {
    /// The app or project whose repository has its backups.
    pub fn app(&self) -> Option<AppId> {
        match self {
            Self::Cluster => None,
            Self::Volume(volume) => volume.parse_app(),
        }
    }
}

impl BackupRecord {
    /// Changes after this time are in no backup.
    pub fn unprotected_since(&self) -> Timestamp {
        self.complete.as_ref().map_or(self.since, |(at, _)| *at)
    }

    pub fn latest(&self) -> Option<&CompletedBackup> {
        self.complete.as_ref().map(|(_, completed)| completed)
    }

    /// The backup whose findings apply. It may be of a replaced volume, and then protects nothing of this one.
    pub fn last_report(&self) -> Option<&CompletedBackup> {
        self.latest().or(self.inherited.as_ref())
    }

    pub fn verified_at(&self) -> Option<Timestamp> {
        self.latest()?.report.verified_at
    }

    pub(super) fn correct_times(&mut self, to: Timestamp) {
        let complete = self.complete.as_mut().map(|(at, _)| at);
        for at in [Some(&mut self.since), self.started_at.as_mut(), self.maintained_at.as_mut(), complete] {
            at.into_iter().for_each(|at| *at = to.min(*at));
        }
    }

    fn end(&mut self, result: &Result<CompletedBackup, VolumeFailure>) {
        self.running = None;
        self.failure = result.as_ref().err().cloned();
        match result {
            Ok(completed) => {
                self.complete = Some((self.started_at.unwrap_or(self.since), completed.clone()));
                self.maintained_at =
                    self.started_at.filter(|_| completed.is_maintained).or(self.maintained_at);
                (self.failures, self.exceeded_pauses, self.inherited) = (0, 0, None);
            }
            Err(failure) => {
                self.failures = self.failures.saturating_add(1);
                self.exceeded_pauses =
                    failure.exceeded_pause.map_or(0, |_| self.exceeded_pauses.saturating_add(1));
            }
        }
    }
}

impl ClusterState {
    /// What marks the backups of this cluster. A rehearsal of a restore has the same id, but another epoch.
    pub fn backup_identity(&self) -> Option<String> {
        Some(format!("{}-{}", self.cluster.as_ref()?, self.epoch))
    }

    /// The current versions of the apps that have a volume of `owner`, which is an app or a project.
    pub fn apps_of_volume<'a>(&'a self, owner: &'a AppId) -> Vec<&'a AppVersion> {
        let resident = self.current(owner).filter(|current| current.spec.is_resident());
        resident.into_iter().chain(self.apps_needing_volume(owner)).collect()
    }

    pub(super) fn change_backups(&mut self, change: &BackupChange) -> Result<(), Refusal> {
        let now = self.now;
        match change {
            BackupChange::Configure(None) => {
                self.volume_backups = VolumeBackups::default();
                self.change_setting(BACKUP_STORE_KEY, &SettingChange::Unset, None)?;
            }
            BackupChange::Configure(Some((policy, store))) => {
                let setting = SettingChange::Set { text: policy.url.clone(), secret: Some(store.clone()) };
                self.change_setting(BACKUP_STORE_KEY, &setting, None)?;
                if self.volume_backups.policy.replace(policy.clone()).is_none_or(|old| old.url != policy.url)
                {
                    self.volume_backups.records = Table::default();
                    return self.change_backups(&BackupChange::Request(vec![BackupSubject::Cluster]));
                }
            }
            _ if self.volume_backups.is_off() => {}
            BackupChange::Track { added, removed } => {
                for subject in removed {
                    self.volume_backups.records.remove(subject);
                }
                added.iter().for_each(|subject| self.track_backups(subject));
            }
            BackupChange::Request(subjects) => {
                for subject in subjects {
                    self.track_backups(subject);
                    self.volume_backups
                        .records
                        .get_mut(subject)
                        .into_iter()
                        .for_each(|it| it.is_requested = true);
                }
            }
            BackupChange::Start { subject, agent, job } => {
                let is_moving = matches!(subject, BackupSubject::Volume(volume) if self.is_moving(volume));
                let record = self.volume_backups.records.get_mut(subject);
                if let Some(record) = record.filter(|record| record.running.is_none() && !is_moving) {
                    record.running = Some((agent.clone(), job.clone()));
                    (record.is_requested, record.started_at) = (false, Some(now));
                }
            }
            BackupChange::Accept(backups) => {
                for (subject, id) in backups {
                    if let Some(record) = self.volume_backups.records.get_mut(subject)
                        && let Some(completed) =
                            record.complete.as_mut().map(|(_, it)| it).or(record.inherited.as_mut())
                        && completed.backup.id == *id
                    {
                        completed.report.is_accepted = true;
                    }
                }
            }
            BackupChange::End { subject, job, result } => {
                let record = self.volume_backups.records.get_mut(subject);
                if let Some(record) = record.filter(|it| it.running.as_ref().is_some_and(|(_, id)| id == job))
                {
                    record.end(result);
                }
            }
        }
        Ok(())
    }

    fn track_backups(&mut self, subject: &BackupSubject) {
        if !self.volume_backups.records.contains(subject) {
            let record = BackupRecord { since: self.now, ..BackupRecord::default() };
            self.volume_backups.records.insert(subject.clone(), record);
        }
    }
}
