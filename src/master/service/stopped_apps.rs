//! What a definition without `instances` does to an app that has none.

use super::Edit;
use super::project_info::{is_stopped, spec_before_stop};
use platformd_core::domain::{AppId, Level, RunSpec};
use platformd_core::state::{ClusterState, ReplacedVersion};

/// Starts the new apps that were scaled to 0 for lack of their migration. Returns a warning for each other app that stays stopped.
pub(super) fn start_held_back(state: &ClusterState, edits: &mut [(AppId, Edit)]) -> Vec<(AppId, String)> {
    let mut warnings = Vec::new();
    for (app, edit) in edits.iter_mut().filter(|_| state.level() >= Level::V0_4) {
        let Edit::Redefine { spec, images_of: None } = edit else { continue };
        let Some(earlier) = spec_before_stop(state, app).filter(|_| !spec.is_on_every_agent()) else {
            continue;
        };
        if is_held_back(state, app) {
            *edit = Edit::Put(Box::new(RunSpec { instances: earlier.instances, ..(**spec).clone() }));
        } else {
            let text = format!(
                r#"{app} stays stopped, since its definition has no "instances"; 'platformd start {app}' starts it"#
            );
            warnings.push((app.clone(), text));
        }
    }
    warnings
}

/// Whether a stopped app has never run, and has waited for a migration. If that is stopped, too, a user has stopped both.
fn is_held_back(state: &ClusterState, app: &AppId) -> bool {
    let started = state.app_versions(app).filter(|(_, it)| !is_stopped(&it.spec));
    let outcomes: Vec<Option<&ReplacedVersion>> =
        started.map(|(version, _)| state.replaced_version(app, version)).collect();
    let Some(Some(ReplacedVersion::Unmigrated(migrations))) = outcomes.last() else { return false };
    !outcomes.contains(&Some(&ReplacedVersion::Worked))
        && migrations.keys().filter_map(|id| state.current(id)).any(|it| !is_stopped(&it.spec))
}
