//! What the full program and the client [`alone`] share: the top of the command line, help, completions and man pages.

pub mod alone;
pub mod help;

use std::ffi::OsString;
use std::path::PathBuf;

use clap::{CommandFactory as _, FromArgMatches as _, Subcommand};

use crate::args::other_tools;
use crate::output::print_bytes;
use crate::{ExitError, disk_advice, exit_code};

#[derive(Debug, clap::Parser)]
#[command(
    name = "platformd",
    about = "Run containers and processes on a cluster of your own machines",
    after_help = "Start with 'platformd dev': a whole cluster on this machine.\n\
                  Every master serves the documentation, for example at http://localhost:8080/ui/docs/.",
    max_term_width = 100,
    arg_required_else_help = true
)]
pub struct Arguments<C: Subcommand> {
    /// Read settings from a TOML file: tables master, agent and dev, with flags as keys
    #[arg(long, global = true, env = "PLATFORMD_CONFIG", value_name = "FILE")]
    pub config: Option<PathBuf>,
    #[command(subcommand)]
    pub command: C,
}

impl<C: Subcommand> Arguments<C> {
    /// All commands and their flags.
    pub fn tree(version: &'static str) -> clap::Command {
        let tree = Self::command().version(version);
        let template = help::template(&tree);
        tree.help_template(template)
    }

    /// The first argument is the program's name.
    ///
    /// # Errors
    /// Code 2 for invalid input. `--help` and `--version` are "errors" with code 0 and the text to print.
    pub fn parse(tree: clap::Command, mut arguments: Vec<OsString>) -> Result<Self, ExitError> {
        other_tools::add_default_list_subcommand(&mut arguments);
        let matches = tree.try_get_matches_from(&arguments);
        let parsed = matches.and_then(|matches| Self::from_arg_matches(&matches));
        parsed.map_err(|error| other_tools::usage_error(arguments.get(1..).unwrap_or_default(), &error))
    }
}

#[derive(Clone, Debug, PartialEq, Subcommand)]
pub enum ManualCommand {
    /// Print completions for a shell, such as: source <(platformd completions bash)
    Completions { shell: clap_complete::Shell },
    /// Write a man page for each command, such as: platformd man /usr/local/share/man/man1
    Man {
        /// Directory, which must exist
        dir: PathBuf,
    },
}

impl ManualCommand {
    pub fn run(self, mut tree: clap::Command) -> Result<(), ExitError> {
        match self {
            Self::Completions { shell } => {
                let mut script = Vec::new();
                clap_complete::generate(shell, &mut tree, "platformd", &mut script);
                print_bytes(&script)
            }
            Self::Man { dir } => clap_mangen::generate_to(tree, &dir).map_err(|error| {
                let text =
                    format!("cannot write man pages to {}: {error}; {}", dir.display(), disk_advice(&error));
                ExitError::new(exit_code::FAILED, text)
            }),
        }
    }
}
