//! The agent's data directory: the agent's identity, the latest fence, and a lock that excludes other processes.
//!
//! An agent with a copy of the directory has the same agent id, but a different boot id or directory id in its
//! [`Incarnation`]. Masters refuse it while the original agent is connected.

use std::io;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use super::checksummed_file;
use super::saver::FenceWrite;
use platformd_base::env::{self, Clock, fs};
use platformd_core::domain::{AgentId, Incarnation, Timestamp};
use platformd_core::protocol::{Fence, IdentityToken};

const STATE_FILE: &str = "agent.state";
const BACKUP_FILE: &str = "agent.state.copy";
#[cfg(not(feature = "sim"))]
const LOCK_FILE: &str = "agent.lock";

/// Messages complete the sentence "failed to ...".
#[derive(Debug, thiserror::Error)]
pub enum DataDirError {
    #[error(
        "use data directory {0}: already in use by another process; stop that agent, or give this one its own --data-dir"
    )]
    InUse(PathBuf),
    #[error(
        "read {0}: it and its backup are damaged ({1}); restore one of them, or remove the directory to start as a new agent"
    )]
    Damaged(PathBuf, String),
    #[error("use data directory {path}")]
    Io { path: PathBuf, source: io::Error },
}

#[derive(Clone, Debug, Serialize, Deserialize)]
struct State {
    id: AgentId,
    /// Number of starts of the agent.
    run: u64,
    #[serde(default, rename = "seen")]
    latest_fence: Option<Fence>,
    /// Random secret that proves the identity to masters. The first release has stored it under the alias.
    #[serde(default, alias = "proof")]
    identity_token: IdentityToken,
}

impl State {
    fn new() -> Self {
        let id = AgentId::new(env::random_uuid().hyphenated().to_string());
        let token = (0..4).map(|_| format!("{:016x}", env::random_u64())).collect();
        Self { id, run: 0, latest_fence: None, identity_token: IdentityToken::new(token) }
    }
}

/// An open data directory. Locked until this value is dropped.
#[derive(Debug)]
pub struct AgentDataDir {
    path: PathBuf,
    state: State,
    started: Timestamp,
    /// See [`Incarnation::data_dir_id`].
    data_dir_id: String,
    #[cfg(not(feature = "sim"))]
    _lock: std::fs::File,
}

impl AgentDataDir {
    /// Creates the directory if it is missing, and locks it.
    ///
    /// # Errors
    /// If another process uses the directory, or its files cannot be read or written.
    pub fn open(path: &Path, clock: &dyn Clock) -> Result<Self, DataDirError> {
        let io = |source| DataDirError::Io { path: path.to_owned(), source };
        fs::create_dir_all(path).map_err(io)?;
        #[cfg(not(feature = "sim"))]
        let lock = lock(path)?;
        #[cfg(not(feature = "sim"))]
        let data_dir_id = file_id(&lock).map_err(io)?;
        #[cfg(feature = "sim")]
        let data_dir_id = String::new();
        let mut state = read(path)?.unwrap_or_else(State::new);
        state.run += 1;
        write(path, &state).map_err(io)?;
        Ok(Self {
            path: path.to_owned(),
            state,
            started: Timestamp::from_millis(clock.now_millis()),
            data_dir_id,
            #[cfg(not(feature = "sim"))]
            _lock: lock,
        })
    }

