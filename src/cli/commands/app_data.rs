//! What a deletion says about the data that it affects. The masters decide which data an app has.

use std::collections::BTreeSet;

use super::volumes::{name_volumes, purge};
use crate::ExitError;
use crate::client::http::{self, MasterClient, get_optional};
use crate::client::marathon::App;
use crate::output::print_note;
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
