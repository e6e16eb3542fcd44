//! The data directory of a master: its lock, its node id and its subdirectories.

mod replace;

use std::io;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use super::{StartError, Superseded};
use platformd_base::env::{self, fs};

const IDENTITY: &str = "identity.json";
const LOCK: &str = "lock";
const LOG: &str = "log";
const SNAPSHOTS: &str = "snapshots";

/// This file exists once the master has met a cluster that was restored without it.
const SUPERSEDED: &str = "superseded";

pub(super) struct DataDir {
    pub(super) node: u64,
    pub(super) identity: Identity,
    /// The directory is locked while this file is open.
    pub(super) lock: Option<DirLock>,
    pub(super) log: PathBuf,
    pub(super) snapshots: PathBuf,
}

/// Content of [`IDENTITY`]. JSON, so that operators can read it.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct IdentityFile {
    node: u64,
    /// Whether the log has ever had content. If so, an empty log means lost data.
    #[serde(default)]
    has_log: bool,
}

/// The identity file. Its node id is created once and never changes.
#[derive(Clone, Debug)]
pub(super) struct Identity {
    path: PathBuf,
    content: IdentityFile,
}

impl Identity {
    pub(super) fn has_log(&self) -> bool {
        self.content.has_log
    }

    /// Records that the log has content. Must be called after that content is on disk.
    pub(super) fn set_has_log(mut self) -> io::Result<()> {
        self.content.has_log = true;
        self.write()
    }

    fn write(&self) -> io::Result<()> {
        let text = serde_json::to_vec(&self.content).map_err(io::Error::other)?;
        fs::write_atomic(&self.path, &text)
    }
}

/// Whether a master has used the directory before.
pub fn has_identity(dir: &Path) -> bool {
    fs::exists(&dir.join(IDENTITY))
}

/// The id of the master that uses the directory. `None` if the identity file is missing or unreadable.
pub fn node_id(dir: &Path) -> Option<u64> {
    let bytes = fs::read(dir.join(IDENTITY)).ok()?;
    serde_json::from_slice::<IdentityFile>(&bytes).ok().map(|content| content.node)
}

/// Creates the directory if necessary, locks it, and reads or creates the node id.
///
/// # Errors
/// [`StartError::InUse`] if another process holds the lock; [`StartError::DataDir`] and
/// [`StartError::Identity`] if a file cannot be used.
pub(super) fn open(dir: &Path) -> Result<DataDir, StartError> {
    let io_error = |source| StartError::DataDir { dir: dir.to_owned(), source };
    let locked = LockedDir::open(dir)?;
    if is_superseded(dir) {
        let by = fs::read(dir.join(SUPERSEDED)).map_err(io_error)?;
        let by = String::from_utf8_lossy(&by).trim().to_owned();
        return Err(StartError::Superseded(Superseded { dir: dir.to_owned(), by }));
    }
    let identity = read_or_create_identity(dir)?;
    let (log, snapshots) = (locked.log(), locked.snapshots());
    Ok(DataDir { node: identity.content.node, identity, lock: locked.lock, log, snapshots })
}

/// A data directory that no other process uses.
pub(super) struct LockedDir {
    pub(super) path: PathBuf,
    lock: Option<DirLock>,
}

impl LockedDir {
    /// Creates the directory if necessary, and completes a restore that was interrupted.
    pub(super) fn open(dir: &Path) -> Result<Self, StartError> {
        let io_error = |source| StartError::DataDir { dir: dir.to_owned(), source };
        // Both contain the environments of apps, which may hold secrets.
        fs::create_private_dir(&dir.join(LOG)).map_err(io_error)?;
        fs::create_private_dir(&dir.join(SNAPSHOTS)).map_err(io_error)?;
        let locked = Self { path: dir.to_owned(), lock: lock(dir)? };
        fs::sync_dir(dir).map_err(io_error)?;
        if let Some(parent) = dir.parent().filter(|parent| fs::exists(parent)) {
            fs::sync_dir(parent).map_err(io_error)?;
        }
        locked.complete_replacement().map_err(io_error)?;
        Ok(locked)
    }

    pub(super) fn log(&self) -> PathBuf {
        self.path.join(LOG)
    }

    pub(super) fn snapshots(&self) -> PathBuf {
        self.path.join(SNAPSHOTS)
    }

    /// `None` if the identity file is missing or unreadable.
    pub(super) fn node(&self) -> Option<u64> {
        node_id(&self.path)
    }
}

