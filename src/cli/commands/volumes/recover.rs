//! `platformd volumes recover` and `accept-loss`

use std::time::Duration;

use hyper::Method;
use tokio::time::Instant;

use super::backups::{poll, print_caveats};
use super::body_of;
use crate::client::consent::print_hazards;
use crate::client::http::{MasterClient, encode_segment, get_optional, send};
use crate::client::json::Json;
use crate::follow::awaited::{Subject, follow_work};
use crate::output::table::{age, join};
use crate::output::{now, print, print_note};
use crate::{ExitError, FollowFlags, exit_code};
use platformd_core::api_types::recoveries::{AcceptedLoss, RecoveryInfo, RecoveryRequest, RecoveryStatus};
use platformd_core::api_types::volumes::VolumeInfo;
use platformd_core::domain::{AppId, VolumeStatus, format_size, parse_duration};

const RECOVERIES_PATH: &str = "/v1/volume-recoveries";

#[derive(Clone, Debug, PartialEq, clap::Args)]
pub struct RecoverFlags {
    /// A project or an app, or one of its volumes if it has several
    #[arg(value_name = "PROJECT|APP")]
    name: String,
    /// Restore this backup, as 'platformd volumes backups' shows it [default: the newest one of the volume]
    #[arg(long, value_name = "ID")]
    backup: Option<String>,
    /// Take the backup from another project or app, for example to fill a staging project
    #[arg(long, value_name = "OTHER")]
    from: Option<String>,
    /// Restore only this directory of the volume, and keep the others as they are; repeatable
    #[arg(long, value_name = "DIRECTORY")]
    only: Vec<String>,
    /// Agent that gets the data [default: that of the present volume, or one with room for its apps]
    #[arg(long)]
    agent: Option<String>,
    /// Replace this volume, if several instances of an app have started empty
    #[arg(long, value_name = "VOLUME")]
    replace: Option<String>,
    /// Also take a backup that was made without a pause, in which only a dump is consistent
    #[arg(long)]
    allow_unpaused: bool,
    /// Only show what would be restored
    #[arg(long)]
    dry_run: bool,
    /// End a recovery that has not replaced the volume yet
    #[arg(long, conflicts_with_all = ["backup", "from", "only", "agent", "replace", "dry_run"])]
    cancel: bool,
    /// Return at once, without waiting for the recovery
    #[arg(short, long)]
    detach: bool,
    /// How long to wait for the apps after the download
    #[arg(long, value_name = "TIME", default_value = "10m", value_parser = parse_duration)]
    timeout: Duration,
}

fn failed(message: String) -> ExitError {
    ExitError::new(exit_code::FAILED, message)
}

pub(super) async fn run(master: &MasterClient, flags: RecoverFlags) -> Result<(), ExitError> {
    let RecoverFlags { name, backup, from, only, agent, replace, allow_unpaused, .. } = flags;
    if flags.cancel {
        return cancel(master, &name).await;
    }
    let request = RecoveryRequest {
        name,
        backup,
        from,
        agent,
        replace,
        only,
        allow_unpaused,
        is_replaced_absent: None,
    };
    let path = format!("{RECOVERIES_PATH}?dryRun=true");
    let mut info: RecoveryInfo =
        body_of(master, send(master, Method::POST, &path, Some(Json::of(&request))).await?)?;
    print(&describe_plan(&info))?;
    info.backup.iter().for_each(print_caveats);
    if flags.dry_run {
        print_hazards(&info.hazards);
        return print("this was a dry run; nothing was changed\n");
    }
    if info.status == RecoveryStatus::Checked {
        // A hazard has a question of its own.
        if info.hazards.is_empty() {
            master.announce();
            master.confirm("Restore it?")?;
        }
        // The user has agreed to this plan, and to no other.
        let request = RecoveryRequest {
            backup: info.backup.map(|it| it.id),
            agent: Some(info.agent.to_string()),
            replace: info.replaced.as_ref().map(VolumeInfo::full_name),
            is_replaced_absent: Some(info.is_replaced_absent),
            ..request
        };
        info = body_of(master, send(master, Method::POST, RECOVERIES_PATH, Some(Json::of(&request))).await?)?;
    }
    match info.status {
        RecoveryStatus::Done | RecoveryStatus::Attached => Ok(()),
        _ if flags.detach => print("the recovery is running; the same command without --detach follows it\n"),
        _ => follow(master, &info, flags.timeout).await,
    }
}

fn describe_plan(info: &RecoveryInfo) -> String {
    let RecoveryInfo { app, hostname, backup: Some(backup), .. } = info else { return String::new() };
    let (id, source) = (&backup.id, backup.volume.parse_app().unwrap_or_else(|| app.clone()));
    let (age, size) = (age(&backup.at, now()), format_size(backup.bytes));
    let mut lines = vec![format!("backup {id} of {source} is {age} old ({}, {size})", backup.at)];
    lines.push(match (info.status, &info.replaced) {
        (RecoveryStatus::Checked, None) => format!("{app} gets it as a new volume on {hostname}"),
        (RecoveryStatus::Checked, Some(old)) => {
            let effect = match info.is_replaced_absent {
                true => "which is unavailable; changes since the backup are lost",
                false => "which is available; its data is set back to the backup, and the apps restart",
            };
            format!(
                "a copy on {hostname} will replace volume {} of {app} on {}, {effect}",
                old.id.short(),
                old.hostname
            )
        }
        (RecoveryStatus::Downloading | RecoveryStatus::Stopping, _) => {
            format!("it is already being restored on {hostname}")
        }
        _ => format!("{app} was already recovered from it; to go back to it again, pass --backup {id}"),
    });
    if info.status == RecoveryStatus::Checked {
        lines.extend(describe_directories(info));
    }
    lines.join("\n") + "\n"
}

