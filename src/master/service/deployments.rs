//! Cancels, promotes and pauses deployments.

use super::{Caller, ClusterService, ServiceError, StartedDeployment, WriteOptions};
use platformd_core::domain::{AppId, DeploymentId, Timestamp};
use platformd_core::planner;
use platformd_core::requests::{Change, authorization, undo_deployment, undo_except_writers};
use platformd_core::state::{Command, Refusal};

/// What happens to the apps of a deployment that is cancelled.
#[derive(Clone, Debug)]
pub enum Cancel {
    /// They stay as they are.
    Force,
    /// All go back.
    Undo,
    /// Those stay whose new version may have converted their data, unless they are included. The others go back.
    KeepWriters { include: Vec<AppId> },
}

impl ClusterService {
    /// Starts a deployment that restores the apps as they were before deployment `id`. [`Cancel::Force`] only ends the
    /// deployment, and returns `None`.
    ///
    /// # Errors
    /// `NotFound` if the deployment is not running, and every error of [`ClusterService::edit_apps`].
    pub async fn cancel_deployment(
        &self,
        caller: &Caller,
        id: &DeploymentId,
        cancel: Cancel,
    ) -> Result<Option<StartedDeployment>, ServiceError> {
        let state = self.store.snapshot();
        let missing = || ServiceError::NotFound(format!("DeploymentPlan {id} does not exist"));
        let failed = state.failed_deployments.get(id);
        let row = state.deployments.get(id).or(failed).ok_or_else(missing)?;
        authorization::deployment(&caller.access, &state, row)?;
        let change = match cancel {
            Cancel::Force => return self.end_deployment(caller, id).await.map(|()| None),
            // It was rolled back already. Marathon's clients expect the id of another deployment.
            _ if failed.is_some() => Change::Apps(Vec::new()),
            Cancel::Undo => undo_deployment(&state, row),
            Cancel::KeepWriters { include } => undo_except_writers(&state, row, &include)?,
        };
        let options = WriteOptions { force: true, caller: caller.clone(), ..WriteOptions::default() };
        let started = self.changes.record(options.into_request(change)).await?;
        // Starting the rollback cancels the deployment, unless the rollback has no steps. Then end it here.
        if failed.is_some() || self.store.snapshot().deployments.contains(id) {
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
