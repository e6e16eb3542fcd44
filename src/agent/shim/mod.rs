//! `platformd shim DIR`: the parent process of one task, like a containerd shim.
//!
//! Only a parent can read the exit status of a process, and the output must be read while the agent restarts. The shim
//! communicates with the agent through the files in [`records`]. Its standard output is a pipe to the agent. The shim
//! closes it once these files show that the task has started or failed to start.

mod command;
pub(crate) mod leftovers;
mod oom;
pub mod output;
mod read_only;
pub(crate) mod records;
pub(crate) mod running;
pub(crate) mod user;

use std::fs::File;
use std::io::{self, Write};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::mpsc;
use std::thread;
use std::time::Duration;

use rustix::fs::FlockOperation;
use rustix::process::{Resource, Rlimit, Signal, WaitOptions, WaitStatus, getrlimit, setrlimit};
use tokio::signal::unix::{SignalKind, signal};

pub use self::command::run_command;
use self::oom::{OomKills, OomWatch};
use self::output::RotatingFile;
use self::records::{ExitRecord, LaunchRecord, RunRecord};
use self::user::User;
use crate::driver::Ended;
use crate::driver::task_dir::SANDBOX;
use platformd_base::env::process_identity::{ProcessIdentity, signal_group};
use platformd_base::env::{self, Clock, SystemClock};
use platformd_core::domain;
use platformd_core::domain::Timestamp;

const THREAD_STACK_BYTES: usize = 128 << 10;
/// Longest wait for the rest of the output after all processes of the task were killed.
const OUTPUT_TIMEOUT: Duration = Duration::from_secs(5);
/// Size of the part of stderr that is searched for its last line.
const STDERR_TAIL_BYTES: u64 = 1024;
/// The last line of stderr is shortened to this length in the task's final message.
const LAST_LINE_CHARS_MAX: usize = 200;

/// Runs the task in `dir` and waits for its end. Must be called before the process has other threads or open files.
///
/// Returns this process's exit code: 0 if the files in `dir` show the result.
pub fn main(dir: &Path) -> i32 {
    detach();
    match run(dir) {
        Ok(()) => 0,
        Err(error) => {
            // The agent reads the pipe if the files show no result.
            let _agent_may_be_gone = write!(io::stdout(), "{error}");
            1
        }
    }
}

/// Separates this process from the agent, so that it survives the agent's end.
fn detach() {
    env::process::detach(c"platformd-shim");
    // Otherwise, the file system of the working directory could not be unmounted.
    let _best_effort = std::env::set_current_dir("/");
    // Orphans of the task become children of this process, which can then find and reap them.
    let _best_effort = rustix::process::set_child_subreaper(Some(rustix::process::getpid()));
}

fn run(dir: &Path) -> Result<(), String> {
    let Some(_lock) = lock(dir)? else { return Ok(()) };
    if dir.join(records::RUN).exists() || dir.join(records::EXIT).exists() {
        return Ok(()); // An earlier shim has started this task, which must not run twice.
    }
    let launch: LaunchRecord = records::read(dir, records::LAUNCH)
        .ok_or_else(|| format!("cannot read launch file {}", dir.join(records::LAUNCH).display()))?;
    leftovers::kill_unsupervised(dir);
    records::reserve_exit(dir);
    match spawn(dir, &launch) {
        Ok(child) => supervise(dir, &launch, child),
        Err(message) => finish(dir, &launch, false, Ended { message, ..not_started() }),
    }
}

/// Returns `None` if another shim runs the task.
fn lock(dir: &Path) -> Result<Option<File>, String> {
    let file = File::create(dir.join(records::LOCK))
        .map_err(|error| format!("cannot create the lock file in {}: {error}", dir.display()))?;
    match rustix::fs::flock(&file, FlockOperation::NonBlockingLockExclusive) {
        Ok(()) => Ok(Some(file)),
        Err(rustix::io::Errno::WOULDBLOCK) => Ok(None),
        Err(error) => Err(format!("cannot lock {}: {error}", dir.display())),
    }
}

