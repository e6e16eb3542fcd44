//! Sums up directories by what the catch-up of a backup compares: the name, the inode and the ctime of each file.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use tokio::time::Instant;

use super::local_copy::{ENTRIES_MAX, too_large};
use super::passes::TIME_MARGIN;
use super::walk_changing;

/// A service is down during the walk.
pub(crate) const WALK_TIMEOUT: Duration = Duration::from_secs(30);

pub(crate) struct Fingerprint {
    /// Differs once a file has been created, changed or deleted. It may also differ between releases of the agent.
    pub(crate) sum: u64,
    /// A change shows only if it happens this much later, on a file system that stores whole seconds.
    pub(crate) settling_time: Duration,
}

impl Fingerprint {
    /// Blocks. Fails if a root is missing, and if there is too much to read.
    pub(crate) fn of(roots: &[PathBuf]) -> io::Result<Self> {
        let (started_at, mut entries) = (Instant::now(), 0);
        let (mut sum, mut has_fractions) = (0_u64, false);
        for root in roots {
            walk_changing(vec![root.canonicalize()?], |path, metadata| {
                entries += 1;
                if entries > ENTRIES_MAX {
                    return Err(too_large());
                }
                if started_at.elapsed() > WALK_TIMEOUT {
                    return Err(io::ErrorKind::TimedOut.into());
                }
                let mut hasher = DefaultHasher::new();
                (path, metadata.ino()).hash(&mut hasher);
                // A lock file that has come and gone moves the times of its directory.
                if !metadata.is_dir() {
                    (metadata.ctime(), metadata.ctime_nsec(), metadata.len()).hash(&mut hasher);
                }
                has_fractions |= metadata.ctime_nsec() != 0;
                // A sum does not depend on the order of the entries.
                sum = sum.wrapping_add(hasher.finish());
                Ok(())
            })?;
        }
        let settling_time = if has_fractions { Duration::ZERO } else { TIME_MARGIN };
        Ok(Self { sum, settling_time })
    }
}

/// Whether there is anything but directories at `root`, or anything that cannot be read. Blocks.
pub(crate) fn has_file(root: &Path) -> bool {
    let mut entries = 0;
    let stop_at_file = |_: &Path, metadata: &std::fs::Metadata| {
        entries += 1;
        if metadata.is_dir() && entries <= ENTRIES_MAX {
            Ok(())
        } else {
            Err(io::ErrorKind::AlreadyExists.into())
        }
    };
    root.canonicalize().and_then(|root| walk_changing(vec![root], stop_at_file)).is_err()
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    fn is_seen(change: impl FnOnce(&Path) -> io::Result<()>) -> bool {
        let dir = tempfile::tempdir().unwrap();
        let roots = [dir.path().to_owned()];
        fs::create_dir(dir.path().join("sub")).unwrap();
        assert!(!has_file(dir.path()));
        fs::write(dir.path().join("sub/db"), "old").unwrap();
        assert!(has_file(dir.path()));
        let before = Fingerprint::of(&roots).unwrap();
        // Longer than a tick of the kernel's clock, as the start of a container is.
        std::thread::sleep(before.settling_time + Duration::from_millis(30));
        change(&dir.path().join("sub")).unwrap();
        Fingerprint::of(&roots).unwrap().sum != before.sum
    }

    #[test]
    fn sees_created_changed_renamed_and_deleted_files() {
        assert!(is_seen(|dir| fs::write(dir.join("new"), "")));
        assert!(is_seen(|dir| fs::create_dir(dir.join("new"))));
        assert!(is_seen(|dir| fs::write(dir.join("db"), "new")));
        assert!(is_seen(|dir| fs::rename(dir, dir.with_file_name("other"))));
        assert!(is_seen(|dir| fs::remove_file(dir.join("db"))));
    }

    #[test]
    fn ignores_opened_files_and_removed_locks() {
        assert!(!is_seen(|dir| fs::File::options().read(true).write(true).open(dir.join("db")).map(drop)));
        assert!(!is_seen(|dir| fs::write(dir.join("lock"), "1").and(fs::remove_file(dir.join("lock")))));
    }

    #[test]
    fn fails_for_a_missing_directory() {
        let dir = tempfile::tempdir().unwrap();
        assert!(Fingerprint::of(&[dir.path().join("missing")]).is_err());
    }
}
