//! Reads the output files of a process task, which its shim writes, as one text ordered by time.

use std::collections::VecDeque;
use std::fs::File;
use std::io::{self, BufRead as _, BufReader, Read as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt as _, stream};
use tokio::time::sleep;

use super::output_lines::{LineJoiner, end_after_tail};
use super::{OutputLine, OutputRange, OutputStream};
use crate::shim::output::{MARK_BYTES, Mark, marks_path, rotated_path};
use crate::shim::records;
use platformd_base::env;
use platformd_core::domain::Timestamp;

/// Approximate size of the parts that are sent.
const PART_BYTES: usize = 64 << 10;
/// Largest part of a line that is read at once.
const READ_BYTES_MAX: u64 = 64 << 10;
/// Pause before the files are checked for new output.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

const STREAMS: [&str; 2] = ["stdout", "stderr"];

/// Output of the task in `dir`.
pub(super) async fn read(dir: PathBuf, range: OutputRange) -> io::Result<OutputStream> {
    let follow = range.follow;
    let reader = env::blocking(move || OutputReader::open(&dir, &range)).await?;
    let parts = stream::unfold(Some(reader), move |reader| async move {
        let mut reader = reader?;
        loop {
            // Checked before reading, so that the task's last output is not missed.
            let is_complete = !follow || reader.has_ended();
            reader.is_complete = is_complete;
            let part;
            (part, reader) = env::blocking(move || {
                let part = reader.next_part();
                (part, reader)
            })
            .await;
            match part {
                Ok(part) if !part.is_empty() => return Some((Ok(part), Some(reader))),
                Ok(_) if is_complete => return None,
                Ok(_) => sleep(POLL_INTERVAL).await,
                Err(error) => return Some((Err(error), None)),
            }
        }
    });
    Ok(end_after_tail(parts.boxed(), range))
}

/// Merges the lines of both streams.
struct OutputReader {
    dir: PathBuf,
    streams: Vec<StreamReader>,
    /// Lines of each stream that were read but not returned yet.
    heads: Vec<Option<OutputLine>>,
    /// Whether the output ends where the files end. Otherwise a line without a line break may still continue.
    is_complete: bool,
}

impl OutputReader {
    fn open(dir: &Path, range: &OutputRange) -> io::Result<Self> {
        let mut reader = Self::at_start(dir, range)?;
        let is_early = |line: &OutputLine| line.at.is_some() && line.at < range.since;
        let mut skipped = 0;
        if let Some(tail) = range.tail {
            let mut lines = 0_u64;
            while reader.next_line()?.is_some() {
                lines += 1;
            }
            skipped = lines.saturating_sub(tail.into());
            reader = Self::at_start(dir, range)?;
        }
        while skipped > 0 && reader.next_line()?.is_some() {
            skipped -= 1;
        }
        while reader.peek()?.is_some_and(is_early) {
            reader.next_line()?;
        }
        Ok(reader)
    }

    fn at_start(dir: &Path, range: &OutputRange) -> io::Result<Self> {
        let streams = STREAMS.map(|name| StreamReader::open(dir.join(name), name == "stderr"));
        let streams = streams.into_iter().collect::<io::Result<Vec<_>>>()?;
        let heads = streams.iter().map(|_| None).collect();
        let mut reader = Self { dir: dir.to_owned(), heads, streams, is_complete: false };
        reader.is_complete = !range.follow || reader.has_ended();
        Ok(reader)
    }

    fn has_ended(&self) -> bool {
        self.dir.join(records::EXIT).exists() || !self.dir.exists()
    }

    /// Index of the stream with the earliest line. Prefers stdout on a tie.
    fn earliest(&mut self) -> io::Result<Option<usize>> {
        for (head, stream) in self.heads.iter_mut().zip(&mut self.streams) {
            if head.is_none() && !stream.is_at_end {
                *head = stream.next_line(self.is_complete)?;
                stream.is_at_end = head.is_none();
            }
        }
        let lines =
            self.heads.iter().enumerate().filter_map(|(index, head)| Some((head.as_ref()?.at, index)));
        Ok(lines.min().map(|(_, index)| index))
    }

    fn peek(&mut self) -> io::Result<Option<&OutputLine>> {
        let earliest = self.earliest()?;
        Ok(earliest.and_then(|index| self.heads.get(index)?.as_ref()))
    }

    fn next_line(&mut self) -> io::Result<Option<OutputLine>> {
        let earliest = self.earliest()?;
        Ok(earliest.and_then(|index| self.heads.get_mut(index)?.take()))
    }

