//! Notes the data of a container before its start, and tells later whether it has changed a file.
//!
//! The note is in the task's directory, outside the sandbox, so it outlasts a restart of the agent.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::time::{sleep, timeout};

use super::{DockerDriver, SANDBOX_INSIDE, create};
use crate::backups::fingerprint::{Fingerprint, WALK_TIMEOUT};
use crate::driver::TaskHandle;
use crate::driver::pause::{PauseError, Target, while_paused};
use crate::driver::task_dir::SANDBOX;
use platformd_base::env;
use platformd_core::domain::{TaskId, TaskLaunch};

const NOTE_FILE: &str = "data-before.json";
const PAUSE_LIMIT: Duration = WALK_TIMEOUT.saturating_mul(2);
/// A backup, or the start of another container, may have paused it for a moment.
const PAUSE_ATTEMPTS_MAX: u32 = 3;
const PAUSE_RETRY_DELAY: Duration = Duration::from_secs(2);

#[derive(Serialize, Deserialize)]
struct Note {
    roots: Vec<PathBuf>,
    sum: u64,
}

impl Note {
    async fn is_current(&self) -> bool {
        fingerprint(self.roots.clone()).await.is_ok_and(|found| found.sum == self.sum)
    }
}

/// Also returns if the disk hangs.
async fn fingerprint(roots: Vec<PathBuf>) -> io::Result<Fingerprint> {
    timeout(WALK_TIMEOUT, env::blocking(move || Fingerprint::of(&roots))).await?
}

impl DockerDriver {
    pub(super) fn task_file(&self, task: &TaskId, name: &str) -> PathBuf {
        self.settings.tasks.join(task.as_str()).join(name)
    }

    /// Call it when the directories are filled, and the container has never run. After an error, the data counts as changed.
    pub(super) async fn note_data(&self, launch: &TaskLaunch) -> io::Result<()> {
        let may_import = launch.has_data_work && !launch.health_checks.is_empty();
        if launch.written_paths.is_empty() || !(may_import || launch.data_trial.is_some()) {
            return Ok(());
        }
        let roots = self.written_directories(launch).ok_or(io::ErrorKind::NotFound)?;
        if may_import {
            self.note_first_import(&launch.task, roots.clone()).await?;
        }
        if launch.data_trial.is_some() {
            let Fingerprint { sum, settling_time } = fingerprint(roots.clone()).await?;
            let (file, note) = (self.task_file(&launch.task, NOTE_FILE), Note { roots, sum });
            env::blocking(move || std::fs::write(file, serde_json::to_vec(&note)?)).await?;
            sleep(settling_time).await;
        }
        Ok(())
    }

    /// Where the written paths are on the host.
    fn written_directories(&self, launch: &TaskLaunch) -> Option<Vec<PathBuf>> {
        let sandbox = self.task_file(&launch.task, SANDBOX);
        let mounts = create::mounts(launch, launch.container.as_ref()?, &sandbox, &self.settings).ok()?;
        let source = |path: &String| {
            let target = Path::new(SANDBOX_INSIDE).join(path);
            let mount = mounts.iter().find(|it| it.target.as_deref().map(Path::new) == Some(&target))?;
            mount.source.as_deref().map(PathBuf::from)
        };
        let mut roots: Vec<PathBuf> = launch.written_paths.iter().map(source).collect::<Option<_>>()?;
        roots.sort();
        roots.dedup();
        Some(roots)
    }

    async fn read_note(&self, task: &TaskId) -> Option<Note> {
        let file = self.task_file(task, NOTE_FILE);
        serde_json::from_slice(&env::blocking(move || std::fs::read(file)).await.ok()?).ok()
    }

    pub(super) async fn is_data_unchanged(&self, handle: &TaskHandle) -> bool {
        let Some(note) = self.read_note(&handle.task).await else { return false };
        note.is_current().await
    }

    pub(super) async fn kill_if_unchanged(&self, handle: &TaskHandle) -> bool {
        let Some(note) = self.read_note(&handle.task).await else { return false };
        let Some(data_dir) = self.settings.tasks.parent() else { return false };
        for _ in 0..PAUSE_ATTEMPTS_MAX {
            let Ok(found) = self.find_running(handle).await else { return false };
            let target = Target::Container { socket: self.engine.socket.clone(), id: found.id.clone() };
            // The pause counts as broken if its task ends, and then has no result.
            let is_killed = AtomicBool::new(false);
            let kill = async {
                if note.is_current().await {
                    is_killed.store(true, Ordering::Relaxed);
                    let killed = self.engine.kill(&found.id).await;
                    is_killed.store(killed.is_ok(), Ordering::Relaxed);
                }
            };
            let paused = while_paused(data_dir, vec![target], PAUSE_LIMIT, kill).await;
            match (paused, is_killed.into_inner()) {
                (Err(PauseError::Failed(error)), false) => {
                    tracing::warn!(task = %handle.task, error, "failed to pause a task to compare its data");
                    sleep(PAUSE_RETRY_DELAY).await;
                }
                (Err(PauseError::Exceeded), _) => return false,
                (_, is_killed) => return is_killed,
            }
        }
        false
    }
}
