//! Encodes recoveries of volumes.

use std::collections::BTreeSet;

use crate::api_types::recoveries::{RecoveryInfo, RecoveryStatus};
use crate::api_types::volume_backups::BackupInfo;
use crate::api_types::volumes::VolumeInfo;
use crate::domain::{AppId, AppVersion, Timestamp};
use crate::policy::gate::Gate;
use crate::state::{ClusterState, Recovery, RecoveryPhase};

impl RecoveryInfo {
    pub fn of(state: &ClusterState, row: &Recovery, now: Timestamp) -> Self {
        let mut volumes = state.persistent_volumes(Some(&row.owner)).into_iter();
        let replaced = volumes.find(|it| Some(&it.instance) == row.replaced.as_ref());
        let stays_on_host = replaced.as_ref().is_some_and(|it| it.agent == row.agent);
        let (mut kept, mut empty) = (Vec::new(), unrestored_directories(state, row));
        if stays_on_host && !row.was_absent {
            kept.append(&mut empty);
        }
        let apps = state.apps_of_volume(&row.owner);
        if !stays_on_host {
            empty.extend(apps.iter().flat_map(|it| it.spec.host_data()).map(str::to_owned));
        }
        let is_stopped = apps.iter().all(|it| it.spec.instances == 0 || it.is_migration());
        let is_switched = row.phase == RecoveryPhase::Switched;
        let starting = if is_switched && !is_stopped { starting_apps(state, row, now) } else { Vec::new() };
        let status = match &row.phase {
            _ if state.recoveries.find(&row.volume).is_none() => RecoveryStatus::Checked,
            RecoveryPhase::Downloading => RecoveryStatus::Downloading,
            RecoveryPhase::Stopping | RecoveryPhase::TakingOver => RecoveryStatus::Stopping,
            RecoveryPhase::Switched if is_stopped => RecoveryStatus::Attached,
            RecoveryPhase::Switched if starting.is_empty() => RecoveryStatus::Done,
            RecoveryPhase::Switched => RecoveryStatus::Starting,
            RecoveryPhase::Failed(_) => RecoveryStatus::Failed,
        };
        Self {
            volume: row.volume.clone(),
            app: row.owner.clone(),
            agent: row.agent.clone(),
            hostname: state.agent_name(&row.agent).to_owned(),
            backup: row.backup.as_ref().map(BackupInfo::of),
            replaced: replaced.map(|it| VolumeInfo::of(state, &it)),
            is_replaced_absent: row.was_absent,
            kept,
            empty,
            status,
            starting,
            hazards: Vec::new(),
            failure: if let RecoveryPhase::Failed(reason) = &row.phase { Some(reason.clone()) } else { None },
        }
    }
}

/// Until the download has ended, assumes that the backup has what the apps want backed up today.
fn unrestored_directories(state: &ClusterState, row: &Recovery) -> Vec<String> {
    let restored = if row.directories.is_empty() { &row.only } else { &row.directories };
    let apps = state.apps_of_volume(&row.owner);
    let is_restored = |name: &str| {
        let has_it =
            |it: &&AppVersion| it.app == row.owner || it.spec.project_volumes().any(|(own, _)| own == name);
        if restored.is_empty() {
            return apps.iter().copied().filter(has_it).any(|it| it.spec.is_backed_up());
        }
        restored.iter().any(|it| it == name)
    };
    state
        .mounted_directories(&row.owner)
        .into_iter()
        .filter(|name| !is_restored(name))
        .map(str::to_owned)
        .collect()
}

fn starting_apps(state: &ClusterState, row: &Recovery, now: Timestamp) -> Vec<AppId> {
    let gate = Gate::new(state, now);
    let is_starting = |it: &&AppVersion| {
        let serving = state.app_instances(&it.app).filter(|row| state.serves(row));
        let ready =
            serving.filter(|row| row.is_finished || row.is_ready() || state.is_not_listening(row, now));
        if it.is_migration() {
            !gate.has_finished(&it.app)
        } else {
            ready.count() < it.spec.instances as usize
        }
    };
    let apps = state.apps_to_restart(&row.owner).into_iter().filter(|it| it.spec.instances > 0);
    let mut starting: BTreeSet<AppId> = apps.filter(is_starting).map(|it| it.app.clone()).collect();
    // The other instances of an app may wait for volumes of their own.
    if state.instances.get(&row.volume).is_some_and(|it| it.is_counted() && !state.serves(it)) {
        starting.insert(row.owner.clone());
    }
    starting.into_iter().collect()
}
