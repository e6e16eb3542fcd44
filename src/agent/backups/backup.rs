//! Makes one backup: uploads a snapshot, makes sure that the store has its data, marks it as complete, and expires others.

use std::time::Duration;

use super::VolumeJobs;
use super::passes::{Passes, Upload};
use super::restic::{COMPLETE, Call, Restic, Snapshot, UNPAUSED, VERIFIED};
use platformd_core::domain::volume_backup::SAMPLES;
use platformd_core::domain::{
    Backup, BackupFindings, BackupReport, CompletedBackup, KeepRule, Timestamp, VolumeFailure,
    condition_message,
};
use platformd_core::protocol::volume_jobs::{BackupJob, BackupSource};

const CLUSTER_FILE: &str = "cluster.backup";

/// After a failed check, this many of the newest backups are examined.
const EXAMINED_MAX: usize = 200;

/// Maximum number of snapshots on one command line.
const FORGOTTEN_MAX: usize = 1000;

struct BackupRun<'a> {
    jobs: &'a VolumeJobs,
    restic: Restic<'a>,
    id: &'a str,
    job: &'a BackupJob,
}

pub(super) async fn run(
    jobs: &VolumeJobs,
    id: &str,
    job: &BackupJob,
) -> Result<CompletedBackup, VolumeFailure> {
    let app = match &job.source {
        BackupSource::Volume { app, .. } => Some(app),
        BackupSource::Cluster(_) => None,
    };
    let restic = Restic::new(&job.store, app, &jobs.data_dir).await?;
    BackupRun { jobs, restic, id, job }.run().await
}

fn backups(snapshots: &[Snapshot]) -> Vec<Backup> {
    snapshots.iter().filter_map(Snapshot::backup).collect()
}

