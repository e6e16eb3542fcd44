//! Remembers how far the log is on disk, so that a log that was cut short differs from one with an interrupted write.
//!
//! The file is overwritten after each sync of the log, before any caller hears of it. It is synced itself only at a start and
//! a stop. So it never names more than was on disk, but may name less, or nothing: after a power failure, on a full disk, or
//! because an older release has written the log.

use std::io;
use std::path::{Path, PathBuf};

use super::unless_full;
use platformd_base::env::fs::{self, File, FileExt, OpenOptions};

/// Only grows, unlike the index of the last entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Position {
    pub(crate) segment: u64,
    pub(crate) offset: u64,
}

impl Position {
    /// The length is constant, so that the file is overwritten in place.
    fn encode(self) -> String {
        let text = format!("{:016x} {:016x}", self.segment, self.offset);
        format!("{text} {:08x}\n", crc32fast::hash(text.as_bytes()))
    }

    fn decode(text: &str) -> Option<Self> {
        let mut numbers = text.split(' ').map(|word| u64::from_str_radix(word, 16).ok());
        let position = Self { segment: numbers.next()??, offset: numbers.next()?? };
        text.starts_with(&position.encode()).then_some(position)
    }
}

pub(crate) fn path(dir: &Path) -> PathBuf {
    dir.join("synced-end")
}

/// `None` if the file is missing, or a crash has torn it.
pub(crate) fn read(dir: &Path) -> io::Result<Option<Position>> {
    if !fs::exists(&path(dir)) {
        return Ok(None);
    }
    Ok(Position::decode(&String::from_utf8_lossy(&fs::read(path(dir))?)))
}

pub(crate) struct SyncedEnd {
    /// `None` if the disk was too full to create it.
    file: Option<File>,
}

impl SyncedEnd {
    pub(crate) fn open(dir: &Path) -> io::Result<Self> {
        let opened = OpenOptions::new().create(true).truncate(false).read(true).write(true).open(path(dir));
        let file = unless_full(opened)?;
        fs::sync_dir(dir)?;
        Ok(Self { file })
    }

    pub(crate) fn write(&self, position: Position) -> io::Result<()> {
        let Some(file) = &self.file else { return Ok(()) };
        unless_full(file.write_all_at(position.encode().as_bytes(), 0))?;
        // The simulated disk never writes back by itself, and gets slower with each pending write.
        if cfg!(feature = "sim") { self.sync() } else { Ok(()) }
    }

    pub(crate) fn sync(&self) -> io::Result<()> {
        unless_full(self.file.as_ref().map_or(Ok(()), File::sync_data)).map(drop)
    }
}

impl Drop for SyncedEnd {
    fn drop(&mut self) {
        // A crash of a simulated host drops it, too.
        #[cfg(not(feature = "sim"))]
        let _only_older_without = self.sync();
    }
}
