//! Makes host directories read-only for a task without an image.

use std::io;
use std::path::PathBuf;

use rustix::io::Errno;
use rustix::mount::{MountFlags, MountPropagationFlags, mount_bind, mount_change, mount_remount};
use rustix::thread::{UnshareFlags, unshare_unsafe};

/// Makes `paths` read-only for this process and its children, in a mount namespace of their own. Does nothing if the agent
/// has no permission. Must be called before the process has other threads.
#[expect(unsafe_code, reason = "mount namespaces have no safe interface")]
pub(super) fn make_read_only(paths: &[PathBuf]) -> io::Result<()> {
    if paths.is_empty() {
        return Ok(());
    }
    // SAFETY: this changes only mounts, no memory or files that other code relies on.
    match unsafe { unshare_unsafe(UnshareFlags::NEWNS) } {
        Err(Errno::PERM) => return Ok(()),
        result => result?,
    }
    // Later mounts of the host stay visible, and the mounts made here do not reach the host.
    mount_change("/", MountPropagationFlags::DOWNSTREAM | MountPropagationFlags::REC)?;
    for path in paths {
        match mount_bind(path, path) {
            Err(Errno::NOENT) => continue,
            result => result?,
        }
        mount_remount(path, MountFlags::BIND | MountFlags::RDONLY, "")?;
    }
    Ok(())
}
