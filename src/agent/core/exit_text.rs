//! Describes how a task ended.

use crate::driver_types::Ended;
use platformd_core::domain::{Exit, Limit, Scalar, TaskLaunch};

pub(crate) const HOST_REBOOTED: &str = "the host was rebooted";

/// Another program removed the task's container or directory.
pub(crate) const MISSING: &str =
    "the task's container or directory no longer exists; its exit status is unknown";

const NO_LIMIT: &str = "the host ran out of memory";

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

/// Names the limit after a kill for memory, or returns the driver's message. Otherwise describes the exit code or signal.
pub(crate) fn describe(ended: &Ended, launch: &TaskLaunch) -> String {
    // The message about a pod names its container.
    if ended.exit.out_of_memory && launch.containers.is_empty() {
        let cause = describe_memory_limit(launch);
        // The engine reports a kill by the machine's OOM killer in the same way.
        let other = if launch.container.is_some() && cause != NO_LIMIT {
            ", unless the host ran out of memory"
        } else {
            ""
        };
        return format!("Killed by the kernel: {cause}{other}");
    }
    if !ended.message.is_empty() {
        return ended.message.clone();
    }
    describe_exit(&ended.exit)
}

fn describe_memory_limit(launch: &TaskLaunch) -> String {
    let mut parameters = launch.container.iter().flat_map(|container| &container.parameters);
    if let Some((_, limit)) = parameters.rfind(|(key, _)| key == "memory") {
        return format!("used more memory than the parameter 'memory' allows ({limit})");
    }
    match launch.limits.mem {
        Some(Limit::Amount(limit)) if limit > Scalar::ZERO => format!(
            "used more memory than its limit of {limit} MiB; raise 'resourceLimits.mem', or in a Compose file \
             'mem_limit' or 'deploy.resources.limits.memory'"
        ),
        None if launch.resources.mem > Scalar::ZERO => {
            format!("used more memory than the app's 'mem' allows ({} MiB)", launch.resources.mem)
        }
        _ => NO_LIMIT.to_owned(),
    }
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
