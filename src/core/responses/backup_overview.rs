//! Answers whether everything is backed up.

use std::collections::BTreeSet;

use crate::api_types::volume_backups::{BackupOverview, BackupStatus, BackupTarget, LeftOutData};
use crate::api_types::volumes::VolumeInfo;
use crate::domain::image_volume::ImageVolumeStatus;
use crate::domain::{AppId, Timestamp, VolumeStatus};
use crate::state::ClusterState;

/// Maximum length of each list.
const LISTED_MAX: usize = 20_000;

impl BackupOverview {
    pub fn of(state: &ClusterState, now: Timestamp) -> Self {
        let (target, left_out) = (BackupTarget::of(state, now), left_out(state));
        let mut volumes = Vec::new();
        for (volume, _) in state.backed_up_volumes(None) {
            let backup = BackupStatus::of_volume(state, &volume, now);
            volumes.push(VolumeInfo { backup, ..VolumeInfo::of(state, &volume) });
        }
        let is_healthy = |it: &Option<BackupStatus>| it.as_ref().is_some_and(BackupStatus::is_healthy);
        let is_complete = is_healthy(&target.cluster)
            && volumes.iter().all(|it| is_healthy(&it.backup))
            && left_out.iter().all(|it| it.is_intended);
        let omitted = volumes.len().saturating_sub(LISTED_MAX) + left_out.len().saturating_sub(LISTED_MAX);
        volumes.truncate(LISTED_MAX);
        Self {
            is_complete,
            target,
            volumes,
            left_out: left_out.into_iter().take(LISTED_MAX).collect(),
            omitted,
        }
    }
}

fn left_out(state: &ClusterState) -> BTreeSet<LeftOutData> {
    let mut all = BTreeSet::new();
    let mut add = |app: &AppId, description, is_intended| {
        all.insert(LeftOutData { is_intended, app: app.clone(), description });
    };
    for volume in state.persistent_volumes(None) {
        let name = volume.instance.short();
        if let Some(plan) = state.backup_plan(&volume) {
            for directory in plan.excluded {
                add(&volume.app, format!("directory {directory} of volume {name}"), true);
            }
        } else if matches!(
            volume.status,
            VolumeStatus::InUse | VolumeStatus::Stopped | VolumeStatus::Unclaimed
        ) {
            add(&volume.app, format!("volume {name}, which is {}", volume.status.as_str()), true);
        }
    }
    for current in state.apps.iter().filter_map(|(app, _)| state.current(app)) {
        for path in current.spec.host_data() {
            add(&current.app, format!("{path} of its host"), !current.spec.is_backed_up());
        }
    }
    for volume in state.agents.iter().flat_map(|(agent, _)| state.image_volumes_on(agent)) {
        if let Some(current) = state.current(&volume.app)
            && volume.has_data()
            && matches!(state.image_volume_status(volume), ImageVolumeStatus::Needed)
        {
            add(
                &volume.app,
                format!("{}, a VOLUME of its image", volume.path),
                !current.spec.needs_image_volumes(),
            );
        }
    }
    all
}
