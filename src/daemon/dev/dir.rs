//! Data directory of `platformd dev`: locked by one process, and cleaned by `--fresh`, which deletes only
//! what dev has created.

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};

use rustix::fs::{FlockOperation, flock};

use super::output::print_line;
use crate::cli::{ExitError, disk_advice, exit_code};
use crate::settings::{AGENTS_MAX, DevSettings};

const LOCK_FILE: &str = "dev.lock";

/// The text of `--resources` at the last start.
const RESOURCES_FILE: &str = "dev.resources";

const MASTERS_DIR: NodeDirs = NodeDirs { name: "masters", files: ["identity.json", "lock"] };
const AGENTS_DIR: NodeDirs = NodeDirs { name: "agents", files: ["agent.state", "agent.lock"] };

const DEFAULT_MASTERS: u8 = 1;
const DEFAULT_AGENTS: u16 = 1;

/// Directory of master `n`, counted from 1.
pub(super) fn master_dir(dir: &Path, n: usize) -> PathBuf {
    dir.join(MASTERS_DIR.name).join(n.to_string())
}

/// Directory of agent `n`, counted from 1.
pub(super) fn agent_dir(dir: &Path, n: u16) -> PathBuf {
    dir.join(AGENTS_DIR.name).join(n.to_string())
}

/// The directory, locked by this process.
pub(super) struct DevDir {
    path: PathBuf,
    _lock: File,
}

/// Creates and locks the directory. With `fresh` it must be empty or used by dev before, so that a mistyped
/// path loses no files.
pub(super) fn lock(path: &Path, fresh: bool) -> Result<DevDir, ExitError> {
    let unusable = |error: &io::Error| {
        let message = format!("cannot use {}: {error}; {}", path.display(), disk_advice(error));
        ExitError::new(exit_code::DATA, message)
    };
    std::fs::create_dir_all(path).map_err(|error| unusable(&error))?;
    if fresh && !path.join(LOCK_FILE).exists() && has_entries(path).map_err(|error| unusable(&error))? {
        let message = format!(
            "--fresh refused: {} is not empty and was not created by 'platformd dev'; pass another --data-dir",
            path.display()
        );
        return Err(ExitError::new(exit_code::DATA, message));
    }
    let file = File::options().create(true).append(true).open(path.join(LOCK_FILE));
    let file = file.map_err(|error| unusable(&error))?;
    match flock(&file, FlockOperation::NonBlockingLockExclusive) {
        Ok(()) => Ok(DevDir { path: path.to_owned(), _lock: file }),
        Err(rustix::io::Errno::WOULDBLOCK) => {
            let message = format!(
                "data directory {} is in use by another 'platformd dev'; stop it, or pass another --data-dir",
                path.display()
            );
            Err(ExitError::new(exit_code::DATA, message))
        }
        Err(errno) => Err(unusable(&errno.into())),
    }
}

impl DevDir {
    /// Directories of the agents that an earlier run had.
    pub(super) fn agents(&self) -> Vec<PathBuf> {
        self.existing(&AGENTS_DIR).into_iter().map(|(_, path)| path).collect()
    }

    /// Directories that dev created for masters or agents, with their numbers.
    fn existing(&self, nodes: &NodeDirs) -> Vec<(u16, PathBuf)> {
        let entries = std::fs::read_dir(self.path.join(nodes.name)).into_iter().flatten().flatten();
        let numbered = entries.filter_map(|entry| {
            let number = entry.file_name().to_str()?.parse::<u16>().ok()?;
            Some((number, entry.path()))
        });
        numbered.filter(|(_, path)| nodes.is_created_by_dev(path)).collect()
    }

    /// Number of masters to start. Existing state keeps its number, since it needs a majority of its masters;
    /// `fresh` ignores existing state.
    ///
    /// # Errors
    /// `requested` differs from the existing number.
    pub(super) fn master_count(&self, requested: Option<u8>, fresh: bool) -> Result<u8, ExitError> {
        let numbers = self.existing(&MASTERS_DIR).into_iter().filter_map(|(n, _)| u8::try_from(n).ok());
        let dir = self.path.display();
        match (numbers.max().filter(|_| !fresh), requested) {
            (None, _) => Ok(requested.unwrap_or(DEFAULT_MASTERS)),
            (Some(existing), Some(requested)) if existing != requested => {
                let message = format!(
                    "--masters {requested} does not match the state in {dir}, which has {existing}; omit \
                     --masters to resume it, or add --fresh to delete it"
                );
                Err(ExitError::new(exit_code::USAGE, message))
            }
            (Some(existing), None) if existing != DEFAULT_MASTERS => {
                print_line(&format!("Masters  {existing}, as in {dir}"));
                Ok(existing)
            }
            (Some(existing), _) => Ok(existing),
        }
    }

    /// Number of agents to start: `requested`, else as many as have state, so that their tasks can resume.
    /// `fresh` ignores existing state.
    pub(super) fn agent_count(&self, requested: Option<u16>, fresh: bool) -> u16 {
        let numbers = self.existing(&AGENTS_DIR).into_iter().map(|(n, _)| n);
        let existing = numbers.filter(|n| *n <= AGENTS_MAX).max().filter(|_| !fresh);
        let (Some(existing), dir) = (existing, self.path.display()) else {
            return requested.unwrap_or(DEFAULT_AGENTS);
        };
        match requested {
            None if existing != DEFAULT_AGENTS => print_line(&format!("Agents   {existing}, as in {dir}")),
            Some(requested) if requested < existing => print_line(&format!(
                "Agents   {requested} of {existing} in {dir}; tasks of the others are replaced if they fit"
            )),
            _ => {}
        }
        requested.unwrap_or(existing)
    }

