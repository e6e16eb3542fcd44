//! Cancels, promotes and pauses deployments.

use std::collections::BTreeSet;

use super::change_queue::{Change, ChangeRequest};
use super::edits::InstancesToKill;
use super::groups::Edits;
use super::{
    Caller, ClusterService, Edit, ServiceError, StartedDeployment, WriteOptions, authorization, rollbacks,
};
use platformd_core::api_types::app_data::AppDataInfo;
use platformd_core::domain::{AppId, DeploymentId, TaskState, Timestamp};
use platformd_core::planner;
use platformd_core::state::{AppChangeRecord, ClusterState, Command, DeploymentRow, Refusal};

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
        let row = state.deployments.get(id).ok_or_else(missing)?;
        authorization::deployment(&caller.access, &state, row)?;
        let kept = match cancel {
            Cancel::Force => return self.end_deployment(caller, id).await.map(|()| None),
            Cancel::Undo => BTreeSet::new(),
            Cancel::KeepWriters { include } => {
                let is_part = |app: &AppId| row.changes.iter().any(|it| it.app == *app) || row.touches(app);
                if let Some(app) = include.iter().find(|app| !is_part(app)) {
                    return Err(ServiceError::Invalid(format!(
                        "include names {app}, which is not in deployment {id}; give the app's whole id, such as /shop/db"
                    )));
                }
                converted_apps(&state, row).filter(|app| !include.contains(app)).collect()
            }
        };
        let options = WriteOptions { force: true, caller: caller.clone(), ..WriteOptions::default() };
        let change = Change::Undo(rollback_edits(&state, row, &kept));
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

/// The services whose new version may have converted their data, or is doing so.
fn converted_apps<'a>(state: &'a ClusterState, row: &'a DeploymentRow) -> impl Iterator<Item = &'a AppId> {
    // Many databases convert their files before they are ready. One that has failed goes back, as it would by itself.
    let is_running = |app: &AppId| {
        let new = state.app_instances(app).filter(|row| !state.is_outdated(row));
        new.filter_map(|row| row.task.as_ref()).any(|task| task.status.state == TaskState::Running)
    };
    let is_converting = move |app: &&AppId| {
        state.current(app).is_some_and(|current| current.spec.is_writing_service())
            && (is_running(app) || row.remaining_apps().all(|other| other != *app))
    };
    let created = row.changes.iter().filter(|change| change.before.is_none()).map(|change| &change.app);
    row.plan.upgraded_apps().chain(created).filter(is_converting).chain(state.upgraded_writers(row))
}

/// Restores apps and groups that the deployment changed and removes those that it created. Keeps later changes of groups.
fn rollback_edits(state: &ClusterState, row: &DeploymentRow, kept: &BTreeSet<&AppId>) -> Edits {
    let edit = |change: &AppChangeRecord| match change.before {
        // As a part of the rollback, it finishes its upgrade.
        _ if kept.contains(&change.app) => {
            let (row, current) = state.apps.get(&change.app).zip(state.current(&change.app))?;
            Some(Edit::Restore { spec: Box::new(current.spec.clone()), version: row.version })
        }
        Some(before) => rollbacks::undo(state, &change.app, before),
        None => Some(Edit::Remove),
    };
    let apps = row.changes.iter().filter_map(|change| Some((change.app.clone(), edit(change)?))).collect();
    let changed = state.group_versions.get(&row.version).into_iter().flat_map(|row| &row.groups);
    let current = |group: &str| state.groups.get(group).map(|settings| &**settings);
    let unchanged_since = changed.filter(|change| current(&change.group) == change.after.as_ref());
    let groups = unchanged_since.map(|change| (change.group.clone(), change.before.clone())).collect();
    let note = |app: &&AppId| {
        let text = format!(
            "{app} is not rolled back, since it may have converted its data; 'platformd rollback {app}' does that"
        );
        ((*app).clone(), text)
    };
    let aborted = row.changes.iter().map(|change| &change.app).filter(|app| state.has_running_migration(app));
    let notes = kept
        .iter()
        .map(note)
        .chain(aborted.map(|app| (app.clone(), AppDataInfo::describe_abort(app))))
        .collect();
    Edits { apps, groups, notes, include_app_in_errors: true, ..Edits::default() }
}
