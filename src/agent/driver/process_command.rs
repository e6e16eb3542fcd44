//! Runs a command or a check in the sandbox of a process task.

use std::io;
use std::os::fd::OwnedFd;
use std::path::Path;
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::{FutureExt as _, StreamExt as _, stream};
use rustix::fs::{Mode, OFlags};
use rustix::process::Signal;
use rustix::pty::OpenptFlags;
use rustix::termios::{Winsize, tcsetwinsize};
use tokio::io::AsyncRead;
use tokio::net::unix::pipe;
use tokio::process::{Child, Command};
use tokio::sync::Mutex;
use tokio_util::codec::{BytesCodec, FramedRead};

use super::command::{CommandOutput, RunningCommand};
use super::task_dir::SANDBOX;
use super::{DriverError, command};
use crate::shim::records::{self, LaunchRecord};
use crate::shim::switch_user;
use crate::shim::user::User;
use platformd_base::env;
use platformd_base::env::process_identity::{self, ProcessIdentity};
use platformd_core::protocol::{ExecOutput, ExecRequest, TerminalSize};

/// Starts the command through the program `shim`, which enters the environment of the task in `dir`.
pub(super) fn start(shim: &Path, dir: &Path, request: &ExecRequest) -> Result<RunningCommand, DriverError> {
    let failed = |error: io::Error| DriverError::Failed(format!("cannot run a command in the task: {error}"));
    let mut command = Command::new(shim);
    command.arg("shim").arg(dir).args(&request.command).env_clear();
    match request.terminal {
        Some(size) => start_in_terminal(command, request.has_input, size).map_err(failed),
        None => start_with_pipes(command, request.has_input).map_err(failed),
    }
}

/// Runs the shell command of a check with the sandbox, environment, user and cgroups of the task in `dir`, and returns its
/// exit code. Unlike [`start`], needs neither this binary on disk nor a directory service, which must not fail a check.
#[expect(unsafe_code, reason = "required to run code between fork and exec")]
pub(super) async fn check(dir: &Path, line: &str, limit: Duration) -> Result<i32, DriverError> {
    let failed = |error: io::Error| DriverError::Failed(format!("cannot run the health check: {error}"));
    let launch: LaunchRecord = records::read(dir, records::LAUNCH).ok_or(DriverError::Missing)?;
    let sandbox = dir.join(SANDBOX);
    let user = launch
        .user
        .as_ref()
        .map(|_| User::owner_of(&sandbox))
        .transpose()
        .map_err(|_| DriverError::Missing)?;
    let procs_files = launch.cgroups.open_procs_files().unwrap_or_default();
    let mut command = Command::new("/bin/sh");
    command.args(["-c", line]).env_clear().envs(&launch.env).current_dir(sandbox);
    command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
    // SAFETY: the closure only makes system calls.
    unsafe {
        command.pre_exec(move || {
            rustix::process::setsid()?;
            for procs_file in &procs_files {
                let _best_effort = rustix::io::write(procs_file, b"0");
            }
            user.as_ref().map_or(Ok(()), switch_user)
        });
    }
    let (mut child, process) = spawn(&mut command).map_err(failed)?;
    let mut check = RunningCheck { process, has_ended: false };
    let ended = tokio::time::timeout(limit, child.wait()).await;
    let status = ended.map_err(|_| DriverError::Failed(format!("health check timed out after {limit:?}")))?;
    check.has_ended = status.is_ok();
    status.map(exit_code).map_err(failed)
}

/// Kills the processes of a check when it has ended, has timed out or is cancelled.
struct RunningCheck {
    process: ProcessIdentity,
    has_ended: bool,
}

impl Drop for RunningCheck {
    fn drop(&mut self) {
        if self.has_ended {
            // A search for the session reads all of `/proc`, which is too slow for every check.
            process_identity::signal_group(self.process.pid, Signal::KILL);
        } else {
            kill_command(&self.process);
        }
    }
}

/// Leaves no process behind if it fails. Callers must not fail afterwards.
fn spawn(command: &mut Command) -> io::Result<(Child, ProcessIdentity)> {
    let child = command.spawn()?;
    let pid = child.id().ok_or(io::ErrorKind::NotFound)?.cast_signed();
    let Some(process) = ProcessIdentity::find(pid) else {
        process_identity::kill(pid);
        process_identity::signal_group(pid, Signal::KILL);
        return Err(io::Error::other("cannot find its process in /proc"));
    };
    Ok((child, process))
}

fn kill_command(process: &ProcessIdentity) {
    if process.exists() {
        // The shim may not have created the session yet.
        process_identity::kill(process.pid);
        process_identity::signal_group(process.pid, Signal::KILL);
    }
    process.kill_session();
}

