//! Makes a snapshot of a volume: passes while its tasks run, and a last one while they are paused.
//!
//! The passes go to a local copy, which is uploaded afterwards. Without room for that, they go to the store.

use std::ffi::OsString;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::time::Duration;

use rustix::fs::{AtFlags, CWD, Timespec, Timestamps, UTIME_OMIT};
use tokio::time::{Instant, sleep};

use super::local_copy::LocalCopy;
use super::restic::{Call, Pass, Restic};
use super::{VolumeJobs, measure, walk_changing};
use crate::TaskRecord;
use crate::driver::pause::{PauseError, Target, while_paused};
use crate::volume_holds::uses_volume;
use platformd_base::env::{self, Clock as _, SystemClock};
use platformd_core::domain::{BackupPlan, CheckCommand, InstanceId, TaskState, Timestamp, VolumeFailure};

const BEFORE_TIMEOUT: Duration = Duration::from_secs(3600);

/// Longest wait for tasks of the volume to finish their start, which may pull an image.
const START_TIMEOUT: Duration = Duration::from_secs(600);
const START_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// File systems take their times from a coarse clock, and some store only seconds.
pub(super) const TIME_MARGIN: Duration = Duration::from_secs(2);

/// Without a pause, a pass misses a file that is renamed while it runs. The next one finds it under its new name.
const UNPAUSED_ATTEMPTS_MAX: usize = 3;

/// A first local copy that takes longer is brought up to date once more before the pause.
const BRIEF_COPY: Duration = Duration::from_secs(2);

pub(super) struct Passes<'a> {
    pub(super) jobs: &'a VolumeJobs,
    pub(super) restic: &'a Restic<'a>,
    pub(super) volume: &'a InstanceId,
    pub(super) dir: &'a Path,
    pub(super) plan: &'a BackupPlan,
    pub(super) tags: &'a str,
}

/// A snapshot that is not marked as complete yet.
pub(super) struct Upload {
    pub(super) pass: Pass,
    pub(super) pause: Duration,
    /// What the files take on the disk, which is less than their size if they are sparse.
    pub(super) disk_bytes: u64,
    pub(super) copy_failure: Option<String>,
}

#[derive(Debug)]
enum StagingError {
    /// The backup can go on without the copy.
    Copy(io::Error),
    Backup(VolumeFailure),
}

impl From<String> for StagingError {
    fn from(message: String) -> Self {
        Self::Backup(message.into())
    }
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

impl Start {
    /// The least ctime, in seconds, of a file that has changed since.
    fn change_time_min(self) -> i64 {
        let was_set_back = now().plus(TIME_MARGIN / 2) < self.clock.plus(self.instant.elapsed());
        if was_set_back { i64::MIN } else { self.clock.minus(TIME_MARGIN).as_millis() / 1000 }
    }
}

impl Passes<'_> {
    pub(super) async fn run(&self, parent: Option<&str>) -> Result<Upload, VolumeFailure> {
        let _reading = self.jobs.view.holds.read(self.volume);
        self.run_commands().await?;
        let roots: Vec<_> = self.names(self.dir)?.iter().map(|name| self.dir.join(name)).collect();
        let disk_bytes = env::blocking(move || roots.iter().map(|root| measure(root)).sum()).await;
        let mut copy_failure = None;
        if let Some(limit) = self.plan.pause_limit {
            let copy = LocalCopy::new(self.dir, &self.plan.excluded, disk_bytes);
            let staged = self.run_with_copy(&copy, limit).await;
            copy.remove().await;
            match staged {
                Ok((pass, pause)) => return Ok(Upload { pass, pause, disk_bytes, copy_failure }),
                Err(StagingError::Backup(failure)) => return Err(failure),
                Err(StagingError::Copy(error)) => {
                    tracing::warn!(volume = %self.volume, %error, "abandoned the local copy for a backup");
                    copy_failure = Some(error.to_string());
                }
            }
        }
        let (pass, pause) = self.run_directly(parent).await.map_err(|mut failure| {
            if let Some(why) = &copy_failure {
                failure.message = format!("{} (it had no local copy: {why})", failure.message);
            }
            failure
        })?;
        Ok(Upload { pass, pause, disk_bytes, copy_failure })
    }

    async fn run_with_copy(
        &self,
        copy: &LocalCopy,
        limit: Duration,
    ) -> Result<(Pass, Duration), StagingError> {
        let mut start = self.start_pass().await?;
        copy.create().await.map_err(StagingError::Copy)?;
        if start.instant.elapsed() > BRIEF_COPY {
            let earlier = std::mem::replace(&mut start, self.start_pass().await?);
            copy.update(earlier.change_time_min()).await.map_err(StagingError::Copy)?;
        }
        // The clock is checked in the pause, not before it.
        let last = async { copy.update(start.change_time_min()).await };
        let (updated, pause) = self.pause_for(limit, last).await.map_err(StagingError::Backup)?;
        updated.map_err(StagingError::Copy)?;
        let dir = copy.finish().await.map_err(StagingError::Copy)?;
        tokio::select! {
            // It has no parent, since equal times do not prove equal content after writes through `mmap`.
            pass = self.upload(&dir, None) => Ok((pass?, pause)),
            error = copy.wait_for_shortage() => Err(StagingError::Copy(error)),
        }
    }

