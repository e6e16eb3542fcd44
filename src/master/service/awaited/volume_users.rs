//! The apps whose start shows that a restored volume works.

use std::collections::{BTreeMap, BTreeSet};

use super::{is_app_stopped, is_stopped};
use platformd_core::domain::{AppId, VolumeStatus};
use platformd_core::state::ClusterState;

/// The apps that mount the volume, the migrations of a project, and all in the group that depend on these. None if the
/// services of the volume are stopped, since their start does that work.
pub(super) fn starting_apps<'a>(state: &'a ClusterState, owner: &'a AppId) -> BTreeSet<&'a AppId> {
    let mounting = state.apps_of_volume(owner);
    if mounting.iter().all(|it| is_stopped(&it.spec) || it.is_migration()) {
        return BTreeSet::new();
    }
    let is_project = !state.apps.contains(owner);
    let group = if is_project { owner.as_str() } else { owner.parent() };
    let mut unvisited: Vec<&AppId> = mounting.iter().map(|it| &it.app).collect();
    let mut dependents: BTreeMap<&str, Vec<&AppId>> = BTreeMap::new();
    let members = state.apps_in_group(group).filter(|app| app.parent() == group);
    for member in members.filter_map(|app| state.current(app)) {
        if is_project && member.is_migration() {
            unvisited.push(&member.app);
        }
        for needed in &member.spec.dependencies {
            dependents.entry(needed.as_str()).or_default().push(&member.app);
        }
    }
    let mut found = BTreeSet::new();
    while let Some(app) = unvisited.pop() {
        found.insert(app);
        unvisited.extend(dependents.remove(app.as_str()).unwrap_or_default());
    }
    found.retain(|app| !is_app_stopped(state, app));
    if lacks_another_volume(state, owner) {
        found.remove(owner);
    }
    found
}

/// Such an app cannot get all its instances before the next recovery.
fn lacks_another_volume(state: &ClusterState, app: &AppId) -> bool {
    if state.current(app).is_none_or(|current| current.spec.instances < 2) {
        return false;
    }
    let mut volumes = state.persistent_volumes(Some(app));
    volumes.retain(|it| matches!(it.status, VolumeStatus::InUse | VolumeStatus::Stopped));
    state.lost_volumes(app).next().is_some()
        || volumes.iter().any(|it| state.absence(&it.agent, &it.instance).is_some())
}
