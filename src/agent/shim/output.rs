//! Copies a task's output to files and rotates them.
//!
//! Drops output while the disk is full, so that the task does not block on a full pipe. Next to each output file, a
//! `.marks` file records the time and offset of each chunk (a `Mark`).

use std::fs::File;
use std::io::{self, Read, Write};
use std::os::fd::AsFd;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use rustix::event::{PollFd, PollFlags, poll};

use platformd_base::env::{Clock as _, SystemClock};

/// Size at which a file is rotated, including its marks. One rotated file per stream is kept.
pub const OUTPUT_BYTES_MAX: u64 = 10 << 20;
/// Half the capacity of a pipe.
const CHUNK_BYTES: usize = 32 << 10;

/// Copies each pipe to its file. Returns once all writers have closed both pipes.
pub(crate) fn copy(stdout: (impl Read + AsFd, RotatingFile), stderr: (impl Read + AsFd, RotatingFile)) {
    let mut chunk = vec![0; CHUNK_BYTES];
    let (mut stdout, mut stderr) = (Some(stdout), Some(stderr));
    while stdout.is_some() || stderr.is_some() {
        let (out, err) =
            wait_until_readable(stdout.as_ref().map(|(pipe, _)| pipe), stderr.as_ref().map(|(pipe, _)| pipe));
        if out && !stdout.as_mut().is_some_and(|(pipe, file)| copy_chunk(pipe, file, &mut chunk)) {
            stdout = None;
        }
        if err && !stderr.as_mut().is_some_and(|(pipe, file)| copy_chunk(pipe, file, &mut chunk)) {
            stderr = None;
        }
    }
}

/// Waits until a pipe has data or is closed. Returns whether stdout and stderr are ready.
fn wait_until_readable(stdout: Option<&impl AsFd>, stderr: Option<&impl AsFd>) -> (bool, bool) {
    let mut pipes = Vec::with_capacity(2);
    pipes.extend(stdout.map(|pipe| PollFd::new(pipe, PollFlags::IN)));
    pipes.extend(stderr.map(|pipe| PollFd::new(pipe, PollFlags::IN)));
    if poll(&mut pipes, None).is_err() {
        return (false, false);
    }
    let mut events = pipes.iter().map(|pipe| !pipe.revents().is_empty());
    let out = stdout.is_some() && events.next().unwrap_or(false);
    let err = stderr.is_some() && events.next().unwrap_or(false);
    (out, err)
}

/// Returns false at the end of the pipe.
fn copy_chunk(pipe: &mut impl Read, file: &mut RotatingFile, chunk: &mut [u8]) -> bool {
    match pipe.read(chunk) {
        Ok(0) => false,
        Ok(count) => {
            file.write_all(chunk.get(..count).unwrap_or_default());
            true
        }
        Err(error) => error.kind() == io::ErrorKind::Interrupted,
    }
}

/// Only the agent's user can read the file, since output may contain secrets.
fn create(path: &Path) -> io::Result<File> {
    File::options().write(true).create(true).truncate(true).mode(0o600).open(path)
}

pub(crate) const MARK_BYTES: usize = 16;

/// Timestamp of the chunk that starts at byte `offset` of the output file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Mark {
    /// Milliseconds since 1970.
    pub(crate) at: i64,
    pub(crate) offset: u64,
}

impl Mark {
    fn to_bytes(self) -> [u8; MARK_BYTES] {
        ((u128::from(self.offset) << 64) | u128::from(self.at.cast_unsigned())).to_le_bytes()
    }

    pub(crate) fn from_bytes(bytes: [u8; MARK_BYTES]) -> Self {
        let [at, offset] = [0, 64].map(|shift| (u128::from_le_bytes(bytes) >> shift) & u128::from(u64::MAX));
        let [at, offset] = [at, offset].map(|half| u64::try_from(half).unwrap_or_default());
        Self { at: at.cast_signed(), offset }
    }
}

/// The file that was rotated last.
pub(crate) fn rotated_path(path: &Path) -> PathBuf {
    with_suffix(path, ".1")
}

pub(crate) fn marks_path(path: &Path) -> PathBuf {
    with_suffix(path, ".marks")
}

fn with_suffix(path: &Path, suffix: &str) -> PathBuf {
    let mut path = path.as_os_str().to_owned();
    path.push(suffix);
    path.into()
}

pub(crate) struct RotatingFile {
    path: PathBuf,
    file: Option<File>,
    /// `None` after an error, in which case further output has no timestamps.
    marks: Option<File>,
    written: u64,
    marks_written: u64,
    bytes_max: u64,
    dropped_bytes: u64,
}

