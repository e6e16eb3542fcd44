//! Keeps the output of tasks that have ended, so that `platformd logs` shows their past and why they ended.

pub(crate) mod history;
pub(crate) mod secrets;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io::{self, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use futures_util::{FutureExt as _, StreamExt as _};
use tokio::sync::Semaphore;
use tokio::time::timeout;

use super::task_dir::task_dir;
use super::{OutputLine, OutputRange, OutputStream, TaskHandle};
use platformd_base::env;
use platformd_core::domain::{TaskId, Timestamp};

/// Number of most recent tasks per app whose output never expires, and is deleted last when a limit is exceeded.
const TASKS_PER_APP: usize = 5;
/// Age at which the output of other tasks is deleted.
const AGE_MAX: Duration = Duration::from_secs(7 * 24 * 60 * 60);
/// Maximum number of tasks whose output is kept. More would make each deletion slow.
const TASKS_MAX: usize = 10_000;
/// The end of a task's output may take this fraction of the budget, within the next two limits.
const TASK_SHARE_DIVISOR: u64 = 16;
const TASK_BYTES_MIN: usize = 1 << 20;
const TASK_BYTES_MAX: usize = 16 << 20;
/// Each save has the output in memory.
static SAVES: Semaphore = Semaphore::const_new(8);
/// Kinds of lines without text: output is missing before, or after, their time.
const MISSING_BEFORE: &str = "<";
const MISSING_AFTER: &str = ">";
/// Size of the parts in which the output is collected.
const PART_BYTES: usize = 64 << 10;
/// Longest time to read the output of an ended task, which delays its removal.
const READ_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Clone, Debug)]
pub(super) struct KeptOutput {
    /// Contains one file per task, named after it.
    dir: PathBuf,
    bytes_max: u64,
}

impl KeptOutput {
    pub(super) fn new(dir: PathBuf, bytes_max: u64) -> Self {
        Self { dir, bytes_max }
    }

    /// Saves the end of a task's output, and deletes the output of older tasks.
    pub(super) async fn save(
        &self,
        TaskHandle { task, secrets, .. }: &TaskHandle,
        mut output: OutputStream,
        kept_since: impl Future<Output = Option<Timestamp>>,
    ) -> io::Result<()> {
        let _permit = SAVES.acquire().await;
        let share = usize::try_from(self.bytes_max / TASK_SHARE_DIVISOR).unwrap_or(usize::MAX);
        let mut end =
            EndOfOutput { bytes_max: share.clamp(TASK_BYTES_MIN, TASK_BYTES_MAX), ..EndOfOutput::default() };
        let (mask, mut found) =
            (secrets.as_ref().map(crate::secret_mask::TaskSecrets::mask), BTreeSet::new());
        let read = async {
            while let Some(lines) = output.next().await.transpose()? {
                for line in &lines {
                    found.extend(mask.iter().flat_map(|mask| mask.find(&line.text)).map(<[u8]>::to_vec));
                    end.push(line);
                }
            }
            io::Result::Ok(())
        };
        // After an error, the output read so far is still saved.
        let result = timeout(READ_TIMEOUT, read).await.unwrap_or_else(|late| Err(late.into()));
        // Short output was not rotated, which saves most tasks a call of the engine.
        let rotated_at = if end.bytes > PART_BYTES { kept_since.await } else { None };
        end.mark_gaps(rotated_at, result.is_ok());
        if mask.is_some() {
            end.parts.push_front(self::secrets::first_line(&found));
        }
        let kept = self.clone();
        let path = self.path(task)?;
        let write = move || {
            std::fs::DirBuilder::new().recursive(true).mode(0o700).create(&kept.dir)?;
            let mut options = std::fs::File::options();
            let mut file = options.write(true).create(true).truncate(true).mode(0o600).open(path)?;
            end.parts.iter().try_for_each(|part| file.write_all(part))?;
            kept.delete_old()
        };
        env::blocking(write).await.and(result)
    }

