//! Creates and lists segment files. The next segment is preallocated in the background.

use std::io;
use std::path::{Path, PathBuf};

use platformd_base::env::fs::{self, File, OpenOptions};

/// Name and version of the format.
pub(crate) const MAGIC: &[u8; 8] = b"PDWAL001";

/// Default size of a segment. A whole segment is read into memory at startup.
pub(crate) const SEGMENT_BYTES: u64 = 16 << 20;

/// File name of the next segment while it is being preallocated.
const NEXT_SEGMENT: &str = "next.wal.tmp";

pub(crate) fn path(dir: &Path, number: u64) -> PathBuf {
    dir.join(format!("{number:016x}.wal"))
}

/// Returns the numbers of all segments in order. Deletes a leftover preallocated file.
pub(crate) fn list(dir: &Path) -> io::Result<Vec<u64>> {
    let mut numbers = Vec::new();
    for item in fs::read_dir(dir)? {
        let name = item?.file_name();
        let name = name.to_string_lossy();
        if name == NEXT_SEGMENT {
            fs::remove_file(dir.join(NEXT_SEGMENT))?;
        }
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

/// Fills the next segment with zeros in the background. Appending is faster if the file does not grow.
#[derive(Default)]
pub(crate) struct Preallocation {
    #[cfg(not(feature = "sim"))]
    thread: Option<std::thread::JoinHandle<io::Result<File>>>,
}

#[cfg(not(feature = "sim"))]
impl Preallocation {
    /// Does nothing if the preallocation has already started.
    pub(crate) fn start(&mut self, dir: &Path, bytes: u64) {
        if self.thread.is_none() {
            let target = dir.join(NEXT_SEGMENT);
            let thread = std::thread::Builder::new().name("wal-prealloc".into());
            // If the thread cannot be started, `take` creates an empty segment.
            self.thread = thread.spawn(move || write_zeros(&target, bytes)).ok();
        }
    }

    /// Returns segment `number`: the preallocated file if there is one, otherwise an empty one.
    pub(crate) fn take(&mut self, dir: &Path, number: u64) -> io::Result<File> {
        let Some(thread) = self.thread.take() else { return create(dir, number) };
        let file = thread.join().map_err(|_| io::Error::other("preallocating a segment panicked"))??;
        fs::rename(dir.join(NEXT_SEGMENT), path(dir, number))?;
        fs::sync_dir(dir)?;
        Ok(file)
    }
}

#[cfg(feature = "sim")]
impl Preallocation {
    pub(crate) fn start(&mut self, _dir: &Path, _bytes: u64) {}

    pub(crate) fn take(&mut self, dir: &Path, number: u64) -> io::Result<File> {
        create(dir, number)
    }
}

#[cfg(not(feature = "sim"))]
fn write_zeros(target: &Path, bytes: u64) -> io::Result<File> {
    use std::io::{BufWriter, Read as _};
    const STEP_BYTES: usize = 256 << 10;
    let file = OpenOptions::new().create(true).truncate(true).read(true).write(true).open(target)?;
    let mut filled = BufWriter::with_capacity(STEP_BYTES, file);
    io::copy(&mut io::repeat(0).take(bytes), &mut filled)?;
    let file = filled.into_inner().map_err(io::IntoInnerError::into_error)?;
    file.sync_all()?;
    Ok(file)
}
