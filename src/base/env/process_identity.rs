//! Identifies processes reliably, although the kernel reuses process ids.

use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::sync::OnceLock;
use std::time::Duration;

use rustix::io::Errno;
use rustix::process::{Pid, PidfdFlags, Signal, pidfd_open};
use serde::{Deserialize, Serialize};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

/// A combination of process id, start time and boot id, which is never reused.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProcessIdentity {
    pub pid: i32,
    /// Start time in clock ticks since boot.
    pub started: u64,
    pub boot: String,
}

/// Fields of `/proc/<pid>/stat`.
struct Stat {
    is_zombie: bool,
    parent: i32,
    group: i32,
    session: i32,
    /// CPU time in clock ticks, including that of ended children.
    cpu_ticks: u64,
    /// Bit 0 stands for signal 1.
    handled_signals: u64,
    started: u64,
}

/// Clock ticks per second in `/proc`. The same on all architectures that Rust supports.
const TICKS_PER_SECOND: u64 = 100;

/// How often [`ProcessIdentity::wait`] reads `/proc` if the kernel cannot notify it.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

impl ProcessIdentity {
    /// The process that currently has this id.
    pub fn find(pid: i32) -> Option<Self> {
        Some(Self { pid, started: stat(pid)?.started, boot: boot_id() })
    }

    /// Also true for zombies.
    pub fn exists(&self) -> bool {
        stat(self.pid).is_some_and(|current| current.started == self.started) && self.boot == boot_id()
    }

    pub fn as_pid(&self) -> Option<Pid> {
        Pid::from_raw(self.pid)
    }

    /// Unlike [`Self::exists`], does not take a failure to read `/proc`, such as too many open files, for an end.
    fn is_gone(&self) -> bool {
        match fs::read_to_string(format!("/proc/{}/stat", self.pid)) {
            Ok(text) => {
                let boot = boot_id();
                let was_rebooted = !boot.is_empty() && boot != self.boot;
                was_rebooted || parse_stat(&text).is_some_and(|stat| stat.started != self.started)
            }
            Err(error) => matches!(Errno::from_io_error(&error), Some(Errno::NOENT | Errno::SRCH)),
        }
    }

    /// Waits until the process has ended. Returns at once if it does not exist.
    pub async fn wait(&self) {
        // Linux before 5.3 has no pidfd, and a seccomp filter may forbid it.
        if self.wait_with_pidfd().await.is_err() {
            while !self.is_gone() && !stat(self.pid).is_some_and(|stat| stat.is_zombie) {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        }
    }

    #[expect(unsafe_code, reason = "required by AsyncFd")]
    async fn wait_with_pidfd(&self) -> io::Result<()> {
        let Some(pid) = self.as_pid() else { return Ok(()) };
        // The descriptor is never read, so it needs no `NONBLOCK`, which Linux before 5.10 rejects.
        let descriptor = pidfd_open(pid, PidfdFlags::empty())?;
        // Checked after opening: the descriptor keeps referring to the same process.
        if self.is_gone() {
            return Ok(());
        }
        // SAFETY: `AsyncFd` owns the descriptor, which stays open until it is dropped.
        let registered = unsafe { AsyncFd::register_with_interest(descriptor, Interest::READABLE) };
        registered.map_err(|error| error.into_parts().1)?.readable().await.map(drop)
    }

    /// Kills all processes of the session that this process started, including itself, even if it has already ended.
    ///
    /// The kernel does not reuse a session id while the session has members. So processes with this session id belong
    /// to this process's session, unless another process now has its pid.
    pub fn kill_session(&self) {
        if self.boot != boot_id() || stat(self.pid).is_some_and(|current| current.started != self.started) {
            return;
        }
        let members = all_pids().filter(|pid| {
            stat(*pid).is_some_and(|current| current.session == self.pid && current.started >= self.started)
        });
        for pid in members {
            kill(pid);
        }
    }
}

pub fn kill(pid: i32) {
    if let Some(pid) = Pid::from_raw(pid) {
        let _may_have_ended = rustix::process::kill_process(pid, Signal::KILL);
    }
}

pub fn children_of(parent: i32) -> Vec<i32> {
    all_pids().filter(|pid| stat(*pid).is_some_and(|current| current.parent == parent)).collect()
}

/// All processes below `root`, each before its children. Omits zombies.
pub fn descendants_of(root: i32) -> Vec<i32> {
    let mut others: Vec<(i32, Stat)> = all_pids().filter_map(|pid| Some((pid, stat(pid)?))).collect();
    let (mut pending, mut found) = (vec![root], Vec::new());
    while let Some(parent) = pending.pop() {
        for (pid, stat) in others.extract_if(.., |(_, other)| other.parent == parent) {
            pending.push(pid);
            found.extend((!stat.is_zombie).then_some(pid));
        }
    }
    found
}

/// Whether a signal has stopped all threads of the process.
pub fn is_stopped(pid: i32) -> bool {
    let Ok(mut threads) = fs::read_dir(format!("/proc/{pid}/task")) else { return false };
    threads.all(|thread| {
        let text = thread.and_then(|it| fs::read_to_string(it.path().join("stat"))).unwrap_or_default();
        text.rsplit_once(") ").is_some_and(|(_, fields)| fields.starts_with(['T', 't', 'Z']))
    })
}

/// The process groups of the children of `parent`, without zombies.
pub fn child_groups(parent: i32) -> BTreeSet<i32> {
    let children = all_pids().filter_map(stat).filter(|child| child.parent == parent && !child.is_zombie);
    children.map(|child| child.group).collect()
}

/// The process `root` if it has a handler for `signal`. Otherwise, its nearest descendants that have one.
pub fn nearest_handlers(root: i32, signal: Signal) -> Vec<i32> {
    let all = all_pids().filter_map(|pid| Some((pid, stat(pid)?)));
    let (mut pending, mut others): (Vec<_>, Vec<_>) = all.partition(|(pid, _)| *pid == root);
    let mut handlers = Vec::new();
    while let Some((pid, stat)) = pending.pop() {
        if stat.handled_signals & (1 << (signal.as_raw() - 1)) == 0 {
            pending.extend(others.extract_if(.., |(_, other)| other.parent == pid));
        } else {
            handlers.push(pid);
        }
    }
    handlers
}

pub fn signal_group(group: i32, signal: Signal) {
    // To the kernel, group 1 means all processes.
    if let Some(group) = Pid::from_raw(group).filter(|group| !group.is_init()) {
        let _may_have_ended = rustix::process::kill_process_group(group, signal);
    }
}

/// Total CPU time and memory of the processes in a session.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SessionUsage {
    pub cpu_time: Duration,
    pub memory_bytes: u64,
}

