//! `platformd registry`: the logins with which all agents pull images.

use hyper::Method;

use super::login::prompt;
use crate::client::http::{MasterClient, encode_segment, get, send_change, send_request};
use crate::client::json::Json;
use crate::output::screen::Screen;
use crate::output::table::{Column, Width, age, column, format_table};
use crate::output::{now, print};
use crate::{ExitError, MasterAddress, OutputFormat, exit_code};
use platformd_core::api_types::settings::{RegistryInfo, RegistryList, RegistryRequest};
use platformd_core::domain::parse_registry;

const PATH: &str = "/v1/registries";
/// Masters have the same limit.
const PASSWORD_BYTES_MAX: usize = 16 << 10;

const COLUMNS: &[Column<RegistryInfo>] = &[
    column("REGISTRY", Width::Shrinks, |it, _| it.registry.clone()),
    column("USER", Width::Shrinks, |it, _| it.username.clone()),
    column("AGE", Width::Full, |it, now| age(&it.changed_at, now)),
    column("BY", Width::Shrinks, |it, _| it.changed_by.clone().unwrap_or_default()),
];

#[derive(Clone, Debug, PartialEq, Eq, clap::Subcommand)]
pub enum RegistryCommand {
    /// Store a login for all agents; asks for the password, or reads it from the standard input
    #[command(after_help = "Example:\n  platformd registry login ghcr.io --username ci < token.txt")]
    Login {
        #[command(flatten)]
        master: MasterAddress,
        /// Host of the registry, as in the names of its images
        #[arg(default_value = "docker.io", value_parser = parse_registry)]
        registry: String,
        /// Name of the user at the registry
        #[arg(short, long, value_name = "NAME")]
        username: String,
        /// Has no effect; scripts for 'docker login' pass it
        #[arg(long, hide = true)]
        password_stdin: bool,
    },
    /// Delete a login from the cluster and from its agents
    Logout {
        #[command(flatten)]
        master: MasterAddress,
        /// Host of the registry
        #[arg(default_value = "docker.io", value_parser = parse_registry)]
        registry: String,
    },
    /// List logins without their passwords
    #[command(alias = "ls")]
    List {
        #[command(flatten)]
        master: MasterAddress,
        /// Output format
        #[arg(short, long, value_enum, value_name = "FORMAT", default_value_t)]
        output: OutputFormat,
    },
}

pub async fn run(command: RegistryCommand) -> Result<(), ExitError> {
    match command {
        RegistryCommand::Login { master, registry, username, .. } => {
            log_in(&master.connect()?, &registry, username).await
        }
        RegistryCommand::Logout { master, registry } => {
            let _: RegistryInfo =
                send_request(&master.connect()?, Method::DELETE, &path(&registry), None).await?;
            print(&format!("deleted the login to {registry}\n"))
        }
        RegistryCommand::List { master, output } => list(&master.connect()?, output).await,
    }
}

fn path(registry: &str) -> String {
    format!("{PATH}/{}", encode_segment(registry))
}

async fn log_in(master: &MasterClient, registry: &str, username: String) -> Result<(), ExitError> {
    let password =
        prompt::read_hidden("password", "Password: ", PASSWORD_BYTES_MAX).await?.ok_or_else(|| {
            ExitError::new(
                exit_code::USAGE,
                "the password is empty; type it, or pass it on the standard input",
            )
        })?;
    let body = Some(Json::of(&RegistryRequest { username, password }));
    send_change(master, Method::PUT, &path(registry), body).await?.check(master)?;
    print(&format!(
        "stored the login to {registry}; it was not tried, and agents use it for their next pull\n"
    ))
}

async fn list(master: &MasterClient, format: OutputFormat) -> Result<(), ExitError> {
    let response: Json = get(master, PATH).await?;
    if format == OutputFormat::Json {
        return response.print();
    }
    let RegistryList { registries } = response.decode(master)?;
    if registries.is_empty() {
        return print("No logins. Add one with 'platformd registry login REGISTRY --username NAME'.\n");
    }
    print(&format_table(&registries, COLUMNS, now(), format, &Screen::stdout()))
}