fn exit_code(status: ExitStatus) -> i32 {
    use std::os::unix::process::ExitStatusExt;
    // Like a shell, report death by a signal as 128 plus the signal's number.
    status.code().unwrap_or_else(|| 128 + status.signal().unwrap_or(0))
}

fn start_with_pipes(mut command: Command, has_input: bool) -> io::Result<RunningCommand> {
    command.stdin(if has_input { Stdio::piped() } else { Stdio::null() });
    let (mut child, process) = spawn(command.stdout(Stdio::piped()).stderr(Stdio::piped()))?;
    let stdout = child.stdout.take().map(|pipe| read(pipe, ExecOutput::Stdout));
    let stderr = child.stderr.take().map(|pipe| read(pipe, ExecOutput::Stderr));
    let input = child.stdin.take().map(|pipe| Box::new(pipe) as Box<_>);
    let output = stream::select_all(stdout.into_iter().chain(stderr)).boxed();
    Ok(RunningCommand { input, output, control: Box::new(Control::new(child, process, None)) })
}

fn start_in_terminal(
    mut command: Command,
    has_input: bool,
    size: TerminalSize,
) -> io::Result<RunningCommand> {
    let terminal = rustix::pty::openpt(OpenptFlags::RDWR | OpenptFlags::NOCTTY | OpenptFlags::CLOEXEC)?;
    rustix::pty::grantpt(&terminal)?;
    rustix::pty::unlockpt(&terminal)?;
    let path = rustix::pty::ptsname(&terminal, Vec::new())?;
    tcsetwinsize(&terminal, winsize(size))?;
    let other_end = rustix::fs::open(path, OFlags::RDWR | OFlags::NOCTTY | OFlags::CLOEXEC, Mode::empty())?;
    command.stdin(other_end.try_clone()?).stdout(other_end.try_clone()?).stderr(other_end);
    rustix::fs::fcntl_setfl(&terminal, OFlags::RDWR | OFlags::NONBLOCK)?;
    let input =
        has_input.then(|| pipe::Sender::from_owned_fd_unchecked(terminal.try_clone()?)).transpose()?;
    let output = pipe::Receiver::from_owned_fd_unchecked(terminal.try_clone()?)?;
    let (child, process) = spawn(&mut command)?;
    // Closes this process' copies of the other end. Otherwise, the output would never end.
    drop(command);
    // The kernel reports EIO when the command has closed its end.
    let is_open = |part: &io::Result<_>| !matches!(part, Err(error) if error.raw_os_error() == Some(rustix::io::Errno::IO.raw_os_error()));
    let output = read(output, ExecOutput::Stdout).take_while(move |part| std::future::ready(is_open(part)));
    Ok(RunningCommand {
        input: input.map(|input| Box::new(input) as Box<_>),
        output: output.boxed(),
        control: Box::new(Control::new(child, process, Some(terminal))),
    })
}

fn read(pipe: impl AsyncRead + Send + 'static, kind: fn(Vec<u8>) -> ExecOutput) -> CommandOutput {
    FramedRead::new(pipe, BytesCodec::new()).map(move |part| part.map(|part| kind(part.to_vec()))).boxed()
}

fn winsize(size: TerminalSize) -> Winsize {
    Winsize { ws_row: size.rows, ws_col: size.columns, ws_xpixel: 0, ws_ypixel: 0 }
}

struct Control {
    child: Mutex<Child>,
    process: ProcessIdentity,
    terminal: Option<OwnedFd>,
}

impl Control {
    fn new(child: Child, process: ProcessIdentity, terminal: Option<OwnedFd>) -> Self {
        // Processes that the command leaves behind would keep its output open.
        let ended = process.clone();
        env::spawn(async move {
            ended.wait().await;
            ended.kill_session();
        });
        Self { child: Mutex::new(child), process, terminal }
    }
}

impl command::CommandControl for Control {
    fn resize(&self, size: TerminalSize) -> BoxFuture<'_, ()> {
        if let Some(terminal) = &self.terminal {
            let _has_ended = tcsetwinsize(terminal, winsize(size));
        }
        std::future::ready(()).boxed()
    }

    fn wait(&self) -> BoxFuture<'_, Result<i32, DriverError>> {
        async {
            let status = self.child.lock().await.wait().await;
            let status = status
                .map_err(|error| DriverError::Failed(format!("cannot wait for the command: {error}")))?;
            Ok(exit_code(status))
        }
        .boxed()
    }

    fn kill(&self) -> BoxFuture<'_, ()> {
        kill_command(&self.process);
        std::future::ready(()).boxed()
    }
}
