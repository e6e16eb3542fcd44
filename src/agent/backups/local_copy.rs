//! A copy of a volume beside it, which can be brought up to date in a short pause.
//!
//! Tasks change the volume during a pass, and could replace a directory with a link to one of the host. So each entry is
//! opened through the descriptor of its parent. Only the agent can reach the copy, so paths are safe there.

use std::collections::BTreeMap;
use std::ffi::{CStr, CString, OsStr};
use std::fs::{self, File};
use std::io;
use std::os::fd::AsRawFd as _;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rustix::fs::{AtFlags, CWD, Dir, FileType, Mode, OFlags, Stat};
use rustix::io::Errno;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use super::file_copy::{FileCopier, check_reserve, copy_attributes, copy_owner, copy_times};
use crate::driver::task_dir::{self, PRIVATE};
use platformd_base::env;

/// Beside the volumes. An agent makes one backup at a time.
pub(super) const STAGING: &str = ".backup";

/// In [`STAGING`]: the copy, and each file with several names under the number of its inode.
const FILES: &str = "files";
const LINKS: &str = "links";

/// Each entry takes memory, and each level takes descriptors.
pub(super) const ENTRIES_MAX: usize = 2_000_000;
const DEPTH_MAX: usize = 128;

const RESERVE_CHECK_INTERVAL: Duration = Duration::from_millis(250);

pub(super) struct LocalCopy {
    staging: PathBuf,
    copier: Arc<Mutex<TreeCopier>>,
    cancel: CancellationToken,
}

struct TreeCopier {
    volume: PathBuf,
    staging: PathBuf,
    excluded: Vec<String>,
    files: FileCopier,
    top: Entries,
    /// Of the current pass, like the next one.
    change_time_min: i64,
    visited: usize,
}

/// What the copy has in a directory.
type Entries = BTreeMap<CString, Entry>;

#[derive(Default)]
struct Entry {
    /// `None` while the copy has nothing under this name.
    source: Option<Inode>,
    change_time: i64,
    children: Entries,
}

/// While this stays the same, the copy of an entry can be changed in place.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Inode {
    device: u64,
    number: u64,
    kind: FileType,
    has_links: bool,
}

impl Inode {
    fn of(stat: &Stat) -> Self {
        let kind = FileType::from_raw_mode(stat.st_mode);
        Self {
            device: stat.st_dev,
            number: stat.st_ino,
            kind,
            has_links: kind.is_file() && stat.st_nlink > 1,
        }
    }
}

impl Entry {
    fn remove(&mut self, target: &Path) -> io::Result<()> {
        match std::mem::take(self).source {
            Some(inode) if inode.kind.is_dir() => fs::remove_dir_all(target),
            Some(_) => fs::remove_file(target),
            None => Ok(()),
        }
    }
}

impl LocalCopy {
    /// `disk_bytes` is what the copy takes without reflinks. Call [`Self::remove`] in the end.
    pub(super) fn new(volume: &Path, excluded: &[String], disk_bytes: u64) -> Self {
        let (staging, cancel) = (volume.with_file_name(STAGING), CancellationToken::new());
        let copier = TreeCopier {
            volume: volume.to_owned(),
            staging: staging.clone(),
            excluded: excluded.to_vec(),
            files: FileCopier::new(staging.clone(), disk_bytes, cancel.clone()),
            top: Entries::new(),
            change_time_min: i64::MIN,
            visited: 0,
        };
        Self { staging, copier: Arc::new(Mutex::new(copier)), cancel }
    }

    async fn run(
        &self,
        work: impl FnOnce(&mut TreeCopier) -> io::Result<()> + Send + 'static,
    ) -> io::Result<()> {
        let copier = Arc::clone(&self.copier);
        env::blocking(move || work(&mut copier.lock())).await
    }

    pub(super) async fn create(&self) -> io::Result<()> {
        self.run(|copier| {
            copier.remove()?;
            check_reserve(&copier.volume, 0)?;
            for name in [FILES, LINKS] {
                fs::DirBuilder::new().recursive(true).mode(PRIVATE).create(copier.staging.join(name))?;
            }
            copier.pass(i64::MIN)
        })
        .await
    }

    /// Reads only files that are new, or whose ctime has moved or is at least `change_time_min` seconds.
    pub(super) async fn update(&self, change_time_min: i64) -> io::Result<()> {
        self.run(move |copier| copier.pass(change_time_min)).await
    }

    /// Returns the directory that equals the volume. No update may follow.
    pub(super) async fn finish(&self) -> io::Result<PathBuf> {
        self.run(|copier| {
            copier.top.clear();
            fs::remove_dir_all(copier.staging.join(LINKS))
        })
        .await?;
        Ok(self.staging.join(FILES))
    }

    /// The tasks go on writing, and while a reflink exists, even overwriting takes space.
    pub(super) async fn wait_for_shortage(&self) -> io::Error {
        loop {
            sleep(RESERVE_CHECK_INTERVAL).await;
            if let Err(error) = self.run(|copier| check_reserve(&copier.staging, 0)).await {
                return error;
            }
        }
    }

