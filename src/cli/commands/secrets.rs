//! `platformd secret`: the secrets of apps, and the recovery key.

mod set;

use std::io::Write as _;
use std::path::PathBuf;
use std::time::Duration;

use bytes::Bytes;
use hyper::{Method, StatusCode};
use tokio::time::{Instant, sleep};

use crate::client::attempts::outcome_unknown;
use crate::client::http::{MasterClient, Response, send, send_bytes};
use crate::client::json::Json;
use crate::output::screen::Screen;
use crate::output::table::{Column, Width, age, column, format_table};
use crate::output::{now, print, print_note};
use crate::{ChangeAddress, ExitError, FollowFlags, MasterAddress, OutputFormat, exit_code};
use platformd_core::api_types::secrets::{NewRecoveryKey, SecretInfo, SecretList, SecretStorage};
use platformd_core::domain::parse_secret_name;

/// What to print together with a new recovery key.
pub const RECOVERY_KEY_ADVICE: &str = "Keep the recovery key apart from the masters and the backups. It opens the \
    secrets in backups from now on if the cluster secret is lost or has changed, and is not shown again.";

const WRITE_TIMEOUT: Duration = Duration::from_secs(30);

/// How long a request is repeated while the masters elect a leader, or the leader creates the data key.
const RETRY_TIMEOUT: Duration = Duration::from_secs(10);
const RETRY_INTERVAL: Duration = Duration::from_millis(200);

const COLUMNS: &[Column<SecretInfo>] = &[
    column("NAME", Width::Full, |secret, _| secret.name.clone()),
    column("STORAGE", Width::Status, |secret, _| storage(secret).to_owned()),
    column("CHANGED", Width::Full, |secret, now| age(&secret.changed_at, now)),
    column("BY", Width::Full, |secret, _| secret.changed_by.clone().unwrap_or_default()),
    column("USED BY", Width::Shrinks, |secret, _| users(secret)),
];

#[derive(Clone, Debug, PartialEq, Eq, clap::Subcommand)]
#[allow(clippy::large_enum_variant, reason = "a process has only one")]
pub enum SecretCommand {
    #[command(flatten)]
    OfApps(AppSecretCommand),
    /// Print a new cluster secret, for masters only
    Create,
    /// Print the secret for agents, derived from a cluster secret; masters cannot use it
    Agent {
        /// File with the cluster secret
        #[arg(long, env = "PLATFORMD_CLUSTER_SECRET_FILE", value_name = "FILE")]
        cluster_secret_file: PathBuf,
    },
}

#[derive(Clone, Debug, PartialEq, Eq, clap::Subcommand)]
pub enum AppSecretCommand {
    /// Store standard input as a secret, and upgrade the apps that use it
    ///
    /// Every byte counts, also a final newline. On a terminal, asks for one line and does not show it.
    Set {
        #[command(flatten)]
        master: ChangeAddress,
        /// Path of the secret, such as /shop/db-password
        #[arg(required_unless_present = "from_file")]
        name: Option<String>,
        /// Store 32 random letters and digits instead, unless the secret exists
        #[arg(long)]
        generate: bool,
        /// Store a file instead; repeat it for values that belong together, such as a certificate and its key
        #[arg(long, value_name = "NAME=FILE", conflicts_with_all = ["name", "generate"])]
        from_file: Vec<String>,
        #[command(flatten)]
        follow: FollowFlags,
        /// Catches a value on the command line, so that no error repeats it.
        #[arg(hide = true)]
        unexpected: Vec<String>,
    },
    /// List secrets and who uses them, without their values
    #[command(alias = "ls")]
    List {
        #[command(flatten)]
        master: MasterAddress,
        /// Output format
        #[arg(short, long, value_enum, value_name = "FORMAT", default_value_t)]
        output: OutputFormat,
    },
    /// Delete a secret
    #[command(alias = "rm")]
    Delete {
        #[command(flatten)]
        master: MasterAddress,
        /// Path of the secret
        name: String,
        /// Delete it although it is used; apps keep its last value
        #[arg(long)]
        force: bool,
    },
    /// Print a new recovery key, which opens the secrets in later backups
    RecoveryKey {
        #[command(flatten)]
        master: MasterAddress,
        /// Replace the cluster's recovery key; earlier backups still need the earlier one
        #[arg(long)]
        replace: bool,
        /// If no cluster secret opens the secrets, give them up, so that they can be set again
        #[arg(long)]
        discard_secrets: bool,
    },
}

