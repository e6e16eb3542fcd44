//! Disks that fill up or hang.

use std::path::{Path, PathBuf};

use platformd::testkit::test_not_run;

/// A small file system for the data directory of a master or an agent. Kills the tasks in it before it is unmounted.
pub struct SmallDisk(pub tempfile::TempDir);

impl SmallDisk {
    /// Returns `None` without the permission to mount.
    pub fn new() -> Option<Self> {
        Self::with_mebibytes(64)
    }

    pub fn with_mebibytes(size: u32) -> Option<Self> {
        let dir = tempfile::tempdir().unwrap();
        let mut mount = std::process::Command::new("mount");
        mount.args(["-t", "tmpfs", "-o", &format!("size={size}m"), "none"]).arg(dir.path());
        if !mount.output().is_ok_and(|output| output.status.success()) {
            test_not_run("cannot mount a file system");
            return None;
        }
        Some(Self(dir))
    }

    pub fn free_bytes(&self) -> u64 {
        let stat = rustix::fs::statvfs(self.0.path()).unwrap();
        stat.f_bavail * stat.f_frsize
    }

    /// Creates a file that leaves this much space.
    pub fn fill(&self, free_bytes: u64) -> std::path::PathBuf {
        let path = self.0.path().join("filler");
        let size = usize::try_from(self.free_bytes() - free_bytes).unwrap();
        // The agent may use some of the space meanwhile.
        if let Err(error) = std::fs::write(&path, vec![0; size]) {
            assert_eq!(error.kind(), std::io::ErrorKind::StorageFull, "{error}");
        }
        path
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        super::harness::kill_tasks_below(self.0.path());
        let _ = std::process::Command::new("umount").arg("-l").arg(self.0.path()).status();
    }
}

/// Delays the syncs of the processes that start after [`SlowDisk::prelude`].
pub struct SlowDisk {
    library: PathBuf,
    control: PathBuf,
}

impl SlowDisk {
    pub fn new(dir: &Path) -> Self {
        let (source, library) = (dir.join("slow_sync.c"), dir.join("slow_sync.so"));
        std::fs::write(&source, include_str!("../slow_sync.c")).unwrap();
        let built = std::process::Command::new("cc")
            .args(["-shared", "-fPIC", "-o"])
            .args([&library, &source])
            .status();
        assert!(built.unwrap().success());
        Self { library, control: dir.join("sync-millis") }
    }

    pub fn prelude(&self) -> String {
        format!("export LD_PRELOAD={} SLOW_SYNC_FILE={}", self.library.display(), self.control.display())
    }

    pub fn set_millis(&self, millis: u32) {
        std::fs::write(&self.control, millis.to_string()).unwrap();
    }

    pub fn hang(&self) {
        self.set_millis(600_000);
    }
}