    /// First ends a pass that has outlasted its pause.
    pub(super) async fn remove(self) {
        self.cancel.cancel();
        if let Err(error) = self.run(|copier| copier.remove()).await {
            tracing::warn!(%error, "failed to delete the local copy for a backup");
        }
    }
}

impl TreeCopier {
    fn remove(&self) -> io::Result<()> {
        task_dir::remove(&self.staging).map_err(io::Error::other)
    }

    fn pass(&mut self, change_time_min: i64) -> io::Result<()> {
        (self.change_time_min, self.visited) = (change_time_min, 0);
        let (volume, mut top) = (File::open(&self.volume)?, std::mem::take(&mut self.top));
        add_names(&volume, &mut top)?;
        top.retain(|name, _| self.excluded.iter().all(|it| it.as_bytes() != name.to_bytes()));
        self.update_entries(&volume, &self.staging.join(FILES), &mut top, 0)?;
        self.top = top;
        Ok(())
    }

    fn is_unchanged(&self, entry: &Entry, stat: &Stat) -> bool {
        stat.st_ctime < self.change_time_min
            && stat.st_ctime == entry.change_time
            && entry.source == Some(Inode::of(stat))
    }

    fn update_entries(
        &mut self,
        dir: &File,
        target: &Path,
        entries: &mut Entries,
        depth: usize,
    ) -> io::Result<()> {
        self.visited += entries.len();
        if self.visited > ENTRIES_MAX || depth > DEPTH_MAX {
            return Err(too_large());
        }
        for (name, entry) in entries {
            // In the pause, most files cost only this call.
            if let Ok(stat) = &rustix::fs::statat(dir, name.as_c_str(), AtFlags::SYMLINK_NOFOLLOW)
                && self.is_unchanged(entry, stat)
                && entry.children.is_empty()
            {
                continue;
            }
            self.update_entry(dir, name, &target.join(OsStr::from_bytes(name.to_bytes())), entry, depth)?;
        }
        Ok(())
    }

    fn update_entry(
        &mut self,
        dir: &File,
        name: &CStr,
        target: &Path,
        entry: &mut Entry,
        depth: usize,
    ) -> io::Result<()> {
        self.files.count_entry()?;
        // This pins the inode without opening it, which would have effects on a pipe or a device.
        let flags = OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let pinned = match rustix::fs::openat(dir, name, flags, Mode::empty()) {
            Err(Errno::NOENT) => return entry.remove(target),
            pinned => File::from(pinned?),
        };
        let open = || File::open(format!("/proc/self/fd/{}", pinned.as_raw_fd()));
        let (stat, metadata) = (rustix::fs::fstat(&pinned)?, pinned.metadata()?);
        let (inode, is_unchanged) = (Inode::of(&stat), self.is_unchanged(entry, &stat));
        let is_new = entry.source != Some(inode) || !(inode.kind.is_dir() || inode.kind.is_file());
        if is_new {
            entry.remove(target)?;
        }
        (entry.source, entry.change_time) = (Some(inode), stat.st_ctime);
        match inode.kind {
            FileType::Directory if is_unchanged => {
                self.update_entries(&pinned, target, &mut entry.children, depth + 1)?;
            }
            FileType::Directory => {
                if is_new {
                    fs::create_dir(target)?;
                }
                let source = open()?;
                add_names(&source, &mut entry.children)?;
                self.update_entries(&source, target, &mut entry.children, depth + 1)?;
                copy_attributes(&source, &File::open(target)?)?;
            }
            FileType::RegularFile => {
                let shared = inode
                    .has_links
                    .then(|| self.staging.join(format!("{LINKS}/{}-{}", inode.device, inode.number)));
                let path = shared.as_deref().unwrap_or(target);
                let copy = File::options().read(true).write(true).create(true).truncate(false).open(path)?;
                if is_new && inode.has_links {
                    fs::hard_link(path, target)?;
                }
                let source = open()?;
                self.files.update(&source, &copy)?;
                copy_attributes(&source, &copy)?;
            }
            FileType::Symlink => {
                rustix::fs::symlink(rustix::fs::readlinkat(&pinned, c"", Vec::new())?, target)?;
                copy_owner(&metadata, target)?;
            }
            kind => {
                rustix::fs::mknodat(CWD, target, kind, Mode::empty(), stat.st_rdev)?;
                copy_owner(&metadata, target)?;
                fs::set_permissions(target, metadata.permissions())?;
            }
        }
        copy_times(&metadata, target)
    }
}

/// Names that have gone stay in `entries`, so that the pass deletes their copies.
fn add_names(dir: &File, entries: &mut Entries) -> io::Result<()> {
    for found in Dir::read_from(dir)? {
        let found = found?;
        if ![c".", c".."].contains(&found.file_name()) {
            entries.entry(found.file_name().to_owned()).or_default();
        }
        if entries.len() > ENTRIES_MAX {
            return Err(too_large());
        }
    }
    Ok(())
}

pub(super) fn too_large() -> io::Error {
    io::Error::other(format!(
        "the volume has more than {ENTRIES_MAX} files or {DEPTH_MAX} levels of directories"
    ))
}
