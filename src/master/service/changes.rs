//! Changes of apps, groups and projects. [`platformd_core::requests`] plans them, and the queue of changes records them.

use super::change_queue::idempotent_result;
use super::{
    Caller, ClusterService, Edit, GroupEdit, Preview, ProjectEdit, ServiceError, StartedDeployment,
    WriteOptions,
};
use platformd_base::env;
use platformd_core::domain::{AppId, Hazard, Object, Permission, Plan};
use platformd_core::requests::{self, Change, authorization};
use platformd_core::state::ClusterState;

impl ClusterService {
    /// Changes apps in one deployment.
    ///
    /// # Errors
    /// Every [`ServiceError`]. Nothing was recorded, except possibly for `OutcomeUnknown`.
    pub async fn edit_apps(
        &self,
        edits: Vec<(AppId, Edit)>,
        options: WriteOptions,
    ) -> Result<StartedDeployment, ServiceError> {
        options.caller.note_objects(edits.iter().map(|(app, _)| app));
        self.changes.record(options.into_request(Change::Apps(edits))).await
    }

    /// Lets a request fail before its changes are merged into definitions that its caller may not see.
    ///
    /// # Errors
    /// `Forbidden`.
    pub fn authorize_apps<'a>(
        &self,
        caller: &Caller,
        mut apps: impl Iterator<Item = &'a AppId> + Clone,
    ) -> Result<(), ServiceError> {
        caller.note_objects(apps.clone());
        let state = self.store.snapshot();
        Ok(apps.try_for_each(|app| authorization::app(&caller.access, &state, app))?)
    }

    /// The result of an earlier request with the same idempotency key.
    ///
    /// # Errors
    /// `IdempotencyKeyReused` if that was a different request.
    pub fn idempotent_result(
        &self,
        options: &WriteOptions,
    ) -> Result<Option<StartedDeployment>, ServiceError> {
        idempotent_result(&self.store.snapshot(), options.request.as_ref())
    }

    /// Changes a group in one deployment.
    ///
    /// # Errors
    /// Every [`ServiceError`]. Nothing was recorded, except possibly for `OutcomeUnknown`.
    pub async fn edit_group(
        &self,
        edit: GroupEdit,
        options: WriteOptions,
    ) -> Result<StartedDeployment, ServiceError> {
        authorize_group(&options.caller, edit.group())?;
        self.changes.record(options.into_request(Change::Group(edit))).await
    }

    /// The steps of the deployment that [`Self::edit_group`] would start, and its hazards.
    ///
    /// # Errors
    /// The errors of [`Self::edit_group`], except for locked apps.
    pub async fn plan_group(
        &self,
        caller: &Caller,
        edit: GroupEdit,
    ) -> Result<(Plan, Vec<Hazard>), ServiceError> {
        caller.note_unchanged();
        authorize_group(caller, edit.group())?;
        let (state, access, context) = (self.store.snapshot(), caller.access.clone(), self.changes.context());
        Ok(env::blocking(move || requests::preview_group(&access, &state, &edit, &context)).await?)
    }

    /// # Errors
    /// Every [`ServiceError`]. Nothing was recorded, except possibly for `OutcomeUnknown`.
    pub async fn edit_project(
        &self,
        id: AppId,
        edit: ProjectEdit,
        options: WriteOptions,
    ) -> Result<StartedDeployment, ServiceError> {
        options.caller.note_object(id.as_str());
        self.changes.record(options.into_request(Change::Project(id, edit))).await
    }

    /// Plans [`Self::edit_project`] on `state`, and records nothing. Call it on a blocking thread.
    pub fn preview_project(
        &self,
        caller: &Caller,
        state: &ClusterState,
        id: &AppId,
        edit: &ProjectEdit,
    ) -> Result<Preview, ServiceError> {
        caller.note_unchanged();
        Ok(requests::preview_project(&caller.access, state, id, edit, &self.changes.context())?)
    }
}

fn authorize_group(caller: &Caller, group: &str) -> Result<(), ServiceError> {
    caller.note_object(group);
    caller.authorize(Permission::Deploy, Object::Group(group))
}