    /// Returns an empty part if there is no more output yet.
    fn next_part(&mut self) -> io::Result<Vec<OutputLine>> {
        self.streams.iter_mut().for_each(|stream| stream.is_at_end = false);
        let (mut part, mut bytes) = (Vec::new(), 0);
        while bytes < PART_BYTES
            && let Some(line) = self.next_line()?
        {
            bytes += line.text.len();
            part.push(line);
        }
        Ok(part)
    }
}

/// Reads the rotated file of a stream, then the current one, then those that follow.
struct StreamReader {
    path: PathBuf,
    is_stderr: bool,
    file: Option<MarkedFile>,
    next_files: VecDeque<MarkedFile>,
    joiner: LineJoiner,
    /// Joined but not returned yet.
    lines: VecDeque<OutputLine>,
    /// It is not asked again before the next part. Each question opens files, and the other stream may have a million lines.
    is_at_end: bool,
}

impl StreamReader {
    fn open(path: PathBuf, is_stderr: bool) -> io::Result<Self> {
        let rotated = MarkedFile::open(&rotated_path(&path))?;
        let mut next_files: VecDeque<MarkedFile> = rotated.into_iter().collect();
        // Skip the current file if it has the same inode as the rotated one.
        let current = MarkedFile::open(&path)?;
        next_files.extend(current.filter(|file| next_files.iter().all(|other| other.inode != file.inode)));
        let (joiner, lines) = Default::default();
        Ok(Self {
            path,
            is_stderr,
            file: next_files.pop_front(),
            next_files,
            joiner,
            lines,
            is_at_end: false,
        })
    }

    /// Returns a last line without a line break only if the output `is_complete`.
    fn next_line(&mut self, is_complete: bool) -> io::Result<Option<OutputLine>> {
        while self.lines.is_empty() {
            match self.next_part_of_line()? {
                Some(part) => self.joiner.push(part, &mut self.lines),
                None if is_complete => return Ok(self.joiner.finish()),
                None => return Ok(None),
            }
        }
        Ok(self.lines.pop_front())
    }

    fn next_part_of_line(&mut self) -> io::Result<Option<OutputLine>> {
        loop {
            let Some(file) = &mut self.file else {
                self.file = MarkedFile::open(&self.path)?;
                if self.file.is_none() {
                    return Ok(None);
                }
                continue;
            };
            if let Some((at, text)) = file.next_line()? {
                return Ok(Some(OutputLine { at, is_stderr: self.is_stderr, text }));
            }
            if let Some(next) = self.next_files.pop_front() {
                self.file = Some(next);
                continue;
            }
            let successor = MarkedFile::open(&self.path)?.filter(|current| current.inode != file.inode);
            let Some(successor) = successor else { return Ok(None) };
            self.next_files.push_back(successor);
            // Read the old file once more, since it may have grown just before the rotation.
        }
    }
}

/// An output file with the times at which its parts were written.
struct MarkedFile {
    inode: u64,
    reader: BufReader<File>,
    marks: Option<BufReader<File>>,
    next_mark: Option<Mark>,
    offset: u64,
    /// Time of the part at `offset`.
    at: Option<Timestamp>,
}

impl MarkedFile {
    /// Returns `None` if the file does not exist.
    fn open(path: &Path) -> io::Result<Option<Self>> {
        let open = |path: &Path| match File::open(path) {
            Ok(file) => Ok(Some(file)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error),
        };
        let Some(file) = open(path)? else { return Ok(None) };
        let marks = open(&marks_path(path))?.map(BufReader::new);
        let inode = file.metadata()?.ino();
        Ok(Some(Self { inode, reader: BufReader::new(file), marks, next_mark: None, offset: 0, at: None }))
    }

    /// Returns a line, or a part of it, with its time.
    fn next_line(&mut self) -> io::Result<Option<(Option<Timestamp>, Bytes)>> {
        let mut text = Vec::new();
        (&mut self.reader).take(READ_BYTES_MAX).read_until(b'\n', &mut text)?;
        if text.is_empty() {
            return Ok(None);
        }
        self.update_time()?;
        self.offset += text.len() as u64;
        Ok(Some((self.at, text.into())))
    }

    /// Reads marks up to the current offset.
    fn update_time(&mut self) -> io::Result<()> {
        loop {
            if self.next_mark.is_none() {
                self.next_mark = self.read_mark()?;
            }
            match self.next_mark.take_if(|mark| mark.offset <= self.offset) {
                Some(mark) => self.at = Some(Timestamp::from_millis(mark.at)),
                None => return Ok(()),
            }
        }
    }