    /// Returns `None` if the task's output is not kept.
    pub(super) async fn read(&self, task: &TaskId, range: OutputRange) -> io::Result<Option<OutputStream>> {
        let (path, kept, pod) = (self.path(task)?, self.clone(), task.clone());
        let read = move || match std::fs::read(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => kept.read_pod(&pod),
            text => Ok(Some(decode(&Bytes::from(text?)))),
        };
        let Some(mut lines) = env::blocking(read).await? else { return Ok(None) };
        if let Some(tail) = range.tail {
            let skipped = lines.len().saturating_sub(usize::try_from(tail).unwrap_or(usize::MAX));
            lines.drain(..skipped);
        }
        lines.retain(|line| line.at.is_none() || line.at >= range.since);
        Ok(Some(futures_util::stream::iter([Ok(lines)]).boxed()))
    }

    /// See [`super::TaskDriver::output_kept_since`].
    pub(super) async fn kept_since(&self, task: &TaskId) -> Option<Timestamp> {
        let path = self.path(task).ok()?;
        env::blocking(move || match history::entries(&path).ok()?.next()? {
            Entry::MissingBefore(at) => Some(at),
            Entry::Line(_) | Entry::MissingAfter(_) => None,
        })
        .await
    }

    /// The output of all containers of a pod, sorted by time.
    fn read_pod(&self, pod: &TaskId) -> io::Result<Option<Vec<OutputLine>>> {
        let mut lines = None;
        for file in pod_files(&self.dir, pod) {
            lines.get_or_insert_with(Vec::new).extend(decode(&Bytes::from(std::fs::read(file)?)));
        }
        lines.iter_mut().for_each(|lines| lines.sort_by_key(|line| line.at));
        Ok(lines)
    }

    /// Returns `output`, or the kept output if the container was removed before Docker could send any.
    pub(super) fn with_kept_fallback(
        self,
        task: TaskId,
        range: OutputRange,
        output: OutputStream,
    ) -> OutputStream {
        let mut output = output.fuse();
        let parts = async move {
            let first = output.next().await;
            if matches!(first, None | Some(Err(_)))
                && let Ok(Some(kept)) = self.read(&task, range).await
            {
                return kept;
            }
            futures_util::stream::iter(first).chain(output).boxed()
        };
        parts.flatten_stream().boxed()
    }

    fn path(&self, task: &TaskId) -> io::Result<PathBuf> {
        task_dir(&self.dir, task).map_err(io::Error::other)
    }

    /// Deletes expired files and files that exceed the limits. The most recent files of each app are deleted last, so
    /// that an app in a crash loop does not displace the output of others.
    fn delete_old(&self) -> io::Result<()> {
        let mut files = Vec::new();
        for entry in std::fs::read_dir(&self.dir)? {
            let entry = entry?;
            // Several tasks may be removed at the same time.
            if let Ok(metadata) = entry.metadata() {
                files.push((Reverse(metadata.modified()?), entry.path(), disk_bytes(&metadata)));
            }
        }
        files.sort();
        let (mut latest, mut others, mut by_app) = (Vec::new(), Vec::new(), BTreeMap::<String, usize>::new());
        for file in files {
            let of_app = by_app.entry(app_part(&file.1)).or_default();
            *of_app += 1;
            if *of_app <= TASKS_PER_APP { &mut latest } else { &mut others }.push(file);
        }
        let is_expired = |modified: SystemTime| modified.elapsed().is_ok_and(|age| age > AGE_MAX);
        let (latest_count, mut bytes) = (latest.len(), 0);
        for (index, (Reverse(modified), path, size)) in latest.into_iter().chain(others).enumerate() {
            bytes += size;
            let is_old = index >= latest_count && is_expired(modified);
            if is_old || index >= TASKS_MAX || bytes > self.bytes_max {
                let _disk_may_be_full = history::record_deletion(&self.dir, &path, modified);
                match std::fs::remove_file(path) {
                    Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
                    _ => {}
                }
            }
        }
        Ok(())
    }
}

fn pod_files(dir: &Path, pod: &TaskId) -> impl Iterator<Item = PathBuf> {
    let entries = std::fs::read_dir(dir).into_iter().flatten().flatten();
    let pod_of = |entry: &std::fs::DirEntry| TaskId::new(entry.file_name().to_str()?).pod();
    entries.filter(move |entry| pod_of(entry).as_ref() == Some(pod)).map(|entry| entry.path())
}

