//! Makes one backup: passes while the tasks run, and a last one while they are paused.

use std::ffi::OsString;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::time::Duration;

use rustix::fs::{AtFlags, CWD, Timespec, Timestamps, UTIME_OMIT};
use tokio::time::{Instant, sleep};

use super::VolumeJobs;
use super::restic::{COMPLETE, Call, Pass, Restic, Snapshot};
use crate::TaskRecord;
use crate::driver::pause::{PauseError, Target, while_paused};
use crate::volume_holds::uses_volume;
use platformd_base::env::{self, Clock as _, SystemClock};
use platformd_core::domain::{
    BackupPlan, CheckCommand, CompletedBackup, InstanceId, KeepRule, TaskState, Timestamp, VolumeFailure,
};
use platformd_core::protocol::volume_jobs::{BackupJob, BackupSource};

/// Marks a backup during which tasks could write. It may have a file with newer times than content, so it is no parent.
const UNPAUSED: &str = "unpaused";

const CLUSTER_FILE: &str = "cluster.backup";

const BEFORE_TIMEOUT: Duration = Duration::from_secs(3600);

/// Longest wait for tasks of the volume to finish their start, which may pull an image.
const START_TIMEOUT: Duration = Duration::from_secs(600);
const START_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// File systems take their times from a coarse clock, and some store only seconds.
const TIME_MARGIN: Duration = Duration::from_secs(2);

/// Without a pause, a pass misses files that are deleted while it runs.
const UNPAUSED_ATTEMPTS_MAX: usize = 3;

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
    let earlier = match restic.snapshots().await? {
        // Removes only the locks of processes that have ended.
        Some(earlier) => restic.run_briefly(&["unlock"]).await.map(|()| earlier)?,
        None => restic.run_briefly(&["init"]).await.map(|()| Vec::new())?,
    };
    let tags = format!("volume={},job={id}", job.volume);
    let (pass, pause, is_at_rest) = match &job.source {
        BackupSource::Volume { plan, .. } => {
            let is_parent = |it: &&Snapshot| {
                !it.has_tag(UNPAUSED) && it.backup().is_some_and(|it| it.volume == job.volume)
            };
            let parent = earlier.iter().rfind(is_parent).map(|it| it.id.as_str());
            let dir = jobs.volume_dir(&job.volume)?;
            let passes = Passes { jobs, restic: &restic, volume: &job.volume, dir: &dir, plan, tags: &tags };
            let (pass, pause) = passes.run(parent).await?;
            (pass, pause, !plan.has_unpaused_writer)
        }
        BackupSource::Cluster(content) => {
            let call = Call { input: Some(content.clone()), ..Call::default() };
            let arguments = ["--tag", &tags, "--stdin", "--stdin-filename", CLUSTER_FILE];
            (restic.back_up(&arguments, call).await?, Duration::ZERO, true)
        }
    };
    if let Some(gap) = pass.gap {
        return Err(gap.into());
    }

    let unpaused = if is_at_rest { String::new() } else { format!(",{UNPAUSED}") };
    let added = format!("{COMPLETE},bytes={}{unpaused}", pass.bytes);
    restic.run(&["tag", "--add", &added, &pass.snapshot], Call::default()).await?;
    // The tag has changed its id.
    let snapshots = restic.snapshots().await?.unwrap_or_default();
    let backup = snapshots.iter().rev().filter(|it| it.value("job") == Some(id)).find_map(Snapshot::backup);
    let backup = backup.ok_or_else(|| "the repository does not list the new backup".to_owned())?;
    let warning = expire(&restic, job, &snapshots, backup.at.min(job.now)).await.err();
    let warning = warning.map(|text| VolumeFailure::from(text).message);
    Ok(CompletedBackup { backup, pause, is_maintained: job.maintain && warning.is_none(), warning })
}

struct Passes<'a> {
    jobs: &'a VolumeJobs,
    restic: &'a Restic<'a>,
    volume: &'a InstanceId,
    dir: &'a Path,
    plan: &'a BackupPlan,
    tags: &'a str,
}

/// When a pass began.
#[derive(Clone, Copy)]
struct Start {
    clock: Timestamp,
    instant: Instant,
}

fn now() -> Timestamp {
    Timestamp::from_millis(SystemClock.now_millis())
}

