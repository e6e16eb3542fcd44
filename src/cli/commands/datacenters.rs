//! `platformd datacenters`: links this cluster to others.

use std::path::{Path, PathBuf};

use clap::Subcommand;
use hyper::Method;

use super::login::prompt::read_token;
use crate::args::SecretArgument;
use crate::client::http::{MasterClient, get, send_request};
use crate::client::json::Json;
use crate::output::screen::Screen;
use crate::output::table::{Column, Width, column, format_table, rounded};
use crate::output::{now, print, print_note};
use crate::{ExitError, MasterAddress, OutputFormat, exit_code};
use platformd_base::transport::CA_FILE_BYTES_MAX;
use platformd_base::transport::read_pem_file;
use platformd_core::api_types::datacenters::{
    DATACENTERS_PATH, DatacenterInfo, DatacenterList, DatacenterStatus, LinkRequest, RemovedLink,
};
use platformd_core::domain::{DatacenterName, Timestamp};

const COLUMNS: &[Column<DatacenterInfo>] = &[
    column("NAME", Width::Full, |row, _| row.name.clone()),
    column("STATUS", Width::Status, |row, _| status(row).to_owned()),
    column("ROUND TRIP", Width::Full, |row, _| round_trip(row).unwrap_or_default()),
    column("LAST CONTACT", Width::Full, last_contact),
    column("URLS", Width::Shrinks, |row, _| row.urls.join(",")),
];

const ADD_EXAMPLE: &str = "Example, with a context for each datacenter:\n  \
    platformd ca --context dc2 > dc2.pem\n  \
    platformd token create from-dc1 --role deployer --context dc2 |\n      \
    platformd datacenters add dc2 https://10.2.0.1:8443 --token - --ca-file dc2.pem --context dc1";

#[derive(Clone, Debug, PartialEq, Subcommand)]
pub enum DatacentersCommand {
    /// Add the link to another datacenter, or replace its URLs and token
    ///
    /// Callers get no more rights over there than they have here, and than the token has. A link leads in one direction.
    #[command(after_help = ADD_EXAMPLE, mut_arg("ca_file", |argument| argument.long("master-ca-file")))]
    Add {
        #[command(flatten)]
        master: MasterAddress,
        /// The --datacenter of its masters
        name: DatacenterName,
        /// HTTPS addresses of its masters
        #[arg(value_name = "URL[,URL]")]
        urls: String,
        /// A token of that datacenter, or - to read it from the standard input, where other users cannot see it
        #[arg(long, value_name = "TOKEN")]
        token: Option<SecretArgument>,
        /// File with the certificates (PEM) to trust for its masters [default: those of this cluster's machines]
        #[arg(long = "ca-file", value_name = "FILE")]
        link_ca_file: Option<PathBuf>,
    },
    /// List datacenters, whether they are reachable, and the round trip to each
    #[command(alias = "ls")]
    List {
        #[command(flatten)]
        master: MasterAddress,
        /// Output format
        #[arg(short, long, value_enum, value_name = "FORMAT", default_value_t)]
        output: OutputFormat,
    },
    /// Remove the link to a datacenter; its names no longer resolve
    Remove(LinkFlags),
    /// Cut a link in both directions, as an outage would
    Disconnect(LinkFlags),
    /// Restore a link that was disconnected
    Reconnect(LinkFlags),
}

#[derive(Clone, Debug, PartialEq, clap::Args)]
pub struct LinkFlags {
    #[command(flatten)]
    master: MasterAddress,
    /// Name of the other datacenter
    name: DatacenterName,
}

pub async fn run(command: DatacentersCommand) -> Result<(), ExitError> {
    match command {
        DatacentersCommand::Add { master, name, urls, token, link_ca_file } => {
            let master = master.connect()?;
            let request = LinkRequest {
                urls: urls.split(',').map(|url| url.trim().to_owned()).collect(),
                certificates: link_ca_file.as_deref().map(read_certificates).transpose()?,
                token: match token {
                    Some(SecretArgument(token)) if token == "-" => {
                        let empty = || ExitError::new(exit_code::USAGE, "the standard input has no token");
                        Some(read_token().await?.ok_or_else(empty)?)
                    }
                    token => token.map(|token| token.0),
                },
            };
            change(&master, Method::PUT, name.as_str(), Some(Json::of(&request))).await
        }
        DatacentersCommand::List { master, output } => list(&master.connect()?, output).await,
        DatacentersCommand::Remove(LinkFlags { master, name }) => {
            let path = format!("{DATACENTERS_PATH}/{name}");
            let removed: RemovedLink = send_request(&master.connect()?, Method::DELETE, &path, None).await?;
            print(&format!("removed the link to {}; revoke its token there\n", removed.name))
        }
        DatacentersCommand::Disconnect(LinkFlags { master, name }) => {
            change(&master.connect()?, Method::POST, &format!("{name}/disconnect"), None).await
        }
        DatacentersCommand::Reconnect(LinkFlags { master, name }) => {
            change(&master.connect()?, Method::POST, &format!("{name}/reconnect"), None).await
        }
    }
}

fn read_certificates(file: &Path) -> Result<String, ExitError> {
    read_pem_file(file, CA_FILE_BYTES_MAX).map_err(|error| {
        ExitError::new(exit_code::USAGE, format!("cannot use --ca-file {}: {error}", file.display()))
    })
}

/// Prints the status of the link afterwards.
async fn change(
    master: &MasterClient,
    method: Method,
    path: &str,
    body: Option<Json>,
) -> Result<(), ExitError> {
    let link: DatacenterInfo =
        send_request(master, method, &format!("{DATACENTERS_PATH}/{path}"), body).await?;
    let round_trip =
        round_trip(&link).map(|time| format!(", with a round trip of {time}")).unwrap_or_default();
    print(&format!("datacenter {} is {}{round_trip}\n", link.name, status(&link)))?;
    note_problem(&link);
    Ok(())
}

async fn list(master: &MasterClient, format: OutputFormat) -> Result<(), ExitError> {
    let list: Json = get(master, DATACENTERS_PATH).await?;
    if format == OutputFormat::Json {
        return list.print();
    }
    let DatacenterList { datacenters } = list.decode(master)?;
    print(&format_table(&datacenters, COLUMNS, now(), format, &Screen::stdout()))?;
    datacenters.iter().for_each(note_problem);
    Ok(())
}

fn note_problem(link: &DatacenterInfo) {
    if let Some(problem) = link.problem.as_ref().filter(|_| link.status == DatacenterStatus::Unreachable) {
        print_note(&format!("{}: {problem}", link.name));
    }
}

fn status(row: &DatacenterInfo) -> &'static str {
    if row.is_local { "local" } else { row.status.as_str() }
}

fn round_trip(row: &DatacenterInfo) -> Option<String> {
    row.round_trip_millis.map(|millis| format!("{millis:.1} ms"))
}

fn last_contact(row: &DatacenterInfo, now: Timestamp) -> String {
    let at = row.last_contact_at.as_deref().and_then(Timestamp::parse);
    at.map(|at| format!("{} ago", rounded(now.since(at)))).unwrap_or_default()
}