/// Whether a master has used `dir`. Other directories have a `log`, too.
pub(super) fn has_data(dir: &Path) -> bool {
    let has = |name: &str| fs::exists(&dir.join(name));
    has(IDENTITY) || (has(LOG) && has(SNAPSHOTS))
}

/// The name of a file that shows that `dir` is neither empty nor the data directory of a master.
pub(super) fn foreign_file(dir: &Path) -> Option<String> {
    if has_data(dir) {
        return None;
    }
    let names =
        fs::read_dir(dir).ok()?.flatten().map(|entry| entry.file_name().to_string_lossy().into_owned());
    // An interrupted start or restore leaves an empty log.
    let is_empty_log =
        |name: &str| name == LOG && fs::read_dir(dir.join(LOG)).is_ok_and(|mut it| it.next().is_none());
    names.filter(|name| ![LOCK, "lost+found"].contains(&name.as_str()) && !is_empty_log(name)).min()
}

pub(super) fn is_superseded(dir: &Path) -> bool {
    fs::exists(&dir.join(SUPERSEDED))
}

/// Prevents further starts with this directory.
pub(super) fn mark_superseded(superseded: &Superseded) -> io::Result<()> {
    fs::write_atomic(&superseded.dir.join(SUPERSEDED), format!("{}\n", superseded.by).as_bytes())
}

/// At most 53 bits, which every JSON reader represents exactly. Never 0.
pub(super) fn new_node_id() -> u64 {
    (env::random_u64() >> 11).max(1)
}

fn read_or_create_identity(dir: &Path) -> Result<Identity, StartError> {
    let io_error = |source| StartError::DataDir { dir: dir.to_owned(), source };
    let path = dir.join(IDENTITY);
    if fs::exists(&path) {
        let bytes = fs::read(&path).map_err(io_error)?;
        return match serde_json::from_slice(&bytes) {
            Ok(content) => Ok(Identity { path, content }),
            Err(error) => Err(StartError::Identity { path, reason: error.to_string() }),
        };
    }
    let identity = Identity { path, content: IdentityFile { node: new_node_id(), has_log: false } };
    identity.write().map_err(io_error)?;
    Ok(identity)
}

#[cfg(not(feature = "sim"))]
fn lock(dir: &Path) -> Result<Option<DirLock>, StartError> {
    use rustix::fs::{FlockOperation, flock};
    let io_error = |source| StartError::DataDir { dir: dir.to_owned(), source };
    let path = dir.join(LOCK);
    let file =
        fs::OpenOptions::new().create(true).truncate(false).write(true).open(path).map_err(io_error)?;
    match flock(&file, FlockOperation::NonBlockingLockExclusive) {
        Ok(()) => Ok(Some(DirLock(file))),
        Err(error) if error == rustix::io::Errno::WOULDBLOCK => {
            Err(StartError::InUse { dir: dir.to_owned() })
        }
        Err(error) => Err(io_error(error.into())),
    }
}

/// The lock on a data directory.
pub(crate) struct DirLock(#[cfg(not(feature = "sim"))] fs::File);

/// Closing the file would keep the lock while a process that another thread is just starting has a copy of it.
#[cfg(not(feature = "sim"))]
impl Drop for DirLock {
    fn drop(&mut self) {
        let _closed_in_any_case = rustix::fs::flock(&self.0, rustix::fs::FlockOperation::Unlock);
    }
}

/// Each simulated host has a disk of its own.
#[cfg(feature = "sim")]
fn lock(_dir: &Path) -> Result<Option<DirLock>, StartError> {
    Ok(None)
}

#[cfg(all(test, not(feature = "sim")))]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    #[test]
    fn restricts_existing_log_and_snapshots_to_owner() {
        let dir = tempfile::tempdir().unwrap();
        let path = |name: &str| dir.path().join(name);
        for name in ["log", "snapshots"] {
            std::fs::create_dir(path(name)).unwrap();
            std::fs::set_permissions(path(name), std::fs::Permissions::from_mode(0o755)).unwrap();
        }
        open(dir.path()).unwrap();
        for name in ["log", "snapshots"] {
            assert_eq!(path(name).metadata().unwrap().permissions().mode() & 0o777, 0o700, "{name}");
        }
    }

    #[test]
    fn reports_invalid_identity_file_with_fix() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join(IDENTITY), "{}").unwrap();
        let error = open(dir.path()).err().unwrap().to_string();
        assert_eq!(error.matches("missing field").count(), 1, "{error}");
        assert!(error.contains("restore") && !error.contains("free space"), "{error}");
    }
}
