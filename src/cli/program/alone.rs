//! The program without master and agent, as it is built for macOS. The commands that it lacks say what they need.

use std::ffi::OsString;

use clap::{Arg, Subcommand};

use super::{Arguments, ManualCommand, help};
use crate::commands::save_backup::{self, SaveFlags};
use crate::commands::volumes::backup_status::BackupStatusCommand;
use crate::{ClientCommand, ExitError, exit_code};

const AFTER_HELP: &str = "This is the client alone. Commands marked (Linux) need the full program, on Linux.\n\
                          Start with 'platformd login URL'. Every master serves the documentation at /ui/docs/.";

/// The subcommands of `backup` that need the code of a master.
const MISSING_BACKUP_COMMANDS: [&str; 2] = ["verify", "restore"];

#[derive(Debug, Subcommand)]
#[allow(clippy::large_enum_variant, reason = "a process has only one")]
enum Command {
    #[command(flatten)]
    Client(ClientCommand),
    /// Show what is backed up, and save the cluster's state; 'backup verify' and 'backup restore' need Linux
    #[command(subcommand)]
    Backup(BackupCommand),
    #[command(flatten)]
    Manual(ManualCommand),
}

#[derive(Debug, Subcommand)]
enum BackupCommand {
    Save(SaveFlags),
    #[command(flatten)]
    Status(BackupStatusCommand),
}

/// Runs the command in `arguments`, the first of which is the program's name.
pub fn run(version: &'static str, arguments: Vec<OsString>) -> Result<(), ExitError> {
    let tree = || Arguments::<Command>::tree(version).after_help(AFTER_HELP);
    let runtime = || {
        let built = tokio::runtime::Builder::new_multi_thread().enable_all().build();
        built.map_err(|error| ExitError::new(exit_code::FAILED, format!("cannot start threads: {error}")))
    };
    if let Some(name) = missing_command(tree(), &arguments) {
        let text = format!(
            "'platformd {name}' needs Linux and the full program, and this is the client alone; install the package on a \
             Linux machine or in a virtual machine, and run the command there"
        );
        return Err(ExitError::new(exit_code::USAGE, text));
    }
    match Arguments::<Command>::parse(tree(), arguments)?.command {
        Command::Client(command) => runtime()?.block_on(command.run(Box::new(|| None))),
        Command::Backup(BackupCommand::Save(flags)) => runtime()?.block_on(save_backup::run(flags)),
        Command::Backup(BackupCommand::Status(command)) => runtime()?.block_on(command.run()),
        Command::Manual(command) => command.run(tree()),
    }
}

/// The command of the full program that `arguments` ask for, or whose help they ask for, if `tree` lacks it.
fn missing_command(tree: clap::Command, arguments: &[OsString]) -> Option<String> {
    let placeholder = |name: &&'static str| {
        let anything = Arg::new("anything").num_args(0..).allow_hyphen_values(true);
        clap::Command::new(*name)
            .disable_help_flag(true)
            .arg(anything.value_parser(clap::value_parser!(OsString)))
    };
    let missing = help::missing(&tree);
    let tree = tree
        .subcommands(missing.iter().map(placeholder))
        .mut_subcommand("backup", |it| it.subcommands(MISSING_BACKUP_COMMANDS.iter().map(placeholder)));
    let words = arguments.iter().enumerate().filter(|(index, word)| *index != 1 || *word != "help");
    let matches = tree.try_get_matches_from(words.map(|(_, word)| word)).ok()?;
    match matches.subcommand()? {
        ("backup", backup) => {
            let name = backup.subcommand_name().filter(|name| MISSING_BACKUP_COMMANDS.contains(name))?;
            Some(format!("backup {name}"))
        }
        (name, _) => missing.contains(&name).then(|| name.to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn error_of(line: &str) -> ExitError {
        run("1.2.3", std::iter::once("platformd").chain(line.split(' ')).map(OsString::from).collect())
            .unwrap_err()
    }

    #[test]
    fn says_which_commands_need_linux() {
        for (line, name) in [
            ("dev", "dev"),
            ("dev --http 127.0.0.1:1 compose.yaml", "dev"),
            ("--config a.toml master", "master"),
            ("init --help", "init"),
            ("help doctor", "doctor"),
            ("join -", "join"),
            ("recover -y", "recover"),
            ("backup restore file --data-dir d", "backup restore"),
        ] {
            let ExitError { code, message } = error_of(line);
            assert!(message.starts_with(&format!("'platformd {name}' needs Linux")), "{line}: {message}");
            assert_eq!(code, exit_code::USAGE);
        }
    }

    #[test]
    fn lacks_only_commands_that_work_on_a_machine_of_the_cluster() {
        let mut missing = help::missing(&Arguments::<Command>::tree("1"));
        missing.retain(|name| *name != "lock");
        assert_eq!(missing, ["doctor", "dev", "init", "join", "leave", "master", "agent", "recover"]);
    }

    #[test]
    fn prints_help_and_version() {
        let help = error_of("--help").message;
        let is_marked = |name: &str| {
            help.lines().find(|line| line.starts_with(&format!("  {name} "))).unwrap().ends_with("(Linux)")
        };
        assert!(is_marked("dev") && !is_marked("deploy") && !is_marked("backup"), "{help}");
        assert!(error_of("backup save --help").message.starts_with("Save the state of a running cluster"));
        assert!(error_of("help deploy").message.contains("Usage: platformd deploy"));
        assert_eq!(error_of("--version").message, "platformd 1.2.3");
    }
}
