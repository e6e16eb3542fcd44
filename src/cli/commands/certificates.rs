//! `platformd cert`: the certificates of host names.

use std::path::{Path, PathBuf};
use std::time::Duration;

use hyper::Method;
use tokio::time::{Instant, sleep};

use crate::client::http::{MasterClient, encode_segment, get, send_request};
use crate::client::json::Json;
use crate::output::screen::Screen;
use crate::output::table::{Column, Width, column, format_table, rounded};
use crate::output::terminal::escape_line;
use crate::output::{now, print, print_note};
use crate::{ExitError, MasterAddress, OutputFormat, exit_code};
use platformd_base::transport::read_pem_file;
use platformd_core::api_types::certificates::{
    CertificateList, CertificateRequest, CertificateResult, CertificateSourceKind, HostCertificateInfo,
    OwnCertificateInfo,
};
use platformd_core::domain::Timestamp;

const PATH: &str = "/v1/certificates";

/// A chain has a few KiB.
const FILE_BYTES_MAX: u64 = 128 << 10;

/// Maximum number of reasons below the table.
const NOTES_MAX: usize = 20;

/// An order waits 90 s for the proxies, and two minutes each for the validation and the certificate.
const RENEWAL_TIME_MAX: Duration = Duration::from_secs(360);
const POLL_INTERVAL: Duration = Duration::from_millis(500);

const HOST_COLUMNS: &[Column<HostCertificateInfo>] = &[
    column("HOST", Width::Full, |row, _| row.host.clone()),
    column("CERTIFICATE", Width::Shrinks, |row, _| source(row)),
    column("EXPIRES", Width::Full, |row, now| expiry(row.expires_at.as_deref(), now)),
    column("APPS", Width::Shrinks, |row, _| row.apps.join(", ")),
];

const OWN_COLUMNS: &[Column<OwnCertificateInfo>] = &[
    column("ADDED AS", Width::Full, |row, _| row.name.clone()),
    column("EXPIRES", Width::Full, |row, now| {
        if row.is_key_lost { "key lost; add it again".to_owned() } else { expiry(Some(&row.expires_at), now) }
    }),
    column("NAMES", Width::Shrinks, |row, _| row.names.join(", ")),
];

#[derive(Clone, Debug, PartialEq, Eq, clap::Subcommand)]
pub enum CertCommand {
    /// Add a certificate of your own, or replace the one with the same first name
    #[command(after_help = "Example:\n  platformd cert add fullchain.pem --key privkey.pem")]
    Add {
        #[command(flatten)]
        master: MasterAddress,
        /// File with the certificate and those of its issuers (PEM)
        #[arg(value_name = "FILE")]
        chain: PathBuf,
        /// File with the private key (PEM) [default: the file of the chain]
        #[arg(long, value_name = "FILE")]
        key: Option<PathBuf>,
    },
    /// List host names with their certificates, and why browsers do not trust some
    #[command(alias = "ls")]
    List {
        #[command(flatten)]
        master: MasterAddress,
        /// Output format
        #[arg(short, long, value_enum, value_name = "FORMAT", default_value_t)]
        output: OutputFormat,
    },
    /// Order a certificate for a host name by ACME now, and print the outcome
    Renew {
        #[command(flatten)]
        master: MasterAddress,
        /// Host name of an app, such as shop.example.com
        host: String,
    },
    /// Delete a certificate of your own; its hosts get theirs by ACME or from the cluster's authority
    #[command(alias = "rm")]
    Delete {
        #[command(flatten)]
        master: MasterAddress,
        /// First name of the certificate, such as '*.example.com'
        name: String,
    },
}

pub async fn run(command: CertCommand) -> Result<(), ExitError> {
    match command {
        CertCommand::Add { master, chain, key } => {
            let is_combined = key.is_none();
            let key = read(key.as_ref().unwrap_or(&chain))?;
            if is_combined && !key.contains("PRIVATE KEY-----") {
                let text = format!("{} has no private key; pass its file with --key", chain.display());
                return Err(ExitError::new(exit_code::USAGE, text));
            }
            add(&master.connect()?, &CertificateRequest { chain: read(&chain)?, key }).await
        }
        CertCommand::List { master, output } => list(&master.connect()?, output).await,
        CertCommand::Renew { master, host } => renew(&master.connect()?, &host).await,
        CertCommand::Delete { master, name } => {
            let path = format!("{PATH}/{}", encode_segment(&name));
            let CertificateResult { certificate, .. } =
                send_request(&master.connect()?, Method::DELETE, &path, None).await?;
            print(&format!("deleted certificate {}\n", escape_line(&certificate.name)))
        }
    }
}

