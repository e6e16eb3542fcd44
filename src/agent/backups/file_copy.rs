//! Makes one file equal to another, with constant memory, and without filling the disk.

use std::collections::BTreeMap;
use std::fs::{File, Metadata};
use std::io;
use std::os::unix::fs::{FileExt as _, MetadataExt as _, fchown, lchown};
use std::path::{Path, PathBuf};

use rustix::fs::{AtFlags, CWD, SeekFrom, Timespec, Timestamps, XattrFlags};
use rustix::io::Errno;
use tokio_util::sync::CancellationToken;

use platformd_core::domain::format_size;

/// A copy leaves a tenth of the disk and of its inodes free, within these limits.
const RESERVE_DIVISOR: u64 = 10;
const RESERVE_BYTES_MIN: u64 = 1 << 30;
const RESERVE_BYTES_MAX: u64 = 10 << 30;
const RESERVE_INODES_MAX: u64 = 100_000;

/// The reserve is checked after this much work.
const UNCHECKED_BYTES_MAX: usize = 8 << 20;

/// Files are read in chunks, and written in blocks.
const CHUNK_BYTES: usize = 256 << 10;
const BLOCK_BYTES: usize = 16 << 10;

/// Source: `XATTR_SIZE_MAX` and `XATTR_LIST_MAX` of Linux.
const ATTRIBUTE_BYTES_MAX: usize = 64 << 10;

/// Fails unless the disk of `dir` has its reserve after `needed` more bytes.
pub(super) fn check_reserve(dir: &Path, needed: u64) -> io::Result<()> {
    let disk = rustix::fs::statvfs(dir)?;
    let (size, free) =
        (disk.f_blocks.saturating_mul(disk.f_frsize), disk.f_bavail.saturating_mul(disk.f_frsize));
    let reserve = (size / RESERVE_DIVISOR).clamp(RESERVE_BYTES_MIN, RESERVE_BYTES_MAX);
    if free < reserve.saturating_add(needed) {
        return Err(io::Error::other(format!(
            "it would leave less than {} free on the agent's disk",
            format_size(reserve)
        )));
    }
    if disk.f_favail < (disk.f_files / RESERVE_DIVISOR).min(RESERVE_INODES_MAX) {
        return Err(io::Error::other("it would leave too few inodes on the agent's disk"));
    }
    Ok(())
}

pub(super) struct FileCopier {
    dir: PathBuf,
    /// What all files take. `None` once the first has shown whether reflinks work.
    disk_bytes: Option<u64>,
    has_reflinks: bool,
    unchecked_bytes: usize,
    cancel: CancellationToken,
    wanted: Vec<u8>,
    present: Vec<u8>,
}

impl FileCopier {
    pub(super) fn new(dir: PathBuf, disk_bytes: u64, cancel: CancellationToken) -> Self {
        let (wanted, present) = (vec![0; CHUNK_BYTES], vec![0; CHUNK_BYTES]);
        Self {
            dir,
            disk_bytes: Some(disk_bytes),
            has_reflinks: true,
            unchecked_bytes: 0,
            cancel,
            wanted,
            present,
        }
    }

    /// Directories and empty files take space, too.
    pub(super) fn count_entry(&mut self) -> io::Result<()> {
        self.count(BLOCK_BYTES)
    }

    fn count(&mut self, bytes: usize) -> io::Result<()> {
        self.unchecked_bytes += bytes;
        if self.unchecked_bytes < UNCHECKED_BYTES_MAX {
            return Ok(());
        }
        self.unchecked_bytes = 0;
        if self.cancel.is_cancelled() {
            return Err(io::ErrorKind::Interrupted.into());
        }
        check_reserve(&self.dir, 0)
    }

    pub(super) fn update(&mut self, source: &File, copy: &File) -> io::Result<()> {
        let length = source.metadata()?.len();
        // A reflink never shortens a file.
        copy.set_len(length)?;
        let is_cloned = self.has_reflinks && rustix::fs::ioctl_ficlone(copy, source).is_ok();
        if let Some(needed) = self.disk_bytes.take()
            && !is_cloned
        {
            self.has_reflinks = false;
            check_reserve(&self.dir, needed)?;
        }
        if is_cloned { Ok(()) } else { self.write_differences(source, copy, length) }
    }

