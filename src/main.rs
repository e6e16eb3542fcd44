//! Entry point of the `platformd` binary.

use std::process::ExitCode;

// Allocation speed matters: a leader allocates a few small objects for every message of every agent.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

#[cfg(not(feature = "sim"))]
fn main() -> ExitCode {
    let arguments: Vec<std::ffi::OsString> = std::env::args_os().skip(1).collect();
    // One shim runs per process task: start it before anything else uses memory.
    if let [command, dir, task_command @ ..] = arguments.as_slice()
        && command == "shim"
    {
        let dir = std::path::Path::new(dir);
        std::process::exit(match task_command {
            [] => platformd::agent::shim::main(dir),
            _ => platformd::agent::shim::run_command(dir, task_command),
        });
    }
    if arguments.first().is_some_and(|command| command == "proxy") {
        platformd::env::process::detach(c"platformd-proxy");
    }
    match start(&arguments) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => error.report(),
    }
}

#[cfg(not(feature = "sim"))]
fn start(arguments: &[std::ffi::OsString]) -> Result<(), platformd::cli::ExitError> {
    use platformd::daemon::{self, Stop};
    // Handle signals before settings are read, so that an early SIGTERM ends with code 0, too.
    let stop = if platformd::cli::runs_until_stopped(arguments) { Stop::install()? } else { Stop::never() };
    daemon::run(platformd::cli::parse()?, &stop)
}

#[cfg(feature = "sim")]
fn main() -> ExitCode {
    ExitCode::FAILURE // The simulator uses the library only; see tests/sim.
}
