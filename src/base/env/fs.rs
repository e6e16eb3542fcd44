//! File access for data that must survive a crash. The simulated disk loses data that was not synced.

#[cfg(not(feature = "sim"))]
pub use std::fs::{
    File, OpenOptions, create_dir_all, metadata, read, read_dir, remove_dir_all, remove_file, rename,
};
#[cfg(feature = "sim")]
pub use turmoil::fs::shim::std::fs::{
    File, OpenOptions, create_dir_all, metadata, read, read_dir, remove_dir_all, remove_file, rename,
};

use std::io::{self, Write};
use std::path::Path;

pub use std::os::unix::fs::FileExt;

/// How long a sync of the log takes on all simulated hosts.
#[cfg(feature = "sim")]
pub static SIMULATED_SYNC_MILLIS: std::sync::atomic::AtomicU64 = std::sync::atomic::AtomicU64::new(2);

pub fn exists(path: &Path) -> bool {
    #[cfg(not(feature = "sim"))]
    return path.exists();
    #[cfg(feature = "sim")]
    return turmoil::fs::shim::std::fs::exists(path);
}

/// Creates a directory with mode 0700, or changes an existing one to that mode.
pub fn create_private_dir(path: &Path) -> io::Result<()> {
    create_dir_all(path)?;
    #[cfg(not(feature = "sim"))]
    {
        use std::os::unix::fs::PermissionsExt as _;
        let mode = std::fs::metadata(path)?.permissions().mode();
        if mode & 0o077 != 0 {
            std::fs::set_permissions(path, std::fs::Permissions::from_mode(0o700))?;
        }
    }
    Ok(())
}

/// Creates or truncates a file with mode 0600.
pub fn create_private(path: &Path) -> io::Result<File> {
    let mut options = OpenOptions::new();
    options.write(true).create(true).truncate(true);
    #[cfg(not(feature = "sim"))]
    std::os::unix::fs::OpenOptionsExt::mode(&mut options, 0o600);
    options.open(path)
}

/// Makes created, renamed and removed entries of a directory durable.
pub fn sync_dir(path: &Path) -> io::Result<()> {
    #[cfg(not(feature = "sim"))]
    return std::fs::File::open(path)?.sync_all();
    #[cfg(feature = "sim")]
    return turmoil::fs::shim::std::fs::sync_dir(path);
}

/// Writes and syncs a file with mode 0600. Does not sync the directory entry. After an error the file may be
/// incomplete.
pub fn write_private(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let mut file = create_private(path)?;
    file.write_all(bytes)?;
    file.sync_all()
}

/// Like [`write_private`], with the content of another file.
pub fn copy_private(from: &Path, to: &Path) -> io::Result<()> {
    let mut copy = create_private(to)?;
    io::copy(&mut File::open(from)?, &mut copy)?;
    copy.sync_all()
}

/// Overwrites an existing file in place and syncs it. Works on a full disk. A crash may leave a mixture of old and
/// new content.
pub fn overwrite(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let mut file = OpenOptions::new().write(true).open(path)?;
    file.write_all(bytes)?;
    file.set_len(bytes.len() as u64)?;
    file.sync_all()
}

/// Free space for this process on the file system of `path`, in bytes. Unlimited in the simulator.
pub fn free_bytes(path: &Path) -> io::Result<u64> {
    #[cfg(not(feature = "sim"))]
    {
        let stat = rustix::fs::statvfs(path)?;
        Ok(stat.f_bavail.saturating_mul(stat.f_frsize))
    }
    #[cfg(feature = "sim")]
    {
        let _ = path;
        Ok(u64::MAX)
    }
}

/// Allocates the first `bytes` of a file without changing its size, so that they can be written on a full disk. Does nothing
/// on file systems that cannot, and in the simulator.
#[cfg(target_os = "linux")]
pub fn reserve(file: &File, bytes: u64) -> io::Result<()> {
    #[cfg(not(feature = "sim"))]
    return match rustix::fs::fallocate(file, rustix::fs::FallocateFlags::KEEP_SIZE, 0, bytes) {
        Err(rustix::io::Errno::OPNOTSUPP) => Ok(()),
        allocated => Ok(allocated?),
    };
    #[cfg(feature = "sim")]
    {
        let _ = (file, bytes);
        Ok(())
    }
}

/// Replaces the content of the file at `path` atomically: after a crash or an error it has either the old or the
/// new content. The file gets mode 0600.
pub fn write_atomic(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let parent = path.parent().ok_or_else(|| io::Error::from(io::ErrorKind::InvalidInput))?;
    let name = path.file_name().and_then(|name| name.to_str()).unwrap_or("file");
    let temporary = parent.join(format!(".{name}.tmp"));
    write_private(&temporary, bytes)?;
    rename(&temporary, path)?;
    sync_dir(parent)
}

#[cfg(all(test, not(feature = "sim")))]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    fn mode(path: &Path) -> u32 {
        path.metadata().unwrap().permissions().mode() & 0o777
    }

    #[test]
    fn restricts_private_files_and_directories_to_owner() {
        let dir = tempfile::tempdir().unwrap();
        let inner = dir.path().join("inner");
        std::fs::create_dir(&inner).unwrap();
        std::fs::set_permissions(&inner, std::fs::Permissions::from_mode(0o755)).unwrap();
        create_private_dir(&inner).unwrap();
        assert_eq!(mode(&inner), 0o700);
        let file = inner.join("file");
        write_atomic(&file, b"1").unwrap();
        assert_eq!(mode(&file), 0o600);
    }
}
