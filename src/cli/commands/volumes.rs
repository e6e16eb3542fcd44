//! `platformd volumes`, and what other commands say about the persistent volumes that they affect.

pub mod backup_status;
mod backups;
mod moves;
mod recover;
mod transfer;

use std::path::PathBuf;

use hyper::Method;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde::de::DeserializeOwned;

use crate::apps::parse_name;
use crate::client::http::{self, MasterClient, Response, error_message, send, send_change};
use crate::client::json::Json;
use crate::follow::awaited::{Subject, follow_work};
use crate::output::screen::{Screen, confirm};
use crate::output::table::{Column, Width, column, format_table, rounded_to_nearest};
use crate::output::{now, print, print_note};
use crate::{ChangeAddress, Consent, ExitError, FollowFlags, MasterAddress, OutputFormat, exit_code};
use platformd_core::api_types::error::ErrorBody;
use platformd_core::api_types::volumes::{PURGED_VOLUMES_MAX, is_volume_name};
use platformd_core::api_types::volumes::{PurgeRequest, RestoreRequest, VolumeInfo, VolumeList};
use platformd_core::domain::{AppId, Retention, Timestamp, VolumeStatus, format_size};

/// Maximum number of volumes that a question names.
const NAMED_MAX: usize = 10;

#[derive(Clone, Debug, PartialEq, clap::Subcommand)]
pub enum VolumesCommand {
    /// List persistent volumes with app, host, status and size
    #[command(alias = "ls")]
    List {
        #[command(flatten)]
        master: MasterAddress,
        /// Path of an app, which may have been deleted
        app: Option<String>,
        /// Output format; 'wide' shows whole ids
        #[arg(short, long, value_enum, value_name = "FORMAT", default_value_t)]
        output: OutputFormat,
    },
    /// Back up all volumes and the cluster's state to a store each night; without arguments, show the settings
    BackupTo {
        #[command(flatten)]
        master: MasterAddress,
        #[command(flatten)]
        flags: backups::TargetFlags,
    },
    /// Back up volumes and the cluster's state now
    Backup {
        #[command(flatten)]
        master: MasterAddress,
        /// An app, a project or a volume [default: all volumes]
        name: Option<String>,
        /// Return at once, without waiting for the backups
        #[arg(short, long)]
        detach: bool,
    },
    /// List the complete backups in the store
    Backups {
        #[command(flatten)]
        master: MasterAddress,
        /// An app or a project, which need not exist [default: all that have volumes, or else all in the store]
        app: Option<String>,
        /// Output format
        #[arg(short, long, value_enum, value_name = "FORMAT", default_value_t)]
        output: OutputFormat,
    },
    /// Move a volume to another agent; its apps are stopped during the copy
    Move {
        #[command(flatten)]
        master: ChangeAddress,
        #[command(flatten)]
        flags: moves::MoveFlags,
    },
    /// Bring a project or an app back with its newest backup, for example after its machine was lost
    Recover {
        #[command(flatten)]
        master: ChangeAddress,
        #[command(flatten)]
        flags: recover::RecoverFlags,
    },
    /// Let a project or an app go on without the data of its lost volumes
    AcceptLoss {
        #[command(flatten)]
        master: MasterAddress,
        /// A project or an app, or one of its lost volumes
        #[arg(value_name = "PROJECT|APP")]
        name: String,
    },
    /// Give a deleted or unclaimed volume, or a backup, to an app
    Restore {
        #[command(flatten)]
        master: ChangeAddress,
        /// Id of the volume, as 'platformd volumes list' shows it
        #[arg(required_unless_present = "backup")]
        volume: Option<String>,
        #[command(flatten)]
        source: backups::SourceFlags,
        /// App that gets the volume [default: the one that had it]
        #[arg(long)]
        app: Option<String>,
        #[command(flatten)]
        flags: RestoreFlags,
    },
    /// Delete the data of volumes at once and for good; for a deployer, let deleted volumes expire
    Purge {
        #[command(flatten)]
        master: ChangeAddress,
        /// Ids of volumes that are not in use
        #[arg(required = true, value_name = "VOLUME")]
        volumes: Vec<String>,
    },
    /// Save a volume that is not in use as a tar file
    Export {
        #[command(flatten)]
        master: MasterAddress,
        /// Id of the volume
        volume: String,
        /// File to create; '-' is the standard output
        file: PathBuf,
    },
    /// Create a volume from a tar file, and give it to an app or a project
    Import {
        #[command(flatten)]
        master: ChangeAddress,
        #[command(flatten)]
        source: transfer::ImportFlags,
        #[command(flatten)]
        flags: RestoreFlags,
    },
}