    /// Uses `--resources` of the last start if it is not given now, so that tasks still fit. `--fresh` ignores it.
    pub(super) fn resume_resources(&self, settings: &mut DevSettings) -> Result<(), ExitError> {
        if settings.fresh || settings.resources_text.is_some() {
            return Ok(());
        }
        if let Ok(text) = std::fs::read_to_string(self.path.join(RESOURCES_FILE)) {
            print_line(&format!("Agents   --resources '{text}', as in {}", self.path.display()));
            settings.set_resources(text)?;
        }
        Ok(())
    }

    /// Saves `--resources` for the next start.
    pub(super) fn save_resources(&self, text: Option<&str>) {
        let file = self.path.join(RESOURCES_FILE);
        let saved = match text {
            Some(text) => std::fs::write(&file, text),
            None if file.exists() => std::fs::remove_file(&file),
            None => Ok(()),
        };
        if let Err(error) = saved {
            print_line(&format!("Agents   cannot save --resources for the next start: {error}"));
        }
    }

    /// Creates the directories of masters. The next start derives the number of masters from the highest-numbered
    /// directory, so that one is created first in case the process is killed in between.
    pub(super) fn create_master_dirs(&self, count: u8) -> Result<(), ExitError> {
        for n in (1..=count).rev() {
            let dir = master_dir(&self.path, usize::from(n));
            std::fs::create_dir_all(&dir).map_err(|error| {
                let message = format!("cannot create {}: {error}; {}", dir.display(), disk_advice(&error));
                ExitError::new(exit_code::DATA, message)
            })?;
        }
        Ok(())
    }

    /// Deletes the state of masters and agents, and no other files. Stop tasks first: afterwards no agent
    /// tracks them.
    pub(super) fn delete_state(&self) -> Result<(), ExitError> {
        for (_, dir) in [MASTERS_DIR, AGENTS_DIR].iter().flat_map(|nodes| self.existing(nodes)) {
            match std::fs::remove_dir_all(&dir) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => {
                    let message = format!("cannot delete {}: {error}; delete it yourself", dir.display());
                    return Err(ExitError::new(exit_code::DATA, message));
                }
                _ => {}
            }
        }
        Ok(())
    }
}

/// Numbered directories of masters or agents.
struct NodeDirs {
    name: &'static str,
    /// Each started master or agent has at least one of these files.
    files: [&'static str; 2],
}

impl NodeDirs {
    /// Whether a master or agent was started in `path`, or killed before it wrote its first file.
    fn is_created_by_dev(&self, path: &Path) -> bool {
        path.is_dir()
            && (self.files.iter().any(|file| path.join(file).exists())
                || matches!(has_files(path), Ok(false)))
    }
}

fn has_entries(dir: &Path) -> io::Result<bool> {
    Ok(std::fs::read_dir(dir)?.next().is_some())
}

/// Whether anything below `dir` is not a directory.
fn has_files(dir: &Path) -> io::Result<bool> {
    for entry in std::fs::read_dir(dir)? {
        let entry = entry?;
        if !entry.file_type()?.is_dir() || has_files(&entry.path())? {
            return Ok(true);
        }
    }
    Ok(false)
}

#[cfg(test)]
mod tests {
    use std::fs::{create_dir_all, write};

    use super::*;

    #[test]
    fn refuses_to_wipe_foreign_data_directory() {
        let dir = tempfile::tempdir().unwrap();
        write(dir.path().join("thesis.txt"), "precious").unwrap();
        let refused = lock(dir.path(), true).err().unwrap();
        assert_eq!(refused.code, exit_code::DATA);
        assert!(refused.message.contains("--data-dir"), "{refused}");
        assert!(lock(dir.path(), true).is_err(), "a refused start does not claim the directory");
        drop(lock(dir.path(), false).unwrap());
        assert!(lock(dir.path(), true).is_ok(), "dev has used the directory");
        assert!(lock(&dir.path().join("new"), true).is_ok(), "a new directory is empty");
    }

    #[test]
    fn keeps_foreign_files_when_wiping_state() {
        let temporary = tempfile::tempdir().unwrap();
        let at = |path: &str| temporary.path().join(path);
        for (path, file) in [
            ("masters/1", "identity.json"),
            ("masters/2", "lock"),
            ("agents/1", "agent.state"),
            ("agents/x", "photo"),
            ("masters/4", "photo"),
        ] {
            create_dir_all(at(path)).unwrap();
            write(at(path).join(file), "").unwrap();
        }
        create_dir_all(at("masters/3/log")).unwrap(); // Killed before it wrote its identity.
        write(at("masters/photo"), "").unwrap();
        let dir = lock(temporary.path(), false).unwrap();
        assert_eq!(dir.master_count(None, false).unwrap(), 3);
        assert_eq!(dir.master_count(Some(1), true).unwrap(), 1);
        assert_eq!(dir.agents(), [at("agents/1")]);
        assert_eq!((dir.agent_count(None, false), dir.agent_count(Some(3), false)), (1, 3));
        dir.delete_state().unwrap();
        assert_eq!(dir.master_count(None, false).unwrap(), 1, "state is deleted");
        for deleted in ["masters/1", "masters/2", "masters/3", "agents/1"] {
            assert!(!at(deleted).exists(), "{deleted}");
        }
        for kept in ["agents/x/photo", "masters/4/photo", "masters/photo"] {
            assert!(at(kept).exists(), "{kept}");
        }
    }
}