/// Starts the task in a new session, as its user and in its cgroups.
#[expect(unsafe_code, reason = "required to run code between fork and exec")]
fn spawn(dir: &Path, launch: &LaunchRecord) -> Result<Child, String> {
    let (program, arguments) = launch.argv.split_first().ok_or("the command is empty")?;
    let user = launch.user.as_deref().map(User::find).transpose()?;
    let sandbox = dir.join(SANDBOX);
    if let Some(user) = &user {
        std::os::unix::fs::chown(&sandbox, Some(user.uid.as_raw()), Some(user.gid.as_raw())).map_err(
            |error| format!("cannot change the owner of the sandbox to {:?}: {error}", launch.user),
        )?;
    }
    let procs_files = launch.cgroups.open_procs_files();
    let mut procs_files = procs_files.map_err(|error| format!("cannot open the task's cgroup: {error}"))?;
    let (open_files_max, read_only) = (launch.open_files_max, launch.read_only.clone());
    let process_file = dir.join(records::PROCESS);
    let mut command = Command::new(program);
    command.args(arguments).env_clear().envs(&launch.env).current_dir(&sandbox);
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
    // SAFETY: this process has a single thread, so the closure may do anything.
    unsafe {
        command.pre_exec(move || {
            rustix::process::setsid()?;
            // Without this file, nobody would find the task if the shim died before it has written the run record.
            if let Some(process) = ProcessIdentity::find(std::process::id().cast_signed()) {
                let _best_effort = std::fs::write(&process_file, serde_json::to_vec(&process)?);
            }
            reset_signals()?;
            for procs_file in &mut procs_files {
                procs_file.write_all(b"0")?;
            }
            limit_open_files(open_files_max)?;
            read_only::make_read_only(&read_only)?;
            user.as_ref().map_or(Ok(()), switch_user)
        });
    }
    command.spawn().map_err(|error| start_error(program, launch.user.as_deref(), &error))
}

/// Restores the default action of signals that the agent may ignore, such as SIGHUP after `nohup`, for the next `exec`.
/// `exec` leaves ignored signals ignored but resets handled ones, so this installs Tokio's handlers.
fn reset_signals() -> io::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_io().build()?;
    let _context = runtime.enter();
    for kind in [SignalKind::hangup(), SignalKind::interrupt(), SignalKind::quit(), SignalKind::terminate()] {
        drop(signal(kind)?);
    }
    Ok(())
}

/// Sets the soft limit. `None` keeps it.
fn limit_open_files(max: Option<u64>) -> io::Result<()> {
    if max.is_some() {
        let maximum = getrlimit(Resource::Nofile).maximum;
        setrlimit(Resource::Nofile, Rlimit { current: max, maximum })?;
    }
    Ok(())
}

/// Changes the groups first, since the new user may not have the permission.
pub(crate) fn switch_user(user: &User) -> io::Result<()> {
    if rustix::process::getuid() == user.uid && rustix::process::getgid() == user.gid {
        return Ok(());
    }
    rustix::thread::set_thread_groups(&user.groups)?;
    rustix::thread::set_thread_res_gid(user.gid, user.gid, user.gid)?;
    rustix::thread::set_thread_res_uid(user.uid, user.uid, user.uid)?;
    Ok(())
}

fn start_error(program: &str, user: Option<&str>, error: &io::Error) -> String {
    match (error.kind(), user) {
        (io::ErrorKind::NotFound, _) => format!(
            "command '{program}' (or its interpreter) does not exist on this agent; check the spelling and PATH"
        ),
        (io::ErrorKind::PermissionDenied, Some(user)) => {
            format!("no permission to run command '{program}' as user '{user}': {error}")
        }
        (io::ErrorKind::PermissionDenied, None) => {
            format!("no permission to run command '{program}': {error}")
        }
        _ => format!("cannot run command '{program}': {error}"),
    }
}

/// Waits for the end of a running task.
fn supervise(dir: &Path, launch: &LaunchRecord, mut child: Child) -> Result<(), String> {
    let pid = child.id().cast_signed();
    // Starts before the slow write of the run record, so that the first lines get accurate timestamps.
    let output_ended = copy_output(dir, &mut child, launch.output_bytes_max);
    let task = record_run(dir, pid).inspect_err(|_| {
        signal_group(pid, Signal::KILL);
        leftovers::kill_children(&launch.cgroups);
    })?;
    notify_agent();
    let oom_watch = OomWatch::start(&launch.cgroups);
    let status = wait_for_exit(pid);
    let oom_kills = oom_watch.kills();
    leftovers::wait_during_grace_period(dir, &task);
    let at = now();
    leftovers::kill_leftovers(&task, &launch.cgroups);
    if let Some(ended) = output_ended {
        let _timed_out = ended.recv_timeout(OUTPUT_TIMEOUT);
    }
    finish(dir, launch, true, ended(dir, status, oom_kills, at))
}

/// Has all steps of a start that can fail while the task's process exists.
fn record_run(dir: &Path, pid: i32) -> Result<ProcessIdentity, String> {
    // Found even if the task has already ended: it is not reaped yet.
    let task = ProcessIdentity::find(pid).ok_or("cannot find the task's process in /proc")?;
    let shim = ProcessIdentity::find(std::process::id().cast_signed()).ok_or("/proc is not mounted")?;
    records::write(dir, records::RUN, &RunRecord { shim, task: task.clone() })
        .map_err(|error| format!("cannot write to {}: {error}", dir.display()))?;
    Ok(task)
}

