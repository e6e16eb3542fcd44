//! Runs the leader's [jobs on volumes](platformd_core::protocol::volume_jobs), and keeps their results.

mod backup;
mod file_copy;
pub(crate) mod fingerprint;
mod local_copy;
mod passes;
mod restic;
mod restore;
mod take_over;

use std::collections::VecDeque;
use std::fs::Metadata;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{Mutex, watch};
use tokio::time::{sleep, timeout};

pub(crate) use self::restic::find_program as find_restic;
use self::restic::{CACHE_DIR, Call, MARKER_FILE, Restic, Snapshot};
use crate::driver::{TaskDriver, pause, task_dir, volume_archive};
use crate::view::AgentView;
use platformd_base::env;
use platformd_core::domain::{AppId, BackupStore, FileContent, InstanceId, VolumeFailure};
use platformd_core::protocol::volume_jobs::{
    StoreSurvey, VolumeJob, VolumeJobOutput, VolumeJobState, VolumeProbe,
};

/// Maximum number of jobs that are known. The oldest that has ended makes room.
const JOBS_MAX: usize = 256;

/// Longest wait for the end of a job, before the leader hears that it runs.
const POLL_TIMEOUT: Duration = Duration::from_secs(4);

/// Longest wait for the tasks and the backup of a volume to end, before its directories are taken over.
const UNUSED_TIMEOUT: Duration = Duration::from_secs(15 * 60);
const UNUSED_CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// Begins the name of a directory beside the volumes that is being deleted.
const DISCARDED: &str = ".discarded-";

/// Begins the name of the directory that a killed `restic check` leaves in the cache.
const CHECK_CACHE: &str = "restic-check-cache-";

pub(crate) struct VolumeJobs {
    view: Arc<AgentView>,
    driver: Arc<dyn TaskDriver>,
    tasks_dir: PathBuf,
    data_dir: PathBuf,
    /// Oldest first.
    states: watch::Sender<VecDeque<(String, VolumeJobState)>>,
    backing_up: Mutex<()>,
    restoring: Mutex<()>,
}

impl VolumeJobs {
    pub(crate) fn new(view: Arc<AgentView>, driver: Arc<dyn TaskDriver>, tasks_dir: PathBuf) -> Self {
        let data_dir = tasks_dir.parent().unwrap_or(&tasks_dir).to_owned();
        let (states, backing_up, restoring) = Default::default();
        Self { view, driver, tasks_dir, data_dir, states, backing_up, restoring }
    }

    /// Does nothing if the id is known. Returns `None` if too many jobs run.
    pub(crate) fn start(self: &Arc<Self>, id: &str, job: VolumeJob) -> Option<VolumeJobState> {
        let mut is_new = false;
        self.states.send_modify(|states| {
            is_new = states.iter().all(|(known, _)| known != id) && add(states, id, VolumeJobState::Running);
        });
        if is_new {
            let (jobs, id) = (Arc::clone(self), id.to_owned());
            env::spawn(async move {
                let result = jobs.run(&id, job).await;
                jobs.record(&id, result.map_or_else(VolumeJobState::Failed, VolumeJobState::Done));
            });
        }
        self.find(id)
    }

    pub(crate) fn record(&self, id: &str, state: VolumeJobState) {
        self.states.send_modify(|states| {
            states.retain(|(known, _)| known != id);
            add(states, id, state);
        });
    }

    fn find(&self, id: &str) -> Option<VolumeJobState> {
        self.states.borrow().iter().find(|(known, _)| known == id).map(|(_, state)| state.clone())
    }

    /// Waits a moment for a running job to end.
    pub(crate) async fn poll(&self, id: &str) -> Option<VolumeJobState> {
        let mut changes = self.states.subscribe();
        let ended = async {
            while self.find(id) == Some(VolumeJobState::Running) && changes.changed().await.is_ok() {}
        };
        let _still_runs = timeout(POLL_TIMEOUT, ended).await;
        self.find(id)
    }

