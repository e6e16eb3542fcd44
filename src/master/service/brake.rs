//! Releases the brake.

use super::{Caller, ClusterService, ServiceError};
use platformd_base::store::View;
use platformd_core::api_types::count_of;
use platformd_core::domain::AppId;
use platformd_core::planner::{VolumePlan, plan_restored_volumes};
use platformd_core::state::{Command, ReleaseReason};

/// Maximum number of apps that a refusal names.
const NAMED_APPS_MAX: usize = 10;

impl ClusterService {
    /// Returns the state before the release. Records nothing if the brake is off.
    ///
    /// # Errors
    /// `Conflict` without `force` if an instance would start with empty or outdated volumes, and any error from reading the
    /// state or proposing the command.
    pub async fn release_brake(&self, caller: &Caller, force: bool) -> Result<View, ServiceError> {
        let view = self.store.consistent_snapshot().await?;
        let Some(brake) = view.brake() else { return Ok(view) };
        let plans = plan_restored_volumes(&view);
        let losses = plans.iter().filter_map(|(app, plan)| describe_loss(app, plan));
        let losses: Vec<String> = losses.take(NAMED_APPS_MAX).collect();
        if !losses.is_empty() && !force {
            return Err(ServiceError::Conflict(format!(
                "The brake stays on: {}. Wait for the agents that have the data; or run 'platformd stop APP --force', release the \
                 brake, and use 'platformd volumes restore' or 'recover'. To go on without the data, pass --force (force=true)",
                losses.join("; ")
            )));
        }
        let release = Command::ReleaseBrake { since: brake.since, reason: ReleaseReason::User };
        let commands = plans.into_values().flat_map(|plan| plan.adoptions).chain([release]).collect();
        self.propose(caller, commands).await?;
        Ok(view)
    }
}

fn describe_loss(app: &AppId, plan: &VolumePlan) -> Option<String> {
    if plan.empty > 0 {
        return Some(format!("{app} would start {} with empty volumes", count_of(plan.empty, "instance")));
    }
    plan.goes_back.then(|| format!("{app} would go back to an earlier volume than the one that it uses now"))
}
