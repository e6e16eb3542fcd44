//! Deploys the apps, pods and groups of users' files in one deployment, or previews that.

use super::change_queue::{Change, ChangeRequest};
use super::edits::{InstancesToKill, plan};
use super::groups::Edits;
use super::{Caller, ClusterService, ServiceError, StartedDeployment, WriteOptions, authorization};
use platformd_core::api_types::definitions::VersionOutcome;
use platformd_core::domain::{AppId, DeploymentId, Object, Permission, RunSpec, Timestamp};
use platformd_core::planner::{Definitions, next_version, replaces_instances, unsuccessful_versions};
use platformd_core::state::{AppChange, ClusterState, GroupChanges, MigrationResult, ReplacedVersion};

/// The stored versions of an app or pod, the newest first.
pub fn version_outcomes(state: &ClusterState, app: &AppId) -> Vec<VersionOutcome> {
    let unsuccessful = unsuccessful_versions(state, app);
    let secrets = state.current(app).map(|current| &current.spec.secret_revisions);
    let outcomes = state.app_versions(app).map(|(version, content)| {
        let replaced = state.replaced_version(app, version);
        let is_current_and_good =
            state.apps.get(app).is_some_and(|row| row.version == version && row.last_good == Some(version));
        let has_worked = (replaced == Some(&ReplacedVersion::Worked) || is_current_and_good)
            && state.migration_result(app, version) != Some(MigrationResult::Unfinished);
        VersionOutcome {
            has_other_secrets: Some(&content.spec.secret_revisions) != secrets,
            version: version.to_string(),
            is_unsuccessful: unsuccessful.contains(&version) || (replaced.is_some() && !has_worked),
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

/// What a deployment would change.
pub struct Preview {
    pub apps: Vec<AppPreview>,
    pub groups: GroupChanges,
    /// The release to which it rolls back.
    pub restores: Option<u32>,
    /// Running deployments that it could only replace by force.
    pub locked_by: Vec<DeploymentId>,
    /// See [`StartedDeployment::warnings`].
    pub warnings: Vec<(AppId, String)>,
    /// Those of `warnings` that a user confirms beforehand.
    pub dangers: Vec<String>,
}

pub struct AppPreview {
    pub app: AppId,
    /// `None` if the app would be removed.
    pub spec: Option<RunSpec>,
    pub replaces_instances: bool,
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
        super::projects::check_directories(&definitions)?;
        let change = Change::Definitions(definitions);
        self.changes
            .record(ChangeRequest { change, instances_to_kill: InstancesToKill::new(), options })
            .await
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
        super::projects::check_directories(definitions)?;
        super::projects::check_omitted_writers(state, definitions)?;
        let state = &*state.with_secrets(&definitions.secrets);
        self.preview_edits(caller, state, Edits::of_definitions(state, definitions))
    }

    pub(super) fn preview_edits(
        &self,
        caller: &Caller,
        state: &ClusterState,
        edits: Edits,
    ) -> Result<Preview, ServiceError> {
        let version = next_version(state, Timestamp::from_millis(self.clock.now_millis()));
        let planned =
            plan(&caller.access, state, &edits, &InstancesToKill::new(), version, self.service_ports())?;
        super::passwords::check_new_uses(state, &self.keyring, &planned.changes)?;
        let affected = planned.plan.affected_apps();
        let locks = state
            .deployments
            .values()
            .filter(|row| row.actions().any(|action| affected.binary_search(&action.app).is_ok()));
        let preview = |change: AppChange| AppPreview {
            replaces_instances: (replaces_instances(state, &change)
                || state.has_unfinished_upgrade(&change.app))
                && state.current(&change.app).is_some_and(|current| current.spec.instances > 0),
            spec: change.content.map(|version| version.spec),
            app: change.app,
        };
        let removed = planned.removed_last.into_iter().map(|app| AppPreview {
            app,
            spec: None,
            replaces_instances: false,
        });
        Ok(Preview {
            apps: planned.changes.into_iter().map(preview).chain(removed).collect(),
            restores: edits.release.and_then(|release| release.about.restores),
            groups: edits.groups,
            warnings: planned.warnings,
            dangers: planned.dangers,
            locked_by: locks.map(|row| row.id.clone()).collect(),
        })
    }
}