    fn volumes_dir(&self) -> Result<&Path, String> {
        self.driver.volumes_dir().ok_or_else(|| "this agent has no volumes".to_owned())
    }

    fn volume_dir(&self, volume: &InstanceId) -> Result<PathBuf, String> {
        let dir = volume.parse_app().and(self.driver.volumes_dir()).map(|dir| dir.join(volume.as_str()));
        dir.filter(|dir| dir.is_dir())
            .ok_or_else(|| format!("volume {} is not on its agent's disk", volume.short()))
    }

    async fn run(&self, id: &str, job: VolumeJob) -> Result<VolumeJobOutput, VolumeFailure> {
        Ok(match job {
            VolumeJob::Probe { directory, new_marker } => {
                let volumes = self.volumes_dir()?;
                let disk = if volumes.exists() { volumes } else { &self.data_dir }.to_owned();
                VolumeJobOutput::Probed(env::blocking(move || probe(&disk, directory, new_marker)).await?)
            }
            VolumeJob::Open { store, write } => {
                self.open(&store, write).await.map(|()| VolumeJobOutput::Nothing)?
            }
            VolumeJob::List { store, app } => {
                let snapshots = Restic::new(&store, Some(&app), &self.data_dir).await?.snapshots().await?;
                VolumeJobOutput::Listed(snapshots.iter().flatten().filter_map(Snapshot::backup).collect())
            }
            VolumeJob::Survey { store } => {
                let snapshots = Restic::new(&store, None, &self.data_dir).await?.snapshots().await?;
                let mut survey = StoreSurvey::default();
                for snapshot in snapshots.iter().flatten() {
                    survey.clusters.extend(snapshot.backup().map(|it| it.volume.to_string()));
                    survey.apps.extend(snapshot.values("app").filter_map(|app| AppId::parse(app).ok()));
                }
                VolumeJobOutput::Surveyed(survey)
            }
            VolumeJob::BackUp(job) => {
                let _turn = self.backing_up.lock().await;
                remove_prefixed(&self.data_dir.join(CACHE_DIR), CHECK_CACHE);
                VolumeJobOutput::BackedUp(backup::run(self, id, &job).await?)
            }
            VolumeJob::Restore { store, app, backup, volume, only } => {
                let _turn = self.restoring.lock().await;
                let dir = self.volumes_dir()?.join(volume.as_str());
                if volume.parse_app().is_none() || dir.exists() {
                    return Err(format!("cannot create volume {volume}").into());
                }
                restore::run(
                    &Restic::new(&store, Some(&app), &self.data_dir).await?,
                    &app,
                    &backup,
                    &only,
                    &dir,
                )
                .await?;
                tracing::info!(%volume, backup, "restored volume from backup");
                self.view.volumes_changed.notify_one();
                VolumeJobOutput::Nothing
            }
            VolumeJob::TakeOver { from, to } => {
                self.take_over(&from, &to).await.map(|()| VolumeJobOutput::Nothing)?
            }
            VolumeJob::Measure { volume } => {
                let dir = self.volume_dir(&volume)?;
                VolumeJobOutput::Measured(env::blocking(move || measure(&dir)).await)
            }
        })
    }

    async fn take_over(&self, from: &InstanceId, to: &InstanceId) -> Result<(), String> {
        let unused = async {
            while self.view.is_volume_used(from) || self.view.holds.is_read(from) {
                sleep(UNUSED_CHECK_INTERVAL).await;
            }
        };
        timeout(UNUSED_TIMEOUT, unused)
            .await
            .map_err(|_| format!("volume {} is still in use", from.short()))?;
        let target = self.volume_dir(to)?;
        // A volume has no directory until its first task has started.
        let Ok(source) = self.volume_dir(from) else { return Ok(()) };
        let result = env::blocking(move || take_over::run(&source, &target)).await;
        self.view.volumes_changed.notify_one();
        result
    }

