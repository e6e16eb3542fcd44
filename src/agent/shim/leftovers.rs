//! Ends the processes that remain after the first process of a command, or after a failed start.
//!
//! The process that waits for the command is a subreaper, so they become its children when their parents end.

use std::collections::BTreeSet;
use std::path::Path;
use std::thread;
use std::time::Duration;

use rustix::process::{Pid, Signal, WaitOptions, kill_process, wait};

use super::records::{self, LaunchRecord};
use super::running::shims_of;
use crate::driver::cgroup::TaskCgroups;
use platformd_base::env::process_identity::{self, ProcessIdentity};

/// Limits the wait to about 5 s. A process that is blocked on a device does not end before the device answers.
const POLLS_MAX: usize = 2500;
const POLL_INTERVAL: Duration = Duration::from_millis(2);
const GRACE_POLL_INTERVAL: Duration = Duration::from_millis(10);

/// While the agent stops the task in `dir`, waits until all its processes have ended or the grace period is over.
///
/// The shell of `cmd` ends at once on TERM, long before the program that it runs. The agent has sent TERM to the task's
/// process group. Other groups get it here, once no parent is left that would stop them in its own way.
pub(crate) fn wait_during_grace_period(dir: &Path, task: &ProcessIdentity) {
    let mut terminated = BTreeSet::from([task.pid]);
    let mut may_have_new_children = true;
    while dir.join(records::STOPPING).exists() {
        match wait(WaitOptions::NOHANG) {
            Ok(Some(_)) => may_have_new_children = true,
            Ok(None) if std::mem::take(&mut may_have_new_children) => {
                let groups = process_identity::child_groups(std::process::id().cast_signed());
                for group in groups.into_iter().filter(|group| terminated.insert(*group)) {
                    process_identity::signal_group(group, Signal::TERM);
                }
            }
            Ok(None) => thread::sleep(GRACE_POLL_INTERVAL),
            Err(_) => return,
        }
    }
}

/// Kills and reaps the task's session, its cgroups, and orphans that became children of this process.
pub(crate) fn kill_leftovers(task: &ProcessIdentity, cgroups: &TaskCgroups) {
    task.kill_session();
    kill_children(cgroups);
}

/// Kills and reaps the children of this process, with their orphans, and the members of the cgroups.
pub(super) fn kill_children(cgroups: &TaskCgroups) {
    let own_pid = std::process::id().cast_signed();
    let mut polls = 0;
    loop {
        cgroups.kill_all();
        process_identity::children_of(own_pid).into_iter().for_each(process_identity::kill);
        match wait(WaitOptions::NOHANG) {
            // A reaped orphan may leave children of its own.
            Ok(Some(_)) => {}
            Ok(None) if polls < POLLS_MAX => {
                polls += 1;
                thread::sleep(POLL_INTERVAL);
            }
            Ok(None) | Err(_) => return,
        }
    }
}

/// For the agent: kills all that a failed start of the task in `dir` has left, whether its shim hangs or has died.
pub(crate) fn kill_failed_start(dir: &Path) {
    for shim in shims_of(dir) {
        // A stopped shim starts nothing more, and still adopts the orphans of the task.
        let _may_have_ended = Pid::from_raw(shim).map(|shim| kill_process(shim, Signal::STOP));
        for _ in 0..POLLS_MAX {
            let descendants = process_identity::descendants_of(shim);
            if descendants.is_empty() {
                break;
            }
            descendants.into_iter().for_each(process_identity::kill);
            thread::sleep(POLL_INTERVAL);
        }
        process_identity::kill(shim);
    }
    kill_unsupervised(dir);
    if let Some(launch) = records::read::<LaunchRecord>(dir, records::LAUNCH) {
        launch.cgroups.kill_all();
    }
}

/// Kills the session that a shim has started in `dir` before it died.
pub(super) fn kill_unsupervised(dir: &Path) {
    if let Some(process) = records::read::<ProcessIdentity>(dir, records::PROCESS) {
        process.kill_session();
    }
}