impl RotatingFile {
    pub(crate) fn new(path: PathBuf, bytes_max: u64) -> Self {
        // Creates the marks file first, since readers open it after the output file.
        let marks = create(&marks_path(&path)).ok();
        let file = create(&path).ok();
        Self { path, file, marks, written: 0, marks_written: 0, bytes_max, dropped_bytes: 0 }
    }

    fn write_all(&mut self, bytes: &[u8]) {
        self.write_at(SystemClock.now_millis(), bytes);
    }

    /// Writes output that the task produced at time `at`, in milliseconds since 1970.
    pub(crate) fn write_at(&mut self, at: i64, bytes: &[u8]) {
        let chunk_max = usize::try_from(self.bytes_max).unwrap_or(usize::MAX).max(1);
        bytes.chunks(chunk_max).for_each(|chunk| self.write_or_drop(at, chunk));
    }

    fn write_or_drop(&mut self, at: i64, bytes: &[u8]) {
        let size = self.written.saturating_add(self.marks_written).saturating_add(bytes.len() as u64);
        if size > self.bytes_max && self.written > 0 {
            self.rotate();
        }
        self.write_mark(at);
        if self.write(bytes).is_err() {
            self.dropped_bytes = self.dropped_bytes.saturating_add(bytes.len() as u64);
        }
    }

    /// Must be called before the output is written, so that readers know the time of each line.
    fn write_mark(&mut self, at: i64) {
        let mark = Mark { at, offset: self.written };
        match self.marks.as_mut().map(|marks| marks.write_all(&mark.to_bytes())) {
            Some(Ok(())) => self.marks_written += MARK_BYTES as u64,
            Some(Err(_)) => self.marks = None,
            None => {}
        }
    }

    fn rotate(&mut self) {
        let rotated = rotated_path(&self.path);
        // If this fails, the old output is lost, but the size stays bounded.
        let _best_effort = std::fs::rename(marks_path(&self.path), marks_path(&rotated));
        let _best_effort = std::fs::rename(&self.path, &rotated);
        self.marks = create(&marks_path(&self.path)).ok();
        self.file = create(&self.path).ok();
        (self.written, self.marks_written) = (0, 0);
    }

    fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        if self.file.is_none() {
            self.file = Some(create(&self.path)?);
            self.written = 0;
        }
        let Some(file) = &mut self.file else { return Ok(()) };
        if self.dropped_bytes > 0 {
            let notice = format!("\n[platformd: {} bytes were dropped: disk full]\n", self.dropped_bytes);
            file.write_all(notice.as_bytes())?;
            self.written = self.written.saturating_add(notice.len() as u64);
            self.dropped_bytes = 0;
        }
        file.write_all(bytes)?;
        self.written = self.written.saturating_add(bytes.len() as u64);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rotates_output_file_and_keeps_newest_lines() {
        let dir = tempfile::tempdir().unwrap();
        let mut file = RotatingFile::new(dir.path().join("stdout"), 100);
        for number in 0..50u8 {
            file.write_all(format!("line {number:04}\n").as_bytes());
        }
        for name in ["stdout", "stdout.1"] {
            use std::os::unix::fs::PermissionsExt as _;
            let mode = dir.path().join(name).metadata().unwrap().permissions().mode();
            assert_eq!(mode & 0o777, 0o600, "{name}");
        }
        let newest = std::fs::read_to_string(dir.path().join("stdout")).unwrap();
        let before = std::fs::read_to_string(dir.path().join("stdout.1")).unwrap();
        assert!(newest.ends_with("line 0049\n"));
        assert!(newest.len() <= 100 && before.len() <= 100, "{} {}", newest.len(), before.len());
        let first = newest.lines().next().unwrap();
        assert!(before.lines().last().unwrap() < first, "no lines are missing");
    }

    #[test]
    fn reports_number_of_dropped_output_bytes() {
        let dir = tempfile::tempdir().unwrap();
        let mut file = RotatingFile::new(dir.path().join("missing/stdout"), 100);
        file.write_all(b"gone");
        assert_eq!(file.dropped_bytes, 4);
        std::fs::create_dir(dir.path().join("missing")).unwrap();
        file.write_all(b"here");
        let text = std::fs::read_to_string(dir.path().join("missing/stdout")).unwrap();
        assert!(text.contains("4 bytes were dropped") && text.ends_with("here"), "{text}");
    }
}
