//! `platformd rollback`: restores a release of a project, or a version of one app.
//!
//! It replaces a running deployment, since that is usually the one to undo.

mod unchanged;

use hyper::{Method, StatusCode};
use tokio::time::Instant;

use super::deploy::preview;
use super::releases;
use crate::client::consent::print_hazards;
use crate::client::http::{MasterClient, error_message, send_change};
use crate::client::json::Json;
use crate::client::marathon::App;
use crate::follow::accepted::started_changes;
use crate::follow::{Change, ChangeKind, Origin, follow, follow_as};
use crate::groups::{self, Named};
use crate::output::{print, print_note};
use crate::{ChangeAddress, ExitError, FollowFlags, apps, exit_code};
use platformd_core::api_types::definitions::{DeployResponse, Preview};
use platformd_core::api_types::projects::{AppRollbackRequest, RollbackRequest, SecretChoice};
use platformd_core::domain::AppId;

const PROJECT_HEADING: &str = "Projects and groups";

#[derive(Clone, Debug, PartialEq, Eq, clap::Args)]
pub struct RollbackFlags {
    #[command(flatten)]
    master: ChangeAddress,
    /// Path of an app, a project or a group
    app: String,
    /// A release from 'platformd releases', or a version from 'platformd status APP' [default: the last other one that worked]
    #[arg(long, value_name = "VERSION")]
    to: Option<String>,
    /// Show what would change, and change nothing
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    follow: FollowFlags,
    /// Also roll back this service, although it writes data; may be repeated
    #[arg(long, value_name = "SERVICE", help_heading = PROJECT_HEADING)]
    include: Vec<String>,
    /// Which secrets all services get, if those of a service with data have changed
    #[arg(long, value_enum, value_name = "WHICH", help_heading = PROJECT_HEADING)]
    secrets: Option<Secrets>,
    /// Note for the list of releases
    #[arg(short, long, value_name = "TEXT", help_heading = PROJECT_HEADING)]
    message: Option<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
enum Secrets {
    Old,
    Current,
}

pub(crate) async fn run(flags: RollbackFlags) -> Result<(), ExitError> {
    let master = &flags.master.connect()?;
    match groups::resolve(master, &flags.app).await? {
        Named::Group(group) => roll_back_project(master, &group.id, &flags).await,
        Named::App(id) => roll_back_app(master, id, &flags).await,
    }
}

/// `invalid_code` is the exit code if the old definition is no longer valid.
async fn post(
    master: &MasterClient,
    resource: &str,
    body: Json,
    invalid_code: u8,
) -> Result<DeployResponse, ExitError> {
    let path = format!("/v1/{resource}/rollback?force=true");
    let response = send_change(master, Method::POST, &path, Some(body)).await?;
    if response.status == StatusCode::UNPROCESSABLE_ENTITY {
        return Err(ExitError::new(invalid_code, error_message(&response.body)));
    }
    if response.status == StatusCode::CONFLICT {
        return Err(ExitError::new(exit_code::FAILED, error_message(&response.body)));
    }
    response.into_result(master)
}

/// Prints the notes of a dry run. With `--dry-run`, also prints its hazards and changes.
fn review(response: DeployResponse, flags: &RollbackFlags) -> Result<Preview, ExitError> {
    response.warnings.iter().for_each(|warning| print_note(&warning.message));
    let planned = Preview { locked_by: Vec::new(), ..response.preview.unwrap_or_default() };
    if flags.dry_run {
        print_hazards(&response.hazards);
        print(&preview::format(&[], &planned, &[]))?;
    }
    Ok(planned)
}

async fn roll_back_project(
    master: &MasterClient,
    id: &AppId,
    flags: &RollbackFlags,
) -> Result<(), ExitError> {
    let to = flags.to.as_deref().map(str::parse).transpose().map_err(|_| {
        let text = format!("--to takes the number of a release; 'platformd releases {id}' lists them");
        ExitError::new(exit_code::USAGE, text)
    })?;
    let secrets = flags.secrets.map(|secrets| match secrets {
        Secrets::Old => SecretChoice::Old,
        Secrets::Current => SecretChoice::Current,
    });
    let (include, message, resource) =
        (flags.include.clone(), flags.message.clone(), format!("projects{id}"));
    let request = RollbackRequest { to, include, secrets, message, dry_run: true };
    let planned = review(post(master, &resource, Json::of(&request), exit_code::FAILED).await?, flags)?;
    if flags.dry_run {
        return Ok(());
    }
    let (started, target) = (Instant::now(), planned.restores.unwrap_or_default());
    let released = unchanged::apps_of(master, id, target).await?;
    if planned.changes.is_empty() {
        print(&format!("{id}: nothing to change for release {target}; --to RELEASE chooses another one\n"))?;
    } else {
        // Another release may have begun since the dry run.
        let request = RollbackRequest { to: planned.restores, dry_run: false, ..request };
        let response = post(master, &resource, Json::of(&request), exit_code::FAILED).await?;
        response.releases.iter().try_for_each(releases::announce)?;
        follow_rollback(master, response, &flags.follow).await?;
    }
    if flags.follow.detach {
        return Ok(());
    }
    unchanged::wait_until_up(master, id, released, flags.follow.timeout.saturating_sub(started.elapsed()))
        .await
}

async fn follow_rollback(
    master: &MasterClient,
    response: DeployResponse,
    flags: &FollowFlags,
) -> Result<(), ExitError> {
    follow_as(master, &started_changes(response, ChangeKind::Definition), flags, Origin::OwnRollback).await
}

/// Keeps the number of instances. Without `--to`, does nothing if the latest upgrade has already been undone.
async fn roll_back_app(master: &MasterClient, id: AppId, flags: &RollbackFlags) -> Result<(), ExitError> {
    let app = apps::find(master, &id).await?;
    if !flags.include.is_empty() || flags.secrets.is_some() || flags.message.is_some() {
        let text =
            format!("{id} is an app, and --include, --secrets and --message are for projects; remove them");
        return Err(ExitError::new(exit_code::USAGE, text));
    }
    let to = if let Some(to) = &flags.to { Some(named_version(master, &id, to).await?) } else { None };
    let request = |version: Option<String>, dry_run: bool| Json::of(&AppRollbackRequest { version, dry_run });
    let resource = format!("apps{id}");
    let invalid_code = if app.is_pod() { exit_code::USAGE } else { exit_code::FAILED };
    let planned = post(master, &resource, request(to.clone(), true), invalid_code).await?;
    if let Some(undone) = &planned.already_undone {
        return follow_automatic(master, id, &app, undone, flags).await;
    }
    let version = to.or_else(|| planned.restores_version.clone()).unwrap_or_default();
    review(planned, flags)?;
    if flags.dry_run {
        return Ok(());
    }
    // Another deployment may have begun since the dry run.
    let response = post(master, &resource, request(Some(version.clone()), false), invalid_code).await?;
    print(&format!("{id}: back to version {version}\n"))?;
    follow_rollback(master, DeployResponse { apps: vec![id], ..response }, &flags.follow).await
}

/// `to` is a version, or the number of a release that has the app.
async fn named_version(master: &MasterClient, id: &AppId, to: &str) -> Result<String, ExitError> {
    let mut version = to.to_owned();
    if let (Some(project), Ok(number)) = (id.project(), to.parse::<u32>()) {
        let mut releases = releases::read_project(master, &project).await?.releases.into_iter();
        let release = releases.find(|release| release.number == number);
        version = release.and_then(|mut release| release.versions.remove(id)).unwrap_or(version);
    }
    let versions = apps::versions(master, id).await?;
    if !versions.contains(&version) {
        let text = format!("{id} has no version {version:?}; it has {}", versions.join(", "));
        return Err(ExitError::new(exit_code::USAGE, text));
    }
    Ok(version)
}

async fn follow_automatic(
    master: &MasterClient,
    id: AppId,
    app: &App,
    undone: &str,
    flags: &RollbackFlags,
) -> Result<(), ExitError> {
    print(&format!(
        "{id}: already rolled back after the failed or cancelled upgrade at {undone}; --to VERSION chooses that version, or an earlier one\n"
    ))?;
    // The automatic rollback may not have finished.
    if let Some(running) = app.running_deployment()
        && !flags.follow.detach
        && !flags.dry_run
    {
        let change = Change::new(id, running.to_owned(), app.version.clone(), ChangeKind::Definition);
        return follow(master, &[change], &flags.follow).await;
    }
    Ok(())
}
