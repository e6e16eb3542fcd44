//! What commands say about the data that they affect. The masters decide which data an app has.

use std::collections::BTreeSet;

use super::volumes::{name_volumes, purge};
use crate::ExitError;
use crate::client::http::{self, MasterClient, get_optional};
use crate::client::marathon::{App, Completion};
use crate::output::print_note;
use crate::output::screen::confirm;
use crate::output::table::count_of;
use platformd_core::api_types::app_data::{AppDataInfo, AppDataList};
use platformd_core::api_types::volumes::VolumeInfo;
use platformd_core::domain::{AppId, DataKind};

/// Maximum number of apps that get a warning.
const WARNED_MAX: usize = 10;

async fn get(master: &MasterClient, apps: BTreeSet<&str>) -> Result<Vec<AppDataInfo>, ExitError> {
    let path = match apps.first() {
        None => return Ok(Vec::new()),
        Some(app) if apps.len() == 1 => format!("/v1/app-data?app={app}"),
        Some(_) => "/v1/app-data".to_owned(),
    };
    let list: AppDataList = http::get(master, &path).await?;
    Ok(list.apps.into_iter().filter(|it| apps.contains(it.app.as_str())).collect())
}

/// Empty if the master cannot say.
pub(super) async fn of_ids(master: &MasterClient, apps: BTreeSet<&str>) -> Vec<AppDataInfo> {
    get(master, apps).await.unwrap_or_default()
}

/// Those of `apps` that keep data in a volume. Empty if the master cannot say.
pub(crate) async fn with_volumes(master: &MasterClient, apps: BTreeSet<&str>) -> BTreeSet<String> {
    let data = of_ids(master, apps).await;
    data.iter().filter(|it| it.kind.is_volume()).map(|it| it.app.to_string()).collect()
}

pub(super) async fn of_apps(
    master: &MasterClient,
    apps: &[(AppId, App)],
) -> Result<Vec<AppDataInfo>, ExitError> {
    get(master, apps.iter().map(|(id, _)| id.as_str()).collect()).await
}

/// Empty if the agent does not exist.
///
/// # Errors
/// If the request fails.
pub async fn on_agent(master: &MasterClient, agent: &str) -> Result<Vec<AppDataInfo>, ExitError> {
    let list: Option<AppDataList> = get_optional(master, &format!("/v1/app-data?agent={agent}")).await?;
    Ok(list.map(|list| list.apps).unwrap_or_default())
}

fn warn(data: &[AppDataInfo], warning: impl Fn(&AppDataInfo) -> Option<String>) {
    let lines = data.iter().filter_map(|it| Some(format!("{}: {}", it.app, warning(it)?)));
    lines.take(WARNED_MAX).for_each(|line| print_note(&line));
}

/// Names the host paths that stay behind.
pub fn announce_move(data: &[AppDataInfo]) {
    warn(data, |it| it.warnings.on_move.clone());
}

pub(super) fn announce_restart(data: &[AppDataInfo]) {
    warn(data, |it| it.warnings.on_restart.clone().filter(|_| it.running > 0));
}

pub(super) fn running_migration(apps: &[(AppId, App)]) -> Option<&AppId> {
    let is_running = |app: &App| app.completion == Some(Completion::Required) && app.tasks_running > 0;
    apps.iter().find(|(_, app)| is_running(app)).map(|(id, _)| id)
}

/// What it would do to a running migration if `apps`, which have `data`, went down now.
pub(super) fn interruption(apps: &[(AppId, App)], data: &[AppDataInfo]) -> Option<String> {
    if let Some(migration) = running_migration(apps) {
        return Some(format!(
            "The migration {migration} is running, and would be interrupted before it has finished"
        ));
    }
    data.iter()
        .find_map(|it| Some(AppDataInfo::describe_interruption(&it.app, it.running_migration.as_ref()?)))
}

/// Asks on a terminal if there is an `interruption` or a `question`. The user answers once for both.
pub(super) fn confirm_interruption(
    interruption: Option<&str>,
    question: Option<&str>,
) -> Result<(), ExitError> {
    match interruption {
        Some(interruption) => confirm(&format!("{interruption}. {}", question.unwrap_or("Go on?"))),
        None => question.map_or(Ok(()), confirm),
    }
}

/// Asks on a terminal before several instances share a volume. Elsewhere, the response to the change has the warning.
pub(super) fn confirm_scale_up(data: &[AppDataInfo], instances: u32) -> Result<(), ExitError> {
    if instances > 1
        && let Some(data) = data.first().filter(|it| it.kind.is_volume())
        && let Some(warning) = &data.warnings.on_scale_up
    {
        return confirm(&format!("{}: {warning}. Allow {instances} instances?", data.app));
    }
    Ok(())
}

/// Names the data that goes out of use if apps scale to `instances`. Returns whether a volume is among it.
pub(super) fn announce_scaling(data: &[AppDataInfo], instances: u32) -> bool {
    let stopped = |it: &AppDataInfo| (it.running as u64).saturating_sub(instances.into());
    let mut data: Vec<AppDataInfo> = data.iter().filter(|it| stopped(it) > 0).cloned().collect();
    announce_move(&data);
    data.retain(|it| !it.volumes.is_empty());
    for app in &data {
        let (count, names) = (count_of(stopped(app), "instance"), name_volumes(&app.volumes));
        let what = match app.kind {
            DataKind::ProjectVolume => format!("of {} with data in {names}", app.app),
            _ if instances == 0 => format!("with {names}"),
            _ => format!("with data, among {names}"),
        };
        print_note(&format!("this stops {count} {what}; the data stays for a later scale-up"));
    }
    !data.is_empty()
}

/// Names the data that a deletion affects, except the volumes of `deleted_projects`. Returns whether there may be a
/// volume, and those to purge afterwards.
pub(super) async fn announce_deletion(
    master: &MasterClient,
    data: Vec<AppDataInfo>,
    deleted_projects: &BTreeSet<AppId>,
    is_purge: bool,
) -> Result<(bool, Vec<VolumeInfo>), ExitError> {
    let has_volume = data.iter().any(|it| !it.volumes.is_empty());
    warn(&data, |it| Some(format!("the data in {} stays on its host", it.host_paths.first()?)));
    let (shared, own): (Vec<_>, Vec<_>) = data.into_iter().partition(|it| it.kind == DataKind::ProjectVolume);
    warn(&shared, |it| {
        let volume = it.volumes.first().filter(|volume| !deleted_projects.contains(&volume.app))?.describe();
        Some(format!(
            "the data stays in volume {volume}; once no app mounts that, it is deleted after the agent's --volume-retention"
        ))
    });
    let volumes: Vec<VolumeInfo> = own.into_iter().flat_map(|it| it.volumes).collect();
    if volumes.is_empty() {
        return Ok((has_volume, volumes));
    }
    let names = name_volumes(&volumes);
    if is_purge {
        // Fails before anything is deleted if the cluster cannot purge.
        purge(master, Vec::new()).await?;
        print_note(&format!("this deletes the data of {names} for good"));
        return Ok((true, volumes));
    }
    print_note(&format!(
        "this deletes {names} after the agent's --volume-retention; until then, 'platformd volumes restore' undoes it"
    ));
    Ok((true, Vec::new()))
}
