//! The whole command line: [`parse`] turns arguments, environment and settings file into a [`Command`], and [`run`] runs it.
//!
//! The commands here need this machine or the code of a server. All others are in `cli`.

pub mod backup;
pub mod doctor;
pub mod install;
#[cfg(test)]
mod tests;

use std::ffi::OsString;
use std::path::PathBuf;

use clap::Subcommand;

use crate::agent::AllowSource;
use crate::cli::program::{Arguments, ManualCommand};
use crate::cli::{ClientCommand, ExitError, exit_code};
use crate::daemon::{self, Stop};
use crate::settings::{
    AgentFlags, AgentSettings, DevFlags, DevSettings, MasterFlags, MasterSettings, ProxyFlags, SettingsFile,
    find_key,
};

/// A command whose settings have been merged and checked.
#[derive(Clone, Debug, PartialEq)]
#[allow(clippy::large_enum_variant, reason = "a process has only one")]
pub enum Command {
    /// With the value of `--config`.
    Client(ClientCommand, Option<PathBuf>),
    Master(MasterSettings),
    Agent(AgentSettings),
    Dev(DevSettings),
    Local(LocalCommand),
}

#[derive(Debug, Subcommand)]
#[allow(clippy::large_enum_variant, reason = "a process has only one")]
enum CliCommand {
    #[command(flatten)]
    Client(ClientCommand),
    /// Run a master: serve the API, replicate the state, schedule apps
    Master(MasterFlags),
    /// Run an agent: start tasks on this machine
    Agent(AgentFlags),
    /// Run a whole cluster on this machine, for development
    Dev(DevFlags),
    #[command(flatten)]
    Local(LocalCommand),
}

/// Commands that work on this machine, and have no table in the settings file.
#[derive(Clone, Debug, PartialEq, Subcommand)]
pub enum LocalCommand {
    #[command(flatten)]
    Install(install::InstallCommand),
    #[command(flatten)]
    Recovery(backup::RecoveryCommand),
    #[command(flatten)]
    Manual(ManualCommand),
    /// Forward traffic from service ports to instances; started by agents
    #[command(hide = true)]
    Proxy(ProxyFlags),
    /// Run an example app that responds to HTTP requests with one line of text
    #[command(hide = true)]
    Hello {
        /// Port to listen on, on every interface
        #[arg(long, env = "PORT0")]
        port: u16,
    },
}

/// Parses this process' arguments, environment and settings file.
///
/// # Errors
/// Code 2 for invalid input. `--help` and `--version` are "errors" with code 0 and the text to print.
pub fn parse() -> Result<Command, ExitError> {
    parse_from(std::env::args_os())
}

/// [`parse`] for other arguments; the first is the program's name.
pub fn parse_from(arguments: impl IntoIterator<Item = OsString>) -> Result<Command, ExitError> {
    let parsed = Arguments::<CliCommand>::parse(command(), arguments.into_iter().collect())?;
    let file = match parsed.command {
        // The proxy must start even if the file has become invalid, and `doctor` reports that.
        CliCommand::Local(LocalCommand::Proxy(_) | LocalCommand::Install(_)) => SettingsFile::default(),
        _ => SettingsFile::load(parsed.config.as_deref())?,
    };
    Ok(match parsed.command {
        CliCommand::Client(command) => Command::Client(command, parsed.config),
        CliCommand::Master(flags) => Command::Master(MasterSettings::from_flags(flags.or(file.master))?),
        CliCommand::Agent(flags) => {
            let source = parsed.config.filter(|_| flags.allow.is_none());
            let allow_source = source.map(|path| allow_source(path, &file.agent));
            let master = file.master.cluster.is_some().then(|| MasterSettings::from_flags(file.master));
            let master = master.and_then(Result::ok).map(Box::new);
            Command::Agent(AgentSettings {
                allow_source,
                master,
                ..AgentSettings::from_flags(flags.or(file.agent))?
            })
        }
        CliCommand::Dev(flags) => Command::Dev(DevSettings::from_flags(flags.or(file.dev))?),
        CliCommand::Local(LocalCommand::Install(command)) => {
            Command::Local(LocalCommand::Install(command.with_settings(parsed.config)))
        }
        CliCommand::Local(command) => Command::Local(command),
    })
}

fn allow_source(file: PathBuf, flags: &AgentFlags) -> AllowSource {
    let text =
        if file.is_file() { std::fs::read_to_string(&file).unwrap_or_default() } else { String::new() };
    let line = find_key(&text, "agent", "allow").map(|index| index + 1);
    AllowSource { file, line, value: flags.allow.clone().unwrap_or_default() }
}

/// Runs a command to its end; servers run until `stop` is requested.
pub fn run(command: Command, stop: &Stop) -> Result<(), ExitError> {
    match command {
        Command::Client(command, settings) => {
            let local = Box::new(move || install::find_local_master(settings.as_deref()));
            daemon::main_runtime()?.block_on(command.run(local))
        }
        Command::Master(settings) => daemon::serve_master(settings, stop),
        Command::Agent(settings) => daemon::serve_agent(settings, stop),
        Command::Dev(settings) => daemon::serve_dev(settings, stop),
        Command::Local(command) => match command {
            LocalCommand::Install(command) => {
                daemon::main_runtime()?.block_on(Box::pin(install::run(command)))
            }
            LocalCommand::Recovery(command) => {
                daemon::main_runtime()?.block_on(Box::pin(backup::run(command)))
            }
            LocalCommand::Manual(manual) => manual.run(self::command()),
            LocalCommand::Proxy(flags) => daemon::serve_proxy(flags, stop),
            LocalCommand::Hello { port } => crate::hello::serve(port).map_err(|error| {
                ExitError::new(
                    exit_code::PORT,
                    format!("cannot listen on port {port}: {error}; choose another"),
                )
            }),
        },
    }
}

/// Commands that users run until a signal stops them.
const SERVERS: [&str; 3] = ["master", "agent", "dev"];

/// The command tree. The help of servers explains environment variables once instead of listing them for each flag.
fn command() -> clap::Command {
    Arguments::<CliCommand>::tree(env!("VERSION_WITH_COMMIT")).mut_subcommands(|command| {
        if !SERVERS.contains(&command.get_name()) {
            return command;
        }
        command.mut_args(|argument| argument.hide_env(true)).after_help(
            "Every flag can also be set by an environment variable, such as PLATFORMD_DATA_DIR for --data-dir, or \
             in the file given by --config.",
        )
    })
}

/// Whether the arguments, without the program's name, start a server, which runs until a signal stops
/// it. The result for invalid arguments does not matter.
pub fn runs_until_stopped(arguments: &[OsString]) -> bool {
    let mut arguments = arguments.iter();
    let mut command = arguments.next();
    while let Some(flag) = command.filter(|argument| argument.as_encoded_bytes().starts_with(b"--")) {
        if flag == "--config" {
            arguments.next();
        }
        command = arguments.next();
    }
    command.is_some_and(|command| command == "proxy" || SERVERS.iter().any(|server| command == server))
}