/// `None` if the session has no processes.
pub fn session_usage(session: i32) -> Option<SessionUsage> {
    let members: Vec<(i32, Stat)> = all_pids().filter_map(|pid| Some((pid, stat(pid)?))).collect();
    let members = members.into_iter().filter(|(_, stat)| stat.session == session);
    members.fold(None, |sum: Option<SessionUsage>, (pid, stat)| {
        let sum = sum.unwrap_or_default();
        let cpu_time = sum.cpu_time + Duration::from_millis(stat.cpu_ticks * 1000 / TICKS_PER_SECOND);
        Some(SessionUsage { cpu_time, memory_bytes: sum.memory_bytes + resident_bytes(pid).unwrap_or(0) })
    })
}

/// Parses a line such as `VmRSS:      1234 kB`. Kernel threads and zombies have no such line.
fn resident_bytes(pid: i32) -> Option<u64> {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    let kibibytes =
        status.lines().find_map(|line| line.strip_prefix("VmRSS:")?.trim().strip_suffix(" kB"))?;
    kibibytes.parse::<u64>().ok().map(|kibibytes| kibibytes * 1024)
}

/// The kernel's id of this boot, or an empty string if it is not available.
pub fn boot_id() -> String {
    static ID: OnceLock<String> = OnceLock::new();
    let read = || {
        let text = fs::read_to_string("/proc/sys/kernel/random/boot_id").ok()?;
        Some(ID.get_or_init(|| text.trim().to_owned()))
    };
    ID.get().or_else(read).cloned().unwrap_or_default()
}

/// The first process that `parent` has started, if it still runs.
pub fn first_child_of(parent: i32) -> Option<ProcessIdentity> {
    let children = children_of(parent).into_iter().filter_map(ProcessIdentity::find);
    children.min_by_key(|child| (child.started, child.pid))
}

pub fn all_pids() -> impl Iterator<Item = i32> {
    fs::read_dir("/proc")
        .into_iter()
        .flatten()
        .filter_map(|entry| entry.ok()?.file_name().to_str()?.parse().ok())
}

fn stat(pid: i32) -> Option<Stat> {
    parse_stat(&fs::read_to_string(format!("/proc/{pid}/stat")).ok()?)
}

/// The process name in parentheses may contain anything, so fields are counted from the last `)`.
/// Source: proc_pid_stat(5).
fn parse_stat(text: &str) -> Option<Stat> {
    let fields: Vec<&str> = text.rsplit_once(") ")?.1.split_whitespace().collect();
    let cpu_times = fields.get(11..15)?.iter().map(|ticks| ticks.parse::<u64>().ok());
    Some(Stat {
        // The state is that of the first thread, which may end before the others.
        is_zombie: *fields.first()? == "Z" && *fields.get(17)? == "1",
        parent: fields.get(1)?.parse().ok()?,
        group: fields.get(2)?.parse().ok()?,
        session: fields.get(3)?.parse().ok()?,
        cpu_ticks: cpu_times.sum::<Option<u64>>()?,
        handled_signals: fields.get(31).and_then(|mask| mask.parse().ok()).unwrap_or(0),
        started: fields.get(19)?.parse().ok()?,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_stat_with_parentheses_in_process_name() {
        let text = "7 (a) b) S 1 7 6 0 -1 4194560 1 2 3 4 5 6 7 8 20 0 1 0 4242 1 2";
        let stat = parse_stat(text).unwrap();
        assert_eq!((stat.parent, stat.session, stat.started, stat.cpu_ticks), (1, 6, 4242, 5 + 6 + 7 + 8));
    }

    #[test]
    fn detects_reused_process_id() {
        let me = ProcessIdentity::find(std::process::id().cast_signed()).unwrap();
        assert!(me.exists());
        assert!(!ProcessIdentity { started: me.started + 1, ..me.clone() }.exists());
        assert!(!ProcessIdentity { boot: "another".to_owned(), ..me }.exists());
    }
}