/// The last `bytes_max` of an output, encoded.
#[derive(Default)]
struct EndOfOutput {
    parts: VecDeque<Vec<u8>>,
    bytes: usize,
    bytes_max: usize,
    is_cut: bool,
    latest: Timestamp,
}

impl EndOfOutput {
    fn mark_gaps(&mut self, rotated_at: Option<Timestamp>, has_end: bool) {
        let first = self.parts.front().filter(|_| self.is_cut);
        let cut_at = first.and_then(|part| decode(&Bytes::copy_from_slice(part)).first()?.at);
        let mark = |at: Timestamp, kind: &str| format!("{} {kind} \n", at.as_millis()).into_bytes();
        if let Some(at) = cut_at.max(rotated_at) {
            self.parts.push_front(mark(at, MISSING_BEFORE));
        }
        if !has_end {
            self.parts.push_back(mark(self.latest, MISSING_AFTER));
        }
    }

    /// Encodes a line as `<milliseconds since 1970> o text`, with `e` for stderr. A capital letter means that the line break
    /// is not part of the output.
    fn push(&mut self, line: &OutputLine) {
        let text = line.text.strip_suffix(b"\n");
        let kind = match (line.is_stderr, text.is_some()) {
            (false, true) => 'o',
            (false, false) => 'O',
            (true, true) => 'e',
            (true, false) => 'E',
        };
        let mut encoded = format!("{} {kind} ", line.at.map_or(0, Timestamp::as_millis)).into_bytes();
        encoded.extend_from_slice(text.unwrap_or(&line.text));
        encoded.push(b'\n');
        self.bytes += encoded.len();
        self.latest = line.at.unwrap_or(self.latest);
        match self.parts.back_mut() {
            Some(part) if part.len() < PART_BYTES => part.append(&mut encoded),
            _ => self.parts.push_back(encoded),
        }
        while self.parts.front().is_some_and(|first| self.bytes - first.len() >= self.bytes_max) {
            self.is_cut = true;
            self.bytes -= self.parts.pop_front().map_or(0, |first| first.len());
        }
    }
}

/// A line of a file.
enum Entry {
    Line(OutputLine),
    MissingBefore(Timestamp),
    MissingAfter(Timestamp),
}

fn decode_entry(encoded: &Bytes) -> Option<Entry> {
    let mut fields = encoded.splitn(3, |byte| *byte == b' ');
    let at = Timestamp::from_millis(str::from_utf8(fields.next()?).ok()?.parse().ok()?);
    let kind = str::from_utf8(fields.next()?).ok()?;
    let line = encoded.slice_ref(fields.next()?);
    let text = match kind {
        MISSING_BEFORE => return Some(Entry::MissingBefore(at)),
        MISSING_AFTER => return Some(Entry::MissingAfter(at)),
        "o" | "e" => line,
        _ => line.slice(..line.len().saturating_sub(1)),
    };
    let at = Some(at).filter(|at| *at != Timestamp::default());
    Some(Entry::Line(OutputLine { at, is_stderr: kind.eq_ignore_ascii_case("e"), text }))
}

fn decode(text: &Bytes) -> Vec<OutputLine> {
    let decode_line = |line: &[u8]| match decode_entry(&text.slice_ref(line))? {
        Entry::Line(line) => Some(line),
        Entry::MissingBefore(_) | Entry::MissingAfter(_) => None,
    };
    text.split_inclusive(|byte| *byte == b'\n').filter_map(decode_line).collect()
}

/// The app in the name of a task's file: `team_web` for `team_web.instance-<uuid>._app.1`.
fn app_part(path: &Path) -> String {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    name.split(".instance-").next().unwrap_or_default().to_owned()
}

/// Small files occupy more than their length.
fn disk_bytes(metadata: &std::fs::Metadata) -> u64 {
    use std::os::unix::fs::MetadataExt as _;
    metadata.len().max(metadata.blocks().saturating_mul(512))
}

#[cfg(all(test, not(feature = "sim")))]
#[expect(clippy::unwrap_used, reason = "tests")]
mod tests {
    use super::*;
    use crate::driver::KEPT_OUTPUT_BYTES;

