//! Runs restic on one repository. Works with version 0.14 and later.

use std::ffi::OsStr;
use std::io;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use futures_util::{StreamExt as _, stream};
use serde::Deserialize;
use tokio::io::AsyncWriteExt as _;
use tokio::process::{Child, Command};
use tokio::time::{Instant, interval, sleep};
use tokio_util::codec::{AnyDelimiterCodec, FramedRead};

use platformd_base::env;
use platformd_core::domain::{AppId, Backup, BackupStore, BackupTags, FileContent, InstanceId, Timestamp};

/// Only a snapshot with this tag is a backup.
pub(super) const COMPLETE: &str = "complete";

/// Marks a backup during which tasks could write. It may have a file with newer times than content, so it is no parent.
pub(super) const UNPAUSED: &str = "unpaused";

pub(super) const VERIFIED: &str = "verified";

/// In the data directory.
pub(super) const CACHE_DIR: &str = "restic-cache";

/// In the directory of a store. See [`BackupStore::marker`].
pub(super) const MARKER_FILE: &str = "platformd-marker";

/// restic repeats failed requests for a quarter of an hour, and then goes on with the next.
const STALL_TIMEOUT: Duration = Duration::from_secs(300);
/// What restic must read or write to count as advancing. Its own messages are less.
const PROGRESS_BYTES_MIN: u64 = 256 << 10;
const RUN_TIMEOUT: Duration = Duration::from_secs(24 * 3600);
const CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// A brief call fails after this many failed requests, or after this time.
const BRIEF_RETRIES_MAX: u32 = 3;
const BRIEF_TIMEOUT: Duration = Duration::from_secs(120);

/// The list of snapshots is one line.
const LINE_BYTES_MAX: usize = 32 << 20;

/// Source: "Exit codes" in restic's manual.
const SOME_FILES_UNREAD: i32 = 3;
const NO_REPOSITORY: i32 = 10;
const LOCKED: i32 = 11;

/// How versions before 0.17 say that.
const LOCKED_TEXT: &str = "repository is already locked";

const NOT_FOUND_TEXT: &str = "no such file or directory";

/// For how long a command waits for another user of the repository. `--retry-lock` needs version 0.16.
const LOCK_TIMEOUT: Duration = Duration::from_secs(600);
const LOCK_RETRY_DELAY: Duration = Duration::from_secs(5);

/// How versions before 0.17, which exit with 1, say that there is no repository: in S3, in a directory, on a REST server.
const NO_REPOSITORY_TEXTS: [&str; 3] =
    ["specified key does not exist", "config: no such file or directory", "<config/> does not exist"];

pub(crate) fn find_program() -> Option<PathBuf> {
    let is_program =
        |path: &PathBuf| path.metadata().is_ok_and(|it| it.is_file() && it.permissions().mode() & 0o111 != 0);
    let path = std::env::var_os("PATH")?;
    std::env::split_paths(&path)
        .filter(|dir| dir.is_absolute())
        .map(|dir| dir.join("restic"))
        .find(is_program)
}

pub(super) struct Restic<'a> {
    program: PathBuf,
    store: &'a BackupStore,
    repository: String,
    cache: PathBuf,
}

#[derive(Default)]
pub(super) struct Call<'a> {
    pub(super) dir: Option<&'a Path>,
    pub(super) input: Option<FileContent>,
    /// Gives up early if the store does not work.
    pub(super) is_brief: bool,
    pub(super) discards_output: bool,
}

#[derive(Default)]
pub(super) struct Output {
    /// `None` after a signal.
    code: Option<i32>,
    /// The last line of JSON that is no status.
    json: String,
    /// The message that best explains a failure.
    message: String,
    gap: Option<Gap>,
}

/// Why files are missing in a snapshot.
pub(super) struct Gap {
    pub(super) message: String,
    /// All of them were deleted or renamed while restic ran.
    pub(super) has_only_vanished: bool,
}

#[derive(Clone, Debug, Deserialize)]
pub(super) struct Snapshot {
    pub(super) id: String,
    time: String,
    #[serde(default)]
    tags: Vec<String>,
}

/// The result of `restic backup`.
pub(super) struct Pass {
    pub(super) snapshot: String,
    pub(super) bytes: u64,
    pub(super) gap: Option<Gap>,
}

/// The fields of the lines that restic prints with `--json`.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Line {
    message_type: String,
    message: String,
    item: String,
    error: Option<Cause>,
    files_done: u64,
    snapshot_id: String,
    total_bytes_processed: u64,
}

/// Newer versions give a message. Older ones give the number of the error, or nothing at all.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Cause {
    message: String,
    #[serde(rename = "Err")]
    number: serde_json::Value,
}

