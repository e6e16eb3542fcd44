//! Decides which data the apps of a restored cluster start with.
//!
//! The state lacks the instances that were created after the backup, but their volumes are still on the agents.

use std::collections::BTreeMap;

use crate::domain::{AppData, AppId, DataKind, VolumeStatus};
use crate::state::{ClusterState, Command, InstanceRow, PersistentVolume};

/// What the release of the brake does to the volumes of one app.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct VolumePlan {
    /// Each gives an unclaimed volume of the app to an instance that has none.
    pub adoptions: Vec<Command>,
    /// Instances that start with empty volumes.
    pub empty: usize,
    /// Whether an instance starts with an earlier volume, while the one that a task uses now stays unclaimed.
    pub goes_back: bool,
}

/// Omits apps whose instances all keep their volumes. Empty unless the brake of a restored cluster is on.
pub fn plan_restored_volumes(state: &ClusterState) -> BTreeMap<&AppId, VolumePlan> {
    let apps = state.apps.iter().map(|(app, _)| app).filter(|_| state.is_braked_after_restore());
    let plans = apps.filter_map(|app| Some((app, plan(state, app)?)));
    plans.filter(|(_, plan)| *plan != VolumePlan::default()).collect()
}

fn plan(state: &ClusterState, app: &AppId) -> Option<VolumePlan> {
    let spec = &state.current(app).filter(|it| it.spec.instances > 0)?.spec;
    let (data, instances) = (spec.data()?, usize::try_from(spec.instances).unwrap_or(usize::MAX));
    match data.kind {
        DataKind::InstanceVolumes => Some(plan_for_instances(state, app, instances)),
        DataKind::ProjectVolume => Some(plan_for_project(state, &app.project()?, data, instances)),
        DataKind::HostPaths => None,
    }
}

/// Adopts nothing, since a project gets no volume that a task uses. Without one, it waits while it has an unclaimed one.
fn plan_for_project(
    state: &ClusterState,
    project: &AppId,
    data: AppData<'_>,
    instances: usize,
) -> VolumePlan {
    let Some(own) = state.project_volumes.get(project) else {
        let has_files = data.mounts_volume() || data.is_written();
        let is_empty = has_files && state.unclaimed_project_volume(project).is_none();
        return VolumePlan { empty: if is_empty { instances } else { 0 }, ..VolumePlan::default() };
    };
    // The rows of agents that have not reported are as old as the backup.
    let rows = state
        .volumes
        .values()
        .filter(|row| row.instance.uuid(project).is_some() && state.has_reported(&row.agent));
    let (recorded, others): (Vec<_>, Vec<_>) =
        rows.partition(|row| row.agent == own.agent && row.instance == own.volume);
    // While no task shows which volume is the current one, any that the state does not know may be.
    let is_idle = !recorded.iter().any(|row| row.has_unknown_task);
    let may_be_newer = others.iter().any(|row| {
        row.has_unknown_task
            || (is_idle && state.volume_status(&row.agent, &row.instance) == VolumeStatus::Unclaimed)
    });
    let is_gone = data.mounts_volume() && state.has_reported(&own.agent) && recorded.is_empty();
    VolumePlan {
        adoptions: Vec::new(),
        empty: if is_gone { instances } else { 0 },
        goes_back: may_be_newer && !is_gone,
    }
}

fn plan_for_instances(state: &ClusterState, app: &AppId, instances: usize) -> VolumePlan {
    let has_data = |row: &&InstanceRow| row.has_volumes || (row.is_counted() && row.is_live());
    let (holders, others): (Vec<&InstanceRow>, Vec<&InstanceRow>) =
        state.app_instances(app).partition(has_data);
    let missing = instances.saturating_sub(holders.len());
    let volumes = state.persistent_volumes(Some(app)).into_iter();
    let (used, idle): (Vec<PersistentVolume>, Vec<PersistentVolume>) =
        volumes.filter(|it| it.status == VolumeStatus::Unclaimed).partition(|it| it.has_task);
    // If there are more volumes than instances, only the user can choose.
    let adopted: Vec<&PersistentVolume> = match () {
        () if used.len() > missing => Vec::new(),
        () if used.len() + idle.len() > missing => used.iter().collect(),
        () => used.iter().chain(&idle).collect(),
    };
    let mut replaced = others.into_iter().filter(|row| row.is_pending()).map(|row| row.id.clone());
    let adopt = |volume: &&PersistentVolume| Command::AdoptVolume {
        agent: volume.agent.clone(),
        volume: volume.instance.clone(),
        replace: replaced.next(),
    };
    VolumePlan {
        adoptions: adopted.iter().map(adopt).collect(),
        empty: missing.saturating_sub(adopted.len()),
        goes_back: used.len() > adopted.len() && holders.iter().any(|row| row.is_pending()),
    }
}
