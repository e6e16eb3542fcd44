//! `platformd agents`

use super::drain;
use crate::client::http::{MasterClient, get};
use crate::client::json::Json;
use crate::client::without_leader::{FindLocalMaster, look};
use crate::output::lists::format_agents;
use crate::output::screen::Screen;
use crate::output::{now, print};
use crate::{ChangeAddress, ExitError, MasterAddress, OutputFormat};
use platformd_core::api_types::agents::AgentList;

#[derive(Clone, Debug, PartialEq, clap::Subcommand)]
pub enum AgentsCommand {
    /// Drain agents: move their tasks to other agents and place no new ones on them
    Drain {
        #[command(flatten)]
        master: ChangeAddress,
        #[command(flatten)]
        flags: drain::DrainFlags,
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
        master: ChangeAddress,
        /// Ids or host names of the agents
        #[arg(required = true, value_name = "AGENT")]
        agents: Vec<String>,
        /// Remove agents even if they had tasks or persistent volumes; apps with volumes then wait for
        /// 'platformd volumes recover' or 'accept-loss'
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

pub(crate) async fn run(command: AgentsCommand, local: FindLocalMaster) -> Result<(), ExitError> {
    match command {
        AgentsCommand::Drain { master, flags } => drain::drain(&master.connect()?, &flags).await,
        AgentsCommand::Activate { master, agents } => drain::activate(&master.connect()?, &agents).await,
        AgentsCommand::Remove { master, agents, force } => {
            super::remove_agents::run(&master.connect()?, &agents, force).await
        }
        AgentsCommand::List { master, output } => {
            look(&master, &local, async |it| list(it, output).await).await
        }
    }
}

async fn list(master: &MasterClient, format: OutputFormat) -> Result<(), ExitError> {
    let response: Json = get(master, "/v1/agents").await?;
    if format == OutputFormat::Json {
        return response.print();
    }
    print(&format_agents(&response.decode::<AgentList>(master)?.agents, now(), format, &Screen::stdout()))
}