/// Copies output in a thread. The receiver gets a message when both pipes are closed.
fn copy_output(dir: &Path, child: &mut Child, bytes_max: u64) -> Option<mpsc::Receiver<()>> {
    // The files must exist when the agent learns of the start: a short task may be removed before a reader looks again.
    let stdout = (child.stdout.take()?, RotatingFile::new(dir.join("stdout"), bytes_max));
    let stderr = (child.stderr.take()?, RotatingFile::new(dir.join("stderr"), bytes_max));
    let (done, ended) = mpsc::channel();
    let copier = move || {
        output::copy(stdout, stderr);
        let _ = done.send(());
    };
    thread::Builder::new().name("output".to_owned()).stack_size(THREAD_STACK_BYTES).spawn(copier).ok()?;
    Some(ended)
}

/// Closes the pipe to the agent, which then reads the files.
fn notify_agent() {
    if let Ok(null) = File::options().write(true).open("/dev/null") {
        let _best_effort = rustix::stdio::dup2_stdout(&null);
    }
}

/// Reaps all children, including orphans of the task, until its first process has ended.
fn wait_for_exit(task: i32) -> Option<WaitStatus> {
    loop {
        match rustix::process::wait(WaitOptions::empty()) {
            Ok(Some((pid, status))) if pid.as_raw_nonzero().get() == task => return Some(status),
            Ok(_) | Err(rustix::io::Errno::INTR) => {}
            Err(_) => return None,
        }
    }
}

fn ended(dir: &Path, status: Option<WaitStatus>, oom_kills: OomKills, at: Timestamp) -> Ended {
    let code = status.and_then(WaitStatus::exit_status);
    let signal = status.and_then(WaitStatus::terminating_signal);
    // A shell exits with 128 + 9 if its child was killed.
    let is_oom_killed = oom_kills.is_recent && (signal == Some(9) || code == Some(137));
    let out_of_memory = is_oom_killed && oom_kills.has_reached_limit;
    let mut message = match (code, signal) {
        _ if out_of_memory => "Killed by the kernel: used more memory than the app's 'mem' allows".to_owned(),
        _ if is_oom_killed => "Killed by the kernel: the host ran out of memory".to_owned(),
        (Some(0), _) => "Command exited with status 0".to_owned(),
        (Some(code), _) => format!("Command exited with status {code}{}", last_line(dir)),
        (None, Some(signal)) => format!("Command terminated with signal {signal}{}", last_line(dir)),
        (None, None) => "Command ended with unknown exit status".to_owned(),
    };
    if oom_kills.count > 0 && !is_oom_killed {
        message +=
            &format!(" (earlier, the kernel killed {} of its processes for lack of memory)", oom_kills.count);
    }
    Ended { exit: domain::Exit { code, signal, out_of_memory }, at: Some(at), message }
}

/// Returns `: <last line of stderr>`, where most programs explain why they ended.
fn last_line(dir: &Path) -> String {
    let Ok(text) = tail(&dir.join("stderr")) else { return String::new() };
    let text = String::from_utf8_lossy(&text);
    let line = text.lines().rev().map(str::trim).find(|line| !line.is_empty()).unwrap_or_default();
    if line.is_empty() {
        return String::new();
    }
    format!(": {}", line.chars().take(LAST_LINE_CHARS_MAX).collect::<String>())
}

fn tail(path: &Path) -> io::Result<Vec<u8>> {
    use std::os::unix::fs::FileExt;
    let file = File::open(path)?;
    let length = file.metadata()?.len();
    let mut bytes = vec![0; usize::try_from(length.min(STDERR_TAIL_BYTES)).unwrap_or(0)];
    file.read_exact_at(&mut bytes, length.saturating_sub(STDERR_TAIL_BYTES))?;
    Ok(bytes)
}

/// Writes the exit record. Must be the last step, since readers assume that the task is completely cleaned up.
fn finish(dir: &Path, launch: &LaunchRecord, started: bool, ended: Ended) -> Result<(), String> {
    launch.cgroups.remove();
    records::write_exit(dir, &ExitRecord { started, ended })
        .map_err(|error| format!("cannot write to {}: {error}", dir.display()))
}

fn not_started() -> Ended {
    Ended { exit: domain::Exit::default(), at: Some(now()), message: String::new() }
}

fn now() -> Timestamp {
    Timestamp::from_millis(SystemClock.now_millis())
}
