//! Command line: [`parse`] turns arguments, environment and settings file into a [`Command`], which
//! `daemon` runs. [`args`] has flags, [`commands`] carries them out with a [`client`], and [`output`] formats the results.
mod apps;
pub mod args;
pub mod client;
pub mod commands;
mod definitions;
pub mod documents;
mod exit;
mod follow;
mod old_masters;
pub mod output;
#[cfg(test)]
mod tests;

use std::ffi::OsString;
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};

use clap::{CommandFactory as _, FromArgMatches as _, Parser, Subcommand};
use ipnet::IpNet;

pub use self::args::{
    AppCommand, EventFlags, FollowFlags, ImportFlags, LogFlags, LogRange, PortFlag, RunFlags, UpdateFlags,
};
pub use self::client::http::MasterClient;
pub use self::client::master_address::MasterAddress;
pub use self::commands::jobs::JobCommand;
pub use self::output::lists::OutputFormat;
pub use exit::{ExitError, disk_advice, exit_code};

use self::commands::secrets::SecretCommand;
use crate::settings::{
    AgentFlags, AgentSettings, DevFlags, DevSettings, MasterFlags, MasterSettings, SettingsFile,
};

#[derive(Clone, Debug, PartialEq)]
pub enum Command {
    Master(MasterSettings),
    Agent(AgentSettings),
    Dev(DevSettings),
    Install(commands::install::InstallCommand),
    App(AppCommand),
    Job(JobCommand),
    Frameworks(commands::frameworks::FrameworksCommand),
    Brake(commands::brake::BrakeCommand),
    AgentsList {
        master: MasterAddress,
        output: OutputFormat,
    },
    AgentsDrain {
        master: MasterAddress,
        flags: DrainFlags,
    },
    AgentsActivate {
        master: MasterAddress,
        /// Ids or host names.
        agents: Vec<String>,
    },
    AgentsRemove {
        master: MasterAddress,
        /// Ids or host names.
        agents: Vec<String>,
        force: bool,
    },
    Members(commands::members::MembersCommand),
    Quota(commands::quotas::QuotaCommand),
    Cert(commands::certificates::CertCommand),
    Token(commands::tokens::TokenCommand),
    Datacenters(commands::datacenters::DatacentersCommand),
    Login(commands::login::LoginCommand),
    Recovery(commands::backup::RecoveryCommand),
    Explain {
        master: MasterAddress,
        app: String,
    },
    WhatIf {
        master: MasterAddress,
        scenario: WhatIfFlags,
    },
    Rebalance {
        master: MasterAddress,
        flags: RebalanceFlags,
    },
    Completions(clap_complete::Shell),
    /// Write man pages to this directory.
    Man(PathBuf),
    SecretCreate,
    Secrets(commands::secrets::AppSecretCommand),
    SecretAgent {
        cluster_secret_file: PathBuf,
    },
    /// Run as the parent of one process task; started by agents.
    Shim {
        /// The task's directory.
        dir: PathBuf,
    },
    Proxy(ProxyFlags),
    Hello {
        port: u16,
    },
}

#[derive(Debug, Parser)]
#[command(
    name = "platformd",
    version = env!("VERSION_WITH_COMMIT"),
    about = "Run containers and processes on a cluster of your own machines",
    after_help = "Start with 'platformd dev': a whole cluster on this machine.\n\
                  Every master serves the documentation, for example at http://localhost:8080/ui/docs/.",
    max_term_width = 100,
    arg_required_else_help = true
)]
struct Arguments {
    /// Read settings from a TOML file: tables master, agent and dev, with flags as keys
    #[arg(long, global = true, env = "PLATFORMD_CONFIG", value_name = "FILE")]
    config: Option<PathBuf>,
    #[command(subcommand)]
    command: CliCommand,
}

