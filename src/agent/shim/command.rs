//! `platformd shim DIR COMMAND...`: runs a command in a running process task, like `docker exec`.

use std::ffi::OsString;
use std::io::{self, Write as _};
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::Command;

use super::records::{self, LaunchRecord};
use super::user::User;
use super::{limit_open_files, reset_signals, start_error, switch_user};
use crate::driver::task_dir::SANDBOX;

/// Exit codes that shells use for commands that cannot be run.
const NOT_EXECUTABLE: i32 = 126;
const NOT_FOUND: i32 = 127;

/// Value of `TERM` for commands that have a terminal. Every system supports this type.
const TERM: &str = "xterm";

/// Replaces this process by a command with the sandbox, environment, user and cgroups of the task in `dir`. The command
/// gets a session of its own, with the terminal of this process, if any. Must be called before the process has other
/// threads.
///
/// Returns an exit code if that fails, after printing the reason.
pub fn run_command(dir: &Path, command: &[OsString]) -> i32 {
    let Some((program, arguments)) = command.split_first() else {
        return fail(NOT_FOUND, "the command is empty");
    };
    match enter(dir, program) {
        Err(reason) => fail(NOT_EXECUTABLE, &format!("cannot enter the task: {reason}")),
        Ok(mut command) => {
            let error = command.args(arguments).exec();
            let code = if error.kind() == io::ErrorKind::NotFound { NOT_FOUND } else { NOT_EXECUTABLE };
            fail(code, &start_error(&program.to_string_lossy(), None, &error))
        }
    }
}

fn fail(code: i32, reason: &str) -> i32 {
    let _client_may_be_gone = writeln!(io::stderr(), "error: {reason}");
    code
}

/// Moves this process into the task, and returns a command with the task's environment.
fn enter(dir: &Path, program: &OsString) -> Result<Command, String> {
    let launch: LaunchRecord = records::read(dir, records::LAUNCH).ok_or("its launch file is missing")?;
    let user = launch.user.as_deref().map(User::find).transpose()?;
    let mut command = Command::new(program);
    command.env_clear().envs(&launch.env).current_dir(dir.join(SANDBOX));
    let mut prepare_process = || -> io::Result<()> {
        rustix::process::setsid()?;
        reset_signals()?;
        for mut procs_file in launch.cgroups.open_procs_files()? {
            procs_file.write_all(b"0")?;
        }
        limit_open_files(launch.open_files_max)?;
        let terminal = rustix::stdio::stdin();
        if rustix::termios::isatty(terminal) {
            command.env("TERM", TERM);
            rustix::process::ioctl_tiocsctty(terminal)?;
            // The command can then also open its terminal by name.
            let _best_effort = rustix::fs::fchown(terminal, user.as_ref().map(|user| user.uid), None);
        }
        user.as_ref().map_or(Ok(()), switch_user)
    };
    prepare_process().map_err(|error| error.to_string())?;
    Ok(command)
}
