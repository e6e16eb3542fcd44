//! Cancels, promotes and pauses deployments.

use super::change_queue::{Change, ChangeRequest};
use super::edits::InstancesToKill;
use super::groups::Edits;
use super::{
    Caller, ClusterService, Edit, ServiceError, StartedDeployment, WriteOptions, authorization, rollbacks,
};
use platformd_core::domain::{DeploymentId, Timestamp};
use platformd_core::planner;
use platformd_core::state::{AppChangeRecord, ClusterState, Command, DeploymentRow, Refusal};

impl ClusterService {
    /// Starts a deployment that restores the apps as they were before deployment `id`. With `force`, ends the
    /// deployment and leaves the apps as they are; returns `None` then.
    ///
    /// # Errors
    /// `NotFound` if the deployment is not running, and every error of [`ClusterService::edit_apps`].
    pub async fn cancel_deployment(
        &self,
        caller: &Caller,
        id: &DeploymentId,
        force: bool,
    ) -> Result<Option<StartedDeployment>, ServiceError> {
        let state = self.store.snapshot();
        let missing = || ServiceError::NotFound(format!("DeploymentPlan {id} does not exist"));
        let row = state.deployments.get(id).ok_or_else(missing)?;
        authorization::deployment(&caller.access, &state, row)?;
        if force {
            self.end_deployment(caller, id).await?;
            return Ok(None);
        }
        let options = WriteOptions { force: true, caller: caller.clone(), ..WriteOptions::default() };
        let change = Change::Undo(rollback_edits(&state, row));
        let request = ChangeRequest { change, instances_to_kill: InstancesToKill::new(), options };
        let started = self.changes.record(request).await?;
        // Starting the rollback cancels the deployment, unless the rollback has no steps. Then end it here.
        if self.store.snapshot().deployments.contains(id) {
            self.end_deployment(caller, id).await?;
        }
        Ok(Some(started))
    }

    /// Promotes those upgrades of a deployment that are waiting for promotion. Depending on their phase, this switches
    /// all traffic to the new instances or stops the old ones.
    ///
    /// # Errors
    /// `NotFound` if the deployment is not running, and `CannotPromote` if it is not waiting for promotion, is
    /// paused, or has too few ready new instances.
    pub async fn promote(&self, caller: &Caller, id: &DeploymentId) -> Result<(), ServiceError> {
        let state = self.store.snapshot();
        let missing = || ServiceError::NotFound(format!("deployment {id} is not running"));
        let row = state.deployments.get(id).ok_or_else(missing)?;
        authorization::deployment(&caller.access, &state, row)?;
        let now = Timestamp::from_millis(self.clock.now_millis()).max(state.now);
        let cannot = |why| ServiceError::CannotPromote(id.clone(), why);
        let not_waiting = "it is not waiting to be promoted; 'GET /v1/deployments' shows its phase";
        let commands = planner::promote(&state, row, now).ok_or_else(|| cannot(not_waiting))?;
        match self.propose(caller, commands).await?.refusal() {
            None => Ok(()),
            Some(Refusal::StepConflict(_)) => Err(cannot("it has continued in the meantime")),
            Some(Refusal::Paused(_)) => Err(cannot("it is paused; resume it first")),
            Some(_) => Err(cannot("too few new instances are ready")),
        }
    }

    /// Pauses or resumes the upgrades of a deployment. Idempotent.
    ///
    /// # Errors
    /// `NotFound` if the deployment is not running, and `Conflict` if it is not replacing instances.
    pub async fn set_paused(
        &self,
        caller: &Caller,
        id: &DeploymentId,
        is_paused: bool,
    ) -> Result<(), ServiceError> {
        let state = self.store.snapshot();
        let missing = || ServiceError::NotFound(format!("deployment {id} is not running"));
        authorization::deployment(&caller.access, &state, state.deployments.get(id).ok_or_else(missing)?)?;
        let deployment = id.clone();
        let command = if is_paused {
            Command::PauseUpgrade { deployment }
        } else {
            Command::ResumeUpgrade { deployment }
        };
        match self.propose(caller, vec![command]).await?.refusal() {
            None => Ok(()),
            Some(Refusal::UnknownDeployment(_)) => Err(missing()),
            Some(refusal) => {
                let text =
                    format!("{refusal}; only upgrades can be paused, and 'GET /v1/deployments' shows them");
                Err(ServiceError::Conflict(text))
            }
        }
    }

    async fn end_deployment(&self, caller: &Caller, id: &DeploymentId) -> Result<(), ServiceError> {
        let applied =
            self.propose(caller, vec![Command::CancelDeployment { deployment: id.clone() }]).await?;
        match applied.refusals.into_iter().next() {
            Some((_, refusal)) => Err(refusal.into()),
            None => Ok(()),
        }
    }
}

/// Restores apps and groups that the deployment changed and removes those that it created. Keeps later changes of groups.
fn rollback_edits(state: &ClusterState, row: &DeploymentRow) -> Edits {
    let edit = |change: &AppChangeRecord| match change.before {
        Some(before) => rollbacks::undo(state, &change.app, before),
        None => Some(Edit::Remove),
    };
    let apps = row.changes.iter().filter_map(|change| Some((change.app.clone(), edit(change)?))).collect();
    let changed = state.group_versions.get(&row.version).into_iter().flat_map(|row| &row.groups);
    let current = |group: &str| state.groups.get(group).map(|settings| &**settings);
    let unchanged_since = changed.filter(|change| current(&change.group) == change.after.as_ref());
    let groups = unchanged_since.map(|change| (change.group.clone(), change.before.clone())).collect();
    Edits { apps, groups, include_app_in_errors: true, ..Edits::default() }
}