    /// Skips the holes that both files have.
    fn write_differences(&mut self, source: &File, copy: &File, length: u64) -> io::Result<()> {
        let mut offset = 0;
        while offset < length {
            let data = next_data(source, offset);
            if data > offset {
                offset = data.min(next_data(copy, offset)).min(length);
            }
            let count = usize::try_from(length - offset).unwrap_or(CHUNK_BYTES).min(CHUNK_BYTES);
            self.count(count)?;
            let (wanted, present) = (self.wanted.split_at_mut(count).0, self.present.split_at_mut(count).0);
            match source.read_exact_at(wanted, offset) {
                // A running task has shortened it, so the next pass reads it again.
                Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return Ok(()),
                result => result?,
            }
            copy.read_exact_at(present, offset)?;
            for (wanted, present) in wanted.chunks(BLOCK_BYTES).zip(present.chunks(BLOCK_BYTES)) {
                if wanted != present {
                    copy.write_all_at(wanted, offset)?;
                }
                offset += wanted.len() as u64;
            }
        }
        Ok(())
    }
}

/// The end of the hole at `offset`, if there is one and the file system can tell.
fn next_data(file: &File, offset: u64) -> u64 {
    match rustix::fs::seek(file, SeekFrom::Data(offset)) {
        Err(Errno::NXIO) => u64::MAX,
        found => found.unwrap_or(offset),
    }
}

/// The owner, the extended attributes with the ACLs, and the mode. A new owner would clear parts of the others.
pub(super) fn copy_attributes(source: &File, copy: &File) -> io::Result<()> {
    let metadata = source.metadata()?;
    fchown(copy, Some(metadata.uid()), Some(metadata.gid()))?;
    let (wanted, present) = (extended_attributes(source)?, extended_attributes(copy)?);
    for name in present.keys().filter(|name| !wanted.contains_key(*name)) {
        rustix::fs::fremovexattr(copy, name.as_slice())?;
    }
    for (name, value) in wanted.iter().filter(|(name, value)| present.get(*name) != Some(value)) {
        rustix::fs::fsetxattr(copy, name.as_slice(), value, XattrFlags::empty())?;
    }
    copy.set_permissions(metadata.permissions())
}

fn extended_attributes(file: &File) -> io::Result<BTreeMap<Vec<u8>, Vec<u8>>> {
    let mut attributes = BTreeMap::new();
    if matches!(rustix::fs::flistxattr_query(file), Ok(0) | Err(Errno::OPNOTSUPP)) {
        return Ok(attributes);
    }
    let (mut names, mut value) = (vec![0_u8; ATTRIBUTE_BYTES_MAX], vec![0_u8; ATTRIBUTE_BYTES_MAX]);
    let length = rustix::fs::flistxattr(file, names.as_mut_slice())?;
    names.truncate(length);
    for name in names.split(|byte| *byte == 0).filter(|name| !name.is_empty()) {
        let length = match rustix::fs::fgetxattr(file, name, value.as_mut_slice()) {
            Err(Errno::NODATA) => continue,
            length => length?,
        };
        attributes.insert(name.to_vec(), value.get(..length).unwrap_or_default().to_vec());
    }
    Ok(attributes)
}

pub(super) fn copy_owner(source: &Metadata, copy: &Path) -> io::Result<()> {
    lchown(copy, Some(source.uid()), Some(source.gid()))
}

pub(super) fn copy_times(source: &Metadata, copy: &Path) -> io::Result<()> {
    // restic stores no time of access.
    let time = Timespec { tv_sec: source.mtime(), tv_nsec: source.mtime_nsec() };
    let times = Timestamps { last_access: time, last_modification: time };
    Ok(rustix::fs::utimensat(CWD, copy, &times, AtFlags::SYMLINK_NOFOLLOW)?)
}