    fn line(at: i64, text: &str) -> OutputLine {
        let text = Bytes::copy_from_slice(text.as_bytes());
        OutputLine { at: Some(Timestamp::from_millis(at)), is_stderr: at % 2 == 1, text }
    }

    fn stream(lines: Vec<OutputLine>) -> OutputStream {
        futures_util::stream::iter(lines.into_iter().map(|line| Ok(vec![line]))).boxed()
    }

    async fn read(kept: &KeptOutput, task: &TaskId, range: OutputRange) -> Option<Vec<OutputLine>> {
        Some(kept.read(task, range).await.unwrap()?.next().await.unwrap().unwrap())
    }

    fn a_task(app: &str, attempt: usize) -> TaskId {
        TaskId::new(format!("{app}.instance-1._app.{attempt}"))
    }

    #[tokio::test]
    async fn returns_saved_lines_with_times_and_streams() {
        let dir = tempfile::tempdir().unwrap();
        let kept = KeptOutput::new(dir.path().join("output"), KEPT_OUTPUT_BYTES);
        let lines = vec![
            line(10, "a b\n"),
            line(11, "\n"),
            line(12, "part"),
            line(12, " of line\n"),
            line(13, "end"),
        ];
        let task = a_task("web", 1);
        kept.save(&TaskHandle::new(task.clone()), stream(lines.clone()), async { None }).await.unwrap();
        assert_eq!(read(&kept, &task, OutputRange::default()).await.unwrap(), lines);
        let since = OutputRange { since: Some(Timestamp::from_millis(12)), ..OutputRange::default() };
        assert_eq!(read(&kept, &task, since).await.unwrap(), lines[2..]);
        let tail = OutputRange { tail: Some(1), ..OutputRange::default() };
        assert_eq!(read(&kept, &task, tail).await.unwrap(), lines[4..]);
        assert_eq!(read(&kept, &a_task("web", 2), tail).await, None);
    }

    #[tokio::test]
    async fn falls_back_to_kept_output_if_container_was_removed() {
        let dir = tempfile::tempdir().unwrap();
        let kept = KeptOutput::new(dir.path().join("output"), KEPT_OUTPUT_BYTES);
        let (task, unknown, lines) = (a_task("web", 1), a_task("web", 2), vec![line(10, "kept\n")]);
        kept.save(&TaskHandle::new(task.clone()), stream(lines.clone()), async { None }).await.unwrap();
        let check = async |task: &TaskId, output: OutputStream| {
            let output = kept.clone().with_kept_fallback(task.clone(), OutputRange::default(), output);
            output.map(|part| part.map_err(|error| error.to_string())).collect::<Vec<_>>().await
        };
        let failed = || futures_util::stream::iter([Err(io::Error::other("no such container"))]).boxed();
        assert_eq!(check(&task, failed()).await, [Ok(lines.clone())]);
        assert_eq!(check(&task, stream(Vec::new())).await, [Ok(lines)]);
        assert_eq!(check(&unknown, failed()).await, [Err("no such container".to_owned())]);
        let live = [line(11, "live\n"), line(12, "more\n")];
        assert_eq!(check(&task, stream(live.to_vec())).await, live.map(|line| Ok(vec![line])));
    }

    #[tokio::test]
    async fn keeps_latest_output_of_each_app_when_over_budget() {
        let dir = tempfile::tempdir().unwrap();
        let kept = KeptOutput::new(dir.path().join("output"), 20 * 4096);
        kept.save(&TaskHandle::new(a_task("calm", 1)), stream(vec![line(1, "x\n")]), async { None })
            .await
            .unwrap();
        for attempt in 0..40 {
            // Files are ordered by their time, which has a limited resolution.
            tokio::time::sleep(Duration::from_millis(5)).await;
            kept.save(&TaskHandle::new(a_task("crashes", attempt)), stream(vec![line(1, "x\n")]), async {
                None
            })
            .await
            .unwrap();
        }
        let count = std::fs::read_dir(&kept.dir).unwrap().count();
        assert!((1 + TASKS_PER_APP..=20).contains(&count), "{count}");
        let is_kept = async |task: TaskId| read(&kept, &task, OutputRange::default()).await.is_some();
        assert!(is_kept(a_task("calm", 1)).await && is_kept(a_task("crashes", 39)).await);
        assert!(!is_kept(a_task("crashes", 0)).await);
        let notes = |path: &str| {
            let selection =
                crate::past_lines::Selection { path: path.to_owned(), filter: Default::default() };
            let lines = history::sources(&kept.dir, &selection, false).into_iter().flatten();
            lines.filter(|line| line.text.ends_with(b"was deleted]\n")).count()
        };
        assert_eq!((notes("/crashes"), notes("/calm")), (1, 0));
    }

