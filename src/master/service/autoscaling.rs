//! Sets the policy of an autoscaler.

use super::{Caller, ClusterService, Planned, ServiceError, authorization};
use platformd_core::domain::{AppId, AutoscalePolicy};
use platformd_core::requests::hazards::second_writer;
use platformd_core::state::{ClusterState, Command};

/// Every agent gets the list of autoscaled apps, and reports their load often.
const AUTOSCALED_APPS_MAX: usize = 1_000;

impl ClusterService {
    /// `None` turns autoscaling off, and keeps the number of instances.
    ///
    /// # Errors
    /// `NotFound` for an unknown app, and `Conflict` if the policy cannot scale it.
    pub async fn set_autoscaling(
        &self,
        caller: &Caller,
        app: &AppId,
        policy: Option<AutoscalePolicy>,
    ) -> Result<(), ServiceError> {
        caller.note_object(app.as_str());
        let state = self.store.consistent_snapshot().await?;
        let stored = state.apps.get(app).and_then(|row| row.autoscaling);
        let policy = policy.map(|policy| policy.replacing(stored));
        if !needs_change(caller, &state, app, policy, &Planned::default())? {
            return Ok(());
        }
        let applied =
            self.propose(caller, vec![Command::SetAutoscaling { app: app.clone(), policy }]).await?;
        applied.refusal().map_or(Ok(()), |refusal| Err(refusal.clone().into()))
    }

    /// Refuses what [`Self::set_autoscaling`] would refuse, and changes nothing.
    ///
    /// # Errors
    /// Those of [`Self::set_autoscaling`].
    pub fn check_autoscaling(
        &self,
        caller: &Caller,
        state: &ClusterState,
        app: &AppId,
        policy: AutoscalePolicy,
        planned: &Planned<'_>,
    ) -> Result<(), ServiceError> {
        needs_change(caller, state, app, Some(policy), planned).map(drop)
    }
}

fn needs_change(
    caller: &Caller,
    state: &ClusterState,
    app: &AppId,
    policy: Option<AutoscalePolicy>,
    planned: &Planned<'_>,
) -> Result<bool, ServiceError> {
    authorization::app(&caller.access, state, app)?;
    let spec = planned
        .app(state, app)
        .ok_or_else(|| ServiceError::NotFound(format!("App '{app}' does not exist")))?;
    let stored = state.apps.get(app).and_then(|row| row.autoscaling);
    if stored == policy {
        return Ok(false);
    }
    if let Some(conflict) = policy.and_then(|policy| policy.conflict(spec)) {
        return Err(ServiceError::Conflict(format!("{app} cannot be autoscaled: {conflict}.")));
    }
    if let Some(hazard) = policy.and_then(|policy| second_writer(state, app, spec, policy.max)) {
        return Err(ServiceError::Invalid(hazard.message));
    }
    let autoscaled = state.apps.values().filter(|row| row.autoscaling.is_some());
    if stored.is_none() && autoscaled.count() >= AUTOSCALED_APPS_MAX {
        return Err(ServiceError::Conflict(format!(
            "At most {AUTOSCALED_APPS_MAX} apps can be autoscaled. Turn it off for another app first."
        )));
    }
    Ok(true)
}