impl BackupRun<'_> {
    async fn run(&self) -> Result<CompletedBackup, VolumeFailure> {
        let Self { restic, job, .. } = self;
        let mut earlier = match restic.snapshots().await? {
            // Removes only the locks of processes that have ended.
            Some(earlier) => restic.run_briefly(&["unlock"]).await.map(|()| backups(&earlier))?,
            None => restic.run_briefly(&["init"]).await.map(|()| Vec::new())?,
        };
        self.forget_accepted_damage(&mut earlier).await?;
        let parent = earlier.iter().rfind(|it| it.volume == job.volume && !it.tags.is_unpaused);
        let mut upload = self.upload(parent.map(|it| it.id.as_str())).await?;
        let damage = self.check().await?;
        if damage.is_some() {
            // restic uploads nothing that its index lists, even if the store has lost it.
            restic.run_exclusively(&["rebuild-index"]).await?;
            if self.lacks_data(&upload.pass.snapshot).await? {
                upload = self.upload(None).await?;
            }
        }
        let is_verified = job.context.verify || damage.is_some();
        if is_verified {
            self.read_back(&upload.pass.snapshot).await?;
        }
        let damaged = if damage.is_some() { self.find_damaged(&earlier).await? } else { Vec::new() };
        self.mark_complete(&upload, &earlier, is_verified).await?;

        // The tag has changed its id.
        let snapshots = restic.snapshots().await?.unwrap_or_default();
        let backup =
            snapshots.iter().rev().filter(|it| it.value("job") == Some(self.id)).find_map(Snapshot::backup);
        let backup = backup.ok_or_else(|| "the repository does not list the new backup".to_owned())?;
        let listed = backups(&snapshots);
        // A damaged backup neither displaces an intact one, nor goes before an admin has seen it.
        let intact: Vec<Backup> = listed.iter().filter(|it| !damaged.contains(&it.id)).cloned().collect();
        let prune = job.maintain && damage.is_none();
        let warning = self.expire(&snapshots, &intact, &backup, prune).await.err();

        let previous = job.context.previous.as_ref().map(|it| &it.report);
        let open = previous.and_then(|it| it.open_findings()).cloned().unwrap_or_default();
        let findings = BackupFindings {
            damage: damage.as_deref().map(condition_message).or(open.damage),
            damaged,
            vanished: open.vanished.saturating_add(job.count_vanished(&listed, &backup)),
            shrunk_from: earlier.into_iter().rfind(|it| Some(it.at) <= backup.tags.shrunk_after),
        };
        let report = BackupReport {
            copy_failure: upload.copy_failure.as_deref().map(condition_message),
            verified_at: is_verified.then_some(job.now).or(previous.and_then(|it| it.verified_at)),
            kept: job.tracked(&intact, &backup),
            findings,
            is_accepted: false,
        };
        Ok(CompletedBackup {
            backup,
            pause: upload.pause,
            is_maintained: prune && warning.is_none(),
            warning: warning.as_deref().map(condition_message),
            report: Box::new(report),
        })
    }

    async fn upload(&self, parent: Option<&str>) -> Result<Upload, VolumeFailure> {
        let Self { jobs, restic, id, job } = self;
        let mut tags = vec![format!("volume={},job={id}", job.volume)];
        tags.extend(job.context.cluster.iter().map(|cluster| format!("cluster={cluster}")));
        tags.extend(job.context.apps.iter().map(|app| format!("app={app}")));
        let tags = tags.join(",");
        let mut upload = match &job.source {
            BackupSource::Volume { plan, .. } => {
                let dir = jobs.volume_dir(&job.volume)?;
                Passes { jobs, restic, volume: &job.volume, dir: &dir, plan, tags: &tags }.run(parent).await?
            }
            BackupSource::Cluster(content) => {
                let call = Call { input: Some(content.clone()), ..Call::default() };
                let arguments = ["--tag", &tags, "--force", "--stdin", "--stdin-filename", CLUSTER_FILE];
                let pass = restic.back_up(&arguments, call).await?;
                Upload { disk_bytes: pass.bytes, pass, pause: Duration::ZERO, copy_failure: None }
            }
        };
        match upload.pass.gap.take() {
            Some(gap) => Err(gap.message.into()),
            None => Ok(upload),
        }
    }

    /// Finds objects that are missing or cut off. Once a week, it also reads a part of the data.
    async fn check(&self) -> Result<Option<String>, String> {
        let sample = format!("--read-data-subset={}/{SAMPLES}", self.job.context.sample % SAMPLES + 1);
        let mut arguments = vec!["check", "--no-lock"];
        arguments.extend(self.job.maintain.then_some(sample.as_str()));
        let fault = self.restic.find_fault(&arguments).await?;
        // A store that was down for a moment is not damaged.
        if fault.is_some() { self.restic.find_fault(&arguments).await } else { Ok(None) }
    }

    /// Asks the index, and downloads no content.
    async fn lacks_data(&self, snapshot: &str) -> Result<bool, String> {
        Ok(self.restic.find_fault(&["stats", "--no-lock", "--mode=raw-data", snapshot]).await?.is_some())
    }

    /// restic compares each part that it downloads with its hash.
    async fn read_back(&self, snapshot: &str) -> Result<(), String> {
        match self.restic.find_fault(&["dump", "--no-lock", "--no-cache", snapshot, "/"]).await? {
            None => Ok(()),
            Some(fault) => Err(format!(
                "it cannot be read back; move the packs that 'restic check --read-data' names out of the store ({fault})"
            )),
        }
    }

    async fn find_damaged(&self, backups: &[Backup]) -> Result<Vec<String>, String> {
        let mut damaged = Vec::new();
        for backup in backups.iter().rev().take(EXAMINED_MAX) {
            if self.lacks_data(&backup.id).await? {
                damaged.push(backup.id.clone());
            }
        }
        Ok(damaged)
    }

    /// While such backups exist, each check fails, and restic frees no space.
    async fn forget_accepted_damage(&self, earlier: &mut Vec<Backup>) -> Result<(), String> {
        let Some(previous) = self.job.context.previous.as_ref().filter(|it| it.report.is_accepted) else {
            return Ok(());
        };
        let is_accepted =
            |it: &&Backup| previous.report.findings.damaged.contains(&it.id) && self.job.owns_backup(it);
        let accepted: Vec<Backup> = earlier.iter().filter(is_accepted).cloned().collect();
        if accepted.is_empty() {
            return Ok(());
        }
        // The admin may have put the lost objects back.
        self.restic.run_exclusively(&["rebuild-index"]).await?;
        let damaged = self.find_damaged(&accepted).await?;
        earlier.retain(|it| !damaged.contains(&it.id));
        self.forget(damaged.iter().map(String::as_str).collect()).await
    }

    async fn mark_complete(
        &self,
        upload: &Upload,
        earlier: &[Backup],
        is_verified: bool,
    ) -> Result<(), String> {
        let Upload { pass, disk_bytes, .. } = upload;
        let mut tags = vec![format!("{COMPLETE},bytes={}", pass.bytes)];
        tags.extend(is_verified.then(|| VERIFIED.to_owned()));
        if let BackupSource::Volume { plan, .. } = &self.job.source {
            tags.push(format!("disk-bytes={disk_bytes}"));
            tags.extend(plan.has_unpaused_writer.then(|| UNPAUSED.to_owned()));
            tags.extend(self.job.shrunk_after(earlier, pass.bytes).map(|at| format!("shrunk-after={at}")));
        }
        self.restic.run_exclusively(&["tag", "--add", &tags.join(","), &pass.snapshot]).await
    }

    /// Runs only after a complete backup, which it keeps.
    async fn expire(
        &self,
        snapshots: &[Snapshot],
        intact: &[Backup],
        new: &Backup,
        prune: bool,
    ) -> Result<(), String> {
        let mut ids: Vec<&str> = self.job.expired(intact, new).into_iter().map(|it| it.id.as_str()).collect();
        let now = new.at.min(self.job.now);
        ids.extend(snapshots.iter().filter(|it| is_abandoned(it, self.job, now)).map(|it| it.id.as_str()));
        self.forget(ids).await?;
        if prune { self.restic.run_exclusively(&["prune"]).await } else { Ok(()) }
    }

    async fn forget(&self, ids: Vec<&str>) -> Result<(), String> {
        for ids in ids.chunks(FORGOTTEN_MAX) {
            self.restic.run_exclusively(&[&["forget"], ids].concat()).await?;
        }
        Ok(())
    }
}

