//! Describes how a task ended.

use crate::driver::Ended;
use platformd_core::domain::{Exit, TaskLaunch};

pub(crate) const HOST_REBOOTED: &str = "the host was rebooted";

/// Another program removed the task's container or directory.
pub(crate) const MISSING: &str =
    "the task's container or directory no longer exists; its exit status is unknown";

/// Names of the signals that commonly end tasks.
const SIGNALS: [(i32, &str); 10] = [
    (1, "SIGHUP"),
    (2, "SIGINT"),
    (3, "SIGQUIT"),
    (4, "SIGILL"),
    (6, "SIGABRT"),
    (7, "SIGBUS"),
    (8, "SIGFPE"),
    (9, "SIGKILL"),
    (11, "SIGSEGV"),
    (15, "SIGTERM"),
];

/// Returns the driver's message, if any. Otherwise describes the exit code or signal.
pub(crate) fn describe(ended: &Ended, launch: &TaskLaunch) -> String {
    if !ended.message.is_empty() {
        return ended.message.clone();
    }
    if ended.exit.out_of_memory {
        return format!("Command ran out of memory: the limit is {} MiB", launch.resources.mem);
    }
    describe_exit(&ended.exit)
}

pub(crate) fn describe_exit(exit: &Exit) -> String {
    match (exit.signal, exit.code) {
        _ if exit.out_of_memory => "Command ran out of memory".to_owned(),
        (Some(signal), _) => match SIGNALS.iter().find(|(number, _)| *number == signal) {
            Some((_, name)) => format!("Command terminated with signal {name}"),
            None => format!("Command terminated with signal {signal}"),
        },
        (None, Some(code)) => format!("Command exited with status {code}"),
        (None, None) => "ended with unknown exit status".to_owned(),
    }
}
