//! Runs the command of `platformd lock`, so that none of its processes outlives the lock.

use std::collections::BTreeSet;
use std::io::{self, IsTerminal as _};
use std::os::unix::process::CommandExt as _;
use std::pin::pin;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use futures_util::stream::{self, BoxStream, SelectAll};
use futures_util::{FutureExt as _, StreamExt as _};
use rustix::process::{Signal, WaitOptions, WaitStatus, getpgrp, getpid, set_child_subreaper, wait};
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::{Instant, sleep_until};

use super::{ExitError, LockFlags, STOP_TIMEOUT, failed, print_note};
use platformd_base::env::process_identity::{child_groups, signal_group};

/// The signals that are passed on to the command, and the one that reports the end of a child.
const SIGNALS: [Signal; 7] =
    [Signal::HUP, Signal::INT, Signal::QUIT, Signal::TERM, Signal::USR1, Signal::USR2, Signal::CHILD];

/// KILL is repeated for orphans, for about 5 s. It does not end processes that are blocked or belong to another user.
const KILLS_MAX: usize = 100;
const KILL_INTERVAL: Duration = Duration::from_millis(50);

/// Runs the command until all its processes have ended. Stops them when the first one has ended or the lock is lost.
///
/// Returns the status of the first process.
pub(super) async fn run(
    flags: &LockFlags,
    token: &str,
    lost: impl Future<Output = String>,
) -> Result<WaitStatus, ExitError> {
    let mut signals = listen().map_err(|error| failed(format!("cannot handle signals: {error}")))?;
    let mut processes = Processes::start(&flags.command, token)?;
    let mut lost = pin!(lost.fuse());
    let (mut lost_reason, mut kill_at, mut kills) = (None, None, 0);
    // After TERM, its sender decides how long the command may take.
    let mut has_passed_term = false;
    loop {
        processes.reap();
        if processes.status.is_some() || lost_reason.is_some() {
            if !processes.terminate() || kills == KILLS_MAX {
                break;
            }
            if lost_reason.is_some() || !has_passed_term {
                kill_at.get_or_insert(Instant::now() + STOP_TIMEOUT);
            }
        }
        tokio::select! {
            Some(signal) = signals.next() => {
                has_passed_term |= signal == Signal::TERM;
                if signal != Signal::CHILD {
                    processes.signal(signal);
                }
            }
            reason = &mut lost => {
                print_note(&format!("lock '{}' is lost, stopping the command: {reason}", flags.name));
                lost_reason = Some(reason);
            }
            () = sleep_until(kill_at.unwrap_or_else(Instant::now)), if kill_at.is_some() => {
                processes.signal(Signal::KILL);
                (kill_at, kills) = (Some(Instant::now() + KILL_INTERVAL), kills + 1);
            }
        }
    }
    if let Some(reason) = lost_reason {
        return Err(failed(format!("lost lock '{}': {reason}; the command was stopped", flags.name)));
    }
    processes.status.ok_or_else(|| failed("the exit status of the command is unknown"))
}

fn listen() -> io::Result<SelectAll<BoxStream<'static, Signal>>> {
    let streams = SIGNALS.into_iter().map(|kind| {
        let mut handler = signal(SignalKind::from_raw(kind.as_raw()))?;
        Ok(stream::poll_fn(move |context| handler.poll_recv(context)).map(move |()| kind).boxed())
    });
    streams.collect()
}

/// The processes of the command. Orphans among them become children of this process.
struct Processes {
    /// Id of the first process, and of its process group.
    first: i32,
    status: Option<WaitStatus>,
    /// Process groups of children that are not part of the command.
    unrelated: BTreeSet<i32>,
    /// Process groups that got TERM.
    terminated: BTreeSet<i32>,
    watchdog: Option<Child>,
}

impl Processes {
    fn start(words: &[String], token: &str) -> Result<Self, ExitError> {
        let Some((program, arguments)) = words.split_first() else { return Err(failed("no command")) };
        // A shell that runs this program with `exec` leaves its children to it.
        let mut unrelated = child_groups(getpid().as_raw_pid());
        unrelated.insert(getpgrp().as_raw_pid());
        let _best_effort = set_child_subreaper(Some(getpid()));
        let mut command = Command::new(program);
        command.args(arguments).env("PLATFORMD_FENCING_TOKEN", token).process_group(0);
        if io::stdin().is_terminal() {
            // The kernel would suspend a process of that group when it reads from the terminal.
            command.stdin(Stdio::null());
        }
        let first = command.spawn().map(|child| child.id().cast_signed()).map_err(|error| {
            let code = if error.kind() == io::ErrorKind::NotFound { 127 } else { 126 };
            ExitError::new(code, format!("cannot run '{program}': {error}"))
        })?;
        let watchdog = start_watchdog(first);
        unrelated.extend(watchdog.as_ref().map(|watchdog| watchdog.id().cast_signed()));
        Ok(Self { first, status: None, unrelated, terminated: BTreeSet::new(), watchdog })
    }

    fn reap(&mut self) {
        while let Ok(Some((pid, status))) = wait(WaitOptions::NOHANG) {
            if pid.as_raw_pid() == self.first {
                self.status.get_or_insert(status);
            }
            self.watchdog.take_if(|watchdog| watchdog.id().cast_signed() == pid.as_raw_pid());
        }
    }

    /// The groups of processes that have no parent within the command.
    fn groups(&self) -> BTreeSet<i32> {
        let mut groups = &child_groups(getpid().as_raw_pid()) - &self.unrelated;
        groups.extend(self.status.is_none().then_some(self.first));
        groups
    }

    /// While the first process runs, only its group gets a signal other than KILL.
    fn signal(&mut self, signal: Signal) {
        let is_for_all = self.status.is_some() || signal == Signal::KILL;
        for group in if is_for_all { self.groups() } else { BTreeSet::from([self.first]) } {
            signal_group(group, signal);
            if signal == Signal::TERM {
                self.terminated.insert(group);
            }
        }
    }

    /// Sends TERM to the groups that have not got it. Returns false if no process is left.
    fn terminate(&mut self) -> bool {
        // A child that forks and ends during one search of `/proc` can hide its successor from it.
        let groups = Some(self.groups()).filter(|groups| !groups.is_empty()).unwrap_or_else(|| self.groups());
        for group in groups.iter().filter(|group| self.terminated.insert(**group)) {
            signal_group(*group, Signal::TERM);
        }
        !groups.is_empty()
    }
}

impl Drop for Processes {
    fn drop(&mut self) {
        if let Some(watchdog) = &mut self.watchdog {
            let _may_have_ended = watchdog.kill().and_then(|()| watchdog.wait());
        }
    }
}

/// Starts a process that kills `group` if this process is killed, which closes the pipe to it.
fn start_watchdog(group: i32) -> Option<Child> {
    let mut command = Command::new("/bin/sh");
    command.args(["-c", &format!("read -r _; kill -s KILL -- -{group}")]).process_group(0);
    command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null()).spawn().ok()
}