#[derive(Debug, Subcommand)]
#[allow(clippy::large_enum_variant, reason = "a process has only one")]
enum CliCommand {
    #[command(flatten)]
    App(AppCommand),
    /// Run jobs: once, or at certain times
    #[command(subcommand)]
    Job(JobCommand),
    /// Manage frameworks: other schedulers, which use Mesos' API
    #[command(subcommand, alias = "framework")]
    Frameworks(commands::frameworks::FrameworksCommand),
    /// Explain why an app or a run of a job is pending, or why tasks run where they do
    Explain {
        #[command(flatten)]
        master: MasterAddress,
        /// Path of an app, such as /web, or name of a job
        #[arg(value_name = "APP|JOB")]
        app: String,
    },
    /// Simulate changes and show the outcome; exit with 5 if more instances would be pending than now
    WhatIf {
        #[command(flatten)]
        master: MasterAddress,
        #[command(flatten)]
        scenario: WhatIfFlags,
    },
    /// Show which tasks to move for a better balance, or move them with --apply
    Rebalance {
        #[command(flatten)]
        master: MasterAddress,
        #[command(flatten)]
        flags: RebalanceFlags,
    },
    #[command(flatten)]
    Login(commands::login::LoginCommand),
    /// Manage agents
    #[command(subcommand)]
    Agents(Agents),
    /// Release the brake, which is on after a restore or after many agents were lost
    #[command(subcommand)]
    Brake(commands::brake::BrakeCommand),
    /// Manage the quotas and weights of roles
    #[command(subcommand)]
    Quota(commands::quotas::QuotaCommand),
    /// Manage the certificates of host names
    #[command(subcommand)]
    Cert(commands::certificates::CertCommand),
    /// Manage API tokens
    #[command(subcommand)]
    Token(commands::tokens::TokenCommand),
    /// Link this cluster to other datacenters
    #[command(subcommand)]
    Datacenters(commands::datacenters::DatacentersCommand),
    /// Manage masters
    #[command(subcommand)]
    Members(commands::members::MembersCommand),
    #[command(flatten)]
    Recovery(commands::backup::RecoveryCommand),
    #[command(flatten)]
    Install(commands::install::InstallCommand),
    /// Run a master: serve the API, replicate the state, schedule apps
    Master(MasterFlags),
    /// Run an agent: start tasks on this machine
    Agent(AgentFlags),
    /// Run a whole cluster on this machine, for development
    Dev(DevFlags),
    /// Manage the secrets of apps, and create those that masters and agents authenticate with
    #[command(subcommand)]
    Secret(SecretCommand),
    /// Print completions for a shell, such as: source <(platformd completions bash)
    Completions { shell: clap_complete::Shell },
    /// Write a man page for each command, such as: platformd man /usr/local/share/man/man1
    Man {
        /// Directory, which must exist
        dir: PathBuf,
    },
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

#[derive(Debug, Subcommand)]
enum Agents {
    /// Drain agents: move their tasks to other agents and place no new ones on them
    Drain {
        #[command(flatten)]
        master: MasterAddress,
        #[command(flatten)]
        flags: DrainFlags,
    },
    /// Activate drained agents, so that they get tasks again; tasks that have not moved yet stay
    Activate {
        #[command(flatten)]
        master: MasterAddress,
        /// Ids or host names of the agents
        #[arg(required = true, value_name = "AGENT")]
        agents: Vec<String>,
    },
    /// Remove agents that are gone for good
    Remove {
        #[command(flatten)]
        master: MasterAddress,
        /// Ids or host names of the agents
        #[arg(required = true, value_name = "AGENT")]
        agents: Vec<String>,
        /// Remove agents even if they had tasks or persistent volumes; tasks restart elsewhere, with empty volumes
        #[arg(long)]
        force: bool,
    },
    /// List agents with status and resources
    #[command(alias = "ls")]
    List {
        #[command(flatten)]
        master: MasterAddress,
        /// Output format; 'wide' adds columns
        #[arg(short, long, value_enum, value_name = "FORMAT", default_value_t)]
        output: OutputFormat,
    },
}

#[derive(Clone, Debug, PartialEq, Eq, clap::Args)]
pub struct DrainFlags {
    /// Ids or host names of the agents
    #[arg(required = true, value_name = "AGENT")]
    pub agents: Vec<String>,
    /// Stop tasks that are still there after this time, such as 30m or 1h, or 'never' [default: the deadline of a drain
    /// in progress, or never]
    #[arg(long, value_name = "TIME", value_parser = commands::drain::parse_deadline, allow_hyphen_values = true)]
    pub deadline: Option<commands::drain::Deadline>,
    /// Show progress until no task is left on the agents
    #[arg(long)]
    pub wait: bool,
}

/// Changes to simulate. Each flag may be repeated.
#[derive(Clone, Debug, Default, PartialEq, Eq, clap::Args)]
pub struct WhatIfFlags {
    /// Simulate the loss of the agent with this id or host name
    #[arg(long, value_name = "AGENT")]
    pub lose: Vec<String>,
    /// Drain the agent with this id or host name
    #[arg(long, value_name = "AGENT")]
    pub drain: Vec<String>,
    /// Add COUNT agents with these resources and attributes, such as 'cpus:8;mem:16384;rack:r9'
    #[arg(long, num_args = 2, value_names = ["COUNT", "RESOURCES"])]
    pub add: Vec<String>,
    /// Scale an app
    #[arg(long, num_args = 2, value_names = ["APP", "INSTANCES"])]
    pub scale: Vec<String>,
    /// Create or update the apps, pods and groups of a JSON or YAML file
    #[arg(long, value_name = "FILE")]
    pub app: Vec<PathBuf>,
    /// Delete an app
    #[arg(long, value_name = "APP")]
    pub delete: Vec<String>,
    /// Cancel running deployments of the changed apps
    #[arg(long)]
    pub force: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, clap::Args)]