    fn read_mark(&mut self) -> io::Result<Option<Mark>> {
        let Some(marks) = &mut self.marks else { return Ok(None) };
        let mut bytes = [0; MARK_BYTES];
        match marks.read_exact(&mut bytes) {
            Ok(()) => Ok(Some(Mark::from_bytes(bytes))),
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Ok(None),
            Err(error) => Err(error),
        }
    }
}

#[cfg(all(test, not(feature = "sim")))]
#[expect(clippy::unwrap_used, reason = "tests")]
mod tests {
    use super::*;
    use crate::shim::output::RotatingFile;

    fn text(lines: &[OutputLine]) -> String {
        lines.iter().map(|line| std::str::from_utf8(&line.text).unwrap()).collect()
    }

    async fn read_all(dir: &Path, range: OutputRange) -> String {
        let parts: Vec<_> = read(dir.to_owned(), range).await.unwrap().collect().await;
        parts.into_iter().map(|part| text(&part.unwrap())).collect()
    }

    fn write(file: &mut RotatingFile, at: i64, text: &str) {
        file.write_at(at, text.as_bytes());
    }

    #[tokio::test]
    async fn merges_streams_by_time_across_rotated_files() {
        let dir = tempfile::tempdir().unwrap();
        let [mut out, mut err] = STREAMS.map(|name| RotatingFile::new(dir.path().join(name), 40));
        write(&mut out, 1_000, "out 1\n");
        write(&mut err, 2_000, "err 2\n");
        write(&mut out, 3_000, "out 3\n");
        write(&mut err, 4_000, "err 4\nerr 4b\n");
        write(&mut out, 5_000, "out 5\n");
        assert!(dir.path().join("stdout.1").exists());
        let expected = "out 1\nerr 2\nout 3\nerr 4\nerr 4b\nout 5\n";
        let range = |tail, since| OutputRange { tail, since, follow: false };
        assert_eq!(read_all(dir.path(), range(None, None)).await, expected);
        assert_eq!(read_all(dir.path(), range(Some(2), None)).await, "err 4b\nout 5\n");
        let since = Some(Timestamp::from_millis(4_000));
        assert_eq!(read_all(dir.path(), range(None, since)).await, "err 4\nerr 4b\nout 5\n");
        assert_eq!(read_all(dir.path(), range(Some(1), since)).await, "out 5\n");
        assert_eq!(read_all(&dir.path().join("missing"), range(None, None)).await, "");
    }

    #[tokio::test]
    async fn tail_omits_later_lines() {
        let dir = tempfile::tempdir().unwrap();
        let mut out = RotatingFile::new(dir.path().join("stdout"), 1_000);
        write(&mut out, 1, "first\nlast\n");
        let range = OutputRange { tail: Some(1), ..OutputRange::default() };
        let parts = read(dir.path().to_owned(), range).await.unwrap();
        write(&mut out, 2, "later\n");
        assert_eq!(parts.map(|part| text(&part.unwrap())).collect::<String>().await, "last\n");
    }

    #[tokio::test]
    async fn joins_line_across_rotated_files() {
        let dir = tempfile::tempdir().unwrap();
        let mut out = RotatingFile::new(dir.path().join("stdout"), 30);
        write(&mut out, 1, "first\nbegin");
        write(&mut out, 2, " and end\n");
        assert!(dir.path().join("stdout.1").exists());
        let last = OutputRange { tail: Some(1), ..OutputRange::default() };
        assert_eq!(read_all(dir.path(), last).await, "begin and end\n");
    }

    #[tokio::test]
    async fn follows_output_across_rotations_until_task_ends() {
        let dir = tempfile::tempdir().unwrap();
        let mut out = RotatingFile::new(dir.path().join("stdout"), 60);
        write(&mut out, 1, "first\n");
        let range = OutputRange { follow: true, ..OutputRange::default() };
        let mut parts = read(dir.path().to_owned(), range).await.unwrap();
        let mut shown = String::new();
        for number in 2..9 {
            shown.push_str(&text(&parts.next().await.unwrap().unwrap()));
            write(&mut out, number, &format!("line {number}\n"));
        }
        std::fs::write(dir.path().join(records::EXIT), "").unwrap();
        while let Some(part) = parts.next().await {
            shown.push_str(&text(&part.unwrap()));
        }
        assert_eq!(shown, "first\nline 2\nline 3\nline 4\nline 5\nline 6\nline 7\nline 8\n");
    }
}