impl Cause {
    fn text(&self) -> Option<String> {
        let number = self.number.as_i64().and_then(|number| i32::try_from(number).ok());
        let text =
            number.map_or_else(|| self.message.clone(), |it| io::Error::from_raw_os_error(it).to_string());
        Some(text).filter(|text| !text.is_empty())
    }

    fn describe(&self, item: &str) -> String {
        format!(
            "cannot read or write {item:?}: {}",
            self.text().as_deref().unwrap_or("restic names no cause")
        )
    }

    /// A stated cause comes first, since another file may have taken the name.
    async fn has_vanished(&self, file: PathBuf) -> bool {
        if let Some(text) = self.text() {
            return text.to_lowercase().contains(NOT_FOUND_TEXT);
        }
        // JSON has no place for a name that is not UTF-8.
        !file.to_string_lossy().contains(char::REPLACEMENT_CHARACTER)
            && env::blocking(move || file.symlink_metadata())
                .await
                .is_err_and(|error| error.kind() == io::ErrorKind::NotFound)
    }
}

impl Snapshot {
    pub(super) fn has_tag(&self, tag: &str) -> bool {
        self.tags.iter().any(|own| own == tag)
    }

    /// The value in a tag `NAME=VALUE`.
    pub(super) fn value(&self, name: &str) -> Option<&str> {
        self.values(name).next()
    }

    pub(super) fn values<'a>(&'a self, name: &str) -> impl Iterator<Item = &'a str> {
        self.tags.iter().filter_map(move |tag| tag.strip_prefix(name)?.strip_prefix('='))
    }

    pub(super) fn at(&self) -> Option<Timestamp> {
        Timestamp::parse(&self.time)
    }

    /// `None` unless it is complete.
    pub(super) fn backup(&self) -> Option<Backup> {
        let (volume, bytes) = (InstanceId::new(self.value("volume")?), self.value("bytes")?.parse().ok()?);
        let tags = BackupTags {
            cluster: self.value("cluster").map(str::to_owned),
            is_unpaused: self.has_tag(UNPAUSED),
            is_verified: self.has_tag(VERIFIED),
            shrunk_after: self.value("shrunk-after").and_then(Timestamp::parse),
        };
        self.has_tag(COMPLETE).then_some(Backup { id: self.id.clone(), at: self.at()?, volume, bytes, tags })
    }
}

impl Output {
    fn failure(&self, command: &str) -> String {
        match self.code {
            None => format!("restic {command} was killed"),
            Some(code) if self.message.is_empty() => format!("restic {command} has exited with {code}"),
            Some(_) => format!("restic {command}: {}", self.message),
        }
    }

    /// Keeps the last fatal error, or else the first message.
    fn add_message(&mut self, text: &str) {
        let text = match serde_json::from_str::<Line>(text) {
            Ok(Line { error: Some(cause), item, .. }) => cause.describe(&item),
            Ok(line) if line.message_type == "exit_error" && self.message.starts_with("cannot") => return,
            Ok(line) => line.message.lines().next().unwrap_or_default().to_owned(),
            Err(_) => text.to_owned(),
        };
        // The last line of a failed check says less than its first.
        let is_summary = text.ends_with("repository contains errors");
        if self.message.is_empty() || (text.starts_with("Fatal") && !is_summary) {
            self.message = text.replace("Fatal: ", "");
        }
    }
}

impl<'a> Restic<'a> {
    /// For the repository of `app`, or else that of the cluster's state.
    pub(super) async fn new(
        store: &'a BackupStore,
        app: Option<&AppId>,
        data_dir: &Path,
    ) -> Result<Self, String> {
        store.check()?;
        let program = find_program().ok_or("restic is not installed on the agent; install it")?;
        if let Some(dir) = store.directory() {
            let file = Path::new(dir).join(MARKER_FILE);
            let read =
                tokio::time::timeout(BRIEF_TIMEOUT, env::blocking(move || std::fs::read_to_string(file)))
                    .await;
            if !matches!(read, Ok(Ok(found)) if Some(found.trim()) == store.marker.as_deref()) {
                return Err(format!(
                    "{dir} is not the directory that 'volumes backup-to' has checked; mount it"
                ));
            }
        }
        let cache = std::path::absolute(data_dir.join(CACHE_DIR)).map_err(|error| error.to_string())?;
        Ok(Self { program, store, repository: store.repository(app), cache })
    }

    /// Fails unless restic exits with 0.
    pub(super) async fn run(&self, arguments: &[&str], call: Call<'_>) -> Result<(), String> {
        let output = self.call(arguments, call).await?;
        if output.code == Some(0) { Ok(()) } else { Err(output.failure(arguments.first().unwrap_or(&""))) }
    }

