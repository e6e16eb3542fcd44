//! `platformd token`: creates, lists and revokes API tokens.

use std::time::Duration;

use clap::Subcommand;
use hyper::Method;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::client::{now, print, print_note};
use super::http::{MasterClient, encode_segment, send_request};
use super::screen::Screen;
use super::table::{Column, Width, column, format_table, rounded, text};
use super::{ExitError, MasterAddress, OutputFormat, exit_code};
use crate::api::wire::access::{NewToken, TokenInfo, TokenList, TokenRequest};
use crate::domain::{AccessRole, Scope, Timestamp};
use crate::settings::parse_duration;
use crate::state::ClusterState;

const PATH: &str = "/v1/tokens";

/// Of the rows from [`cells`].
const COLUMNS: &[Column] = &[
    column("NAME", Width::Shrinks, |row, _| text(row, "/0")),
    column("ROLE", Width::Full, |row, _| text(row, "/1")),
    column("SCOPE", Width::Shrinks, |row, _| text(row, "/2")),
    column("EXPIRES", Width::Full, |row, _| text(row, "/3")),
    column("LAST USED", Width::Full, |row, _| text(row, "/4")),
    column("CREATED", Width::WideOnly, |row, _| text(row, "/5")),
    column("CREATED BY", Width::WideOnly, |row, _| text(row, "/6")),
];

#[derive(Clone, Debug, PartialEq, Subcommand)]
pub enum TokenCommand {
    /// Create a token and print it; it cannot be shown again
    #[command(after_help = "Examples:\n  \
                            platformd token create shop-ci --role deployer --scope /shop --ttl 90d\n  \
                            platformd token create prometheus --role viewer")]
    Create {
        #[command(flatten)]
        master: MasterAddress,
        /// Name of the token in events and in the audit log
        name: String,
        /// 'viewer' reads, 'deployer' also changes apps, jobs, keys and secrets, 'admin' may do everything
        #[arg(long, value_name = "ROLE")]
        role: AccessRole,
        /// Limit the token to a group, such as /shop: its apps and secrets, jobs shop.* and keys shop/*
        #[arg(long, value_name = "GROUP")]
        scope: Option<Scope>,
        /// Let the token expire after this time, such as 12h or 90d [default: never]
        #[arg(long, value_name = "TIME", value_parser = parse_duration)]
        ttl: Option<Duration>,
    },
    /// List tokens with their last use
    #[command(alias = "ls")]
    List {
        #[command(flatten)]
        master: MasterAddress,
        /// Output format; 'wide' adds columns
        #[arg(short, long, value_enum, value_name = "FORMAT", default_value_t)]
        output: OutputFormat,
    },
    /// Revoke a token, and end its open requests
    Revoke {
        #[command(flatten)]
        master: MasterAddress,
        name: String,
    },
}

pub async fn run(
    command: TokenCommand,
    connect: impl Fn(MasterAddress) -> Result<MasterClient, ExitError>,
) -> Result<(), ExitError> {
    match command {
        TokenCommand::Create { master, name, role, scope, ttl } => {
            let ttl_seconds = ttl.map(|ttl| ttl.as_secs());
            create(&connect(master)?, &TokenRequest { name, role, scope, ttl_seconds }).await
        }
        TokenCommand::List { master, output } => list(&connect(master)?, output).await,
        TokenCommand::Revoke { master, name } => {
            let path = format!("{PATH}/{}", encode_segment(&name));
            let revoked: TokenInfo =
                decode(send_request(&connect(master)?, Method::DELETE, &path, None).await?)?;
            print(&format!("revoked token {}\n", revoked.name))
        }
    }
}

fn decode<T: DeserializeOwned>(body: Value) -> Result<T, ExitError> {
    serde_json::from_value(body).map_err(|error| {
        ExitError::new(exit_code::FAILED, format!("unexpected response of the master: {error}"))
    })
}

/// Standard output gets only the token, so that scripts can capture it.
async fn create(master: &MasterClient, request: &TokenRequest) -> Result<(), ExitError> {
    let NewToken { token, info } =
        decode(send_request(master, Method::POST, PATH, Some(json!(request))).await?)?;
    print(&format!("{token}\n"))?;
    let scope = info.scope.map_or_else(|| "the whole cluster".to_owned(), |scope| scope.to_string());
    let expiry = info.expires_at.map_or_else(|| "never expires".to_owned(), |at| format!("expires at {at}"));
    print_note(&format!(
        "token {} is {} of {scope} and {expiry}; it is not shown again",
        info.name, info.role
    ));
    Ok(())
}

async fn list(master: &MasterClient, format: OutputFormat) -> Result<(), ExitError> {
    let body = send_request(master, Method::GET, PATH, None).await?;
    if format == OutputFormat::Json {
        return print(&format!("{body:#}\n"));
    }
    let (TokenList { tokens }, now) = (decode(body)?, now());
    let rows: Vec<Value> = tokens.iter().map(|token| json!(cells(token, now))).collect();
    print(&format_table(&rows, COLUMNS, now, format, &Screen::stdout()))
}

fn cells(token: &TokenInfo, now: Timestamp) -> [String; 7] {
    let time = |at: Option<&str>| match at.and_then(Timestamp::parse) {
        Some(at) => format!("{} ago", rounded(now.since(at))),
        None => "never".to_owned(),
    };
    let expires = match token.expires_at.as_deref().and_then(Timestamp::parse) {
        _ if token.is_expired => "expired".to_owned(),
        Some(at) => format!("in {}", rounded(at.since(now))),
        None => "never".to_owned(),
    };
    [
        token.name.clone(),
        token.role.to_string(),
        token.scope.as_ref().map_or("-", Scope::as_str).to_owned(),
        expires,
        time(token.last_used_at.as_deref()),
        time(Some(&token.created_at)),
        token.created_by.clone().unwrap_or_else(|| "-".to_owned()),
    ]
}

/// What a user must know after the cluster has gone back to `state`. Empty if it has no tokens.
pub(super) fn warning_after_restore(state: &ClusterState) -> &'static str {
    if state.tokens.is_empty() {
        return "";
    }
    "Warning: tokens that were revoked since then are valid again, and newer ones are gone. Check 'platformd token list'.\n"
}