    pub fn agent_id(&self) -> &AgentId {
        &self.state.id
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Identifies this run of the agent. `boot_id` is the kernel's id of the current boot.
    pub fn incarnation(&self, boot_id: &str) -> Incarnation {
        Incarnation {
            boot_id: boot_id.to_owned(),
            started: self.started,
            run: self.state.run,
            data_dir_id: self.data_dir_id.clone(),
        }
    }

    pub fn identity_token(&self) -> &IdentityToken {
        &self.state.identity_token
    }

    pub(crate) fn latest_fence(&self) -> Option<&Fence> {
        self.state.latest_fence.as_ref()
    }

    /// Returns the write that saves it.
    pub(crate) fn set_fence(&mut self, fence: &Fence) -> FenceWrite {
        self.state.latest_fence = Some(fence.clone());
        let (path, state) = (self.path.clone(), self.state.clone());
        std::sync::Arc::new(move || write(&path, &state))
    }
}

fn read(path: &Path) -> Result<Option<State>, DataDirError> {
    let mut damage = None;
    for name in [STATE_FILE, BACKUP_FILE] {
        match fs::read(path.join(name)) {
            Ok(bytes) => match checksummed_file::open(&bytes) {
                Ok(state) => {
                    if let Some(reason) = damage {
                        tracing::warn!(%reason, "{STATE_FILE} was damaged and restored from its backup");
                    }
                    return Ok(Some(state));
                }
                Err(error) => damage = Some(error.to_string()),
            },
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(source) => return Err(DataDirError::Io { path: path.to_owned(), source }),
        }
    }
    damage.map_or(Ok(None), |reason| Err(DataDirError::Damaged(path.join(STATE_FILE), reason)))
}

/// Overwrites existing files in place, so that an agent can start on a full disk. A crash damages at most one of them.
fn write(path: &Path, state: &State) -> io::Result<()> {
    let bytes = checksummed_file::seal(state)?;
    for name in [STATE_FILE, BACKUP_FILE] {
        let file = path.join(name);
        if fs::exists(&file) { fs::overwrite(&file, &bytes)? } else { fs::write_atomic(&file, &bytes)? }
    }
    Ok(())
}

#[cfg(not(feature = "sim"))]
fn lock(path: &Path) -> Result<std::fs::File, DataDirError> {
    use rustix::fs::{FlockOperation, flock};
    let io = |source| DataDirError::Io { path: path.to_owned(), source };
    let file =
        std::fs::OpenOptions::new().create(true).append(true).open(path.join(LOCK_FILE)).map_err(io)?;
    match flock(&file, FlockOperation::NonBlockingLockExclusive) {
        Ok(()) => Ok(file),
        Err(rustix::io::Errno::WOULDBLOCK) => Err(DataDirError::InUse(path.to_owned())),
        Err(errno) => Err(io(errno.into())),
    }
}

/// Device and inode of the lock file. They differ in a copy of the directory on the same machine.
#[cfg(not(feature = "sim"))]
fn file_id(lock: &std::fs::File) -> io::Result<String> {
    use std::os::unix::fs::MetadataExt as _;
    let file = lock.metadata()?;
    Ok(format!("{:x}:{:x}", file.dev(), file.ino()))
}

#[cfg(all(test, not(feature = "sim")))]
mod tests {
    use super::*;
    use platformd_base::env::ManualClock;
    use platformd_core::domain::ClusterId;

    #[test]
    fn keeps_agent_id_and_counts_restarts() {
        let dir = tempfile::tempdir().unwrap();
        let clock = ManualClock::at(5);
        let mut data_dir = AgentDataDir::open(dir.path(), &clock).unwrap();
        let id = data_dir.agent_id().clone();
        let fence = Fence { cluster: ClusterId::new("c"), epoch: 1, term: 7, index: 3 };
        data_dir.set_fence(&fence)().unwrap();
        assert_eq!(data_dir.incarnation("b").run, 1);
        drop(data_dir);
        let data_dir = AgentDataDir::open(dir.path(), &clock).unwrap();
        assert_eq!(
            (data_dir.agent_id(), data_dir.incarnation("b").run, data_dir.latest_fence()),
            (&id, 2, Some(&fence))
        );
    }

    #[test]
    fn locks_data_directory_to_one_agent() {
        let dir = tempfile::tempdir().unwrap();
        let clock = ManualClock::at(5);
        let _data_dir = AgentDataDir::open(dir.path(), &clock).unwrap();
        let error = AgentDataDir::open(dir.path(), &clock).unwrap_err();
        assert!(matches!(error, DataDirError::InUse(_)), "{error}");
    }

    #[test]
    fn detects_copied_data_directory() {
        let dir = tempfile::tempdir().unwrap();
        let clock = ManualClock::at(5);
        let (first, second) = (dir.path().join("a"), dir.path().join("b"));
        let data_dir = AgentDataDir::open(&first, &clock).unwrap();
        std::fs::create_dir(&second).unwrap();
        for name in [STATE_FILE, BACKUP_FILE, LOCK_FILE] {
            std::fs::copy(first.join(name), second.join(name)).unwrap();
        }
        let copy = AgentDataDir::open(&second, &clock).unwrap();
        assert_eq!(
            (data_dir.agent_id(), data_dir.identity_token()),
            (copy.agent_id(), copy.identity_token())
        );
        assert!(data_dir.incarnation("b").may_run_concurrently_with(&copy.incarnation("b")));
        let before = data_dir.incarnation("b");
        drop(data_dir);
        let again = AgentDataDir::open(&first, &clock).unwrap();
        assert!(!before.may_run_concurrently_with(&again.incarnation("b")));
    }

    #[test]
    fn restores_damaged_state_from_backup() {
        let dir = tempfile::tempdir().unwrap();
        let clock = ManualClock::at(5);
        let id = AgentDataDir::open(dir.path(), &clock).unwrap().agent_id().clone();
        for damage in [&b""[..], b"random bytes of some length"] {
            std::fs::write(dir.path().join(STATE_FILE), damage).unwrap();
            assert_eq!(*AgentDataDir::open(dir.path(), &clock).unwrap().agent_id(), id);
        }
        std::fs::remove_file(dir.path().join(STATE_FILE)).unwrap();
        assert_eq!(*AgentDataDir::open(dir.path(), &clock).unwrap().agent_id(), id);
        std::fs::write(dir.path().join(STATE_FILE), b"x").unwrap();
        std::fs::write(dir.path().join(BACKUP_FILE), b"y").unwrap();
        let error = AgentDataDir::open(dir.path(), &clock).unwrap_err();
        assert!(matches!(error, DataDirError::Damaged(..)), "{error}");
    }
}