impl Passes<'_> {
    /// Returns the last pass, and the length of the pause.
    async fn run(&self, parent: Option<&str>) -> Result<(Pass, Duration), VolumeFailure> {
        let _reading = self.jobs.view.holds.read(self.volume);
        self.run_commands().await?;
        let (mut start, mut pass) = self.pass_while_running(parent).await?;
        let Some(limit) = self.plan.pause_limit else {
            for _ in 1..UNPAUSED_ATTEMPTS_MAX {
                if pass.gap.is_some() {
                    pass = self.pass(Some(&pass.snapshot)).await?;
                }
            }
            return Ok((pass, Duration::ZERO));
        };
        // Much may have changed during a long pass.
        if start.instant.elapsed() > limit {
            self.renew_times(start).await?;
            sleep(TIME_MARGIN * 2).await;
            (start, pass) = self.pass_while_running(Some(&pass.snapshot)).await?;
        }
        // Shortens the sync in the pause.
        self.sync().await?;

        let deadline = Instant::now() + START_TIMEOUT;
        let (_paused, targets) = loop {
            if self.writers().iter().all(|task| task.handle.is_some() && task.stop.is_none()) {
                let hold = self.jobs.view.holds.pause(self.volume);
                let handles: Option<Vec<_>> = self.writers().into_iter().map(|task| task.handle).collect();
                if let Some(handles) = handles {
                    let target = |handle| Target::of(&*self.jobs.driver, &self.jobs.tasks_dir, handle);
                    break (hold, handles.iter().map(target).collect::<Result<Vec<_>, _>>()?);
                }
            }
            if Instant::now() >= deadline {
                return Err("a task of the volume does not finish its start or stop".to_owned().into());
            }
            sleep(START_POLL_INTERVAL).await;
        };
        let has_tasks = !targets.is_empty();
        let last = async {
            self.sync().await?;
            self.renew_times(start).await?;
            self.pass(Some(&pass.snapshot)).await
        };
        match while_paused(&self.jobs.data_dir, targets, limit, last).await {
            Ok((last, pause)) => Ok((last?, if has_tasks { pause } else { Duration::ZERO })),
            Err(PauseError::Failed(message)) => Err(message.into()),
            Err(PauseError::Exceeded) => Err(VolumeFailure {
                message: format!(
                    "the copy took longer than the pause of {} s; check the store, or raise backup.pauseSeconds",
                    limit.as_secs()
                ),
                exceeded_pause: Some(limit),
            }),
        }
    }

    fn live_tasks(&self) -> Vec<TaskRecord> {
        let mut tasks = self.jobs.view.tasks();
        tasks.retain(|task| !task.is_ended() && uses_volume(&task.launch, self.volume));
        tasks
    }

    /// The tasks to pause.
    fn writers(&self) -> Vec<TaskRecord> {
        let mut tasks = self.live_tasks();
        tasks.retain(|task| !self.plan.unpaused.contains(&task.launch.app));
        tasks
    }

    /// An app without a task has nothing to prepare.
    async fn run_commands(&self) -> Result<(), String> {
        for (app, command) in &self.plan.before {
            let mut tasks = self.live_tasks();
            tasks.retain(|task| task.launch.app == *app);
            if tasks.is_empty() {
                continue;
            }
            let running = tasks.into_iter().find(|task| task.status.state == TaskState::Running);
            let handle = running.and_then(|task| task.handle);
            let handle = handle
                .ok_or_else(|| format!("backup.before of {app} cannot run while its task starts or stops"))?;
            let failed = |why: String| format!("backup.before of {app} has failed: {why}");
            let exit =
                self.jobs.driver.run_check(&handle, CheckCommand::Shell(command), BEFORE_TIMEOUT).await;
            // Its output may have secrets, and everybody who sees the app sees this message.
            match exit.map_err(|error| failed(error.to_string()))?.code {
                0 => {}
                code => {
                    return Err(failed(format!("exit code {code}; try the command with 'platformd exec'")));
                }
            }
        }
        Ok(())
    }

    /// A write through `mmap` changes the times of a file only if its page is clean. So after the sync, each file that
    /// changes gets a time after the returned start, although later changes may not move that time again.
    async fn pass_while_running(&self, parent: Option<&str>) -> Result<(Start, Pass), String> {
        let start = Start { clock: now(), instant: Instant::now() };
        self.sync().await?;
        Ok((start, self.pass(parent).await?))
    }

    async fn pass(&self, parent: Option<&str>) -> Result<Pass, String> {
        let entries =
            fs::read_dir(self.dir).and_then(|all| all.map(|entry| Ok(entry?.file_name())).collect());
        let mut names: Vec<OsString> = entries.map_err(|error| format!("cannot read the volume: {error}"))?;
        names.retain(|name| self.plan.excluded.iter().all(|excluded| name != excluded.as_str()));
        if names.is_empty() {
            return Err("the volume has no directory to back up yet; start its apps".to_owned());
        }
        // Left to itself, restic could choose an incomplete snapshot as the parent.
        let parent = parent.map_or("--force".to_owned(), |id| format!("--parent={id}"));
        let arguments: Vec<OsString> =
            ["--tag", self.tags, &parent, "--"].into_iter().map(OsString::from).chain(names).collect();
        self.restic.back_up(&arguments, Call { dir: Some(self.dir), ..Call::default() }).await
    }

    async fn sync(&self) -> Result<(), String> {
        let dir = self.dir.to_owned();
        let synced = env::blocking(move || io::Result::Ok(rustix::fs::syncfs(File::open(dir)?)?)).await;
        synced.map_err(|error| format!("cannot sync the volume: {error}"))
    }

    /// Makes the next pass read each file again that has changed since `start`.
    async fn renew_times(&self, start: Start) -> Result<(), String> {
        let was_set_back = now().plus(TIME_MARGIN / 2) < start.clock.plus(start.instant.elapsed());
        let since = if was_set_back { i64::MIN } else { start.clock.minus(TIME_MARGIN).as_millis() / 1000 };
        let entries = fs::read_dir(self.dir).into_iter().flatten().flatten();
        let entries = entries
            .filter(|it| self.plan.excluded.iter().all(|excluded| it.file_name() != excluded.as_str()));
        let roots = entries.map(|entry| entry.path()).collect();
        let renewed = env::blocking(move || renew_change_times(roots, since)).await;
        renewed.map_err(|error| format!("cannot mark the changed files: {error}; run the agent as root"))
    }
}

