//! Entry point of the `platformd` binary.

use std::process::ExitCode;

#[cfg(not(unix))]
compile_error!(
    "platformd runs on Linux, and its client also on macOS; on Windows, use the Linux build in WSL"
);

// Allocation speed matters: a leader allocates a few small objects for every message of every agent.
#[cfg(all(target_os = "linux", feature = "servers"))]
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

#[cfg(all(target_os = "linux", feature = "servers", not(feature = "sim")))]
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
    if let [command, file] = arguments.as_slice()
        && command == platformd::agent::driver::pause::PAUSE_COMMAND
    {
        std::process::exit(platformd::agent::driver::pause::hold_pause(std::path::Path::new(file)));
    }
    if arguments.first().is_some_and(|command| command == "proxy") {
        platformd::env::process::detach(c"platformd-proxy");
    }
    match start(&arguments) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => error.report(),
    }
}

#[cfg(all(target_os = "linux", feature = "servers", not(feature = "sim")))]
fn start(arguments: &[std::ffi::OsString]) -> Result<(), platformd::cli::ExitError> {
    use platformd::commands;
    use platformd::daemon::Stop;
    platformd::env::process::share_allocator_arena();
    // Handle signals before settings are read, so that an early SIGTERM ends with code 0, too.
    let stop = if commands::runs_until_stopped(arguments) { Stop::install()? } else { Stop::never() };
    commands::run(commands::parse()?, &stop)
}

#[cfg(all(unix, not(all(target_os = "linux", feature = "servers"))))]
fn main() -> ExitCode {
    let ran = platformd_cli::program::alone::run(env!("VERSION_WITH_COMMIT"), std::env::args_os().collect());
    ran.map_or_else(|error| error.report(), |()| ExitCode::SUCCESS)
}

#[cfg(any(not(unix), feature = "sim"))]
fn main() -> ExitCode {
    ExitCode::FAILURE // The simulator uses the library only; see tests/sim.
}
