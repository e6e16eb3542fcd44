//! Finds running shims through `/proc`. Needed only for tasks whose directory was deleted.

use std::ffi::OsStr;
use std::fs;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use super::records::RunRecord;
use platformd_base::env::process_identity::{ProcessIdentity, all_pids, first_child_of};
use platformd_core::domain::{AgentId, TaskId};

/// Environment variable of a shim: the id of the agent that started it.
pub(crate) const AGENT_VARIABLE: &str = "PLATFORMD_AGENT";

#[derive(Debug)]
pub(crate) struct RunningShim {
    pub(crate) task: TaskId,
    pub(crate) agent: AgentId,
    pub(crate) run: RunRecord,
}

/// Finds the shims of tasks in the directory `tasks`, whether or not it still contains them.
pub(crate) fn find_shims(tasks: &Path) -> Vec<RunningShim> {
    all_pids().filter_map(|pid| find_shim(pid, tasks)).collect()
}

fn find_shim(pid: i32, tasks: &Path) -> Option<RunningShim> {
    let command = fs::read(format!("/proc/{pid}/cmdline")).ok()?;
    let mut words = command.split(|byte| *byte == 0).skip(1);
    let dir = words.next().filter(|word| *word == b"shim").and(words.next())?;
    let dir = Path::new(OsStr::from_bytes(dir));
    if dir.parent() != Some(tasks) {
        return None;
    }
    let environment = fs::read(format!("/proc/{pid}/environ")).ok()?;
    let prefix = format!("{AGENT_VARIABLE}=");
    let mut variables = environment.split(|byte| *byte == 0);
    let agent = variables.find_map(|variable| variable.strip_prefix(prefix.as_bytes()))?;
    let run = RunRecord { shim: ProcessIdentity::find(pid)?, task: first_child_of(pid)? };
    Some(RunningShim {
        task: TaskId::new(dir.file_name()?.to_str()?),
        agent: AgentId::new(std::str::from_utf8(agent).ok()?),
        run,
    })
}
