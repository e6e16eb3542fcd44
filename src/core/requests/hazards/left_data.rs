//! Finds the apps that would go on without data that no volume of the cluster has: that in host paths, and that in a
//! `VOLUME` of their image.

use super::ChangedApp;
use crate::domain::image_volume::ImageVolumeContent;
use crate::domain::{AgentId, AppId, AppVersion, Hazard, HazardKind};
use crate::scheduler::host_agent_for;
use crate::state::ClusterState;

pub(super) fn left(before: &ClusterState, after: &ClusterState, changed: &[ChangedApp<'_>]) -> Vec<Hazard> {
    let mut found = Vec::new();
    for (old, new) in changed.iter().filter_map(|it| it.old.zip(it.new)) {
        found.extend(leaves_host(before, after, old, new));
        if old.spec.instances == 0 && new.spec.instances > 0 {
            found.extend(lacks_image_data(before, new));
        }
    }
    if after.agents.len() < before.agents.len() {
        let kept = before.apps.iter().filter_map(|(app, _)| before.current(app).zip(after.current(app)));
        found.extend(kept.filter_map(|(old, new)| leaves_host(before, after, old, new)));
    }
    let is_new = |volume| !before.is_moving(volume);
    for row in after.volume_moves.running().filter(|row| is_new(&row.volume)) {
        let Some(owner) = row.volume.parse_app() else { continue };
        let instances = before.instances_of_volume(&row.volume, &owner);
        found.extend(instances.iter().filter_map(|it| leaves_image_data(before, &it.app, &row.from)));
    }
    for change in after.drains.changes_since(&before.drains) {
        if change.after.is_some_and(|it| it.leaves_image_volumes)
            && change.before.is_none_or(|it| !it.leaves_image_volumes)
        {
            let apps = before.image_volumes_on(change.key).iter().map(|volume| &volume.app);
            found.extend(apps.filter_map(|app| leaves_image_data(before, app, change.key)));
        }
    }
    found
}

/// A directory that the new definition lacks is a hazard of its own.
fn leaves_host(
    before: &ClusterState,
    after: &ClusterState,
    old: &AppVersion,
    new: &AppVersion,
) -> Option<Hazard> {
    let (app, agent, path) = (&old.app, host_agent_for(before, old)?, old.spec.written_host_path()?);
    let stays = host_agent_for(after, new) == Some(agent) || after.agents.iter().all(|(it, _)| it == agent);
    let is_kept = new.spec.host_data().any(|it| it == path);
    let message = format!(
        "{app} may start on another agent, without its data in {path} on {}",
        before.agent_label(agent)
    );
    (is_kept && !(stays && after.agents.contains(agent))).then(|| HazardKind::StartsEmpty.of(app, message))
}

fn leaves_image_data(state: &ClusterState, app: &AppId, agent: &AgentId) -> Option<Hazard> {
    let (path, host) = (&state.image_data_on(app, agent)?.path, state.agent_label(agent));
    let message =
        format!("{app} would start without its data in {path}, a VOLUME of its image, which stays on {host}");
    Some(HazardKind::StartsEmpty.of(app, message))
}

fn lacks_image_data(state: &ClusterState, version: &AppVersion) -> Option<Hazard> {
    let app = &version.app;
    if version.spec.name_in_project(app).is_none() && !version.spec.is_resident() {
        return None;
    }
    let mut all = state.agents.iter().flat_map(|(agent, _)| state.image_volumes_on(agent));
    let path = &all.find(|it| it.app == *app && it.content == ImageVolumeContent::Vanished)?.path;
    let message =
        format!("{app} would start without its data in {path}, since the engine's volume for it was deleted");
    Some(HazardKind::StartsEmpty.of(app, message))
}