    async fn open(&self, store: &BackupStore, write: bool) -> Result<(), String> {
        let restic = Restic::new(store, None, &self.data_dir).await?;
        match restic.snapshots().await? {
            None if write => restic.run_briefly(&["init"]).await,
            // It is never complete, so a later backup of the state deletes it.
            Some(_) if write => {
                let input = Some(FileContent::new(env::random_uuid().as_bytes()));
                let arguments = ["--tag", "volume=probe,job=probe", "--stdin", "--stdin-filename", "probe"];
                restic.back_up(&arguments, Call { input, is_brief: true, ..Call::default() }).await.map(drop)
            }
            _ => Ok(()),
        }
    }
}

fn add(states: &mut VecDeque<(String, VolumeJobState)>, id: &str, state: VolumeJobState) -> bool {
    if states.len() >= JOBS_MAX {
        let Some(ended) = states.iter().position(|(_, state)| *state != VolumeJobState::Running) else {
            return false;
        };
        states.remove(ended);
    }
    states.push_back((id.to_owned(), state));
    true
}

fn probe(disk: &Path, directory: Option<String>, new_marker: Option<String>) -> Result<VolumeProbe, String> {
    let free_bytes =
        env::fs::free_bytes(disk).map_err(|error| format!("cannot measure the disk: {error}"))?;
    let mut probe = VolumeProbe { has_restic: find_restic().is_some(), free_bytes, ..VolumeProbe::default() };
    let Some(dir) = directory else { return Ok(probe) };
    let file = Path::new(&dir).join(MARKER_FILE);
    if let Some(marker) = new_marker.filter(|_| probe.has_restic && !file.exists()) {
        env::fs::write_atomic(&file, marker.as_bytes())
            .map_err(|error| format!("cannot write to {dir}: {error}"))?;
    }
    let marker = env::text::read(&file, 1024).ok();
    probe.marker = marker.map(|text| text.trim().to_owned());
    let device = |path: &Path| path.metadata().ok().map(|it| it.dev());
    probe.shares_disk = device(Path::new(&dir)) == device(disk);
    Ok(probe)
}

/// An estimate while tasks run.
fn measure(dir: &Path) -> u64 {
    let mut bytes = 0_u64;
    let _too_low_after_an_error = walk_changing(vec![dir.to_owned()], |_, metadata| {
        bytes = bytes.saturating_add(metadata.blocks().saturating_mul(512));
        Ok(())
    });
    bytes
}

/// Visits all that is in or below `pending`, and skips what vanishes meanwhile.
fn walk_changing(
    mut pending: Vec<PathBuf>,
    mut visit: impl FnMut(&Path, &Metadata) -> io::Result<()>,
) -> io::Result<()> {
    while let Some(path) = pending.pop() {
        let visited = path.symlink_metadata().and_then(|metadata| {
            if metadata.is_dir() {
                for entry in std::fs::read_dir(&path)? {
                    pending.push(entry?.path());
                }
            }
            visit(&path, &metadata)
        });
        match visited {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
    }
    Ok(())
}

/// Resumes the tasks that an earlier run of the agent has left paused, and deletes its unfinished copies. Call it before
/// the agent serves requests.
pub(crate) fn clean_up(data_dir: &Path, volumes_dir: &Path) {
    pause::resume_leftovers(data_dir);
    for staging in [local_copy::STAGING, restore::STAGING, volume_archive::STAGING] {
        let discarded = volumes_dir.join(format!("{DISCARDED}{:016x}", env::random_u64()));
        let _usually_missing = std::fs::rename(volumes_dir.join(staging), discarded);
    }
    remove_prefixed(volumes_dir, DISCARDED);
}

/// Chooses the directories now, and deletes them in the background.
fn remove_prefixed(parent: &Path, prefix: &str) {
    let entries = std::fs::read_dir(parent).into_iter().flatten().flatten();
    for entry in entries.filter(|entry| entry.file_name().to_string_lossy().starts_with(prefix)) {
        env::spawn(env::blocking(move || task_dir::remove(&entry.path())));
    }
}