fn read(path: &Path) -> Result<String, ExitError> {
    read_pem_file(path, FILE_BYTES_MAX)
        .map_err(|error| ExitError::new(exit_code::USAGE, format!("cannot use {}: {error}", path.display())))
}

async fn add(master: &MasterClient, files: &CertificateRequest) -> Result<(), ExitError> {
    let CertificateResult { certificate, warnings } =
        send_request(master, Method::POST, PATH, Some(Json::of(files))).await?;
    let names = escape_line(&certificate.names.join(", "));
    print(&format!("added a certificate for {names}; it expires at {}\n", certificate.expires_at))?;
    warnings.iter().for_each(|warning| print_note(warning));
    Ok(())
}

async fn renew(master: &MasterClient, host: &str) -> Result<(), ExitError> {
    let path = format!("{PATH}/{}/renew", encode_segment(host));
    let mut info: HostCertificateInfo = send_request(master, Method::POST, &path, None).await?;
    let (host, deadline) = (escape_line(&info.host), Instant::now() + RENEWAL_TIME_MAX);
    let path = format!("{PATH}?app={}", info.apps.first().map_or("", String::as_str));
    let failed = |text: String| ExitError::new(exit_code::FAILED, text);
    print_note(&format!("ordering a certificate for {host}"));
    while info.is_ordering {
        if Instant::now() >= deadline {
            return Err(failed(format!(
                "the order for {host} has not ended, and goes on; 'platformd cert list' shows it"
            )));
        }
        sleep(POLL_INTERVAL).await;
        let list: CertificateList = get(master, &path).await?;
        let found = list.hosts.into_iter().find(|it| it.host == info.host);
        info = found.ok_or_else(|| failed(format!("the app no longer has the host name {host}")))?;
    }
    match (info.order_error, info.source, info.expires_at) {
        (None, Some(CertificateSourceKind::Acme), Some(expiry)) => {
            print(&format!("obtained a certificate for {host}; it expires at {expiry}\n"))
        }
        (error, ..) => {
            let why = error.or(info.message).unwrap_or_else(|| "it was cancelled".to_owned());
            Err(failed(format!("the order for {host} failed: {}", escape_line(&why))))
        }
    }
}

async fn list(master: &MasterClient, format: OutputFormat) -> Result<(), ExitError> {
    let list: CertificateList = get(master, PATH).await?;
    if format == OutputFormat::Json {
        return Json::of(&list).print();
    }
    let (now, screen) = (now(), Screen::stdout());
    let (hosts, own) = (&list.hosts, &list.own);
    let mut output = if hosts.is_empty() {
        "No app has a host name. Give it one with 'platformd update APP --host NAME'.\n".to_owned()
    } else {
        format_table(hosts, HOST_COLUMNS, now, format, &screen)
    };
    output.extend((list.hosts_omitted > 0).then(|| format!("and {} more\n", list.hosts_omitted)));
    output.extend(
        (!own.is_empty()).then(|| format!("\n{}", format_table(own, OWN_COLUMNS, now, format, &screen))),
    );
    let mut notes = list.hosts.iter().filter_map(|host| host.message.as_deref()).peekable();
    output.extend(notes.peek().map(|_| '\n'));
    output.extend(notes.by_ref().take(NOTES_MAX).map(|note| format!("{}\n", escape_line(note))));
    output.extend(notes.next().map(|_| "'platformd explain APP' has the reasons for the other hosts\n"));
    print(&output)
}

fn expiry(at: Option<&str>, now: Timestamp) -> String {
    match at.and_then(Timestamp::parse) {
        Some(at) if at > now => format!("in {}", rounded(at.since(now))),
        Some(_) => "expired".to_owned(),
        None => "-".to_owned(),
    }
}

fn source(host: &HostCertificateInfo) -> String {
    match host.source {
        Some(CertificateSourceKind::Own) => format!("own ({})", host.own.as_deref().unwrap_or_default()),
        Some(CertificateSourceKind::Acme) => "acme".to_owned(),
        Some(CertificateSourceKind::Cluster) => "cluster".to_owned(),
        None => "none".to_owned(),
    }
}
