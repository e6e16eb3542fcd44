//! What a definition without `instances` does to an app that has none.

use crate::domain::{AppId, RunSpec};
use crate::planner::Edit;
use crate::responses::projects::{is_stopped, spec_before_stop};
use crate::state::{ClusterState, ReplacedVersion};

/// Starts the new apps that were scaled to 0 for lack of their migration. Returns a warning for each other app that stays stopped.
pub(super) fn start_held_back(state: &ClusterState, edits: &mut [(AppId, Edit)]) -> Vec<(AppId, String)> {
    let mut stopped: Vec<AppId> = Vec::new();
    for (app, edit) in edits {
        let Edit::Redefine { spec, images_of: None } = edit else { continue };
        let Some(earlier) = spec_before_stop(state, app).filter(|_| !spec.is_on_every_agent()) else {
            continue;
        };
        if is_held_back(state, app) {
            *edit = Edit::Put(Box::new(RunSpec { instances: earlier.instances, ..(**spec).clone() }));
        } else {
            stopped.push(app.clone());
        }
    }
    let projects: Vec<Option<AppId>> = stopped.iter().map(AppId::project).collect();
    let warn = |(app, project): (&AppId, &Option<AppId>)| {
        // Started alone, it could lack its database or its migration.
        let name = project.as_ref().filter(|_| projects.iter().filter(|it| *it == project).nth(1).is_some());
        let name = name.unwrap_or(app);
        let text = format!(
            r#"{app} stays stopped, since its definition has no "instances"; 'platformd start {name}' starts it"#
        );
        (app.clone(), text)
    };
    stopped.iter().zip(&projects).map(warn).collect()
}

/// Whether a stopped app has never run, since its migration has failed. If that is stopped, too, a user has stopped both.
fn is_held_back(state: &ClusterState, app: &AppId) -> bool {
    let started =
        || state.app_versions(app).filter(|(_, it)| !is_stopped(&it.spec)).map(|(version, _)| version);
    let has_worked = |version| state.replaced_version(app, version) == Some(&ReplacedVersion::Worked);
    let Some(latest) = started().last().filter(|_| !started().any(has_worked)) else { return false };
    state.lacked_migrations(app, latest).keys().any(|migration| {
        !state.is_migration_under_way(migration)
            && state.current(migration).is_some_and(|it| !is_stopped(&it.spec))
    })
}