    #[tokio::test]
    async fn deletes_output_after_a_week_except_latest_of_each_app() {
        let dir = tempfile::tempdir().unwrap();
        let kept = KeptOutput::new(dir.path().join("output"), KEPT_OUTPUT_BYTES);
        let save = async |attempt| {
            kept.save(&TaskHandle::new(a_task("web", attempt)), stream(Vec::new()), async { None })
                .await
                .unwrap();
        };
        for attempt in 0..10 {
            save(attempt).await;
            let file = std::fs::File::open(kept.path(&a_task("web", attempt)).unwrap()).unwrap();
            let age = AGE_MAX + Duration::from_secs(100 - u64::try_from(attempt).unwrap());
            file.set_modified(file.metadata().unwrap().modified().unwrap() - age).unwrap();
        }
        save(10).await;
        let is_kept = |attempt: &usize| kept.path(&a_task("web", *attempt)).unwrap().exists();
        assert_eq!((0..=10).filter(is_kept).collect::<Vec<_>>(), [6, 7, 8, 9, 10]);
    }

    #[tokio::test]
    async fn masks_kept_output_without_storing_other_secrets_and_withholds_it_if_they_are_unknown() {
        let dir = tempfile::tempdir().unwrap();
        let kept = KeptOutput::new(dir.path().join("output"), KEPT_OUTPUT_BYTES);
        let values =
            ["printed", "never-printed"].map(|it| platformd_core::domain::FileContent::new(it.as_bytes()));
        let all = crate::secret_mask::TaskSecrets(values.to_vec());
        for (task, known) in [(a_task("web", 1).of_container("a"), Some(&all)), (a_task("old", 1), None)] {
            let handle = TaskHandle::new(task).with_secrets(known);
            kept.save(&handle, stream(vec![line(1, "is printed\n")]), async { None }).await.unwrap();
        }
        assert_eq!(secrets::of_task(&kept.dir, &a_task("web", 1)).unwrap().0, values[..1]);
        assert_eq!(secrets::of_task(&kept.dir, &a_task("old", 1)), None);
        let texts = |path: &str, is_masked| {
            let selection =
                crate::past_lines::Selection { path: path.to_owned(), filter: Default::default() };
            Vec::from_iter(
                history::sources(&kept.dir, &selection, is_masked).into_iter().flatten().map(|it| it.text),
            )
        };
        assert_eq!([texts("/web", true), texts("/web", false)], [["is ***\n"], ["is printed\n"]]);
        assert_eq!(texts("/old", true), ["[only a deployer may read this output]"]);
    }

    #[tokio::test]
    async fn keeps_only_end_of_long_output() {
        let dir = tempfile::tempdir().unwrap();
        let kept = KeptOutput::new(dir.path().join("output"), 16 << 20);
        let task = TaskId::new("a");
        let mut lines = vec![line(1, &"x".repeat(1000)); 10_000];
        lines.push(line(2, "end"));
        kept.save(&TaskHandle::new(task.clone()), stream(lines), async { None }).await.unwrap();
        let size = std::fs::metadata(kept.path(&task).unwrap()).unwrap().len();
        assert!(size < 2 * TASK_BYTES_MIN as u64, "{size}");
        assert_eq!(kept.kept_since(&task).await, Some(Timestamp::from_millis(1)));
        assert_eq!(read(&kept, &task, OutputRange::default()).await.unwrap().last(), Some(&line(2, "end")));
    }
}
