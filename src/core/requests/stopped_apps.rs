//! What a definition without `instances` does to an app that has none.

use crate::domain::AppId;
use crate::planner::Edit;
use crate::responses::projects::spec_before_stop;
use crate::state::ClusterState;

/// A warning for each app that stays stopped.
pub(super) fn left_stopped(state: &ClusterState, edits: &[(AppId, Edit)]) -> Vec<(AppId, String)> {
    let is_left = |(app, edit): &&(AppId, Edit)| {
        matches!(edit, Edit::Redefine { spec, images_of: None } if !spec.is_on_every_agent())
            && spec_before_stop(state, app).is_some()
    };
    let stopped: Vec<&AppId> = edits.iter().filter(is_left).map(|(app, _)| app).collect();
    let projects: Vec<Option<AppId>> = stopped.iter().map(|app| app.project()).collect();
    let warn = |(app, project): (&AppId, &Option<AppId>)| {
        // Started alone, it could lack its database or its migration.
        let name = project.as_ref().filter(|_| projects.iter().filter(|it| *it == project).nth(1).is_some());
        let name = name.unwrap_or(app);
        let text = format!(
            r#"{app} stays stopped, since its definition has no "instances"; 'platformd start {name}' starts it"#
        );
        (app.clone(), text)
    };
    stopped.into_iter().zip(&projects).map(warn).collect()
}
