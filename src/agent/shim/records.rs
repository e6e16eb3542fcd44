//! Files in a task's directory through which agent and shim communicate.
//!
//! | file | written by | content |
//! |---|---|---|
//! | `launch` | agent | command, environment, user, limits |
//! | `lock` | shim | locked while the shim runs; deleted before all other files |
//! | `process` | the task's first process | its id, written before the command runs and without a sync |
//! | `run` | shim | ids of the shim and of the running task |
//! | `stopping` | agent | empty; exists during the grace period of a stop |
//! | `exit` | shim | how the task ended, or why it was not started |
//! | `.exit-reserve` | shim | reserved space; becomes `exit` on a full disk |
//! | `stdout`, `stderr` | shim | output; older output in `stdout.1`, `stderr.1` |
//! | `sandbox/` | task | working directory |
//!
//! The task's user can write only to the sandbox, so tasks cannot forge the other files.

use std::collections::BTreeMap;
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::driver::Ended;
use crate::driver::cgroup::TaskCgroups;
use platformd_base::env;
use platformd_base::env::process_identity::ProcessIdentity;
use platformd_core::domain::TaskId;

pub(crate) const LAUNCH: &str = "launch";
pub(crate) const LOCK: &str = "lock";
pub(crate) const PROCESS: &str = "process";
pub(crate) const RUN: &str = "run";
pub(crate) const STOPPING: &str = "stopping";
pub(crate) const EXIT: &str = "exit";

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LaunchRecord {
    pub(crate) task: TaskId,
    pub(crate) argv: Vec<String>,
    /// The complete environment. The task inherits no other variables.
    pub(crate) env: BTreeMap<String, String>,
    /// `None` for the user of the agent.
    #[serde(default)]
    pub(crate) user: Option<String>,
    #[serde(default)]
    pub(crate) cgroups: TaskCgroups,
    /// Size at which output files are rotated.
    pub(crate) output_bytes_max: u64,
    /// Soft limit; `None` keeps the agent's limit.
    #[serde(default)]
    pub(crate) open_files_max: Option<u64>,
    /// Host directories that the task must not change.
    #[serde(default)]
    pub(crate) read_only: Vec<PathBuf>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RunRecord {
    pub(crate) shim: ProcessIdentity,
    /// The task's first process, leader of its session.
    pub(crate) task: ProcessIdentity,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ExitRecord {
    /// False if the command could not be run.
    pub(crate) started: bool,
    pub(crate) ended: Ended,
}

/// Returns `None` if the file is missing or incomplete.
pub(crate) fn read<T: DeserializeOwned>(dir: &Path, name: &str) -> Option<T> {
    serde_json::from_slice(&std::fs::read(dir.join(name)).ok()?).ok()
}

const EXIT_RESERVE: &str = ".exit-reserve";
/// An exit record holds at most one line of the task's output.
const EXIT_RESERVE_BYTES: usize = 4 << 10;

/// Reserves space for [`write_exit`] before the task can fill the disk.
pub(crate) fn reserve_exit(dir: &Path) {
    let _best_effort = std::fs::write(dir.join(EXIT_RESERVE), [b' '; EXIT_RESERVE_BYTES]);
}

/// On a full disk, uses the space of [`reserve_exit`].
pub(crate) fn write_exit(dir: &Path, exit: &ExitRecord) -> io::Result<()> {
    let bytes = serde_json::to_vec(exit)?;
    let reserve = dir.join(EXIT_RESERVE);
    match env::fs::write_atomic(&dir.join(EXIT), &bytes) {
        Ok(()) => {
            let _may_be_missing = std::fs::remove_file(reserve);
            Ok(())
        }
        Err(_) if bytes.len() <= EXIT_RESERVE_BYTES && reserve.exists() => {
            // Overwrites the file in place: other programs could take freed space first.
            let mut file = std::fs::File::options().write(true).open(&reserve)?;
            file.write_all(&bytes)?;
            file.set_len(bytes.len() as u64)?;
            file.sync_all()?;
            std::fs::rename(&reserve, dir.join(EXIT))?;
            env::fs::sync_dir(dir)
        }
        failed => failed,
    }
}

/// Writes atomically: after a crash, the record is complete or missing.
pub(crate) fn write<T: Serialize>(dir: &Path, name: &str, record: &T) -> io::Result<()> {
    env::fs::write_atomic(&dir.join(name), &serde_json::to_vec(record)?)
}

#[cfg(test)]
mod tests {
    use super::*;
    use platformd_core::domain;

    #[test]
    fn writes_exit_record_despite_full_disk() {
        use std::os::unix::fs::MetadataExt;
        let dir = tempfile::tempdir().unwrap();
        reserve_exit(dir.path());
        let reserve = std::fs::metadata(dir.path().join(EXIT_RESERVE)).unwrap();
        // Simulates a full disk: writing a new file fails.
        std::fs::create_dir(dir.path().join(".exit.tmp")).unwrap();
        let ended = Ended { exit: domain::Exit::default(), at: None, message: "done".to_owned() };
        let exit = ExitRecord { started: true, ended };
        write_exit(dir.path(), &exit).unwrap();
        assert_eq!(read::<ExitRecord>(dir.path(), EXIT), Some(exit.clone()));
        assert_eq!(std::fs::metadata(dir.path().join(EXIT)).unwrap().ino(), reserve.ino());
        std::fs::remove_dir(dir.path().join(".exit.tmp")).unwrap();
        reserve_exit(dir.path());
        write_exit(dir.path(), &exit).unwrap();
        assert!(!dir.path().join(EXIT_RESERVE).exists());
    }
}