    /// For a command that needs the repository for itself.
    pub(super) async fn run_exclusively(&self, arguments: &[&str]) -> Result<(), String> {
        let deadline = Instant::now() + LOCK_TIMEOUT;
        loop {
            let output = self.call(arguments, Call::default()).await?;
            if output.code == Some(0) {
                return Ok(());
            }
            let is_locked = output.code == Some(LOCKED) || output.message.contains(LOCKED_TEXT);
            if !is_locked || Instant::now() >= deadline {
                return Err(output.failure(arguments.first().unwrap_or(&"")));
            }
            sleep(LOCK_RETRY_DELAY).await;
            self.run_briefly(&["unlock"]).await?;
        }
    }

    /// For a command that tests something: why the test has failed. It is an error if restic has not come to its end.
    pub(super) async fn find_fault(&self, arguments: &[&str]) -> Result<Option<String>, String> {
        let output = self.call(arguments, Call { discards_output: true, ..Call::default() }).await?;
        let failure = output.failure(arguments.first().unwrap_or(&""));
        match output.code {
            Some(0) => Ok(None),
            Some(_) => Ok(Some(failure)),
            None => Err(failure),
        }
    }

    pub(super) async fn run_briefly(&self, arguments: &[&str]) -> Result<(), String> {
        self.run(arguments, Call { is_brief: true, ..Call::default() }).await
    }

    /// Oldest first. `None` if the repository does not exist.
    pub(super) async fn snapshots(&self) -> Result<Option<Vec<Snapshot>>, String> {
        let call = Call { is_brief: true, ..Call::default() };
        let output = self.call(&["snapshots", "--json", "--no-lock"], call).await?;
        match output.code {
            Some(0) => {
                let listed: Option<Vec<Snapshot>> = serde_json::from_str(&output.json)
                    .map_err(|error| format!("cannot read the snapshots that restic lists: {error}"))?;
                let mut snapshots = listed.unwrap_or_default();
                snapshots.sort_by_key(Snapshot::at);
                Ok(Some(snapshots))
            }
            Some(NO_REPOSITORY) => Ok(None),
            Some(1) if NO_REPOSITORY_TEXTS.iter().any(|text| output.message.contains(text)) => Ok(None),
            _ => Err(output.failure("snapshots")),
        }
    }

    pub(super) async fn back_up(
        &self,
        arguments: &[impl AsRef<OsStr>],
        call: Call<'_>,
    ) -> Result<Pass, String> {
        let all = ["backup", "--json"].into_iter().map(OsStr::new).chain(arguments.iter().map(AsRef::as_ref));
        let all: Vec<&OsStr> = all.collect();
        let output = self.call(&all, call).await?;
        let summary: Line = serde_json::from_str(&output.json).unwrap_or_default();
        if summary.snapshot_id.is_empty() || !matches!(output.code, Some(0 | SOME_FILES_UNREAD)) {
            return Err(output.failure("backup"));
        }
        let unexplained = Gap { message: output.failure("backup"), has_only_vanished: false };
        let gap = (output.code != Some(0)).then(|| output.gap.unwrap_or(unexplained));
        Ok(Pass { snapshot: summary.snapshot_id, bytes: summary.total_bytes_processed, gap })
    }

    /// restic is killed when the future is dropped.
    async fn call(&self, arguments: &[impl AsRef<OsStr>], call: Call<'_>) -> Result<Output, String> {
        let mut child =
            self.spawn(arguments, &call).map_err(|error| format!("cannot run restic: {error}"))?;
        let input = child.stdin.take().zip(call.input);
        let write = async move {
            let Some((mut pipe, content)) = input else { return Ok(()) };
            pipe.write_all(content.as_bytes()).await
        };
        let watch = async {
            self.watch(&mut child, call.dir, call.is_brief).await.inspect_err(|_| drop(child.start_kill()))
        };
        match tokio::join!(write, watch) {
            (Err(error), Ok(Output { code: Some(0), .. })) => Err(format!("cannot write to restic: {error}")),
            (_, output) => output,
        }
    }

