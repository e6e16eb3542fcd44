//! `platformd notify`: the webhooks that get the cluster's messages, and its heartbeats.

use hyper::{Method, Uri};

use super::login::prompt;
use crate::client::http::{MasterClient, encode_segment, get, send_change, send_request};
use crate::client::json::Json;
use crate::output::screen::Screen;
use crate::output::table::{Column, Width, age, column, format_table};
use crate::output::terminal::escape_line;
use crate::output::{now, print};
use crate::{ExitError, MasterAddress, OutputFormat, exit_code};
use platformd_core::api_types::notifications::{ReceiverInfo, ReceiverList, ReceiverRequest};
use platformd_core::domain::ReceiverKind;

const PATH: &str = "/v1/receivers";
/// Masters have the same limit.
const URL_BYTES_MAX: usize = 2048;
const NONE: &str = "there are no receivers; add one with 'platformd notify add URL'";

const COLUMNS: &[Column<ReceiverInfo>] = &[
    column("NAME", Width::Shrinks, |it, _| it.name.clone()),
    column("KIND", Width::Full, |it, _| it.kind.as_str().to_owned()),
    column("SERVER", Width::Shrinks, |it, _| it.origin.clone()),
    column("LAST ATTEMPT", Width::Full, |it, now| match (&it.last_attempt_at, &it.failure) {
        (None, _) => "none by this leader".to_owned(),
        (Some(at), None) => format!("delivered {} ago", age(at, now)),
        (Some(at), Some(failure)) => format!("failed {} ago: {failure}", age(at, now)),
    }),
];

#[derive(Clone, Debug, PartialEq, Eq, clap::Subcommand)]
pub enum NotifyCommand {
    /// Add the URL of a webhook, such as one of Slack, Mattermost or Discord
    #[command(after_help = "Examples:\n  platformd notify add https://chat.example.com/hooks/abc\n  \
                            platformd notify add --heartbeat https://monitor.example.com/ping/abc")]
    Add {
        #[command(flatten)]
        master: MasterAddress,
        /// URL, which is stored as a secret [default: ask for it, or read the standard input]
        #[arg(id = "receiver_url", value_name = "URL")]
        url: Option<String>,
        /// Name of the receiver; an existing one gets the new URL [default: the host of the URL]
        #[arg(long)]
        name: Option<String>,
        /// Send no messages, but a GET request each minute, so that a service notices if the cluster is gone
        #[arg(long)]
        heartbeat: bool,
    },
    /// Send a test message, and show whether it has arrived
    Test {
        #[command(flatten)]
        master: MasterAddress,
        /// Name of a receiver [default: all]
        name: Option<String>,
    },
    /// List receivers without their URLs
    #[command(alias = "ls")]
    List {
        #[command(flatten)]
        master: MasterAddress,
        /// Output format
        #[arg(short, long, value_enum, value_name = "FORMAT", default_value_t)]
        output: OutputFormat,
    },
    /// Remove a receiver
    #[command(aliases = ["rm", "delete"])]
    Remove {
        #[command(flatten)]
        master: MasterAddress,
        /// Name of the receiver
        name: String,
    },
}

pub async fn run(command: NotifyCommand) -> Result<(), ExitError> {
    match command {
        NotifyCommand::Add { master, url, name, heartbeat } => {
            let kind = if heartbeat { ReceiverKind::Heartbeat } else { ReceiverKind::Webhook };
            add(&master.connect()?, url, name, kind).await
        }
        NotifyCommand::Test { master, name } => test(&master.connect()?, name).await,
        NotifyCommand::List { master, output } => list(&master.connect()?, output).await,
        NotifyCommand::Remove { master, name } => {
            let _: ReceiverInfo =
                send_request(&master.connect()?, Method::DELETE, &path(&name), None).await?;
            print(&format!("removed {name}\n"))
        }
    }
}

fn path(name: &str) -> String {
    format!("{PATH}/{}", encode_segment(name))
}

async fn read(master: &MasterClient) -> Result<Json, ExitError> {
    get(master, PATH).await
}

async fn add(
    master: &MasterClient,
    url: Option<String>,
    name: Option<String>,
    kind: ReceiverKind,
) -> Result<(), ExitError> {
    let ReceiverList { receivers } = read(master).await?.decode(master)?;
    let url = match url {
        Some(url) => url,
        None => prompt::read_hidden("URL", "URL: ", URL_BYTES_MAX).await?.unwrap_or_default(),
    };
    let url = url.trim().to_owned();
    let uri = url.parse::<Uri>().ok().filter(|uri| uri.scheme().is_some());
    let Some(host) = uri.as_ref().and_then(Uri::host) else {
        return Err(ExitError::new(
            exit_code::USAGE,
            "the URL is invalid; expected one such as https://HOST/PATH",
        ));
    };
    let host = host.replace(['[', ']'], "").replace(':', "-");
    // Two channels of one chat have the same host.
    if name.is_none() && receivers.iter().any(|it| it.name == host) {
        let text = format!(
            "there is a receiver {host}; pass --name with a new name, or --name {host} to replace it"
        );
        return Err(ExitError::new(exit_code::FAILED, text));
    }
    let name = name.unwrap_or(host);
    send_change(master, Method::PUT, &path(&name), Some(Json::of(&ReceiverRequest { url, kind })))
        .await?
        .check(master)?;
    print(&format!("added the {} {name}; 'platformd notify test' tries it\n", kind.as_str()))
}

async fn test(master: &MasterClient, name: Option<String>) -> Result<(), ExitError> {
    let ReceiverList { receivers } = read(master).await?.decode(master)?;
    let names = name.map_or_else(|| receivers.into_iter().map(|it| it.name).collect(), |name| vec![name]);
    let mut result = if names.is_empty() { Err(ExitError::new(exit_code::FAILED, NONE)) } else { Ok(()) };
    for name in names {
        let ReceiverInfo { failure, .. } =
            send_request(master, Method::POST, &(path(&name) + "/test"), None).await?;
        print(&format!("{name}: {}\n", escape_line(failure.as_deref().unwrap_or("delivered"))))?;
        if failure.is_some() {
            let text = format!(
                "{name} did not take the message; if its URL is wrong, correct it with 'platformd notify add URL --name {name}'"
            );
            result = Err(ExitError::new(exit_code::FAILED, text));
        }
    }
    result
}

async fn list(master: &MasterClient, format: OutputFormat) -> Result<(), ExitError> {
    let response = read(master).await?;
    if format == OutputFormat::Json {
        return response.print();
    }
    let ReceiverList { receivers } = response.decode(master)?;
    if receivers.is_empty() {
        return print("No receivers. Add one with 'platformd notify add URL'.\n");
    }
    print(&format_table(&receivers, COLUMNS, now(), format, &Screen::stdout()))
}
