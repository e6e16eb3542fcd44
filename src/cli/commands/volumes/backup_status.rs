//! `platformd backup status` and `backup accept`.

use hyper::Method;

use super::backups::{describe_target, name_of, notes, summary, verified};
use super::body_of;
use crate::client::http::{MasterClient, get, send};
use crate::client::json::Json;
use crate::output::screen::Screen;
use crate::output::table::{Column, Width, column, format_table};
use crate::output::{now, print};
use crate::{ExitError, MasterAddress, OutputFormat, exit_code};
use platformd_core::api_types::volume_backups::{
    AcceptedFindings, BackupOverview, BackupRequest, BackupStatus,
};
use platformd_core::domain::format_size;

const STATUS_PATH: &str = "/v1/backup-status";

#[derive(Clone, Debug, PartialEq, Eq, clap::Subcommand)]
pub enum BackupStatusCommand {
    /// Show whether the state and each volume are backed up, and what is left out; exit with 1 unless all is well
    Status {
        #[command(flatten)]
        master: MasterAddress,
        /// Output format
        #[arg(short, long, value_enum, value_name = "FORMAT", default_value_t)]
        output: OutputFormat,
    },
    /// Accept that a volume has shrunk or backups were lost; earlier backups then expire, and damaged ones are deleted
    Accept {
        #[command(flatten)]
        master: MasterAddress,
        /// An app, a project or a volume [default: the cluster's state]
        name: Option<String>,
    },
}

impl BackupStatusCommand {
    pub async fn run(self) -> Result<(), ExitError> {
        match self {
            Self::Status { master, output } => show(&master.connect()?, output).await,
            Self::Accept { master, name } => accept(&master.connect()?, name).await,
        }
    }
}

struct BackedUpData {
    name: String,
    status: BackupStatus,
}

const COLUMNS: &[Column<BackedUpData>] = &[
    column("DATA", Width::Shrinks, |data, _| data.name.clone()),
    column("BACKUP", Width::Full, |data, now| summary(Some(&data.status), now)),
    column("SIZE", Width::Full, |data, _| {
        data.status.latest.as_ref().map(|it| format_size(it.bytes)).unwrap_or_default()
    }),
    column("VERIFIED", Width::Full, |data, now| {
        verified(Some(&data.status), now).unwrap_or_else(|| "never".to_owned())
    }),
];

async fn show(master: &MasterClient, format: OutputFormat) -> Result<(), ExitError> {
    let overview: BackupOverview = get(master, STATUS_PATH).await?;
    if format == OutputFormat::Json {
        Json::of(&overview).print()?;
    } else {
        print(&describe(&overview, format))?;
    }
    let advice = if overview.is_complete {
        return Ok(());
    } else if overview.target.url.is_none() {
        "run 'platformd volumes backup-to URL'"
    } else if overview.target.read_only {
        "run 'platformd volumes backup-to URL --read-only=false' with a store for this cluster"
    } else if overview.left_out.iter().any(|it| !it.is_intended) {
        "put the data that is left out into volumes, or set backup.enabled to false for its apps"
    } else {
        "follow the advice above, or else run 'platformd volumes backup'"
    };
    Err(ExitError::new(exit_code::FAILED, format!("not everything is backed up; {advice}")))
}

fn describe(overview: &BackupOverview, format: OutputFormat) -> String {
    let BackupOverview { target, volumes, .. } = overview;
    let row = |name, status: &Option<BackupStatus>| BackedUpData {
        name,
        status: status.clone().unwrap_or_default(),
    };
    let mut rows = vec![row("the cluster's state".to_owned(), &target.cluster)];
    rows.extend(volumes.iter().map(|it| row(format!("volume {}", name_of(it)), &it.backup)));
    let mut lines: Vec<String> = describe_target(target).lines().take(1).map(str::to_owned).collect();
    lines.extend(target.next_at.iter().map(|at| format!("The next one starts at {at}.")));
    lines.push(format!("\n{}", format_table(&rows, COLUMNS, now(), format, &Screen::stdout())));
    for BackedUpData { name, status } in &rows {
        lines.extend(status.failure.iter().map(|why| format!("{name}: the last attempt has failed: {why}")));
        lines.extend(status.is_overdue.then(|| format!("{name}: its backup is overdue")));
        lines.extend(notes(status).iter().map(|note| format!("{name}: {note}")));
    }
    lines.push("Left out:".to_owned());
    for data in &overview.left_out {
        let mark = if data.is_intended { "" } else { " (unprotected)" };
        lines.push(format!("  {}: {}{mark}", data.app, data.description));
    }
    lines
        .push("  images that the masters store, and files of the machines such as /etc/platformd".to_owned());
    lines.extend((overview.omitted > 0).then(|| format!("{} more entries are not shown.", overview.omitted)));
    lines.extend(overview.is_complete.then(|| "Everything else is backed up.".to_owned()));
    lines.join("\n") + "\n"
}

async fn accept(master: &MasterClient, name: Option<String>) -> Result<(), ExitError> {
    let (path, body) = (format!("{STATUS_PATH}/accept"), Json::of(&BackupRequest { name }));
    let AcceptedFindings { findings } =
        body_of(master, send(master, Method::POST, &path, Some(body)).await?)?;
    findings.iter().try_for_each(|finding| print(&format!("accepted that {finding}\n")))
}
