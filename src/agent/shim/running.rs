//! Finds running shims through `/proc`. Needed only for tasks whose directory was deleted, or whose start has failed.

use std::ffi::OsStr;
use std::path::{Path, PathBuf};

use procfs::process::Process;

use super::records::RunRecord;
use platformd_base::env::proc_files::{all_pids, command_line};
use platformd_base::env::process_identity::{ProcessIdentity, first_child_of};
use platformd_core::domain::{AgentId, TaskId};

/// Environment variable of a shim: the id of the agent that started it.
pub(crate) const AGENT_VARIABLE: &str = "PLATFORMD_AGENT";

#[derive(Debug)]
pub(crate) struct RunningShim {
    pub(crate) task: TaskId,
    pub(crate) agent: AgentId,
    pub(crate) run: RunRecord,
}

/// Finds the shims of tasks in the directory `tasks`, whether or not it still contains them. Each one that `is_wanted`
/// costs a pass over all processes.
pub(crate) fn find_shims(tasks: &Path, is_wanted: &dyn Fn(&TaskId) -> bool) -> Vec<RunningShim> {
    all_pids().filter_map(|pid| find_shim(pid, tasks, is_wanted)).collect()
}

/// The shims of the task in `dir`, whether or not they have started it.
pub(crate) fn shims_of(dir: &Path) -> Vec<i32> {
    all_pids().filter(|pid| dir_of_shim(*pid).as_deref() == Some(dir)).collect()
}

/// The directory of the task, if the process is a shim.
fn dir_of_shim(pid: i32) -> Option<PathBuf> {
    match command_line(pid).as_slice() {
        [_, command, dir] if command == "shim" => Some(dir.into()),
        _ => None,
    }
}

fn find_shim(pid: i32, tasks: &Path, is_wanted: &dyn Fn(&TaskId) -> bool) -> Option<RunningShim> {
    let dir = dir_of_shim(pid).filter(|dir| dir.parent() == Some(tasks))?;
    let task = Some(TaskId::new(dir.file_name()?.to_str()?)).filter(is_wanted)?;
    let environment = Process::new(pid).and_then(|process| process.environ()).ok()?;
    let agent = AgentId::new(environment.get(OsStr::new(AGENT_VARIABLE))?.to_str()?);
    let run = RunRecord { shim: ProcessIdentity::find(pid)?, task: first_child_of(pid)? };
    Some(RunningShim { task, agent, run })
}
