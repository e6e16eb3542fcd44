//! Creates and lists segment files. The next segment exists in advance, which reserves its space.

use std::io;
use std::path::{Path, PathBuf};

use platformd_base::env::fs::{self, File, OpenOptions};

/// Name and version of the format.
pub(crate) const MAGIC: &[u8; 8] = b"PDWAL001";

/// Default size of a segment. A whole segment is read into memory at startup.
pub(crate) const SEGMENT_BYTES: u64 = 16 << 20;

/// File name of the next segment. It contains only zeros.
#[cfg(not(feature = "sim"))]
const NEXT_SEGMENT: &str = "next.wal.tmp";

pub(crate) fn path(dir: &Path, number: u64) -> PathBuf {
    dir.join(format!("{number:016x}.wal"))
}

/// Returns the numbers of all segments in order.
pub(crate) fn list(dir: &Path) -> io::Result<Vec<u64>> {
    let mut numbers = Vec::new();
    for item in fs::read_dir(dir)? {
        let name = item?.file_name();
        let name = name.to_string_lossy();
        let number = name.strip_suffix(".wal").and_then(|stem| u64::from_str_radix(stem, 16).ok());
        numbers.extend(number);
    }
    numbers.sort_unstable();
    Ok(numbers)
}

/// Creates an empty segment.
pub(crate) fn create(dir: &Path, number: u64) -> io::Result<File> {
    let file =
        OpenOptions::new().create(true).truncate(true).read(true).write(true).open(path(dir, number))?;
    file.sync_all()?;
    fs::sync_dir(dir)?;
    Ok(file)
}

/// Prepares the next segment.
#[derive(Default)]
pub(crate) struct Preallocation {
    #[cfg(not(feature = "sim"))]
    thread: Option<std::thread::JoinHandle<io::Result<()>>>,
}

#[cfg(not(feature = "sim"))]
impl Preallocation {
    /// Allocates its space.
    pub(crate) fn reserve(dir: &Path, bytes: u64) -> io::Result<()> {
        fs::reserve(&open_next(dir)?, bytes)
    }

    /// Fills it with zeros in the background, since appending is faster if the file does not grow. Does nothing if that has
    /// already started.
    pub(crate) fn start(&mut self, dir: &Path, bytes: u64) {
        if self.thread.is_none() {
            let (dir, thread) = (dir.to_owned(), std::thread::Builder::new().name("wal-prealloc".into()));
            self.thread = thread.spawn(move || write_zeros(&open_next(&dir)?, bytes)).ok();
        }
    }

    /// Makes it segment `number`, however far its preparation has got.
    pub(crate) fn take(&mut self, dir: &Path, number: u64) -> io::Result<File> {
        let _only_slower_without = self.thread.take().map(std::thread::JoinHandle::join);
        let file = open_next(dir)?;
        file.sync_all()?;
        fs::rename(dir.join(NEXT_SEGMENT), path(dir, number))?;
        fs::sync_dir(dir)?;
        Ok(file)
    }
}

/// A later writer of the same directory would use the file while the thread still fills it.
#[cfg(not(feature = "sim"))]
impl Drop for Preallocation {
    fn drop(&mut self) {
        let _only_slower_without = self.thread.take().map(std::thread::JoinHandle::join);
    }
}

#[cfg(feature = "sim")]
impl Preallocation {
    pub(crate) fn reserve(_dir: &Path, _bytes: u64) -> io::Result<()> {
        Ok(())
    }

    pub(crate) fn start(&mut self, _dir: &Path, _bytes: u64) {}

    pub(crate) fn take(&mut self, dir: &Path, number: u64) -> io::Result<File> {
        create(dir, number)
    }
}

#[cfg(not(feature = "sim"))]
fn open_next(dir: &Path) -> io::Result<File> {
    OpenOptions::new().create(true).truncate(false).read(true).write(true).open(dir.join(NEXT_SEGMENT))
}

#[cfg(not(feature = "sim"))]
fn write_zeros(file: &File, bytes: u64) -> io::Result<()> {
    use std::io::{BufWriter, Read as _, Write as _};
    const STEP_BYTES: usize = 256 << 10;
    let mut filled = BufWriter::with_capacity(STEP_BYTES, file);
    io::copy(&mut io::repeat(0).take(bytes), &mut filled)?;
    filled.flush()?;
    file.sync_all()
}
