//! Data in the `VOLUME` of an image that is in no backup, or that no instance has any more.

use std::collections::BTreeMap;

use platformd_core::api_types::status::{Problem, ProblemCode, Subject};
use platformd_core::domain::image_volume::{ImageVolume, ImageVolumeContent, ImageVolumeStatus};
use platformd_core::domain::{AgentId, AppData};
use platformd_core::state::ClusterState;

const PROBLEMS_MAX: usize = 20;

/// At most one of each kind for an app or an agent. `state` may have only one scope of `whole_state`.
pub(super) fn problems(state: &ClusterState, whole_state: &ClusterState) -> Vec<Problem> {
    let mut problems = BTreeMap::new();
    for agent in state.agents.values() {
        let (id, host) = (&agent.info.id, &agent.info.hostname);
        for volume in state.image_volumes_on(id) {
            let status = whole_state.image_volume_status(volume);
            if let Some((code, message)) = of_app(state, id, volume, status) {
                let app = volume.app.as_str();
                problems.insert((code, app), Problem::new(code, Subject::App(app.to_owned()), message));
            } else if let Some(message) = of_agent(volume, status) {
                let code = ProblemCode::ImageVolumeUnused;
                problems.insert(
                    (code, host.as_str()),
                    Problem {
                        agent_id: Some(id.to_string()),
                        ..Problem::new(code, Subject::Agent(host.clone()), message)
                    },
                );
            }
        }
    }
    problems.into_values().take(PROBLEMS_MAX).collect()
}

fn of_app(
    state: &ClusterState,
    agent: &AgentId,
    volume: &ImageVolume,
    status: ImageVolumeStatus,
) -> Option<(ProblemCode, String)> {
    let (ImageVolume { name, app, path, .. }, host) = (volume, state.agent_name(agent));
    let spec = &state.current(app)?.spec;
    let runs_elsewhere = || {
        let mut tasks = state.app_instances(app).filter_map(|row| row.task.as_ref());
        tasks.any(|task| task.is_live() && task.agent != *agent)
    };
    let message = match status {
        _ if volume.content == ImageVolumeContent::Vanished => format!(
            "has lost its data in {path}, since the engine's volume {name} on {host} was deleted; mount a volume there"
        ),
        _ if !volume.has_data() => return None,
        _ if !state.is_registered(agent) && state.image_data_on(app, agent).is_some() && runs_elsewhere() => {
            format!(
                "started empty, because its data in {path}, a VOLUME of its image, is on {host}, which is unreachable"
            )
        }
        ImageVolumeStatus::LeftBehind => format!(
            "runs without the data that an earlier instance had in {path}, which stays on {host}; copy what you need, and run 'docker volume rm {name}' there"
        ),
        ImageVolumeStatus::Needed
            if spec.needs_image_volumes() && state.volume_backups.writing_policy().is_some() =>
        {
            // The switch would also end the backups of its volumes.
            let has_volume = spec.data().is_some_and(AppData::mounts_volume);
            let switch = if has_volume { "" } else { ", or set backup.enabled to false if that is intended" };
            let message =
                format!("{path}, a VOLUME of its image, is in no backup; mount a volume there{switch}");
            return Some((ProblemCode::ImageVolumeUnprotected, message));
        }
        _ => return None,
    };
    Some((ProblemCode::ImageVolumeUnused, message))
}

/// Every scope sees the problems of agents, so these do not name the app.
fn of_agent(volume: &ImageVolume, status: ImageVolumeStatus) -> Option<String> {
    let owner = match status {
        ImageVolumeStatus::Unclaimed if volume.has_data() => "an app that the cluster has no record of",
        ImageVolumeStatus::Obsolete if volume.has_data() => "a deleted app",
        _ => return None,
    };
    Some(format!(
        "keeps the VOLUME of {owner}; deploy the app, or run 'docker volume rm {}' there",
        volume.name
    ))
}
