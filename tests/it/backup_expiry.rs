//! Which backups of volumes expire, night after night. tests/peers/full/backup-store.sh does that with restic.

use platformd::domain::{
    Backup, BackupContext, BackupReport, BackupStore, BackupTags, CompletedBackup, FileContent, InstanceId,
    KeepRule, Timestamp,
};
use platformd::protocol::volume_jobs::{BackupJob, BackupSource};
use std::time::Duration;

const DAY: Duration = Duration::from_secs(24 * 3600);
const LARGE: u64 = 5 << 20;

struct Repository {
    job: BackupJob,
    listed: Vec<Backup>,
}

impl Repository {
    fn new(keep: &str) -> Self {
        let job = BackupJob {
            store: BackupStore { url: "/mnt".into(), password: String::new(), env: [].into(), marker: None },
            volume: InstanceId::new("own"),
            source: BackupSource::Cluster(FileContent::new(b"")),
            keep: KeepRule::parse(keep).unwrap(),
            existing: vec![InstanceId::new("sibling")],
            now: Timestamp::parse("2025-12-31T03:00:00Z").unwrap(),
            maintain: false,
            context: BackupContext { cluster: Some("c-1".into()), ..BackupContext::default() },
        };
        Self { job, listed: Vec::new() }
    }

    /// Returns how many backups were found to have vanished.
    fn pass_nights(&mut self, nights: u32, bytes: u64) -> usize {
        let Self { job, listed } = self;
        let mut vanished = 0;
        for _ in 0..nights {
            job.now = job.now.plus(DAY);
            let (cluster, shrunk_after) = (job.context.cluster.clone(), job.shrunk_after(listed, bytes));
            let tags = BackupTags { cluster, shrunk_after, ..BackupTags::default() };
            let id = job.now.to_string()[5..10].to_owned();
            let backup = Backup { id, at: job.now, volume: job.volume.clone(), bytes, tags };
            listed.push(backup.clone());
            vanished += job.count_vanished(listed, &backup);
            let report =
                Box::new(BackupReport { kept: job.tracked(listed, &backup), ..BackupReport::default() });
            let expired: Vec<Backup> = job.expired(listed, &backup).into_iter().cloned().collect();
            listed.retain(|it| !expired.contains(it));
            job.context.previous = Some(CompletedBackup {
                backup,
                pause: Duration::ZERO,
                is_maintained: false,
                warning: None,
                report,
            });
        }
        vanished
    }

    fn ids(&self) -> String {
        self.listed.iter().map(|it| it.id.as_str()).collect::<Vec<_>>().join(" ")
    }
}

#[test]
fn keeps_the_last_backup_of_days_weeks_and_months() {
    let mut repository = Repository::new("4d,3w,3m");
    assert_eq!(repository.pass_nights(100, LARGE), 0);
    assert_eq!(repository.ids(), "02-28 03-29 03-31 04-05 04-07 04-08 04-09 04-10");
}

#[test]
fn shrunk_volume_displaces_no_backup_until_that_is_accepted() {
    for volume in ["own", "moved"] {
        let mut repository = Repository::new("3d");
        repository.pass_nights(3, LARGE);
        repository.job.volume = InstanceId::new(volume);
        repository.pass_nights(20, 0);
        assert_eq!(repository.ids(), "01-01 01-02 01-03 01-21 01-22 01-23");
        repository.job.context.previous.as_mut().unwrap().report.is_accepted = true;
        assert_eq!(repository.pass_nights(2, 0), 0);
        assert_eq!(repository.ids(), "01-23 01-24 01-25");
    }
}

#[test]
fn expires_backups_of_other_clusters_only_if_held_or_adopted() {
    for (volume, cluster, is_adopted, stays) in [
        ("gone", Some("c-1"), false, false),
        ("gone", Some("c-2"), false, true),
        ("gone", None, false, true),
        ("gone", Some("c-2"), true, false),
        ("gone", None, true, false),
        ("own", Some("c-2"), false, false),
        ("own", None, false, false),
        ("sibling", Some("c-1"), true, true),
    ] {
        let mut repository = Repository::new("3d");
        let (at, tags) =
            (repository.job.now, BackupTags { cluster: cluster.map(str::to_owned), ..BackupTags::default() });
        repository.listed.push(Backup {
            id: "old".into(),
            at,
            volume: InstanceId::new(volume),
            bytes: LARGE,
            tags,
        });
        repository.job.context.adopted_at = is_adopted.then_some(at.plus(DAY));
        repository.pass_nights(2, LARGE);
        assert!(repository.ids().contains("old"));
        repository.pass_nights(2, LARGE);
        assert_eq!(repository.ids().contains("old"), stays, "{volume} {cluster:?} {is_adopted}");
    }
}

#[test]
fn tells_vanished_backups_from_expired_ones() {
    let mut repository = Repository::new("7d");
    repository.pass_nights(10, LARGE);
    let recorded = repository.job.context.previous.clone();
    repository.pass_nights(2, LARGE);
    repository.job.context.previous = recorded;
    assert_eq!(repository.pass_nights(1, LARGE), 0, "the leader has missed two results");
    repository.listed.remove(3);
    assert_eq!(repository.pass_nights(5, LARGE), 1);
    repository.listed.clear();
    assert_eq!(repository.pass_nights(1, LARGE), 6);
}

#[test]
fn first_backup_after_a_recovery_misses_earlier_ones_and_has_not_shrunk() {
    let mut repository = Repository::new("7d");
    repository.pass_nights(3, LARGE);
    repository.listed.remove(1);
    (repository.job.volume, repository.job.context.is_recovered) = (InstanceId::new("recovered"), true);
    assert_eq!(repository.pass_nights(1, 1), 1);
    assert_eq!(repository.listed.last().unwrap().tags.shrunk_after, None);
}