/// Gives a new ctime to the files whose ctime is at least `since` seconds. Files may vanish meanwhile.
fn renew_change_times(mut pending: Vec<std::path::PathBuf>, since: i64) -> io::Result<()> {
    while let Some(path) = pending.pop() {
        let mut visit = || {
            let metadata = path.symlink_metadata()?;
            if metadata.is_dir() {
                for entry in fs::read_dir(&path)? {
                    pending.push(entry?.path());
                }
            } else if metadata.is_file() && metadata.ctime() >= since {
                let times = Timestamps {
                    last_access: Timespec { tv_sec: metadata.atime(), tv_nsec: 0 },
                    last_modification: Timespec { tv_sec: 0, tv_nsec: UTIME_OMIT },
                };
                rustix::fs::utimensat(CWD, &path, &times, AtFlags::SYMLINK_NOFOLLOW)?;
            }
            io::Result::Ok(())
        };
        match visit() {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
    }
    Ok(())
}

/// Runs only after a complete backup, which it keeps.
async fn expire(
    restic: &Restic<'_>,
    job: &BackupJob,
    snapshots: &[Snapshot],
    now: Timestamp,
) -> Result<(), String> {
    let KeepRule { daily, weekly, monthly } = job.keep;
    let rule = format!(
        "forget --tag={COMPLETE},volume={} --group-by= --keep-within={}h --keep-daily={daily} --keep-weekly={weekly} \
         --keep-monthly={monthly}",
        job.volume,
        KeepRule::RECENT.as_secs() / 3600
    );
    restic.run(&rule.split(' ').collect::<Vec<_>>(), Call::default()).await?;
    let expired = snapshots.iter().filter(|snapshot| is_expired(snapshot, job, now));
    let arguments: Vec<&str> = ["forget"].into_iter().chain(expired.map(|it| it.id.as_str())).collect();
    if arguments.len() > 1 {
        restic.run(&arguments, Call::default()).await?;
    }
    if job.maintain {
        restic.run(&["prune"], Call::default()).await?;
        restic.run(&["check", "--read-data-subset=5%"], Call::default()).await?;
    }
    Ok(())
}

/// For the snapshots that the rule of the job's volume does not cover. Those that users have made stay.
fn is_expired(snapshot: &Snapshot, job: &BackupJob, now: Timestamp) -> bool {
    let Some((volume, at)) = snapshot.value("volume").zip(snapshot.at()) else { return false };
    let is_own = volume == job.volume.as_str();
    if !snapshot.has_tag(COMPLETE) {
        // That of another volume may belong to a backup that still runs.
        return snapshot.value("job").is_some() && (is_own || now.since(at) > KeepRule::RECENT);
    }
    !is_own && job.existing.iter().all(|it| it.as_str() != volume) && now.since(at) > job.keep.span()
}

#[cfg(test)]
mod tests {
    use super::*;
    use platformd_core::domain::{BackupStore, FileContent};

    #[test]
    fn expires_by_age_only_what_no_volume_needs() {
        let now = Timestamp::from_seconds(1_800_000_000);
        let job = BackupJob {
            store: BackupStore { url: "/mnt".into(), password: String::new(), env: [].into(), marker: None },
            volume: InstanceId::new("own"),
            source: BackupSource::Cluster(FileContent::new(b"")),
            keep: KeepRule::default(),
            existing: vec![InstanceId::new("sibling")],
            now,
            maintain: false,
        };
        for (tags, days, expected) in [
            ("volume=own job=1", 0, true),
            ("volume=own job=1 complete", 999, false),
            ("volume=sibling job=1", 1, false),
            ("volume=sibling job=1", 3, true),
            ("volume=sibling job=1 complete", 999, false),
            ("volume=gone job=1 complete", 180, false),
            ("volume=gone job=1 complete", 190, true),
            ("by-hand", 999, false),
        ] {
            let time = now.minus(Duration::from_secs(days * 24 * 3600)).to_string();
            let listed =
                serde_json::json!({"id": "1", "time": time, "tags": tags.split(' ').collect::<Vec<_>>()});
            assert_eq!(
                is_expired(&serde_json::from_value(listed).unwrap(), &job, now),
                expected,
                "{tags} {days}"
            );
        }
    }
}