    #[expect(unsafe_code, reason = "required to run code between fork and exec")]
    fn spawn(&self, arguments: &[impl AsRef<OsStr>], call: &Call<'_>) -> io::Result<Child> {
        let mut command = Command::new(&self.program);
        // restic reads the variable itself only from version 0.16 on.
        let authority = self.store.env.get("RESTIC_CACERT").map(|file| format!("--cacert={file}"));
        command
            .args(authority)
            .args(arguments)
            .current_dir(call.dir.unwrap_or(Path::new("/")))
            .kill_on_drop(true);
        command.env_clear().envs(&self.store.env);
        command.envs(["PATH", "TMPDIR"].into_iter().filter_map(|name| Some((name, std::env::var_os(name)?))));
        command.env("RESTIC_REPOSITORY", &self.repository).env("RESTIC_PASSWORD", &self.store.password);
        command.env("RESTIC_CACHE_DIR", &self.cache).env("RESTIC_PROGRESS_FPS", "0.2");
        command.stdin(if call.input.is_some() { Stdio::piped() } else { Stdio::null() });
        // SAFETY: the closure only makes a system call.
        unsafe {
            command.pre_exec(|| {
                Ok(rustix::process::set_parent_process_death_signal(Some(rustix::process::Signal::KILL))?)
            });
        }
        command.stdout(if call.discards_output { Stdio::null() } else { Stdio::piped() });
        command.stderr(Stdio::piped()).spawn()
    }

    /// Reads the output until restic exits, or has to be given up.
    async fn watch(&self, child: &mut Child, dir: Option<&Path>, is_brief: bool) -> Result<Output, String> {
        let codec = || AnyDelimiterCodec::new_with_max_length(b"\n".to_vec(), Vec::new(), LINE_BYTES_MAX);
        let stderr = child.stderr.take().ok_or("restic has no output")?;
        let stdout = child.stdout.take().map(|pipe| FramedRead::new(pipe, codec()));
        let stdout = stream::iter(stdout).flatten().map(|line| (false, line));
        let mut lines = stream::select(stdout, FramedRead::new(stderr, codec()).map(|line| (true, line)));
        let (mut output, mut retries, mut last_retry) = (Output::default(), 0, String::new());
        let (started_at, mut checks) = (Instant::now(), interval(CHECK_INTERVAL));
        let (mut advanced_at, mut files_done, mut bytes_done) = (started_at, 0, 0);
        loop {
            let (is_error, line) = tokio::select! {
                next = lines.next() => match next {
                    Some(next) => next,
                    None => break,
                },
                _ = checks.tick() => {
                    let bytes = child.id().and_then(transferred_bytes);
                    if bytes.is_none_or(|bytes| bytes >= bytes_done + PROGRESS_BYTES_MIN) {
                        (advanced_at, bytes_done) = (Instant::now(), bytes.unwrap_or(0));
                    }
                    let limit = if is_brief { BRIEF_TIMEOUT } else { RUN_TIMEOUT };
                    if advanced_at.elapsed() > STALL_TIMEOUT || started_at.elapsed() > limit {
                        return Err(format!("restic makes no progress; check the store{last_retry}"));
                    }
                    continue;
                }
            };
            let line = line.map_err(|error| format!("cannot read the output of restic: {error}"))?;
            let line = String::from_utf8_lossy(&line);
            let line = line.trim();
            if let Some((_, rest)) = line.split_once("returned error, retrying after ") {
                last_retry =
                    format!(": {}", self.store.redact(rest.split_once(": ").map_or(rest, |(_, why)| why)));
                retries += 1;
                if is_brief && retries >= BRIEF_RETRIES_MAX {
                    return Err(format!("the store does not work{last_retry}"));
                }
            } else if is_error {
                output.add_message(&self.store.redact(line));
                if let Some(dir) = dir
                    && output.gap.as_ref().is_none_or(|gap| gap.has_only_vanished)
                    && let Ok(Line { error: Some(cause), item, .. }) = serde_json::from_str(line)
                {
                    let message = format!("restic backup: {}", self.store.redact(&cause.describe(&item)));
                    output.gap =
                        Some(Gap { message, has_only_vanished: cause.has_vanished(dir.join(item)).await });
                }
            } else if line.starts_with(['[', '{']) || line == "null" {
                match serde_json::from_str::<Line>(line) {
                    Ok(status) if status.message_type == "status" && status.files_done > files_done => {
                        (advanced_at, files_done) = (Instant::now(), status.files_done);
                    }
                    Ok(status) if status.message_type == "status" => {}
                    _ => line.clone_into(&mut output.json),
                }
            }
        }
        output.code = child.wait().await.map_err(|error| format!("cannot wait for restic: {error}"))?.code();
        Ok(output)
    }
}

/// What a process has read and written, also through sockets. Source: proc_pid_io(5).
fn transferred_bytes(pid: u32) -> Option<u64> {
    let io = procfs::process::Process::new(pid.cast_signed()).and_then(|process| process.io()).ok()?;
    Some(io.rchar.saturating_add(io.wchar))
}
