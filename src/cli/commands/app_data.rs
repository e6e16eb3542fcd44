//! What a deletion says about the data that it affects. The masters decide which data an app has.

use std::collections::{BTreeMap, BTreeSet};

use super::volumes::{name_volumes, purge};
use crate::ExitError;
use crate::client::http::{self, MasterClient, get_optional};
use crate::client::marathon::App;
use crate::output::print_note;
use platformd_core::api_types::app_data::{AppDataInfo, AppDataList};
use platformd_core::api_types::volumes::{VolumeInfo, VolumeList};
use platformd_core::domain::{AppId, DataKind, Retention, VolumeStatus};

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

/// Names the data that outlives a deletion, or that `is_purge` gives up. Returns whether there is a volume, and those to
/// purge afterwards.
pub(super) async fn announce_deletion(
    master: &MasterClient,
    data: &[AppDataInfo],
    deleted_projects: &BTreeSet<AppId>,
    is_purge: bool,
) -> Result<(bool, Vec<VolumeInfo>), ExitError> {
    let on_hosts = data.iter().filter_map(|it| {
        Some(format!("{}: the data in {} stays on its host", it.app, it.host_paths.first()?))
    });
    on_hosts.take(WARNED_MAX).for_each(|line| print_note(&line));
    let mut volumes = Vec::new();
    let apps = data.iter().filter(|it| it.kind == DataKind::InstanceVolumes).map(|it| &it.app);
    for owner in apps.chain(deleted_projects) {
        volumes.extend(http::get::<VolumeList>(master, &format!("/v1/volumes?app={owner}")).await?.volumes);
    }
    volumes.retain(|it| it.status != VolumeStatus::Purging);
    let (earlier, mut kept): (Vec<_>, Vec<_>) = volumes
        .into_iter()
        .partition(|it| it.status == VolumeStatus::Unclaimed || it.retention == Some(Retention::Discarded));
    let purged = if is_purge { std::mem::take(&mut kept) } else { Vec::new() };
    if !purged.is_empty() {
        // Fails before anything is deleted if the caller or the cluster cannot purge.
        purge(master, Vec::new()).await?;
        print_note(&format!("this gives up the data of {}", name_volumes(&purged)));
        if !earlier.is_empty() {
            print_note(&format!(
                "earlier data stays in {}; 'platformd volumes purge' deletes it",
                name_volumes(&earlier)
            ));
        }
    }
    // The volume of a project belongs to none of its apps.
    let shared = data.iter().filter(|it| it.kind == DataKind::ProjectVolume).flat_map(|it| &it.volumes);
    let shared: BTreeMap<_, _> =
        shared.filter(|it| !deleted_projects.contains(&it.app)).map(|it| (&it.id, it)).collect();
    kept.extend(shared.into_values().cloned());
    if !kept.is_empty() {
        print_note(&format!("the data stays in {}, and deploying again takes it back", name_volumes(&kept)));
        if kept.iter().any(|it| it.backup.as_ref().is_some_and(|backup| backup.latest.is_some())) {
            print_note(
                "a volume with a backup stays only for the agent's --volume-retention; back it up first to keep the latest writes",
            );
        }
    }
    Ok((!kept.is_empty() || !purged.is_empty(), purged))
}