    /// Returns the last pass, and the length of the pause.
    async fn run_directly(&self, parent: Option<&str>) -> Result<(Pass, Duration), VolumeFailure> {
        let (mut start, mut pass) = self.pass_while_running(parent).await?;
        let Some(limit) = self.plan.pause_limit else {
            return Ok((self.repeat_while_written(pass).await?, Duration::ZERO));
        };
        // Much may have changed during a long pass.
        if start.instant.elapsed() > limit {
            self.renew_times(start).await?;
            sleep(TIME_MARGIN * 2).await;
            (start, pass) = self.pass_while_running(Some(&pass.snapshot)).await?;
        }
        let last = async {
            self.sync().await?;
            self.renew_times(start).await?;
            self.repeat_while_written(self.pass(Some(&pass.snapshot)).await?).await
        };
        let (last, pause) = self.pause_for(limit, last).await?;
        Ok((last?, pause))
    }

    /// Files may come and go without end while a task writes, so those that vanish in the last attempt are no gap.
    async fn repeat_while_written(&self, mut pass: Pass) -> Result<Pass, String> {
        if self.plan.has_unpaused_writer {
            for _ in 1..UNPAUSED_ATTEMPTS_MAX {
                if pass.gap.is_some() {
                    pass = self.pass(Some(&pass.snapshot)).await?;
                }
            }
            pass.gap.take_if(|gap| gap.has_only_vanished);
        }
        Ok(pass)
    }

    /// Runs `last` while no task writes, and returns the length of the pause with its result.
    async fn pause_for<T>(
        &self,
        limit: Duration,
        last: impl Future<Output = T>,
    ) -> Result<(T, Duration), VolumeFailure> {
        // Shortens the pause, in which a sync or a reflink waits for unwritten pages.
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
        match while_paused(&self.jobs.data_dir, targets, limit, last).await {
            Ok((last, pause)) => Ok((last, if has_tasks { pause } else { Duration::ZERO })),
            Err(PauseError::Failed(message)) => Err(message.into()),
            Err(PauseError::Exceeded) => Err(VolumeFailure {
                message: format!(
                    "the copy took longer than the pause of {} s; raise backup.pauseSeconds",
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
    async fn start_pass(&self) -> Result<Start, String> {
        let start = Start { clock: now(), instant: Instant::now() };
        self.sync().await?;
        Ok(start)
    }

    async fn pass_while_running(&self, parent: Option<&str>) -> Result<(Start, Pass), String> {
        Ok((self.start_pass().await?, self.pass(parent).await?))
    }

    async fn pass(&self, parent: Option<&str>) -> Result<Pass, String> {
        self.upload(self.dir, parent).await
    }

    /// What to back up at the top of the volume or its copy.
    fn names(&self, dir: &Path) -> Result<Vec<OsString>, String> {
        let entries = fs::read_dir(dir).and_then(|all| all.map(|entry| Ok(entry?.file_name())).collect());
        let mut names: Vec<OsString> = entries.map_err(|error| format!("cannot read the volume: {error}"))?;
        names.retain(|name| self.plan.excluded.iter().all(|excluded| name != excluded.as_str()));
        if names.is_empty() {
            return Err("the volume has no directory to back up yet; start its apps".to_owned());
        }
        Ok(names)
    }

    async fn upload(&self, dir: &Path, parent: Option<&str>) -> Result<Pass, String> {
        let names = self.names(dir)?;
        // Left to itself, restic could choose an incomplete snapshot as the parent.
        let parent = parent.map_or("--force".to_owned(), |id| format!("--parent={id}"));
        let arguments: Vec<OsString> =
            ["--tag", self.tags, &parent, "--"].into_iter().map(OsString::from).chain(names).collect();
        self.restic.back_up(&arguments, Call { dir: Some(dir), ..Call::default() }).await
    }

    async fn sync(&self) -> Result<(), String> {
        let dir = self.dir.to_owned();
        let synced = env::blocking(move || io::Result::Ok(rustix::fs::syncfs(File::open(dir)?)?)).await;
        synced.map_err(|error| format!("cannot sync the volume: {error}"))
    }

    /// Makes the next pass read each file again that has changed since `start`.
    async fn renew_times(&self, start: Start) -> Result<(), String> {
        let since = start.change_time_min();
        let entries = fs::read_dir(self.dir).into_iter().flatten().flatten();
        let entries = entries
            .filter(|it| self.plan.excluded.iter().all(|excluded| it.file_name() != excluded.as_str()));
        let roots = entries.map(|entry| entry.path()).collect();
        let renewed = env::blocking(move || renew_change_times(roots, since)).await;
        renewed.map_err(|error| format!("cannot mark the changed files: {error}; run the agent as root"))
    }
}

/// Gives a new ctime to the files whose ctime is at least `since` seconds.
fn renew_change_times(roots: Vec<std::path::PathBuf>, since: i64) -> io::Result<()> {
    walk_changing(roots, |path, metadata| {
        if metadata.is_file() && metadata.ctime() >= since {
            let times = Timestamps {
                last_access: Timespec { tv_sec: metadata.atime(), tv_nsec: 0 },
                last_modification: Timespec { tv_sec: 0, tv_nsec: UTIME_OMIT },
            };
            rustix::fs::utimensat(CWD, path, &times, AtFlags::SYMLINK_NOFOLLOW)?;
        }
        Ok(())
    })
}
