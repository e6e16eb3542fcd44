//! Directories of tasks: one per task, named after it, with a sandbox inside.

use std::fs::{self, Metadata, Permissions};
use std::io;
use std::os::unix::fs::{DirBuilderExt as _, PermissionsExt as _};
use std::path::{Component, Path, PathBuf};

pub(crate) use super::SANDBOX;
use super::{DriverError, TaskDriver};
use platformd_base::env;
use platformd_core::domain::TaskId;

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
    fs::create_dir_all(&parent)?;
    Ok(parent.join(name))
}

/// Does nothing if the directory does not exist.
pub(crate) fn remove(dir: &Path) -> Result<(), DriverError> {
    remove_all(dir).map_err(|error| removal_failed(dir, &error))
}

/// Like [`remove`], but lets `driver` delete the files of containers that the agent has no permission to delete.
pub(crate) async fn remove_with(driver: &dyn TaskDriver, dir: PathBuf) -> Result<(), DriverError> {
    let remove = async |dir: PathBuf| env::blocking(move || remove_all(&dir)).await;
    let mut removed = remove(dir.clone()).await;
    if removed.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::PermissionDenied) {
        driver.delete_container_files(&dir).await?;
        removed = remove(dir.clone()).await;
    }
    removed.map_err(|error| removal_failed(&dir, &error))
}

fn removal_failed(dir: &Path, error: &io::Error) -> DriverError {
    DriverError::Failed(format!("cannot delete {}: {error}", dir.display()))
}

fn remove_all(dir: &Path) -> io::Result<()> {
    match fs::remove_dir_all(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        // Archives and tasks create read-only directories, which only root can empty.
        Err(error)
            if error.kind() == io::ErrorKind::PermissionDenied && !rustix::process::geteuid().is_root() =>
        {
            walk(dir, |path, metadata| match metadata.permissions().mode() {
                mode if metadata.is_dir() && mode & PRIVATE != PRIVATE => {
                    fs::set_permissions(path, Permissions::from_mode(mode | PRIVATE))
                }
                _ => Ok(()),
            })?;
            fs::remove_dir_all(dir)
        }
        result => result,
    }
}

/// Visits `dir` and everything below it, each directory before its entries. Does not follow links.
pub(crate) fn walk(dir: &Path, visit: impl Fn(&Path, &Metadata) -> io::Result<()>) -> io::Result<()> {
    let mut pending = vec![dir.to_owned()];
    while let Some(path) = pending.pop() {
        let metadata = path.symlink_metadata()?;
        visit(&path, &metadata)?;
        if metadata.is_dir() {
            for entry in fs::read_dir(path)? {
                pending.push(entry?.path());
            }
        }
    }
    Ok(())
}

pub(crate) const PRIVATE: u32 = 0o700;
/// Other users can access files by path but not list the directory. Tasks may run as other users.
const TRAVERSABLE: u32 = 0o711;
const READABLE: u32 = 0o755;

fn create(dir: &Path, mode: u32) -> io::Result<()> {
    fs::DirBuilder::new().recursive(true).mode(mode).create(dir)
}