/// For an app that already has a volume for each instance.
#[derive(Clone, Debug, PartialEq, clap::Args)]
pub struct RestoreFlags {
    /// Use it instead of this volume of the app, which then counts as deleted; stops its instance, and waits for the new one
    #[arg(long, value_name = "VOLUME", conflicts_with = "add")]
    replace: Option<String>,
    /// Keep it for a scale-up, beside the volumes that the app has
    #[arg(long)]
    add: bool,
    #[command(flatten)]
    follow: FollowFlags,
}

pub(crate) async fn run(command: VolumesCommand) -> Result<(), ExitError> {
    match command {
        VolumesCommand::List { master, app, output } => {
            list(&master.connect()?, app.as_deref(), output).await
        }
        VolumesCommand::BackupTo { master, flags } => backups::set_target(&master.connect()?, flags).await,
        VolumesCommand::Backup { master, name, detach } => {
            backups::back_up(&master.connect()?, name, detach).await
        }
        VolumesCommand::Backups { master, app, output } => {
            backups::list(&master.connect()?, app.as_deref(), output).await
        }
        VolumesCommand::Move { master, flags } => moves::run(&master.connect()?, flags).await,
        VolumesCommand::Recover { master, flags } => recover::run(&master.connect()?, flags).await,
        VolumesCommand::AcceptLoss { master, name } => recover::accept_loss(&master.connect()?, &name).await,
        VolumesCommand::Restore { master, volume: None, source, app, flags } => {
            backups::restore(&master.connect()?, source, app.unwrap_or_default(), flags).await
        }
        VolumesCommand::Restore { master, volume: Some(volume), app, flags, .. } => {
            restore(&master.connect()?, &volume, app, flags).await
        }
        VolumesCommand::Purge { master, volumes } => purge_named(&master.connect()?, volumes).await,
        VolumesCommand::Export { master, volume, file } => {
            transfer::export(&master.connect()?, &volume, &file).await
        }
        VolumesCommand::Import { master, source, flags } => {
            transfer::import(&master.connect()?, &source, flags).await
        }
    }
}

/// The body of a successful response. The message of a refusal says all that the user needs.
fn body_of<T: DeserializeOwned>(master: &MasterClient, response: Response) -> Result<T, ExitError> {
    if matches!(response.status.as_u16(), 400 | 404 | 409 | 422)
        && response.body.decode_or_default::<ErrorBody>().message.is_some()
    {
        return Err(ExitError::new(exit_code::FAILED, error_message(&response.body)));
    }
    response.into_result(master)
}

fn volume_path(name: &str, resource: &str) -> String {
    format!("/v1/volumes/{}/{resource}", utf8_percent_encode(name, NON_ALPHANUMERIC))
}

async fn get<T: DeserializeOwned>(master: &MasterClient, app: Option<&AppId>) -> Result<T, ExitError> {
    let query = app.map(|app| format!("?app={app}")).unwrap_or_default();
    http::get(master, &format!("/v1/volumes{query}")).await
}

const COLUMNS: &[Column<VolumeInfo>] = &[
    column("VOLUME", Width::NarrowOnly, |volume, _| volume.id.short().to_owned()),
    column("VOLUME", Width::WideOnly, |volume, _| volume.id.to_string()),
    column("APP", Width::Shrinks, |volume, _| volume.app.to_string()),
    column("HOST", Width::Shrinks, |volume, _| volume.hostname.clone()),
    column("STATUS", Width::Full, |volume, _| volume.status.as_str().to_owned()),
    column("RESERVED", Width::Full, |volume, _| volume.reserved_bytes.map(format_size).unwrap_or_default()),
    column("USED", Width::Full, |volume, _| {
        volume.used_bytes.or(volume.measured_bytes).map(format_size).unwrap_or_default()
    }),
    column("EXPIRES", Width::Full, |volume, now| {
        let at = volume.expires_at.as_deref().and_then(Timestamp::parse);
        let never = (volume.retention == Some(Retention::Unlimited)).then(|| "never".to_owned());
        at.map(|at| format!("in {}", rounded_to_nearest(at.since(now)))).or(never).unwrap_or_default()
    }),
    column("BACKUP", Width::UnlessEmpty, |volume, now| backups::summary(volume.backup.as_ref(), now)),
    column("MOVING TO", Width::UnlessEmpty, |volume, _| volume.moving_to.clone().unwrap_or_default()),
    column("VERIFIED", Width::UnlessEmpty, |volume, now| {
        backups::verified(volume.backup.as_ref(), now).unwrap_or_default()
    }),
];