pub struct RebalanceFlags {
    /// Show the moves without carrying them out; this is the default
    #[arg(long, conflicts_with_all = ["apply", "stop"])]
    pub plan: bool,
    /// Move the tasks; each replacement starts before the old task stops
    #[arg(long, conflicts_with = "stop")]
    pub apply: bool,
    /// Cancel moves that are not finished
    #[arg(long)]
    pub stop: bool,
    /// Maximum number of concurrent moves [default: 10]
    #[arg(long, value_name = "COUNT")]
    pub max_moves: Option<u32>,
    /// Maximum number of concurrent moves per app [default: 2]
    #[arg(long, value_name = "COUNT")]
    pub max_moves_per_app: Option<u32>,
}

#[derive(Clone, Debug, PartialEq, Eq, clap::Args)]
pub struct ProxyFlags {
    /// Unix socket on which the agent sends routing tables
    #[arg(long, value_name = "PATH")]
    pub socket: PathBuf,
    /// IP address on which the service ports are opened
    #[arg(long, value_name = "ADDRESS")]
    pub listen: IpAddr,
    /// Address on which host names are served over HTTP; port 0 takes a free one
    #[arg(long, value_name = "HOST:PORT")]
    pub ingress_http: Option<SocketAddr>,
    /// Address on which host names are served over HTTPS; port 0 takes a free one
    #[arg(long, value_name = "HOST:PORT")]
    pub ingress_https: Option<SocketAddr>,
    /// Also serve the ports of this group of marathon-lb
    #[arg(long, value_name = "NAME")]
    pub ingress_group: Option<String>,
    /// Load balancers whose forwarding headers are kept, and that may use the PROXY protocol
    #[arg(long, value_name = "CIDR,...", value_delimiter = ',', value_parser = parse_network)]
    pub trusted_proxies: Vec<IpNet>,
}

