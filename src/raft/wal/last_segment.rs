//! Remembers the number of the last segment, so that the loss of segments at the end of the log is detected.
//!
//! The file is written once per segment, after the header of that segment is on disk. It may name an earlier segment, or be
//! missing: after a crash, on a full disk, or because an older release, which ignores it, has written the log.

use std::io;
use std::path::{Path, PathBuf};

use platformd_base::env::fs;

pub(crate) fn path(dir: &Path) -> PathBuf {
    dir.join("last-segment")
}

pub(crate) fn write(dir: &Path, number: u64) -> io::Result<()> {
    super::unless_full(fs::write_atomic(&path(dir), format!("{number:016x}\n").as_bytes())).map(drop)
}

pub(crate) fn read(dir: &Path) -> io::Result<Option<u64>> {
    if !fs::exists(&path(dir)) {
        return Ok(None);
    }
    let number = u64::from_str_radix(String::from_utf8_lossy(&fs::read(path(dir))?).trim(), 16);
    let invalid =
        |_| io::Error::new(io::ErrorKind::InvalidData, "expected the number of a segment; delete the file");
    number.map(Some).map_err(invalid)
}
