//! Data in the `VOLUME` of an image that is in no backup, or that no instance has any more.

use std::collections::BTreeMap;

use platformd_core::api_types::status::{Problem, ProblemCode, Subject};
use platformd_core::domain::image_volume::{ImageVolume, ImageVolumeStatus};
use platformd_core::state::ClusterState;

const PROBLEMS_MAX: usize = 20;

/// At most one of each kind for an app or an agent. `state` may have only one scope of `whole_state`.
pub(super) fn problems(state: &ClusterState, whole_state: &ClusterState) -> Vec<Problem> {
    let mut problems = BTreeMap::new();
    for agent in state.agents.values() {
        let host = &agent.info.hostname;
        for volume in state.image_volumes_on(&agent.info.id) {
            let ImageVolume { name, app, path, .. } = volume;
            let has_data = state.current(app).is_some_and(|current| current.spec.needs_image_volumes());
            let (code, message) = match whole_state.image_volume_status(volume) {
                ImageVolumeStatus::Needed if has_data && state.volume_backups.writing_policy().is_some() => (
                    ProblemCode::ImageVolumeUnprotected,
                    format!(
                        "{path}, a VOLUME of its image, is in no backup; mount a volume there, or set backup.enabled to false if that is intended"
                    ),
                ),
                ImageVolumeStatus::LeftBehind if has_data => (
                    ProblemCode::ImageVolumeUnused,
                    format!(
                        "runs without the data that an earlier instance had in {path}, which expires on {host}; copy what you need, and run 'docker volume rm {name}' there"
                    ),
                ),
                // Every scope sees the problems of agents, so this one does not name the app.
                ImageVolumeStatus::Unclaimed => {
                    let message = format!(
                        "keeps the VOLUME of an app that the cluster has no record of; deploy the app, or run 'docker volume rm {name}' there"
                    );
                    let code = ProblemCode::ImageVolumeUnused;
                    problems.insert(
                        (code, host.as_str()),
                        Problem::new(code, Subject::Agent(host.clone()), message),
                    );
                    continue;
                }
                _ => continue,
            };
            problems.insert((code, app.as_str()), Problem::new(code, Subject::App(app.to_string()), message));
        }
    }
    problems.into_values().take(PROBLEMS_MAX).collect()
}
