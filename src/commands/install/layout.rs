//! Where `init` and `join` keep their files, and how they tell them from those of others.

use std::fs::{self, File, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use super::SETTINGS_FILE;
use crate::cli::{ExitError, disk_advice, exit_code};
use crate::env;
use crate::settings::SettingsFile;

/// The first line of a settings file that these commands have written.
pub(super) const HEADER: &str =
    "# Written by 'platformd init' or 'platformd join'. You may change everything below this line.";

pub(super) const SECRETS_DIR: &str = "/etc/platformd";
/// Where `init` lets masters write backups.
pub(super) const BACKUP_DIR: &str = "/var/lib/platformd/backups";
/// In the data directory of an agent.
pub(super) const VOLUMES_DIR: &str = "volumes";

/// Modes of files.
pub(super) const PUBLIC: u32 = 0o644;
pub(super) const PRIVATE: u32 = 0o600;

/// The command that has begun to write files.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Attempt {
    Init,
    Join,
}

pub(super) struct Layout {
    /// `None` for `/`.
    pub(super) root: Option<PathBuf>,
    pub(super) settings: PathBuf,
    pub(super) cluster_secret: PathBuf,
    pub(super) credentials: PathBuf,
    pub(super) master_dir: PathBuf,
    pub(super) agent_dir: PathBuf,
    /// In the agent's data directory, because the key belongs to the agent's id, and the agent updates the file.
    pub(super) agent_key: PathBuf,
}

/// A settings file with [`HEADER`].
pub(super) struct OwnSettings {
    pub(super) text: String,
    pub(super) file: SettingsFile,
    pub(super) has_master: bool,
    pub(super) has_agent: bool,
}

impl Layout {
    pub(super) fn new(root: Option<&Path>) -> Result<Self, ExitError> {
        let absolute = |root| std::path::absolute(root).map_err(|error| file_error("use", root, &error));
        let root = root.map(absolute).transpose()?;
        let below = |path: &str| below(root.as_deref(), path);
        Ok(Self {
            settings: below(SETTINGS_FILE),
            cluster_secret: below("/etc/platformd/cluster.secret"),
            credentials: below("/etc/platformd/credentials"),
            master_dir: below("/var/lib/platformd/master"),
            agent_dir: below("/var/lib/platformd/agent"),
            agent_key: below("/var/lib/platformd/agent/agent.key"),
            root,
        })
    }

    pub(super) fn path(&self, absolute: &str) -> PathBuf {
        below(self.root.as_deref(), absolute)
    }

    /// Keeps other runs of these commands out until the result is dropped.
    pub(super) fn lock(&self) -> Result<File, ExitError> {
        let dir = self.path(SECRETS_DIR);
        let file = fs::create_dir_all(&dir).and_then(|()| File::open(&dir));
        let file = file.map_err(|error| file_error("create", &dir, &error))?;
        match file.try_lock() {
            Ok(()) => Ok(file),
            Err(fs::TryLockError::WouldBlock) => Err(ExitError::new(
                exit_code::FAILED,
                "another 'platformd init', 'join' or 'leave' is running; wait for it",
            )),
            Err(fs::TryLockError::Error(error)) => Err(file_error("lock", &dir, &error)),
        }
    }

    /// # Errors
    /// If the file is invalid, or somebody else has written it.
    pub(super) fn own_settings(&self) -> Result<Option<OwnSettings>, ExitError> {
        let Some(text) = read_if_present(&self.settings)? else { return Ok(None) };
        if text.lines().next() != Some(HEADER) {
            return Err(foreign(&self.settings));
        }
        let file = SettingsFile::load(Some(&self.settings))?;
        let roles = SettingsFile::roles(&text);
        Ok(Some(OwnSettings { has_master: roles.has_master, has_agent: roles.has_agent, file, text }))
    }

    /// The settings that this run has written or found.
    pub(super) fn written_settings(&self) -> Result<OwnSettings, ExitError> {
        let missing = || file_error("read", &self.settings, &io::ErrorKind::NotFound.into());
        self.own_settings()?.ok_or_else(missing)
    }

    pub(super) fn settings_mode(&self) -> u32 {
        fs::metadata(&self.settings).map_or(PRIVATE, |file| file.permissions().mode() & 0o777)
    }

    fn marker(&self, attempt: Attempt) -> PathBuf {
        self.path(match attempt {
            Attempt::Init => "/etc/platformd/init.unfinished",
            Attempt::Join => "/etc/platformd/join.unfinished",
        })
    }

    pub(super) fn is_unfinished(&self, attempt: Attempt) -> bool {
        self.marker(attempt).exists()
    }

    /// From now on, files at the paths of this layout count as those of `attempt`.
    pub(super) fn begin(&self, attempt: Attempt) -> Result<(), ExitError> {
        write_file(&self.marker(attempt), "", PUBLIC)
    }