pub async fn run(command: AppSecretCommand) -> Result<(), ExitError> {
    match command {
        AppSecretCommand::Set { unexpected, .. } if !unexpected.is_empty() => Err(usage(
            "the value is read from standard input, since other users can see arguments: platformd secret set NAME \
             < FILE",
        )),
        AppSecretCommand::Set { master, name: Some(name), generate: true, follow, .. } => {
            set::generate(&master.connect()?, &parse_name(&name)?, &follow).await
        }
        AppSecretCommand::Set { master, name: Some(name), follow, .. } => {
            let (master, name) = (master.connect()?, parse_name(&name)?);
            let value = set::read_value(&name)?;
            set::set(&master, vec![(name, value)], &follow).await
        }
        AppSecretCommand::Set { master, from_file, follow, .. } => {
            let values = from_file.iter().map(|flag| set::read_file(flag)).collect::<Result<_, _>>()?;
            set::set(&master.connect()?, values, &follow).await
        }
        AppSecretCommand::List { master, output } => list(&master.connect()?, output).await,
        AppSecretCommand::Delete { master, name, force } => {
            delete(&master.connect()?, &parse_name(&name)?, force).await
        }
        AppSecretCommand::RecoveryKey { master, replace, discard_secrets } => {
            let key = request_recovery_key(&master.connect()?, replace, discard_secrets).await?;
            let text = "the cluster has a recovery key; if it is lost or exposed, repeat with --replace";
            print(&format!("{}\n", key.ok_or_else(|| ExitError::new(exit_code::FAILED, text))?))?;
            print_note(RECOVERY_KEY_ADVICE);
            Ok(())
        }
    }
}

fn usage(text: impl Into<String>) -> ExitError {
    ExitError::new(exit_code::USAGE, text.into())
}

fn parse_name(text: &str) -> Result<String, ExitError> {
    parse_secret_name(text).map_err(usage)
}

async fn list(master: &MasterClient, format: OutputFormat) -> Result<(), ExitError> {
    let response: Json = send(master, Method::GET, "/v1/secrets", None).await?.into_result(master)?;
    if format == OutputFormat::Json {
        return response.print();
    }
    let list: SecretList = response.decode(master)?;
    if list.secrets.is_empty() {
        print("No secrets. Create one with 'platformd secret set NAME'.\n")?;
    } else {
        print(&format_table(&list.secrets, COLUMNS, now(), format, &Screen::stdout()))?;
    }
    print_warnings(&list.warnings);
    Ok(())
}

fn users(secret: &SecretInfo) -> String {
    let describe = |app: &String| {
        if secret.apps_with_earlier_value.contains(app) {
            format!("{app} (earlier value)")
        } else {
            app.clone()
        }
    };
    let mut users: Vec<String> = secret.apps.iter().map(describe).collect();
    users.extend(secret.jobs.iter().map(|job| format!("job {job}")));
    users.extend((secret.users_omitted > 0).then(|| format!("{} more", secret.users_omitted)));
    users.join(", ")
}

fn storage(secret: &SecretInfo) -> &'static str {
    match secret.storage {
        SecretStorage::Encrypted => "encrypted",
        SecretStorage::Clear => "clear",
        SecretStorage::Unreadable => "unreadable",
    }
}

async fn delete(master: &MasterClient, name: &str, force: bool) -> Result<(), ExitError> {
    let response = send(master, Method::DELETE, &format!("/v1/secrets{name}?force={force}"), None).await?;
    let is_used = response.status == StatusCode::CONFLICT;
    response.check(master).map_err(|error| {
        let advice = if is_used { " To do so, repeat with --force." } else { "" };
        ExitError { message: error.message + advice, ..error }
    })?;
    print(&format!("{name}: deleted\n"))
}

/// Returns `None` if the cluster has a recovery key and `replace` is off.
pub async fn create_recovery_key(master: &MasterClient, replace: bool) -> Result<Option<String>, ExitError> {
    request_recovery_key(master, replace, false).await
}

async fn request_recovery_key(
    master: &MasterClient,
    replace: bool,
    discard_secrets: bool,
) -> Result<Option<String>, ExitError> {
    let path = format!("/v1/recovery-key?replace={replace}&discardSecrets={discard_secrets}");
    let response = send_patiently(master, Method::POST, &path, Bytes::new()).await?;
    Ok(response.into_result::<NewRecoveryKey>(master)?.recovery_key)
}

async fn send_patiently(
    master: &MasterClient,
    method: Method,
    path: &str,
    body: Bytes,
) -> Result<Response, ExitError> {
    let (until, mut may_have_changed) = (Instant::now() + RETRY_TIMEOUT, false);
    loop {
        let raw = match send_bytes(master, method.clone(), path, body.clone(), WRITE_TIMEOUT).await {
            Err(_) if may_have_changed => {
                return Err(outcome_unknown(&format!("master {} does not respond", master.url)));
            }
            raw => raw?,
        };
        let response = Response::new(raw.status, &raw.headers, &raw.body);
        let is_temporary = [StatusCode::BAD_GATEWAY, StatusCode::SERVICE_UNAVAILABLE].contains(&raw.status);
        if !is_temporary || Instant::now() >= until {
            return response.after_attempts(master, may_have_changed);
        }
        may_have_changed |= !method.is_safe() && !response.rules_out_change();
        sleep(RETRY_INTERVAL).await;
    }
}

fn print_warnings(warnings: &[String]) {
    for warning in warnings {
        let _ = writeln!(std::io::stderr(), "warning: {}", crate::output::terminal::escape_line(warning));
    }
}