/// Whether a job has left the snapshot incomplete. Those that users have made stay.
fn is_abandoned(snapshot: &Snapshot, job: &BackupJob, now: Timestamp) -> bool {
    let Some((volume, at)) = snapshot.value("volume").zip(snapshot.at()) else { return false };
    let is_own = volume == "probe" || job.owns(volume, snapshot.value("cluster"), at);
    // That of another volume may belong to a backup that still runs.
    let has_ended = volume == job.volume.as_str() || now.since(at) > KeepRule::RECENT;
    !snapshot.has_tag(COMPLETE) && snapshot.value("job").is_some() && is_own && has_ended
}

#[cfg(test)]
mod tests {
    use super::*;
    use platformd_core::domain::{BackupContext, BackupStore, FileContent, InstanceId};

    #[test]
    fn forgets_only_own_incomplete_snapshots() {
        let now = Timestamp::from_seconds(1_800_000_000);
        let job = BackupJob {
            store: BackupStore { url: "/mnt".into(), password: String::new(), env: [].into(), marker: None },
            volume: InstanceId::new("own"),
            source: BackupSource::Cluster(FileContent::new(b"")),
            keep: KeepRule::default(),
            existing: vec![InstanceId::new("sibling")],
            now,
            maintain: false,
            context: BackupContext { cluster: Some("c-1".into()), ..BackupContext::default() },
        };
        for (tags, days, expected) in [
            ("volume=own job=1", 0, true),
            ("volume=own job=1 complete", 999, false),
            ("volume=sibling job=1 cluster=c-1", 1, false),
            ("volume=sibling job=1 cluster=c-1", 3, true),
            ("volume=sibling job=1 cluster=c-2", 3, false),
            ("volume=probe job=probe", 3, true),
            ("by-hand", 999, false),
        ] {
            let time = now.minus(Duration::from_secs(days * 24 * 3600)).to_string();
            let listed =
                serde_json::json!({"id": "1", "time": time, "tags": tags.split(' ').collect::<Vec<_>>()});
            assert_eq!(
                is_abandoned(&serde_json::from_value(listed).unwrap(), &job, now),
                expected,
                "{tags} {days}"
            );
        }
    }
}