    pub(super) fn finish(&self, attempt: Attempt) -> Result<(), ExitError> {
        let marker = self.marker(attempt);
        match fs::remove_file(&marker).and_then(|()| env::fs::sync_dir(&self.path(SECRETS_DIR))) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                Err(file_error("delete", &marker, &error))
            }
            _ => Ok(()),
        }
    }

    pub(super) fn expect_no_master(&self) -> Result<(), ExitError> {
        let paths = [&self.cluster_secret, &self.credentials, &self.master_dir].into_iter();
        let errors = paths.filter_map(|path| expect_unused(path, &[]).err());
        errors
            .reduce(|all, next| ExitError::new(all.code, format!("{}\nerror: {}", all.message, next.message)))
            .map_or(Ok(()), Err)
    }

    pub(super) fn expect_no_agent(&self) -> Result<(), ExitError> {
        // `leave` keeps the volumes, which the next agent lists as unclaimed.
        expect_unused(&self.agent_dir, &[VOLUMES_DIR])
    }
}

fn below(root: Option<&Path>, absolute: &str) -> PathBuf {
    root.map_or_else(|| absolute.into(), |root| root.join(absolute.trim_start_matches('/')))
}

/// Accepts an empty directory, also the top of a new file system.
fn expect_unused(path: &Path, ignored: &[&str]) -> Result<(), ExitError> {
    let is_unused = match fs::symlink_metadata(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => true,
        Err(error) => return Err(file_error("read", path, &error)),
        Ok(_) if path.is_dir() => {
            let mut entries = fs::read_dir(path).map_err(|error| file_error("read", path, &error))?;
            entries.all(|entry| entry.is_ok_and(|entry| is_ignored(&entry, ignored)))
        }
        Ok(_) => false,
    };
    if is_unused { Ok(()) } else { Err(foreign(path)) }
}

fn is_ignored(entry: &fs::DirEntry, names: &[&str]) -> bool {
    names.iter().chain(&["lost+found"]).any(|name| entry.file_name() == *name)
}

/// Deletes a file, or a directory except for its entries in `kept`. The directory itself may be a mount point.
pub(super) fn delete(path: &Path, kept: &[&str]) -> Result<(), ExitError> {
    let delete_entry = |entry: io::Result<fs::DirEntry>| match entry? {
        entry if is_ignored(&entry, kept) => Ok(()),
        entry if entry.file_type()?.is_dir() => fs::remove_dir_all(entry.path()),
        entry => fs::remove_file(entry.path()),
    };
    let deleted = if path.is_dir() {
        fs::read_dir(path)
            .and_then(|mut entries| entries.try_for_each(delete_entry))
            .map(|()| drop(fs::remove_dir(path)))
    } else {
        fs::remove_file(path)
    };
    match deleted {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(file_error("delete", path, &error)),
        _ => Ok(()),
    }
}

pub(super) fn foreign(path: &Path) -> ExitError {
    let text = format!(
        "{} is left from another installation, and stays as it is; move it away if you no longer need it",
        path.display()
    );
    ExitError::new(exit_code::DATA, text)
}

pub(super) fn read_if_present(path: &Path) -> Result<Option<String>, ExitError> {
    match fs::read(path) {
        Ok(bytes) => crate::env::text::clean(&bytes)
            .map(Some)
            .map_err(|error| ExitError::new(exit_code::DATA, format!("{}: {error}", path.display()))),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(file_error("read", path, &error)),
    }
}

/// Creates a file unless it has this content already.
///
/// # Errors
/// If it has another content.
pub(super) fn create_file(path: &Path, text: &str, mode: u32) -> Result<(), ExitError> {
    match read_if_present(path)? {
        None => write_file(path, text, mode),
        Some(found) if found == text => Ok(()),
        Some(_) => Err(foreign(path)),
    }
}

/// Creates or replaces a file in one step.
pub(super) fn write_file(path: &Path, text: &str, mode: u32) -> Result<(), ExitError> {
    let write = || {
        path.parent().map(fs::create_dir_all).transpose()?;
        env::fs::write_atomic(path, text.as_bytes())?;
        fs::set_permissions(path, Permissions::from_mode(mode))
    };
    write().map_err(|error| file_error("write", path, &error))
}

pub(super) fn file_error(action: &str, path: &Path, error: &io::Error) -> ExitError {
    let needs_root = error.kind() == io::ErrorKind::PermissionDenied && !rustix::process::geteuid().is_root();
    let advice = if needs_root { "run this command with sudo" } else { disk_advice(error) };
    ExitError::new(exit_code::FAILED, format!("cannot {action} {}: {error}; {advice}", path.display()))
}