fn parse_network(text: &str) -> Result<IpNet, &'static str> {
    let network = text.parse().or_else(|_| text.parse::<IpAddr>().map(IpNet::from));
    network.map_err(|_| "expected an IP address, or a network such as 10.0.0.0/8")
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
    let mut arguments: Vec<OsString> = arguments.into_iter().collect();
    // One shim runs per task: keep it small and skip clap, environment and settings file.
    if let [_, command, dir] = arguments.as_slice()
        && command == "shim"
    {
        return Ok(Command::Shim { dir: PathBuf::from(dir) });
    }
    args::other_tools::add_default_list_subcommand(&mut arguments);
    let matches = command().try_get_matches_from(&arguments);
    let parsed = matches.and_then(|matches| Arguments::from_arg_matches(&matches));
    let parsed = parsed
        .map_err(|error| args::other_tools::usage_error(arguments.get(1..).unwrap_or_default(), &error))?;
    let file = match parsed.command {
        // The proxy must start even if the file has become invalid, and `doctor` reports that.
        CliCommand::Proxy(_) | CliCommand::Install(_) => SettingsFile::default(),
        _ => SettingsFile::load(parsed.config.as_deref())?,
    };
    Ok(match parsed.command {
        CliCommand::Master(flags) => Command::Master(MasterSettings::from_flags(flags.or(file.master))?),
        CliCommand::Agent(flags) => Command::Agent(AgentSettings::from_flags(flags.or(file.agent))?),
        CliCommand::Dev(flags) => Command::Dev(DevSettings::from_flags(flags.or(file.dev))?),
        CliCommand::Install(command) => Command::Install(command.with_settings(parsed.config)),
        CliCommand::App(command) => Command::App(command),
        CliCommand::Job(command) => Command::Job(command),
        CliCommand::Frameworks(command) => Command::Frameworks(command),
        CliCommand::Brake(command) => Command::Brake(command),
        CliCommand::Agents(Agents::Drain { master, flags }) => Command::AgentsDrain { master, flags },
        CliCommand::Agents(Agents::Activate { master, agents }) => Command::AgentsActivate { master, agents },
        CliCommand::Agents(Agents::Remove { master, agents, force }) => {
            Command::AgentsRemove { master, agents, force }
        }
        CliCommand::Agents(Agents::List { master, output }) => Command::AgentsList { master, output },
        CliCommand::Login(command) => Command::Login(command),
        CliCommand::Quota(command) => Command::Quota(command),
        CliCommand::Cert(command) => Command::Cert(command),
        CliCommand::Token(command) => Command::Token(command),
        CliCommand::Datacenters(command) => Command::Datacenters(command),
        CliCommand::Members(command) => Command::Members(command),
        CliCommand::Recovery(command) => Command::Recovery(command),
        CliCommand::Explain { master, app } => Command::Explain { master, app },
        CliCommand::WhatIf { master, scenario } => Command::WhatIf { master, scenario },
        CliCommand::Rebalance { master, flags } => Command::Rebalance { master, flags },
        CliCommand::Completions { shell } => Command::Completions(shell),
        CliCommand::Man { dir } => Command::Man(dir),
        CliCommand::Secret(SecretCommand::OfApps(command)) => Command::Secrets(command),
        CliCommand::Secret(SecretCommand::Create) => Command::SecretCreate,
        CliCommand::Secret(SecretCommand::Agent { cluster_secret_file }) => {
            Command::SecretAgent { cluster_secret_file }
        }
        CliCommand::Proxy(flags) => Command::Proxy(flags),
        CliCommand::Hello { port } => Command::Hello { port },
    })
}

/// Prints a script that completes commands and flags in `shell`.
pub fn print_completions(shell: clap_complete::Shell) -> Result<(), ExitError> {
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut command(), "platformd", &mut script);
    commands::cluster::print_bytes(&script)
}

/// Writes a man page for each command to `dir`.
pub fn write_man_pages(dir: &Path) -> Result<(), ExitError> {
    let written = clap_mangen::generate_to(command(), dir);
    written.map_err(|error| {
        let text = format!("cannot write man pages to {}: {error}; {}", dir.display(), disk_advice(&error));
        ExitError::new(exit_code::FAILED, text)
    })
}

/// Commands that users run until a signal stops them.
const SERVERS: [&str; 3] = ["master", "agent", "dev"];

/// The command tree. The help of servers explains environment variables once instead of listing them for each flag.
fn command() -> clap::Command {
    Arguments::command().mut_subcommands(|command| {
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
