//! Writes the log of requests in a thread of its own, so that a slow or full disk loses lines and delays no request.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::time::Duration;

use platformd_base::env::{Clock as _, SystemClock};
use platformd_core::protocol::logs::NO_SUBJECT;
use platformd_core::protocol::request_files::{DELETED, NOT_FOR_SINK, OTHERS, PROBLEMS, ROTATED};

/// Of each of the four files.
const FILE_BYTES_MAX: u64 = 32 << 20;
const QUEUED_LINES_MAX: usize = 16_384;
/// Lines are collected for this long, and written together.
const BATCH_TIME: Duration = Duration::from_millis(20);

/// With whether the request has failed or was slow.
type Line = (String, bool);

pub struct RequestFiles {
    queue: SyncSender<Line>,
    lost: Arc<AtomicUsize>,
}

impl RequestFiles {
    /// The thread ends when the result is dropped.
    pub fn start(dir: PathBuf) -> io::Result<Self> {
        let ((queue, lines), lost) = (sync_channel(QUEUED_LINES_MAX), Arc::default());
        let files = Self { queue, lost: Arc::clone(&lost) };
        std::thread::Builder::new()
            .name("request-log".to_owned())
            .spawn(move || write_all(&dir, &lines, &lost))?;
        Ok(files)
    }

    pub(super) fn add(&self, line: String, is_problem: bool) {
        if self.queue.try_send((line, is_problem)).is_err() {
            self.lost.fetch_add(1, Ordering::Relaxed);
        }
    }
}

fn write_all(dir: &Path, lines: &Receiver<Line>, lost: &AtomicUsize) {
    while let Ok(first) = lines.recv() {
        std::thread::sleep(BATCH_TIME);
        let _usually_exists = fs::DirBuilder::new().mode(0o700).create(dir);
        let (mut problems, mut others) = (String::new(), String::new());
        for (line, is_problem) in [first].into_iter().chain(lines.try_iter().take(QUEUED_LINES_MAX)) {
            if is_problem { &mut problems } else { &mut others }.push_str(&line);
        }
        for (name, text) in [(PROBLEMS, problems), (OTHERS, others)] {
            if !text.is_empty() && append(&dir.join(name), &text).is_err() {
                lost.fetch_add(text.lines().count(), Ordering::Relaxed);
            }
        }
        let count = lost.load(Ordering::Relaxed);
        if count > 0 {
            let now = SystemClock.now_millis();
            let note = format!(
                "{now} {NO_SUBJECT} {NOT_FOR_SINK} [{count} requests are missing, since a disk was slow or full]\n"
            );
            if append(&dir.join(PROBLEMS), &note).is_ok() {
                lost.fetch_sub(count, Ordering::Relaxed);
            }
        }
    }
}

/// Opens the file each time, since a replaced proxy shares it with its successor.
fn append(path: &Path, text: &str) -> io::Result<()> {
    if path.metadata().is_ok_and(|it| it.len() >= FILE_BYTES_MAX) {
        let rotated = path.with_extension(ROTATED);
        let deleted_until = rotated.metadata().and_then(|it| it.modified());
        fs::rename(path, rotated)?;
        if let Ok(time) = deleted_until {
            File::create(path.with_extension(DELETED))?.set_modified(time)?;
        }
    }
    let mut file = File::options().create(true).append(true).open(path)?;
    let length = file.metadata()?.len();
    // Half a line would be joined with the next one, which may be about another app.
    file.write_all(text.as_bytes()).inspect_err(|_| drop(file.set_len(length)))
}
