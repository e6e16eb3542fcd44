//! Directories of tasks: one per task, named after it, with a sandbox inside.

use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Component, Path, PathBuf};

use super::DriverError;
pub(crate) use super::SANDBOX;
use crate::domain::TaskId;

/// File names are limited to 255 bytes, including suffixes.
const TASK_ID_BYTES_MAX: usize = 240;

/// # Errors
/// If the id is not a valid name of a directory.
pub(crate) fn task_dir(tasks: &Path, task: &TaskId) -> Result<PathBuf, DriverError> {
    let name = task.as_str();
    let is_valid = !name.is_empty()
        && name.len() <= TASK_ID_BYTES_MAX
        && !name.starts_with('.')
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-:".contains(&byte));
    if is_valid {
        Ok(tasks.join(name))
    } else {
        Err(DriverError::Refused(format!("task id '{name}' is not a valid directory name")))
    }
}

/// Creates the parent directory of all tasks and returns its absolute path.
pub(crate) fn create_tasks_dir(tasks: &Path) -> io::Result<PathBuf> {
    create(tasks, TRAVERSABLE)?;
    tasks.canonicalize()
}

/// Creates a task's directory and sandbox unless they exist. Returns the sandbox.
pub(crate) fn create_task_dir(dir: &Path) -> io::Result<PathBuf> {
    let sandbox = dir.join(SANDBOX);
    create(dir, TRAVERSABLE)?;
    create(&sandbox, READABLE)?;
    Ok(sandbox)
}

/// Returns the real location of a relative path, which need not exist. Archives and tasks can put any link into a sandbox,
/// so the agent resolves a path with this function before it writes to it or mounts it.
///
/// # Errors
/// If the path or a link in it leads out of the sandbox.
pub(crate) fn resolve_in_sandbox(sandbox: &Path, path: &Path) -> io::Result<PathBuf> {
    let outside = || io::Error::other(format!("'{}' leads out of the sandbox", path.display()));
    let sandbox = sandbox.canonicalize()?;
    let mut real = sandbox.clone();
    for part in path.components().filter(|part| *part != Component::CurDir) {
        let Component::Normal(name) = part else { return Err(outside()) };
        real.push(name);
        match real.symlink_metadata() {
            Ok(metadata) if metadata.is_symlink() => real = real.canonicalize()?,
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
        if !real.starts_with(&sandbox) {
            return Err(outside());
        }
    }
    Ok(real)
}

/// Creates the parent directories of a relative path and returns the resolved path. Its last component is not resolved,
/// and may be a symlink.
pub(crate) fn create_parents(sandbox: &Path, path: &Path) -> io::Result<PathBuf> {
    let (parent, name) = path.parent().zip(path.file_name()).ok_or(io::ErrorKind::InvalidInput)?;
    let parent = resolve_in_sandbox(sandbox, parent)?;
    std::fs::create_dir_all(&parent)?;
    Ok(parent.join(name))
}

/// Does nothing if the directory does not exist.
pub(crate) fn remove(dir: &Path) -> Result<(), DriverError> {
    match std::fs::remove_dir_all(dir) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            Err(DriverError::Failed(format!("remove {}: {error}", dir.display())))
        }
        _ => Ok(()),
    }
}

/// Other users can access files by path but not list the directory. Tasks may run as other users.
const TRAVERSABLE: u32 = 0o711;
const READABLE: u32 = 0o755;

fn create(dir: &Path, mode: u32) -> io::Result<()> {
    std::fs::DirBuilder::new().recursive(true).mode(mode).create(dir)
}