fn describe_directories(info: &RecoveryInfo) -> Vec<String> {
    let lists = [
        ("not restored, and kept as they are", &info.kept),
        ("not restored, and starting empty", &info.empty),
    ];
    let lists = lists.into_iter().filter(|(_, names)| !names.is_empty());
    lists.map(|(fate, names)| format!("directories that are {fate}: {}", names.join(", "))).collect()
}

fn describe_replaced(info: &RecoveryInfo) -> Option<String> {
    let old = info.replaced.as_ref()?;
    let fate = match old.status {
        VolumeStatus::Deleted => "counts as deleted, and stays for the agent's --volume-retention",
        _ => "is unclaimed, and stays until you purge it",
    };
    Some(format!("the replaced volume {} on {} {fate}", old.id.short(), old.hostname))
}

async fn follow(master: &MasterClient, started: &RecoveryInfo, timeout: Duration) -> Result<(), ExitError> {
    let RecoveryInfo { app, hostname, volume, .. } = started;
    let (path, mut shown) = (format!("{RECOVERIES_PATH}/{}", encode_segment(volume.as_str())), None);
    let ended = poll(master, &path, |info: &RecoveryInfo| {
        let line = match info.status {
            RecoveryStatus::Downloading => format!("downloading to {hostname}\n"),
            RecoveryStatus::Stopping => "stopping the tasks of the volume\n".to_owned(),
            RecoveryStatus::Checked | RecoveryStatus::Unknown => String::new(),
            RecoveryStatus::Starting
            | RecoveryStatus::Attached
            | RecoveryStatus::Done
            | RecoveryStatus::Failed => return Ok(true),
        };
        if shown.replace(info.status) != Some(info.status) {
            print(&line)?;
        }
        Ok(false)
    });
    let ended = ended.await?;
    if let Some(reason) = &ended.failure {
        return Err(failed(format!("nothing was restored: {reason}")));
    }
    // The backup may lack a directory that the apps have gained since.
    if (&ended.kept, &ended.empty) != (&started.kept, &started.empty) {
        describe_directories(&ended).iter().for_each(|line| print_note(line));
    }
    describe_replaced(&ended).iter().for_each(|line| print_note(line));
    let place = format!("volume {} on {hostname}", volume.short());
    if ended.status == RecoveryStatus::Attached {
        return print(&format!("{app} has the data in {place}, and uses it when you start or deploy it\n"));
    }
    wait_for_apps(master, &path, app, timeout)
        .await
        .map_err(|error| ExitError::new(error.code, format!("the data is in {place}, but {error}")))?;
    print(&format!("{app} runs with {place}\n"))
}

async fn wait_for_apps(
    master: &MasterClient,
    path: &str,
    owner: &AppId,
    timeout: Duration,
) -> Result<(), ExitError> {
    let switched_at = Instant::now();
    follow_work(master, &Subject::VolumeOf(owner.clone()), &FollowFlags { detach: false, timeout }).await?;
    // That leaves out an app whose other instances wait for volumes of their own.
    let has_ended = |info: &RecoveryInfo| Ok(info.starting.is_empty() || switched_at.elapsed() >= timeout);
    let starting = poll(master, path, has_ended).await?.starting;
    if starting.is_empty() {
        return Ok(());
    }
    let apps = join(starting.iter().map(AppId::as_str), ", ");
    let text = format!("these apps are not ready: {apps}; see 'platformd status {owner}'");
    Err(ExitError::new(exit_code::NOT_RUNNING, text))
}

/// After `restore` or `import`, says what has become of the directories that the volume lacked.
pub(super) async fn report_directories(master: &MasterClient, volume: &VolumeInfo) {
    let path = format!("{RECOVERIES_PATH}/{}", encode_segment(volume.id.as_str()));
    // Only a project has such a record.
    let Ok(Some(info)) = get_optional::<RecoveryInfo>(master, &path).await else { return };
    let left_behind = describe_replaced(&info).filter(|_| !info.empty.is_empty());
    describe_directories(&info).iter().chain(&left_behind).for_each(|line| print_note(line));
}

async fn cancel(master: &MasterClient, name: &str) -> Result<(), ExitError> {
    let path = format!("{RECOVERIES_PATH}?name={}", encode_segment(name));
    let info: RecoveryInfo = body_of(master, send(master, Method::DELETE, &path, None).await?)?;
    if info.status != RecoveryStatus::Failed {
        return Err(failed(format!(
            "the volume of {} is already being replaced; see 'platformd volumes list'",
            info.app
        )));
    }
    print(&format!("the recovery of {} is cancelled; nothing was restored\n", info.app))
}

pub(super) async fn accept_loss(master: &MasterClient, name: &str) -> Result<(), ExitError> {
    let path = format!("/v1/lost-volumes?name={}", encode_segment(name));
    let AcceptedLoss { volumes } = body_of(master, send(master, Method::DELETE, &path, None).await?)?;
    volumes.iter().try_for_each(|volume| {
        print(&format!(
            "accepted the loss of volume {}; its backups expire like those of a deleted volume\n",
            volume.short()
        ))
    })
}