async fn list(master: &MasterClient, app: Option<&str>, format: OutputFormat) -> Result<(), ExitError> {
    let response: Json = get(master, app.map(parse_name).transpose()?.as_ref()).await?;
    if format == OutputFormat::Json {
        return response.print();
    }
    let VolumeList { volumes, volumes_omitted, .. } = response.decode(master)?;
    print(&format_table(&volumes, COLUMNS, now(), format, &Screen::stdout()))?;
    if volumes_omitted > 0 {
        print_note(&format!("{volumes_omitted} more volumes exist; name an app to see its volumes"));
    }
    Ok(())
}

async fn restore(
    master: &MasterClient,
    name: &str,
    app: Option<String>,
    flags: RestoreFlags,
) -> Result<(), ExitError> {
    let volume = attach(master, name, app, &flags).await?;
    wait_for_swap(master, &volume, &flags).await
}

async fn attach(
    master: &MasterClient,
    name: &str,
    app: Option<String>,
    flags: &RestoreFlags,
) -> Result<VolumeInfo, ExitError> {
    let request = Json::of(&RestoreRequest {
        app,
        replace: flags.replace.clone(),
        add: flags.add,
        ..RestoreRequest::default()
    });
    let response = send(master, Method::POST, &volume_path(name, "restore"), Some(request)).await?;
    let volume: VolumeInfo = body_of(master, response)?;
    print(&format!(
        "restored as {}; the next instance of {} that starts uses it\n",
        volume.describe(),
        volume.app
    ))?;
    recover::report_directories(master, &volume).await;
    Ok(volume)
}

/// Waits for the apps that start with the volume, and for the migrations that its data causes.
async fn wait_for_swap(
    master: &MasterClient,
    volume: &VolumeInfo,
    flags: &RestoreFlags,
) -> Result<(), ExitError> {
    if flags.add {
        return Ok(());
    }
    follow_work(master, &Subject::VolumeOf(volume.app.clone()), &flags.follow).await
}

async fn purge_named(master: &MasterClient, names: Vec<String>) -> Result<(), ExitError> {
    if master.consent != Consent::Given {
        let VolumeList { mut volumes, .. } = get(master, None).await?;
        volumes.retain(|it| names.iter().any(|name| is_volume_name(name, &it.id, &it.agent, &it.hostname)));
        // Otherwise the master says what is wrong with the names.
        if !volumes.is_empty() {
            master.announce();
            confirm(&format!("Delete the data of {} for good?", name_volumes(&volumes)))?;
        }
    }
    purge(master, names).await
}

pub(super) async fn purge(master: &MasterClient, volumes: Vec<String>) -> Result<(), ExitError> {
    let request = Json::of(&PurgeRequest { volumes });
    let response = send_change(master, Method::POST, "/v1/volumes/purge", Some(request)).await?;
    let purged: VolumeList = body_of(master, response)?;
    purged.volumes.iter().try_for_each(|volume| match volume.status {
        VolumeStatus::Purging => print(&format!("purging volume {}\n", volume.describe())),
        _ => print(&format!("volume {} expires after the agent's --volume-retention\n", volume.describe())),
    })
}

pub(super) fn name_volumes(volumes: &[VolumeInfo]) -> String {
    let mut names: Vec<String> = volumes.iter().take(NAMED_MAX).map(VolumeInfo::describe).collect();
    names.extend((volumes.len() > NAMED_MAX).then(|| format!("{} more", volumes.len() - NAMED_MAX)));
    format!("{} {}", if volumes.len() == 1 { "volume" } else { "volumes" }, names.join(", "))
}

/// All volumes; none if the request fails.
pub(crate) async fn all(master: &MasterClient) -> Vec<VolumeInfo> {
    get::<VolumeList>(master, None).await.map(|list| list.volumes).unwrap_or_default()
}

/// Names those of `volumes` that the cluster has forgotten with their agent.
pub(crate) fn announce_abandoned(mut volumes: Vec<VolumeInfo>, agent: &str) {
    volumes.retain(|volume| volume.agent.as_str() == agent);
    if !volumes.is_empty() {
        let names = name_volumes(&volumes);
        print_note(&format!(
            "the cluster no longer lists {names}; the data stays in volumes/ of that agent's --data-dir"
        ));
    }
}

pub(crate) async fn purge_all(master: &MasterClient, volumes: &[VolumeInfo]) -> Result<(), ExitError> {
    for volumes in volumes.chunks(PURGED_VOLUMES_MAX) {
        purge(master, volumes.iter().map(VolumeInfo::full_name).collect()).await?;
    }
    Ok(())
}
