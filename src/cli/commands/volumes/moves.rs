//! `platformd volumes move`

use hyper::Method;
use tokio::time::Instant;

use super::backups::poll;
use super::{body_of, volume_path};
use crate::Consent;
use crate::client::http::{MasterClient, send};
use crate::client::json::Json;
use crate::output::print;
use crate::output::screen::confirm;
use crate::{ExitError, exit_code};
use platformd_core::api_types::volume_backups::{MoveInfo, MovePhase, MoveRequest};
use platformd_core::domain::{format_size, parse_duration};

#[derive(Clone, Debug, PartialEq, clap::Args)]
pub struct MoveFlags {
    /// Id of the volume, or an app or a project that has one
    volume: String,
    /// Id or host name of the agent that gets the volume
    #[arg(long, value_name = "AGENT", required_unless_present = "cancel")]
    to: Option<String>,
    /// Move it although its apps write to directories of the host, which stay behind
    #[arg(long)]
    force: bool,
    /// End a move that has not switched yet, so that the apps start again where they were
    #[arg(long, conflicts_with_all = ["to", "force"])]
    cancel: bool,
    /// Return at once, without waiting for the move
    #[arg(short, long)]
    detach: bool,
    /// How long to wait for the apps after the copy
    #[arg(long, value_name = "TIME", default_value = "10m", value_parser = parse_duration)]
    timeout: std::time::Duration,
}

pub(super) async fn run(master: &MasterClient, flags: MoveFlags) -> Result<(), ExitError> {
    let Some(to) = flags.to else { return cancel(master, &flags.volume).await };
    let request = Some(Json::of(&MoveRequest { to, force: flags.force }));
    let path = format!("{}?dryRun=true", volume_path(&flags.volume, "move"));
    let plan: MoveInfo = body_of(master, send(master, Method::POST, &path, request.clone()).await?)?;
    let MoveInfo { volume, app, from, to, .. } = &plan;
    let (short, size) = (volume.short(), format_size(plan.bytes));
    print(&format!(
        "volume {short} of {app} has {size} on {from}; its tasks stop until {to} has all of it\n"
    ))?;
    if master.consent != Consent::Given {
        master.announce();
        confirm("Move it?")?;
    }
    let (path, started_at) = (volume_path(volume.as_str(), "move"), Instant::now());
    body_of::<MoveInfo>(master, send(master, Method::POST, &path, request).await?)?;
    if flags.detach {
        return print(&format!("the move has started; 'platformd volumes move {short} --cancel' ends it\n"));
    }
    let (mut shown, mut shown_at) = (MovePhase::Checked, Instant::now());
    let ended = poll(master, &path, |info: &MoveInfo| {
        if std::mem::replace(&mut shown, info.phase) != info.phase {
            shown_at = Instant::now();
            print(match info.phase {
                MovePhase::Stopping => "stopping the tasks\n",
                MovePhase::Copying => "copying\n",
                MovePhase::Starting => "the copy is verified; starting the tasks\n",
                _ => "",
            })?;
        }
        let is_late = info.phase == MovePhase::Starting && shown_at.elapsed() >= flags.timeout;
        Ok(is_late || matches!(info.phase, MovePhase::Done | MovePhase::Failed))
    });
    let ended = ended.await?;
    let copy = ended.copy.as_ref().map_or("", |copy| copy.short());
    let failure = match (ended.phase, &ended.failure) {
        (_, Some(reason)) => format!("the volume stays on {from}, and its tasks start there again: {reason}"),
        (MovePhase::Starting, None) => format!(
            "the volume is on {to} as {copy}, but its tasks are not ready; see 'platformd status'. To go back to the data \
             on {from}, use 'platformd volumes restore {short} --replace {copy}'"
        ),
        _ => {
            let seconds = started_at.elapsed().as_secs();
            return print(&format!(
                "moved to {to} as {copy} in {seconds} s; {short} on {from} counts as deleted\n"
            ));
        }
    };
    let code = if ended.failure.is_some() { exit_code::FAILED } else { exit_code::NOT_RUNNING };
    Err(ExitError::new(code, failure))
}

async fn cancel(master: &MasterClient, name: &str) -> Result<(), ExitError> {
    let info: MoveInfo =
        body_of(master, send(master, Method::DELETE, &volume_path(name, "move"), None).await?)?;
    if info.phase != MovePhase::Failed {
        return Err(ExitError::new(
            exit_code::FAILED,
            format!("the volume has already moved to {}", info.to),
        ));
    }
    print(&format!("volume {} stays on {}\n", info.volume.short(), info.from))
}
