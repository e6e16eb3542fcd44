//! Deploys the apps, pods and groups of users' files in one deployment, or previews that.

use super::{Caller, ClusterService, Preview, ServiceError, StartedDeployment, WriteOptions};
use platformd_core::api_types::definitions::VersionOutcome;
use platformd_core::domain::{AppId, Object, Permission};
use platformd_core::planner::{Definitions, needs, unsuccessful_versions};
use platformd_core::requests::{Change, authorization, check_directories, preview_definitions};
use platformd_core::state::ClusterState;

/// The stored versions of an app or pod, the newest first.
pub fn version_outcomes(state: &ClusterState, app: &AppId) -> Vec<VersionOutcome> {
    let unsuccessful = unsuccessful_versions(state, app);
    let secrets = state.current(app).map(|current| &current.spec.secret_revisions);
    let current = state.apps.get(app).map(|row| row.version);
    let outcomes = state.app_versions(app).map(|(version, content)| {
        let is_unproven = needs::unproven_migration(state, app, version).is_some();
        let has_worked = needs::has_worked(state, app, version) && !is_unproven;
        VersionOutcome {
            has_other_secrets: Some(&content.spec.secret_revisions) != secrets,
            version: version.to_string(),
            is_unsuccessful: unsuccessful.contains(&version) || (is_unproven && Some(version) != current),
            has_worked,
        }
    });
    let mut versions: Vec<VersionOutcome> = outcomes.collect();
    versions.reverse();
    versions
}

/// Checks the groups before their members are looked up. The apps are checked with the plan.
fn authorize(definitions: &Definitions, caller: &Caller) -> Result<(), ServiceError> {
    let groups = || definitions.groups.iter().map(|group| group.id.as_str());
    caller.note_objects(definitions.apps.iter().map(|(app, _)| app.as_str()).chain(groups()));
    for project in definitions.directories.keys() {
        caller.authorize(Permission::Deploy, Object::Group(project.as_str()))?;
    }
    groups().try_for_each(|group| match definitions.prune {
        true => caller.authorize(Permission::Deploy, Object::Group(group)),
        false => Ok(authorization::enclosing_group(&caller.access, group)?),
    })
}

impl ClusterService {
    /// # Errors
    /// Every [`ServiceError`]. Nothing was recorded, except possibly for `OutcomeUnknown`.
    pub async fn define(
        &self,
        definitions: Definitions,
        options: WriteOptions,
    ) -> Result<StartedDeployment, ServiceError> {
        authorize(&definitions, &options.caller)?;
        check_directories(&definitions)?;
        self.changes.record(options.into_request(Change::Definitions(definitions))).await
    }

    /// Plans [`Self::define`] on `state`, and records nothing. Call it on a blocking thread.
    ///
    /// # Errors
    /// Those of [`Self::define`], except for locked apps.
    pub fn preview(
        &self,
        caller: &Caller,
        state: &ClusterState,
        definitions: &Definitions,
    ) -> Result<Preview, ServiceError> {
        caller.note_unchanged();
        authorize(definitions, caller)?;
        check_directories(definitions)?;
        Ok(preview_definitions(&caller.access, state, definitions, &self.changes.context())?)
    }
}
